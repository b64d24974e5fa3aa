package repl

import (
	"context"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// minProbeDelay and maxProbeDelay bound the backoff between probes of a lost source.
	// probeTimeout bounds one probe.
	minProbeDelay, maxProbeDelay, probeTimeout = 20 * time.Millisecond, 160 * time.Millisecond, 300 * time.Millisecond
	// probeWindow is how long a source is probed after a status reports it lost. Statuses arrive
	// every 500 ms.
	probeWindow = 600 * time.Millisecond
	// minReconnectInterval is the minimum time between reconnects. It matches the server's own
	// retry interval.
	minReconnectInterval = time.Second
	// reconnectTimeout bounds one reconnect.
	reconnectTimeout = 5 * time.Second
	// receiverIdleTimeout is how long a receiver may get neither transactions nor heartbeats, which
	// normally arrive twice a second. With a longer heartbeat period, maxMissedHeartbeats periods
	// apply instead.
	receiverIdleTimeout, maxMissedHeartbeats = 1500 * time.Millisecond, 3
	// minIdleBackoff and maxIdleBackoff bound the delay between reconnects that bring no progress.
	// The source may be sending one very large event.
	minIdleBackoff, maxIdleBackoff = 5 * time.Second, 5 * time.Minute
	// receiverStartDelay is how long a MariaDB receiver needs after starting before it reacts to a
	// stop request. An earlier request takes two seconds.
	receiverStartDelay = 100 * time.Millisecond
)

// Operate runs f as a serialized operation on the server. It skips f if the receiver must stay
// stopped.
type Operate func(ctx context.Context, f func(context.Context, *Repl) error) error

// Reconnector reconnects the receiver as soon as its source is reachable again. A receiver retries
// only once a second by itself, and a restarted primary cannot complete commits until a semi-sync
// replica is connected. Create one with NewReconnector.
//
// It also reconnects a MariaDB receiver whose source has gone silent, without waiting for the
// source. This speeds up a failover, which must stop the receiver. A connected receiver first
// notifies its source on a second connection, which takes a second if the source is down, while a
// receiver that is still connecting stops immediately. A source that is searching its binlog is
// silent too, and is left alone.
type Reconnector struct {
	dba     credentials.Login
	operate Operate
	log     *slog.Logger
	lost    chan lostSource
	// flowed signals that a new connection has delivered its first data.
	flowed chan struct{}
	// searched is the Repl whose source was last found searching, or nil. Only Run uses it.
	searched *Repl

	mu   sync.Mutex
	flow flowTracker
}

// lostSource is a source that is unreachable but may return soon. silent means that the receiver
// has not noticed the loss yet.
type lostSource struct {
	addr   string
	silent bool
	// unproven is true if the connection has delivered nothing yet, so the source may be searching.
	unproven bool
	// received is the receiver's current position.
	received string
}

// idleBackoff spaces out reconnects to a source that stays silent.
type idleBackoff struct {
	received string
	attempts int
	next     time.Time
}

// record records a reconnect at the given received position and schedules the next. The delay
// doubles while the position does not advance.
func (p *idleBackoff) record(received string, now time.Time) {
	if received != p.received {
		p.attempts = 0
	}
	p.attempts++
	backoff := retry.Backoff{Min: minIdleBackoff, Max: maxIdleBackoff}
	p.received, p.next = received, now.Add(backoff.Delay(p.attempts))
}

// NewReconnector creates a Reconnector. It does nothing until Run is called.
func NewReconnector(dba credentials.Login, operate Operate, log *slog.Logger) *Reconnector {
	return &Reconnector{
		dba: dba, operate: operate, log: log, lost: make(chan lostSource, 1), flowed: make(chan struct{}, 1),
	}
}

// Observe checks a replication status for a lost or silent source. p may be nil.
func (c *Reconnector) Observe(p *tabletv1.ReplicationStatus) {
	flowing := c.trackFlow(p)
	silent := p.GetReceiver() == "Yes" && p.GetSilentFor().AsDuration() >= max(receiverIdleTimeout,
		maxMissedHeartbeats*p.GetHeartbeatPeriod().AsDuration())
	lost := silent || awaitingRetry(p.GetReceiver(), p.GetLastIoErrno(), p.GetLastIoError())
	// During a failover, reconnecting would let this replica acknowledge the old primary's commits.
	if !lost || p.GetKeptStopped() {
		return
	}
	if p.SourceHost == nil || p.SourcePort == nil {
		return
	}
	select {
	case c.lost <- lostSource{address(p.GetSourceHost(), p.GetSourcePort()), silent, !flowing, p.GetReceived()}:
	default: // already queued
	}
}

// trackFlow reports whether the receiver's current connection has delivered data.
func (c *Reconnector) trackFlow(p *tabletv1.ReplicationStatus) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.flow.flowing
	c.flow.observe(p)
	if c.flow.flowing && !before {
		select {
		case c.flowed <- struct{}{}:
		default: // already queued
		}
	}
	return c.flow.flowing
}

