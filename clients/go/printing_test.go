//go:build go1.25

package ticketing

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
)

// printedForms returns what fmt, slog and JSON make of a value, alone and in an exported field.
func printedForms(value any) []string {
	var forms []string
	for _, subject := range []any{value, struct{ Field any }{value}} {
		for _, format := range []string{"%v", "%+v", "%#v", "%s", "%q", "%d"} {
			forms = append(forms, fmt.Sprintf(format, subject))
		}
		var text, structured strings.Builder
		slog.New(slog.NewTextHandler(&text, nil)).Info("", "value", subject)
		slog.New(slog.NewJSONHandler(&structured, nil)).Info("", "value", subject)
		encoded, err := json.Marshal(subject)
		forms = append(forms, text.String(), structured.String(), fmt.Sprint(string(encoded), err))
	}
	return forms
}

func TestPrintedConfigShowsEverythingButTheSecret(t *testing.T) {
	config := Config{URLs: []string{"https://locks.example"}, Secret: Secret("hunter2")}
	encoded, _ := json.Marshal(&config)
	for _, form := range append(printedForms(config), fmt.Sprint(&config), fmt.Sprintf("%+v", &config), string(encoded)) {
		if strings.Contains(form, "hunter2") || !strings.Contains(form, "https://locks.example") {
			t.Error(form)
		}
	}
}

func TestStructThatEmbedsConfigKeepsItsOwnFields(t *testing.T) {
	type settings struct {
		Config
		Database string
	}
	for _, form := range printedForms(settings{Config{Secret: Secret("hunter2")}, "orders"}) {
		if strings.Contains(form, "hunter2") || !strings.Contains(form, "orders") {
			t.Error(form)
		}
	}
}

// Package fmt calls no methods within an unexported field, or when it reports a wrong verb.
func TestSecretIsHiddenWhereFmtCallsNoMethods(t *testing.T) {
	config := Config{Secret: Secret("hunter2")}
	for _, value := range []any{
		struct{ config Config }{config}, struct{ config *Config }{&config}, struct{ Config *Config }{&config},
		[]*Config{&config}, map[string]*Config{"locks": &config}, struct{ secret any }{&config.Secret},
	} {
		for _, form := range printedForms(value) {
			if strings.Contains(form, "hunter2") {
				t.Error(form)
			}
		}
	}
}

// The libraries for YAML and TOML use the same interfaces as encoding/xml.
func TestSecretIsDecodedButNotEncoded(t *testing.T) {
	for _, codec := range []struct {
		input     string
		unmarshal func([]byte, any) error
		marshal   func(any) ([]byte, error)
	}{
		{`{"Secret": "hunter2"}`, json.Unmarshal, json.Marshal},
		{"<Config><Secret>hunter2</Secret></Config>", xml.Unmarshal, xml.Marshal},
	} {
		var config Config
		if err := codec.unmarshal([]byte(codec.input), &config); err != nil || config.Secret.Reveal() != "hunter2" {
			t.Errorf("%s gave %q, %v", codec.input, config.Secret.Reveal(), err)
		}
		encoded, err := codec.marshal(config)
		if err != nil || strings.Contains(string(encoded), "hunter2") || !strings.Contains(string(encoded), "[redacted]") {
			t.Errorf("got %s, %v", encoded, err)
		}
	}
}

func TestSecretTakesAnyStringOrBytes(t *testing.T) {
	type password string
	for _, secret := range []SecretValue{Secret("hunter2"), Secret(password("hunter2")), Secret([]byte("hunter2"))} {
		if secret.Reveal() != "hunter2" || secret.String() != "[redacted]" {
			t.Errorf("got %q, shown as %q", secret.Reveal(), secret.String())
		}
	}
}

func TestEmptySecretIsTheZeroValue(t *testing.T) {
	secret := Secret("")
	if !reflect.ValueOf(secret).IsZero() || secret.Reveal() != "" || fmt.Sprint(secret) != "" {
		t.Errorf("got %q, shown as %q", secret.Reveal(), secret)
	}
}

func TestSecretsCannotBeComparedByAddress(t *testing.T) {
	if reflect.TypeFor[SecretValue]().Comparable() {
		t.Error("== compiles, and would find equal secrets different")
	}
}

func TestPrintedClientAndTicketShowNoSecretOrRequestID(t *testing.T) {
	simulate(t, Config{Secret: Secret("hunter2")}, func(m *mock) {
		result := spawn(func() (*Ticket, error) { return m.client.Acquire(context.Background(), "k", Options{}) })
		acquire := m.expect("acquire")
		acquire.grant(7, 0)
		ticket, err := result()
		m.is(err, nil)
		m.equal(acquire.body["request_id"], *ticket.id)
		synctest.Wait() // Printing reads the fields without their mutexes.
		for _, value := range []any{m.client, ticket, struct{ ticket *Ticket }{ticket}, ticket.Context()} {
			for _, form := range printedForms(value) {
				if strings.Contains(form, "hunter2") || strings.Contains(form, *ticket.id) {
					m.Error(form)
				}
			}
		}
	})
}
