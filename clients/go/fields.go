package ticketing

// fields has the fields of every request of the HTTP API. Pointers mark those for which 0 is a value.
type fields struct {
	Op        string   `json:"op,omitempty"` // only in a batch
	Key       string   `json:"key,omitempty"`
	Keys      []string `json:"keys,omitempty"`
	Token     *uint64  `json:"token,omitempty"`
	RequestID string   `json:"request_id,omitempty"`
	Lease     int      `json:"lease,omitempty"`
	Wait      *int     `json:"wait,omitempty"`
	Poll      int      `json:"poll,omitempty"`
	Label     string   `json:"label,omitempty"`
	Limit     int      `json:"limit,omitempty"`
	Shared    bool     `json:"shared,omitempty"`
	Position  string   `json:"position,omitempty"`
	Version   string   `json:"version,omitempty"`
	*jobFields
}

// jobFields are behind a pointer, so that the frequent requests neither allocate nor copy them.
type jobFields struct {
	Number *uint64 `json:"number,omitempty"`
	Time   *uint64 `json:"time,omitempty"`
	Due    uint64  `json:"due,omitempty"`
	Result string  `json:"result,omitempty"`
	Reason string  `json:"reason,omitempty"`
}

// An envelope is the body of a request to the batch route.
type envelope struct {
	Patient    bool     `json:"patient,omitempty"`
	Operations []fields `json:"operations"`
}

const envelopeSize = len(`{"patient":true,"operations":[]}`)

// size is an upper bound for the part of a batch that an acquire, renewal, release or cancel takes.
func (f *fields) size() int {
	size := len(`{"op":"acquire","lease":250,"wait":65535,"poll":20},`)
	if f.Token != nil {
		size = len(`{"op":"release","lease":250,"token":18446744073709551615},`)
	}
	if f.Limit != 0 || f.Shared {
		size += len(`,"limit":65535`)
	}
	size += textSize("key", f.Key) + textSize("request_id", f.RequestID)
	size += textSize("label", f.Label) + textSize("position", f.Position)
	for _, key := range f.Keys {
		size += textSize("keys", key)
	}
	return size
}

// textSize is an upper bound for a field with a text, which is left out if it is empty.
func textSize(name, text string) int {
	if text == "" {
		return 0
	}
	size := len(`,"":""`) + len(name) + len(text)
	for _, r := range text {
		if r < ' ' || r == '"' || r == '\\' || r == '<' || r == '>' || r == '&' || r == '\u2028' || r == '\u2029' {
			size += len(`u0000`)
		}
	}
	return size
}
