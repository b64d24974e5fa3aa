// Package flood sends a server or gateways more requests than they can serve. Start runs clients
// that each wait for an answer before their next request, so they slow down with the server. Arrive
// starts requests on a schedule whatever the server does, as the users of an application do.
package flood

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// failurePause keeps a client whose requests fail at once from using a whole core.
const failurePause = 10 * time.Millisecond

// Load describes requests and where they go.
type Load struct {
	// Logins has an entry for each gateway or server. Clients and arrivals take them in turn.
	Logins []client.Config
	// Timeout limits an attempt, including its login. The client then closes the connection.
	Timeout time.Duration
	// Request makes one attempt, and leaves no transaction open. n is the number of the client or
	// the arrival, from 0.
	Request func(ctx context.Context, conn *client.Conn, n int) error
}

// attempt runs the request, and logs in first if conn is nil. It returns the connection if that can
// be used again.
func (l Load) attempt(ctx context.Context, conn *client.Conn, n int) (_ *client.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.Timeout)
	defer cancel()
	if conn == nil {
		conn, err = client.Dial(ctx, l.Logins[n%len(l.Logins)])
		if err != nil {
			return nil, errors.Join(err, ctx.Err())
		}
	}
	err = errors.Join(l.Request(ctx, conn, n), ctx.Err())
	if conn.Broken() || ctx.Err() != nil {
		conn.Close()
		return nil, err
	}
	return conn, err
}

// Counts has the outcomes of attempts.
type Counts struct {
	Served int `json:"served"`
	// Shed counts the answers with errcode.Overloaded, and FirstShed is the message of the first.
	Shed      int    `json:"shed"`
	FirstShed string `json:"-"`
	TimedOut  int    `json:"timed_out"`
	// Failed counts all other errors, and FirstFailure is the message of the first.
	Failed       int    `json:"failed"`
	FirstFailure string `json:"first_failure,omitempty"`
}

// Errors returns the number of attempts that were not served.
func (c Counts) Errors() int { return c.Shed + c.TimedOut + c.Failed }

// String returns the counts as a phrase.
func (c Counts) String() string {
	text := fmt.Sprintf("%d served, %d shed, %d timed out, %d failed", c.Served, c.Shed, c.TimedOut, c.Failed)
	if c.Failed > 0 {
		text += " (first: " + c.FirstFailure + ")"
	}
	return text
}

func (c *Counts) add(err error) {
	answer, answered := errors.AsType[*wire.MySQLError](err)
	switch {
	case err == nil:
		c.Served++
	// The protocol has no field for a PLR code, so a client finds it at the start of the message.
	case answered && strings.HasPrefix(answer.Message, errcode.Overloaded.String()):
		if c.Shed == 0 {
			c.FirstShed = err.Error()
		}
		c.Shed++
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		c.TimedOut++
	default:
		if c.Failed == 0 {
			c.FirstFailure = err.Error()
		}
		c.Failed++
	}
}

// Clients is a running set of clients. It is safe for concurrent use.
type Clients struct {
	stop    context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	counts  Counts
	slowest time.Duration
}

// Start starts clients that repeat the request until Stop is called or ctx ends. Each waits for
// pause after a success.
func (l Load) Start(ctx context.Context, clients int, pause time.Duration) *Clients {
	active, stop := context.WithCancel(ctx)
	c := &Clients{stop: stop}
	for n := range clients {
		c.running.Go(func() {
			var conn *client.Conn
			for active.Err() == nil {
				var err error
				began := time.Now()
				conn, err = l.attempt(ctx, conn, n)
				c.mu.Lock()
				c.counts.add(err)
				c.slowest = max(c.slowest, time.Since(began))
				c.mu.Unlock()
				wait := pause
				if err != nil {
					wait = failurePause
				}
				_ = retry.Sleep(active, wait) // the loop checks the context
			}
			if conn != nil {
				conn.Close()
			}
		})
	}
	return c
}

// Counts returns the outcomes so far.
func (c *Clients) Counts() Counts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counts
}

// Slowest returns the duration of the longest attempt so far.
func (c *Clients) Slowest() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.slowest
}

// Stop lets the running attempts finish, so that their outcomes are known, and returns all
// outcomes. It may be called again.
func (c *Clients) Stop() Counts {
	c.stop()
	c.running.Wait()
	return c.Counts()
}
