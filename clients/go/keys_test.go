package ticketing

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
)

func TestKeyVectors(t *testing.T) {
	text, err := os.ReadFile("../../conformance/vectors/keys.json")
	if err != nil {
		t.Fatal(err)
	}
	var vectors []struct {
		Name, Error string
		Keys        []string
		Shared      bool
		Distinct    int
	}
	if err := json.Unmarshal(text, &vectors); err != nil || len(vectors) == 0 {
		t.Fatalf("got %d vectors, %v", len(vectors), err)
	}
	client := newClient(t, Config{URLs: []string{"http://127.0.0.1:1"}})
	// The keys are checked before the context.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for _, vector := range vectors {
		for index, key := range vector.Keys {
			vector.Keys[index] = strings.ReplaceAll(key, "MALFORMED", "\xff")
		}
		keys := distinct(vector.Keys)
		_, err := client.AcquireAll(ctx, vector.Keys, Options{Shared: vector.Shared})
		if vector.Error == "" && (!errors.Is(err, context.Canceled) || len(keys) != vector.Distinct) {
			t.Errorf("%s: got %q, %v", vector.Name, keys, err)
		}
		if vector.Error != "" && (!errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), vector.Error)) {
			t.Errorf("%s: got %v", vector.Name, err)
		}
	}
}
