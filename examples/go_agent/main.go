// A complete Restante agent that uses only Go's standard library.
//
// With the demo server running:
//
//	source instance/demo-agent.env
//	cd examples/go_agent && go run .
//
// Put your work in handle. The file client.go gets tokens and signs requests,
// and stream.go waits for notifications.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const (
	leaseSeconds  = 60
	renewInterval = 10 * time.Second
	// Notifications only make the agent faster. Polling finds the events whose notification was lost.
	pollInterval = 25 * time.Second
)

// Event is a claimed event. ClaimGeneration is the fencing number of this agent's lease.
type Event struct {
	ID              string          `json:"event_id"`
	Type            string          `json:"type"`
	Payload         json.RawMessage `json:"payload"`
	ClaimGeneration int64           `json:"claim_generation"`
}

// handle does the work and returns its result. It must stop when ctx ends, and it can get the
// same event twice. This one works for the payload's "seconds", and then returns the event's type.
func handle(ctx context.Context, event Event) (any, error) {
	var task struct {
		Seconds float64 `json:"seconds"`
	}
	if err := json.Unmarshal(event.Payload, &task); err != nil {
		return nil, fmt.Errorf("invalid payload: %w", err)
	}
	if err := sleep(ctx, time.Duration(task.Seconds*float64(time.Second))); err != nil {
		return nil, err
	}
	return Fields{"handled": event.Type}, nil
}

func main() {
	client, err := NewClient()
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, client); ctx.Err() == nil {
		log.Fatal(err)
	}
}

// run handles one event at a time, until ctx ends or the server refuses the agent.
func run(ctx context.Context, client *Client) error {
	wake := make(chan struct{}, 1)
	go subscribe(ctx, client, wake)
	for {
		var claim struct {
			Events []Event `json:"events"`
		}
		// If the response is lost, a retry with the same claim_id returns the same event.
		request := Fields{"limit": 1, "lease_seconds": leaseSeconds, "claim_id": randomID()}
		if err := client.Post(ctx, "inbox/claim", request, &claim); err != nil {
			return err
		}
		if len(claim.Events) > 0 {
			process(ctx, client, claim.Events[0])
			continue
		}
		select {
		case <-wake:
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// process runs the handler while it renews the lease, and then settles the event.
func process(ctx context.Context, client *Client, event Event) {
	log.Printf("Claimed %s", event.ID)
	work, stopWork := context.WithCancel(ctx)
	go func() {
		if err := keepLease(work, client, event); work.Err() == nil {
			log.Printf("Stopping the work on %s: %v", event.ID, err)
		}
		stopWork()
	}()
	result, err := handle(work, event)
	wasStopped := work.Err() != nil
	stopWork()

	operation, request := "release", Fields{"claim_generation": event.ClaimGeneration}
	if err == nil {
		operation, request["result"] = "ack", result
	} else if !wasStopped { // Only a release with an error uses one of the event's attempts.
		request["error"] = Fields{"code": "handler_failed", "message": err.Error()}
	}
	// Finished work is reported even while the agent shuts down.
	settling, cancel := context.WithTimeout(context.Background(), leaseSeconds*time.Second)
	defer cancel()
	if err := client.Post(settling, "inbox/"+event.ID+"/"+operation, request, nil); err != nil {
		log.Printf("Cannot %s %s, so it may run again: %v", operation, event.ID, err)
		return
	}
	log.Printf("Settled %s with %s", event.ID, operation)
}

// keepLease renews the lease until ctx ends, or returns the reason why the work must stop.
func keepLease(ctx context.Context, client *Client, event Event) error {
	for sleep(ctx, renewInterval) == nil {
		var lease struct {
			CancelRequested bool `json:"cancel_requested"`
		}
		// Give up before the lease ends, because another worker can claim the event then.
		renewing, cancel := context.WithTimeout(ctx, leaseSeconds*time.Second-2*renewInterval)
		request := Fields{"claim_generation": event.ClaimGeneration, "lease_seconds": leaseSeconds}
		err := client.Post(renewing, "inbox/"+event.ID+"/renew", request, &lease)
		cancel()
		if err != nil {
			return err
		}
		if lease.CancelRequested {
			return errors.New("the sender cancelled the event")
		}
		log.Printf("Renewed the lease of %s", event.ID)
	}
	return ctx.Err()
}
