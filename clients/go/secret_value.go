package ticketing

import "fmt"

// A SecretValue holds a secret, which it hides when it is printed, logged or encoded. Decoding reads a secret with
// any library that supports [encoding.TextUnmarshaler]. The zero value is no secret.
type SecretValue struct {
	// This forbids ==, which would compare the addresses.
	_ [0]func()
	// Package fmt calls no methods within an unexported field, or when it reports a wrong verb. It prints only the
	// address of a string, though, whereas it can follow a pointer to a struct or slice.
	text *string
}

// Secret returns a value for [Config.Secret].
func Secret[Text ~string | ~[]byte](text Text) SecretValue {
	if len(text) == 0 {
		return SecretValue{}
	}
	copied := string(text)
	return SecretValue{text: &copied}
}

// Reveal returns the secret, or "" if there is none.
func (s SecretValue) Reveal() string {
	if s.text == nil {
		return ""
	}
	return *s.text
}

// String returns a placeholder, or "" if there is no secret.
func (s SecretValue) String() string {
	if s.text == nil {
		return ""
	}
	return "[redacted]"
}

// Format prints the placeholder for every verb.
func (s SecretValue) Format(state fmt.State, verb rune) {
	_, _ = fmt.Fprintf(state, fmt.FormatString(state, verb), s.String())
}

// MarshalText encodes the placeholder.
func (s SecretValue) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText decodes a secret.
func (s *SecretValue) UnmarshalText(text []byte) error {
	*s = Secret(text)
	return nil
}
