package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"strings"
	"time"
)

// subscribe keeps a stream of server-sent events open, and signals wake when the inbox has work.
func subscribe(ctx context.Context, client *Client, wake chan<- struct{}) {
	for {
		token, err := client.Token(ctx)
		if err == nil {
			err = readStream(ctx, client, token, wake)
		}
		if ctx.Err() != nil {
			return
		}
		if statusOf(err) == http.StatusUnauthorized {
			client.Forget(token)
		}
		if err != nil {
			log.Printf("Reconnecting the stream: %v", err)
			_ = sleep(ctx, delayAfter(err))
		}
	}
}

// readStream reads one connection. It returns nil if the server has asked the agent to reconnect.
func readStream(ctx context.Context, client *Client, token Token, wake chan<- struct{}) error {
	// A connection that stays silent for 2.5 heartbeats is dead, for example after a laptop's sleep.
	connection, hangUp := context.WithCancel(ctx)
	defer hangUp()
	maxSilence := requestTimeout
	silence := time.AfterFunc(maxSilence, hangUp)
	defer silence.Stop()

	request, err := http.NewRequestWithContext(connection, "GET", client.url+agentPath+"subscribe", nil)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token.AccessToken) // A read needs no signature.
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := checkStatus(response); err != nil {
		return err
	}

	var name string
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		field, value, _ := strings.Cut(lines.Text(), ": ")
		if field == "event" {
			name = value
		}
		if field != "data" {
			continue
		}
		var data struct {
			HeartbeatSeconds float64 `json:"heartbeat_seconds"`
			RetryAfterMs     int64   `json:"retry_after_ms"`
		}
		if err := json.Unmarshal([]byte(value), &data); err != nil {
			return err
		}
		switch name {
		case "ready":
			log.Print("Subscribed")
			maxSilence = time.Duration(2.5 * data.HeartbeatSeconds * float64(time.Second))
		case "inbox_updated":
			select {
			case wake <- struct{}{}:
			default: // One waiting signal covers any number of events.
			}
		case "reconnect", "revoked":
			client.Forget(token)
			return sleep(ctx, time.Duration(data.RetryAfterMs)*time.Millisecond)
		}
		silence.Reset(maxSilence)
	}
	return errors.New("the connection was lost")
}
