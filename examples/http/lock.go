// Usage: go run lock.go KEY WAIT_SECONDS WORK_SECONDS
package main

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"time"
)

const (
	lease      = 15.0
	stepBudget = 1.0 // The longest that one step of work may take.
)

type request struct {
	Key       string  `json:"key,omitempty"`
	Token     uint64  `json:"token,omitempty"`
	RequestID string  `json:"request_id,omitempty"`
	Wait      float64 `json:"wait,omitempty"`
	Lease     float64 `json:"lease,omitempty"`
}

type reply struct {
	Token    uint64
	Waited   float64
	ValidFor float64 `json:"valid_for"`
	Code     string
	Definite bool
	deadline float64
}

var start = time.Now()

func now() float64 { return time.Since(start).Seconds() }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// post repeats a request until its outcome is definite or until has passed.
func post(operation string, body request, until float64) reply {
	url, waitUntil := os.Getenv("TICKETING_URL")+"/v1/"+operation, now()+body.Wait
	for sent := now(); sent < until; sent = now() {
		body.Wait = max(0, waitUntil-sent)
		req := must(http.NewRequest("POST", url, bytes.NewReader(must(json.Marshal(body)))))
		req.Header.Set("Authorization", "Bearer "+os.Getenv("TICKETING_SECRET"))
		client := http.Client{Timeout: time.Duration(min(body.Wait+4, until-sent) * float64(time.Second))}
		var r reply
		response, err := client.Do(req)
		if err == nil {
			err = json.NewDecoder(response.Body).Decode(&r)
			response.Body.Close()
		}
		if err != nil {
			log.Printf("%s: %v", operation, err)
		} else if response.StatusCode == http.StatusOK || r.Definite {
			r.deadline = sent + r.Waited + r.ValidFor
			return r
		}
		time.Sleep(200 * time.Millisecond)
	}
	return reply{Code: "unknown"}
}

func run(key string, wait, work float64) int {
	random := make([]byte, 16)
	must(rand.Read(random))
	id := hex.EncodeToString(random)
	r := post("acquire", request{Key: key, RequestID: id, Wait: wait, Lease: lease}, now()+wait+5)
	if r.Code != "" {
		if r.Code != "locked" {
			post("cancel", request{RequestID: id}, now()+10)
		}
		log.Print("not acquired: ", r.Code)
		return 75
	}
	token := r.Token
	defer func() { post("release", request{Key: key, Token: token}, now()+10) }()
	for end := now() + work; now() < end; {
		if r.deadline-now() < lease*2/3 {
			r = post("renew", request{Key: key, Token: token, RequestID: id, Lease: lease}, now()+lease)
		}
		if r.Code != "" || r.deadline-now() < stepBudget {
			log.Print("lock lost")
			return 80
		}
		fmt.Println("working with token", token)
		time.Sleep(200 * time.Millisecond)
	}
	return 0
}

func main() {
	os.Exit(run(os.Args[1], must(strconv.ParseFloat(os.Args[2], 64)), must(strconv.ParseFloat(os.Args[3], 64))))
}
