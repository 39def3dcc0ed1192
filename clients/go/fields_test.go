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
