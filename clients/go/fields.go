package ticketing

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"
)

// fields holds the members of a JSON object, each after a comma.
type fields []byte

func newFields() fields { return make(fields, 0, 128) }

func (f fields) name(name string) fields {
	f = append(f, `,"`...)
	f = append(f, name...)
	return append(f, `":`...)
}

func (f fields) number(name string, value uint64) fields {
	return strconv.AppendUint(f.name(name), value, 10)
}

func (f fields) seconds(name string, d time.Duration) fields {
	return f.number(name, uint64(seconds(d)))
}

func (f fields) text(name, value string) fields {
	if strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r == '"' || r == '\\' }) {
		return f.value(name, value)
	}
	f = append(f.name(name), '"')
	f = append(f, value...)
	return append(f, '"')
}

func (f fields) value(name string, value any) fields {
	encoded, _ := json.Marshal(value) // Strings, their slices and booleans cannot fail.
	return append(f.name(name), encoded...)
}
