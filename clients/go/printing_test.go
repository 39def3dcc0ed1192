//go:build go1.25

package ticketing

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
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
	config := Config{URLs: []string{"https://locks.example"}, Secret: "hunter2"}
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
	for _, form := range printedForms(settings{Config{Secret: "hunter2"}, "orders"}) {
		if strings.Contains(form, "hunter2") || !strings.Contains(form, "orders") {
			t.Error(form)
		}
	}
}

func TestConfigFromJSONHasItsSecret(t *testing.T) {
	var config Config
	if err := json.Unmarshal([]byte(`{"Secret": "hunter2"}`), &config); err != nil || config.Secret != "hunter2" {
		t.Errorf("got %q, %v", string(config.Secret), err)
	}
}

func TestPrintedClientAndTicketShowNoSecretOrRequestID(t *testing.T) {
	simulate(t, Config{Secret: "hunter2"}, func(m *mock) {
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
