package ticketing

import (
	"encoding/json"
	"strconv"
	"strings"
)

// decode returns a reply for each of count attempts, or nil if content is not the API's.
func decode(content []byte, count int, hasResults bool) []reply {
	text := strings.TrimSpace(string(content))
	replies := make([]reply, count)
	if hasResults {
		if scanResults(text, replies) {
			return replies
		}
		var response struct{ Results []reply }
		if json.Unmarshal(content, &response) != nil || len(response.Results) != count {
			return nil
		}
		return response.Results
	}
	if !replies[0].scan(text) {
		replies[0] = reply{}
		if json.Unmarshal(content, &replies[0]) != nil {
			return nil
		}
	}
	for i := range replies {
		replies[i] = replies[0]
	}
	return replies
}

func scanResults(text string, replies []reply) bool {
	separator := `{"results":[`
	for i := range replies {
		rest, ok := strings.CutPrefix(text, separator)
		end := strings.IndexByte(rest, '}') + 1
		if !ok || !replies[i].scan(rest[:end]) {
			return false
		}
		text = rest[end:]
		separator = ","
	}
	return text == "]}"
}

// scan reads a grant, renewal or release as the server writes it, for which encoding/json would add a third to
// the instructions of a batched call. For any other text it returns false, and may leave r partly filled.
func (r *reply) scan(text string) bool {
	text, hasStart := strings.CutPrefix(text, "{")
	text, hasEnd := strings.CutSuffix(text, "}")
	if !hasStart || !hasEnd {
		return false
	}
	for {
		member, rest, hasMore := strings.Cut(text, ",")
		name, value, _ := strings.Cut(member, ":")
		if !r.set(name, value) {
			return false
		}
		if !hasMore {
			return true
		}
		text = rest
	}
}

func (r *reply) set(name, value string) bool {
	switch name {
	case `"token"`:
		token, err := strconv.ParseUint(value, 10, 64)
		r.Token = &token
		return err == nil && isDecimal(value)
	case `"slot"`:
		slot, err := strconv.Atoi(value)
		r.Slot = slot
		return err == nil && isDecimal(value)
	case `"request_id"`:
		r.RequestID = strings.Trim(value, `"`)
		return len(value) == len(r.RequestID)+2 && value[0] == '"' && !strings.ContainsAny(r.RequestID, `"\`)
	case `"waited"`:
		waited, err := strconv.ParseFloat(value, 64)
		r.Waited = &waited
		return err == nil && isDecimal(value)
	case `"valid_for"`:
		validFor, err := strconv.ParseFloat(value, 64)
		r.ValidFor = &validFor
		return err == nil && isDecimal(value)
	case `"released"`:
		released := value == "true"
		r.Released = &released
		return released || value == "false"
	}
	return false
}

// isDecimal excludes what strconv accepts but JSON does not, such as "NaN", "01" and "1.".
func isDecimal(text string) bool {
	isDigits := func(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }
	whole, fraction, hasFraction := strings.Cut(text, ".")
	return isDigits(whole) && (whole == "0" || whole[0] != '0') && (!hasFraction || isDigits(fraction))
}