// forgetFlow records that the receiver has a new connection, which no status may show.
func (c *Reconnector) forgetFlow() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flow = flowTracker{}
}

// awaitingRetry reports whether a receiver is waiting to retry after a network failure. It returns
// false if the source rejected the receiver, or if no attempt has failed yet.
func awaitingRetry(receiver string, errno uint32, text string) bool {
	if receiver != "Connecting" {
		return false
	}
	switch flavor.ReceiverFailure(errno, text) {
	case flavor.Refused, flavor.Unreachable:
		return true
	}
	return false
}

func address(host string, port uint32) string {
	return net.JoinHostPort(host, strconv.FormatUint(uint64(port), 10))
}

// Run probes lost sources and reconnects the receiver until ctx is done.
func (c *Reconnector) Run(ctx context.Context) {
	var backoff idleBackoff
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.flowed:
			c.endSearch(ctx)
		case s := <-c.lost:
			// A source that has delivered data is not asked. If its host is dead, the question
			// would delay the reconnect, and with it the failover.
			if s.silent && s.unproven && c.sourceIsSearching(ctx) {
				continue
			}
			if s.silent && time.Now().Before(backoff.next) {
				continue
			}
			if !s.silent && !c.waitReachable(ctx, s.addr) {
				continue
			}
			done, err := c.reconnect(ctx, s)
			if err != nil && ctx.Err() == nil {
				c.log.Warn("failed to reconnect the receiver; the server will retry by itself",
					"source", s.addr, "error", err)
			}
			if done {
				c.forgetFlow()
			}
			if s.silent && done {
				backoff.record(s.received, time.Now())
			}
			if done || !s.silent {
				_ = retry.Sleep(ctx, minReconnectInterval) // the loop checks ctx next
				select {
				case <-c.lost: // drop a report from before the reconnect
				default:
				}
			}
		}
	}
}

// sourceIsSearching calls Repl.SourceIsSearching. It does so outside the operation, so that a
// failover need not wait for a source that does not answer.
func (c *Reconnector) sourceIsSearching(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reconnectTimeout)
	defer cancel()
	var current *Repl
	err := c.operate(ctx, func(_ context.Context, r *Repl) error {
		current = r
		return nil
	})
	if err != nil || current == nil {
		return false
	}
	searching, err := current.SourceIsSearching(ctx)
	if searching {
		c.searched = current
	}
	if err != nil && ctx.Err() == nil {
		c.log.Warn("failed to let the receiver wait for its source", "error", err)
	}
	return searching
}

// endSearch restores the receiver's timeout if a search has raised it.
func (c *Reconnector) endSearch(ctx context.Context) {
	if c.searched == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reconnectTimeout)
	defer cancel()
	if err := c.searched.RestoreNetTimeout(ctx); err != nil {
		c.log.Warn("failed to restore the receiver's timeout; the next connection tries again", "error", err)
		return
	}
	c.searched = nil
}

// waitReachable reports whether the source accepts a login within probeWindow.
func (c *Reconnector) waitReachable(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWindow)
	defer cancel()
	backoff := retry.Backoff{Min: minProbeDelay, Max: maxProbeDelay}
	for attempt := 1; ; attempt++ {
		probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
		conn, err := client.Dial(probeCtx, client.Config{
			Addr: addr, User: c.dba.User, Password: c.dba.Secret(), ConnectTimeout: probeTimeout,
		})
		cancel()
		if err == nil {
			_ = conn.Close() // only the login matters
			return true
		}
		if retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return false
		}
	}
}

func (c *Reconnector) reconnect(ctx context.Context, s lostSource) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, reconnectTimeout)
	defer cancel()
	err = c.operate(ctx, func(ctx context.Context, r *Repl) (err error) {
		done, err = r.Reconnect(ctx, s.addr, s.silent)
		if done && err == nil {
			c.log.Info("receiver_reconnected", "source", s.addr, "silent", s.silent)
		}
		return err
	})
	return done, err
}

// Reconnect restarts a receiver that is waiting to retry the source at addr. If silent is true, it
// instead restarts a connected MariaDB receiver that gets no data. It does nothing if a restart
// could lose unapplied transactions.
func (r *Repl) Reconnect(ctx context.Context, addr string, silent bool) (changed bool, err error) {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return false, err
	}
	// A reparent may have changed the source since the loss was observed.
	sameSource := address(text(rs.SourceHost), num(rs.SourcePort)) == addr
	if !r.canReconnect(rs) || !sameSource {
		return false, nil
	}
	due := awaitingRetry(text(rs.Receiver), num(rs.LastIOErrno), text(rs.LastIOError))
	// Only MariaDB is slow to stop a receiver whose source is silent.
	if silent {
		due = r.fl.IsMariaDB() && text(rs.Receiver) == "Yes"
	}
	if !due {
		return false, nil
	}
	if err := r.reconnect(ctx); err != nil || !silent {
		return true, err
	}
	// The delay runs inside the operation, so that a failover's stop request cannot arrive too
	// early.
	return true, sleepOrTimeout(ctx, receiverStartDelay)
}
