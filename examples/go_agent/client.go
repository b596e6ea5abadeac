package main

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	agentPath      = "/api/v1/agents/me/"
	requestTimeout = 15 * time.Second
	retryDelay     = 2 * time.Second
)

// Fields is a JSON object.
type Fields map[string]any

// Token is a response of /oauth/token. Its key signs only the requests with this access token.
type Token struct {
	AccessToken  string `json:"access_token"`
	ExpiresIn    int64  `json:"expires_in"`
	SigningKeyID string `json:"signing_key_id"`
	SigningKey   string `json:"signing_key"`
}

// Client calls the API as one agent. Goroutines can share it.
type Client struct {
	url, id, secret string

	mutex     sync.Mutex
	token     Token
	replaceAt int64 // A Unix time, because Go's monotonic clock stops while a laptop sleeps.
}

// HTTPError is an unsuccessful response. Its body says what is wrong, and what to do.
type HTTPError struct {
	Status     int
	Body       []byte
	RetryAfter time.Duration
}

func (e *HTTPError) Error() string {
	return fmt.Sprintf("HTTP %d: %s", e.Status, bytes.TrimSpace(e.Body))
}

// NewClient reads the variables that `restante agent create` prints.
func NewClient() (*Client, error) {
	client := &Client{
		url:    strings.TrimRight(os.Getenv("RESTANTE_URL"), "/"),
		id:     os.Getenv("RESTANTE_CLIENT_ID"),
		secret: os.Getenv("RESTANTE_CLIENT_SECRET"),
	}
	if client.url == "" || client.id == "" || client.secret == "" {
		return nil, errors.New("set RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET")
	}
	return client, nil
}

// Token returns the current token, and replaces it a minute before it expires.
func (c *Client) Token(ctx context.Context) (Token, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	now := time.Now().Unix()
	if now < c.replaceAt {
		return c.token, nil
	}
	form := strings.NewReader("grant_type=client_credentials")
	request, err := http.NewRequestWithContext(ctx, "POST", c.url+"/oauth/token", form)
	if err != nil {
		return Token{}, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.SetBasicAuth(c.id, c.secret)
	if err := send(request, &c.token); err != nil {
		return Token{}, err
	}
	log.Print("Got a new access token")
	c.replaceAt = now + c.token.ExpiresIn - 60
	return c.token, nil
}

// Forget makes the next request get a new token, unless this one has already been replaced.
func (c *Client) Forget(token Token) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.token == token {
		c.replaceAt = 0
	}
}

// Post sends a signed request to a path of this agent, and decodes the response into result.
// It retries temporary failures until ctx ends, and a 401 once with a new token.
func (c *Client) Post(ctx context.Context, path string, fields Fields, result any) error {
	body, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	wasUnauthorized := false
	for {
		token, err := c.Token(ctx)
		if err == nil {
			err = c.postOnce(ctx, token, path, body, result)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		status := statusOf(err)
		if status == http.StatusUnauthorized && !wasUnauthorized {
			wasUnauthorized = true
			c.Forget(token)
			continue
		}
		if status >= 400 && status < 500 && status != http.StatusTooManyRequests {
			return err
		}
		log.Printf("Retrying %s: %v", path, err)
		if err := sleep(ctx, delayAfter(err)); err != nil {
			return err
		}
	}
}

func (c *Client) postOnce(ctx context.Context, token Token, path string, body []byte, result any) error {
	request, err := http.NewRequestWithContext(ctx, "POST", c.url+agentPath+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+token.AccessToken)
	request.Header.Set("Content-Type", "application/json")
	sign(request, body, token)
	return send(request, result)
}

// sign adds an HTTP message signature (RFC 9421). A URL with a query must also sign "@query".
func sign(request *http.Request, body []byte, token Token) {
	hash := sha256.Sum256(body)
	digest := "sha-256=:" + base64.StdEncoding.EncodeToString(hash[:]) + ":"
	now := time.Now().Unix()
	parameters := fmt.Sprintf(
		`("@method" "@authority" "@path" "content-digest");created=%d;expires=%d;keyid=%q;nonce=%q`,
		now, now+120, token.SigningKeyID, randomID(),
	)
	base := strings.Join([]string{
		`"@method": ` + request.Method,
		`"@authority": ` + strings.ToLower(request.URL.Host),
		`"@path": ` + request.URL.EscapedPath(),
		`"content-digest": ` + digest,
		`"@signature-params": ` + parameters,
	}, "\n")
	mac := hmac.New(sha256.New, []byte(token.SigningKey))
	mac.Write([]byte(base))
	request.Header.Set("Content-Digest", digest)
	request.Header.Set("Signature-Input", "sig1="+parameters)
	request.Header.Set("Signature", "sig1=:"+base64.StdEncoding.EncodeToString(mac.Sum(nil))+":")
}

// send decodes a successful response into result, which may be nil.
func send(request *http.Request, result any) error {
	response, err := (&http.Client{Timeout: requestTimeout}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := checkStatus(response); err != nil {
		return err
	}
	return json.NewDecoder(response.Body).Decode(&result)
}

func checkStatus(response *http.Response) error {
	if response.StatusCode < 300 {
		return nil
	}
	body, _ := io.ReadAll(io.LimitReader(response.Body, 4096))
	seconds, _ := strconv.Atoi(response.Header.Get("Retry-After"))
	return &HTTPError{response.StatusCode, body, time.Duration(seconds) * time.Second}
}

// statusOf returns the HTTP status of an error, or 0 if there was no response.
func statusOf(err error) int {
	var failure *HTTPError
	if errors.As(err, &failure) {
		return failure.Status
	}
	return 0
}

// delayAfter returns the time to wait before a retry, which the server can set with Retry-After.
func delayAfter(err error) time.Duration {
	var failure *HTTPError
	if errors.As(err, &failure) && failure.RetryAfter > 0 {
		return failure.RetryAfter
	}
	return retryDelay
}

func randomID() string {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		panic(err)
	}
	return hex.EncodeToString(id)
}

// sleep waits for the duration, or returns an error as soon as ctx ends.
func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-time.After(duration):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
