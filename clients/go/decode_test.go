package ticketing

import (
	"encoding/json"
	"reflect"
	"testing"
)

func TestScanAgreesWithJSON(t *testing.T) {
	const results = `{"results":[{"request_id":"01-ab","slot":2,"token":18446744073709551615,"valid_for":29.939,` +
		`"waited":0},{"released":false}]}`
	if !scanResults(results, make([]reply, 2)) {
		t.Fatal("the server's format needs the slow path")
	}
	for i := range len(results) {
		texts := []string{results[:i]}
		for _, edit := range []string{"", " ", `"`, `\`, ",", ":", "}", "{", "-", "9", "e", "x"} {
			texts = append(texts, results[:i]+edit+results[i+1:], results[:i]+edit+results[i:])
		}
		for _, text := range texts {
			var want struct{ Results []reply }
			if json.Unmarshal([]byte(text), &want) != nil || len(want.Results) != 2 {
				want.Results = nil
			}
			if got := decode([]byte(text), 2, true); !reflect.DeepEqual(got, want.Results) {
				t.Errorf("%s: got %+v, want %+v", text, got, want.Results)
			}
		}
	}
}
