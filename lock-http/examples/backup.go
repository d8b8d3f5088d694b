// Appends lines to backup.log while it holds the lock `backup`.
//
// Usage: go run backup.go [STEPS]. docs/http.md explains the rules that it follows.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

type lock struct {
	Token   uint64 `json:"token"`
	ValidMs int64  `json:"valid_ms"`
}

type answer struct {
	Session string `json:"session"`
	Locks   []lock `json:"locks"`
	Held    []lock `json:"held"`
	Error   string `json:"error"`
}

const timeout = 3 * time.Second

var (
	address = "http://127.0.0.1:7180"
	// The service runs on this host, so requests must not go to a proxy.
	transport  = &http.Transport{Proxy: nil}
	session    string
	sequence   atomic.Uint64
	validUntil atomic.Int64
)

// now returns the milliseconds since the boot. Unlike time.Since, this counts a suspension.
func now() int64 {
	var seconds float64
	text, err := os.ReadFile("/proc/uptime")
	if err == nil {
		_, err = fmt.Sscan(string(text), &seconds)
	}
	if err != nil {
		log.Fatal(err)
	}
	return int64(seconds * 1000)
}

// ask sends a request. It returns an error unless the request succeeds.
func ask(method, path, body string, timeout time.Duration) (result answer, err error) {
	request, err := http.NewRequest(method, address+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		return result, err
	}
	request.Header.Set("Lock-Session", session)
	request.Header.Set("Lock-Sequence", fmt.Sprint(sequence.Add(1)))
	response, err := (&http.Client{Transport: transport, Timeout: timeout}).Do(request)
	if err != nil {
		return result, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(response.Body).Decode(&result)
	if response.StatusCode >= 300 {
		err = fmt.Errorf("%s %s", response.Status, result.Error)
	}
	return result, err
}

func renew() error {
	sent := now()
	renewed, err := ask("PUT", "session", "", timeout)
	if err == nil && len(renewed.Held) > 0 {
		validUntil.Store(sent + renewed.Held[0].ValidMs)
	} else if err == nil {
		validUntil.Store(0)
	}
	return err
}

func keepRenewing(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-time.After(2 * time.Second):
			if err := renew(); err != nil {
				log.Print("cannot renew: ", err)
			}
		}
	}
}

// check returns an error if the lock may belong to another program.
func check() error {
	if now() >= validUntil.Load() {
		return errors.New("the lock is lost")
	}
	return nil
}

func work(token uint64, steps int) error {
	fmt.Println("I hold backup with token", token)
	file, err := os.OpenFile("backup.log", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	for step := 0; step < steps; step++ {
		if err := check(); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(file, "token %d, step %d\n", token, step); err != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
	return check()
}

func run(steps int) error {
	opened, err := ask("POST", "session", `{"name": "backup.go"}`, timeout)
	if err != nil {
		return err
	}
	session = opened.Session
	defer func() {
		if _, err := ask("DELETE", "session", "", timeout); err != nil {
			log.Print("the session ends with its lease: ", err)
		}
	}()
	acquired, err := ask("POST", "locks?name=backup&wait=5s", "", 15*time.Second)
	if err != nil {
		return err
	}
	if err := renew(); err != nil {
		return err
	}
	stop := make(chan struct{})
	go keepRenewing(stop)
	// This send waits for a renewal that is under way.
	defer func() { stop <- struct{}{} }()
	return work(acquired.Locks[0].Token, steps)
}

func main() {
	if other := os.Getenv("LOCK_URL"); other != "" {
		address = other
	}
	steps, err := 3, error(nil)
	if len(os.Args) > 1 {
		steps, err = strconv.Atoi(os.Args[1])
	}
	if err == nil {
		err = run(steps)
	}
	if err != nil {
		log.Fatal(err)
	}
}
