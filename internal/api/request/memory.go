package request

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// maxRemembered limits the outcomes in a Memory. It covers ten of the largest schema changes.
const maxRemembered = 10_000

var (
	// ErrReused means that a request ID has been sent before with other parameters.
	ErrReused = errors.New("the request ID was already used for a different request")
	// ErrForgotten means that an earlier attempt may have run, and its outcome is lost.
	ErrForgotten = errors.New("an earlier attempt may have run, but its outcome is no longer known")
)

// Memory runs work that cannot be repeated at most once for each request ID. The zero value is
// ready for use, and it is safe for concurrent use.
type Memory struct {
	mu       sync.Mutex
	outcomes map[string]*outcome
	order    []*outcome // oldest first
	// forgotUntil is when the newest of the dropped outcomes was started.
	forgotUntil time.Time
}

type outcome struct {
	id      string
	digest  []byte
	started time.Time
	done    chan struct{}
	err     error // valid once done is closed
}

// Do starts work unless an earlier attempt of the call has, and waits for its outcome. The work
// continues if ctx ends. It reports whether it may have had an effect; if not, a later attempt runs
// it again. since is the time from which all attempts would have reached this Memory. Do fails with
// ErrForgotten for a retry that began earlier.
func (m *Memory) Do(
	ctx context.Context, c Call, since time.Time, work func(context.Context) (mayHaveRun bool, _ error),
) error {
	o, isNew, err := m.find(c, since)
	if err != nil {
		return err
	}
	if isNew {
		go func() {
			defer close(o.done)
			var mayHaveRun bool
			if mayHaveRun, o.err = work(context.WithoutCancel(ctx)); !mayHaveRun {
				m.remove(o)
			}
		}()
	}
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// find returns the outcome of a call, and adds it if the call is new.
func (m *Memory) find(c Call, since time.Time) (_ *outcome, isNew bool, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if o := m.outcomes[c.ID]; o != nil {
		if !bytes.Equal(o.digest, c.Digest) {
			return nil, false, ErrReused
		}
		return o, false, nil
	}
	predatesMemory := c.Began.Before(since) || c.Began.Before(m.forgotUntil)
	if c.Retry && !c.Began.IsZero() && predatesMemory {
		return nil, false, ErrForgotten
	}
	if m.outcomes == nil {
		m.outcomes = map[string]*outcome{}
	}
	if len(m.order) == maxRemembered {
		m.forgotUntil = m.order[0].started
		delete(m.outcomes, m.order[0].id)
		m.order = m.order[1:]
	}
	o := &outcome{id: c.ID, digest: c.Digest, started: time.Now(), done: make(chan struct{})}
	m.outcomes[c.ID] = o
	m.order = append(m.order, o)
	return o, true, nil
}

func (m *Memory) remove(o *outcome) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.order, o); i >= 0 {
		m.order = slices.Delete(m.order, i, i+1)
		delete(m.outcomes, o.id)
	}
}
