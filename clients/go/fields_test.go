package ticketing

import (
	"encoding/json"
	"math"
	"testing"
)

func TestSizeCoversTheEncodingOfEveryBatchedOperation(t *testing.T) {
	token := uint64(math.MaxUint64)
	wait := 65535
	texts := []string{"plain", "é", "\u2028", "\u2029", "\U0001f512"}
	for r := range rune(128) {
		texts = append(texts, string([]rune{r, r, r}))
	}
	for _, text := range texts {
		acquire := fields{Op: "acquire", RequestID: text, Lease: 250, Wait: &wait, Poll: 20, Label: text, Position: text}
		semaphore := acquire
		semaphore.Key = text
		semaphore.Limit = 65535
		shared := acquire
		shared.Key = text
		shared.Shared = true
		set := acquire
		set.Keys = []string{text, text}
		for _, operation := range []fields{
			semaphore,
			shared,
			set,
			{Op: "renew", Key: text, Token: &token, RequestID: text, Lease: 250},
			{Op: "release", Key: text, Token: &token},
			{Op: "cancel", RequestID: text},
		} {
			body, err := json.Marshal(envelope{true, []fields{operation, operation}})
			if bound := envelopeSize + 2*operation.size(); err != nil || len(body) > bound {
				t.Errorf("%s has more than %d bytes: %v", body, bound, err)
			}
		}
	}
}

func TestAnEchoedIDMayHaveDashesAndCapitals(t *testing.T) {
	for uuid, expected := range map[string]bool{
		"01ab23cd": true, "01AB-23cd": true, "01-ab--23cd-": true,
		"": false, "01ab": false, "01ab-23ce": false, "01ab-23cd-0": false, "01ab23cd0": false,
	} {
		if isSameID(uuid, "01ab23cd") != expected {
			t.Errorf("isSameID(%q) is not %v", uuid, expected)
		}
	}
}
