// Package request identifies a call of the control API across its attempts, so that a client can
// repeat a call whose response was lost. docs/reference/api.md states the guarantee.
package request

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	// IDHeader carries the ID, which is the same in all attempts of a call. It is not named
	// Idempotency-Key, because HTTP clients resend such requests by themselves, even to a control
	// node that is too old to recognize them.
	IDHeader = "Pelorus-Request-Id"
	// RetryHeader says that an earlier attempt may have taken effect. Its value is the number of
	// milliseconds since the first attempt, or 0 if that is unknown.
	RetryHeader = "Pelorus-Retry"

	// MaxIDBytes limits an ID.
	MaxIDBytes  = 100
	digestBytes = 12
)

var validID = regexp.MustCompile(`^[A-Za-z0-9._:/-]+$`)

// CheckID returns an error unless id can be a request ID.
func CheckID(id string) error {
	if len(id) > MaxIDBytes || !validID.MatchString(id) {
		return fmt.Errorf("request ID %.120q must have 1 to %d letters, digits or characters of ._:/-", id, MaxIDBytes)
	}
	return nil
}

// Call is the identity of a call. The zero value is a first attempt without an ID.
type Call struct {
	ID string
	// Digest is a hash of the method and its parameters. Only Read sets it.
	Digest []byte
	// Retry is true if an earlier attempt may have taken effect. A method with a natural key then
	// succeeds if the state is already the requested one.
	Retry bool
	// Began is the local time of the first attempt. It is zero if that is unknown.
	Began time.Time
}

// NewID returns a random ID.
func NewID() string { return rand.Text() }

// NewCall returns a call that is about to be sent for the first time. An empty id selects a random
// one.
func NewCall(id string) *Call { return &Call{ID: cmp.Or(id, NewID()), Began: time.Now()} }

// MarkUnanswered records that the outcome of an attempt is unknown.
func (c *Call) MarkUnanswered() { c.Retry = true }

// Part returns the identity of the nth request that a server sends on behalf of this call.
func (c Call) Part(n int) Call {
	// The hash keeps the ID within MaxIDBytes.
	sum := sha256.Sum256([]byte(c.ID))
	return Call{ID: fmt.Sprintf("%x/%d", sum[:digestBytes], n), Retry: c.Retry, Began: c.Began}
}

// SetHeaders adds the call's identity to the headers of an attempt.
func (c Call) SetHeaders(h http.Header) {
	if c.ID != "" {
		h.Set(IDHeader, c.ID)
	}
	if !c.Retry {
		return
	}
	// An age is sent instead of a time, because the clocks of two hosts differ.
	var age int64
	if !c.Began.IsZero() {
		age = time.Since(c.Began).Milliseconds() + 1
	}
	h.Set(RetryHeader, strconv.FormatInt(age, 10))
}

// Read returns the identity of a received call. It must run before a handler changes msg.
func Read(h http.Header, procedure string, msg proto.Message) (Call, error) {
	c := Call{ID: h.Get(IDHeader)}
	if text := h.Get(RetryHeader); text != "" {
		age, err := strconv.ParseUint(text, 10, 40)
		if err != nil {
			return c, fmt.Errorf("header %s is %.40q, want a number of milliseconds", RetryHeader, text)
		}
		c.Retry = true
		if age > 0 {
			c.Began = time.Now().Add(-time.Duration(age) * time.Millisecond)
		}
	}
	if c.ID == "" {
		return c, nil
	}
	if err := CheckID(c.ID); err != nil {
		return c, err
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte(procedure+"\x00"), msg)
	sum := sha256.Sum256(encoded)
	c.Digest = sum[:digestBytes]
	return c, err
}

type contextKey struct{}

// With returns a context for the work of a call. Pass the zero Call for work that only prepares
// the call's effect, and must not be mistaken for it.
func With(ctx context.Context, c Call) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// From returns the call that ctx serves, or the zero Call.
func From(ctx context.Context) Call {
	c, _ := ctx.Value(contextKey{}).(Call)
	return c
}
