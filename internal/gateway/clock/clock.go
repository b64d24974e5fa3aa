// Package clock gives all gateways the same time while a keyspace has a merged binlog. Their hosts'
// clocks can differ by more than the time between two dependent commits.
//
// Each gateway estimates its offset from the clock of one server with Cristian's algorithm: the
// server has read its clock between a request and the response, so the middle of the two is wrong
// by half a round trip at most. See docs/design/merged-binlog.md.
package clock

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// refreshInterval is the pause between two measurements, and probeTimeout limits the attempt on
	// one server.
	refreshInterval, probeTimeout = time.Second, time.Second
	// probes is the number of round trips of a measurement, of which the shortest counts.
	probes = 5
	// maxDrift is how much two clocks diverge at most, as a fraction of the elapsed time.
	maxDrift = 100e-6
	// slewTime is the least time over which a jump of the server's clock is spread. Gateways notice
	// a jump up to a second apart, and then differ by only that fraction of it.
	slewTime = 30 * time.Second
	// maxSlewBack is the largest backward jump that is spread out. Following a larger one would
	// take so long that gateways which have started since would disagree with the others.
	maxSlewBack = time.Minute
	// awaitTimeout limits Await.
	awaitTimeout = 3 * time.Second
)

// Server is a server whose clock can be read.
type Server interface {
	// Connect calls use with a function that returns the server's time after one round trip.
	Connect(ctx context.Context, use func(read func() (time.Time, error)) error) error
}

// Source returns the servers whose clock to follow, in the order of preference, and a channel that
// is closed when they may have changed. There are none while no keyspace has a merged binlog.
type Source func() (servers []Server, changed <-chan struct{})

// Clock follows the clock of a server. It is safe for concurrent use.
type Clock struct {
	source Source
	log    *slog.Logger
	// origin is the local time at New. Only the monotonic time since then is used, so a change of
	// the host's clock has no effect.
	origin time.Time

	mu       sync.Mutex
	estimate *estimate // nil while there is no server to follow
	last     int64
}

// New returns a Clock that has the local time until Run has read a server's.
func New(source Source, log *slog.Logger) *Clock {
	return &Clock{source: source, log: log, origin: time.Now()}
}

// Now returns the time in microseconds since 1970. It never waits. While the Clock follows a
// server, the results are strictly increasing, unless that server's clock has jumped back by more
// than maxSlewBack. A nil Clock has the local time.
func (c *Clock) Now() int64 {
	if c == nil {
		return time.Now().UnixMicro()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.estimate == nil {
		return time.Now().UnixMicro()
	}
	c.last = max(c.last+1, c.estimate.serverTime(time.Since(c.origin)).Microseconds())
	return c.last
}

// Await waits until the Clock follows a server, or has none to follow. It gives up after a few
// seconds, because a server that is down must not stop the gateway.
func (c *Clock) Await(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	err := retry.Poll(ctx, 5*time.Millisecond, func() (bool, error) {
		servers, _ := c.source()
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(servers) == 0 || c.estimate != nil, nil
	})
	if err != nil {
		c.log.Warn("cannot read a primary's clock; the merged binlog depends on this host's until one responds")
	}
}

// Run keeps the estimate current until ctx ends. It sends nothing while there is no server.
func (c *Clock) Run(ctx context.Context) {
	for ctx.Err() == nil {
		servers, changed := c.source()
		if len(servers) == 0 {
			c.forget()
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		// If none responds, the last estimate remains.
		for _, server := range servers {
			if s, err := c.measure(ctx, server); err == nil {
				c.add(s)
				break
			}
		}
		_ = retry.Sleep(ctx, refreshInterval) // the loop ends with ctx
	}
}

func (c *Clock) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.estimate = nil
	c.last = 0
}

// measure returns the most precise of several samples.
func (c *Clock) measure(ctx context.Context, server Server) (best sample, _ error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := server.Connect(ctx, func(read func() (time.Time, error)) error {
		for i := range probes {
			sent := time.Since(c.origin)
			serverTime, err := read()
			if err != nil {
				return err
			}
			half := (time.Since(c.origin) - sent) / 2
			if i == 0 || half < best.uncertainty {
				middle := sent + half
				best = sample{at: middle, offset: time.Duration(serverTime.UnixNano()) - middle, uncertainty: half}
			}
		}
		return nil
	})
	return best, err
}

func (c *Clock) add(s sample) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.estimate == nil {
		c.estimate = &estimate{sample: s}
		return
	}
	if jump := c.estimate.add(s); jump < -maxSlewBack {
		c.log.Warn("the primary's clock has jumped back; the merged binlog can misorder the transactions around now",
			"by", -jump, "hint", "synchronize the clocks of the database hosts")
		c.estimate = &estimate{sample: s}
		c.last = 0
	}
}

// sample is one reading of a server's clock. Local times are durations since Clock.origin, and the
// server's are durations since 1970.
type sample struct {
	at time.Duration
	// offset is the server's time minus the local one. It is wrong by uncertainty at most.
	offset, uncertainty time.Duration
}

// estimate is the best sample, and what remains of the jumps before it.
type estimate struct {
	sample
	// carry is added to the offset at slewStart, and shrinks evenly to 0 at slewEnd.
	carry, slewStart, slewEnd time.Duration
}

func (e *estimate) serverTime(local time.Duration) time.Duration {
	return local + e.offset + e.carryAt(local)
}

func (e *estimate) carryAt(local time.Duration) time.Duration {
	if local >= e.slewEnd {
		return 0
	}
	remaining := float64(e.slewEnd-local) / float64(e.slewEnd-e.slewStart)
	return time.Duration(float64(e.carry) * remaining)
}

// add takes a later sample into account. If that contradicts the estimate, it returns by how much
// the server's clock is ahead of the result of serverTime.
func (e *estimate) add(s sample) (jump time.Duration) {
	aged := e.uncertainty + time.Duration(float64(s.at-e.at)*maxDrift)
	if (s.offset - e.offset).Abs() <= aged+s.uncertainty {
		// A round trip on a busy host says less than an older, faster one.
		if s.uncertainty <= aged {
			e.sample = s
		}
		return 0
	}
	// The server's clock was set, or another server has taken its place.
	carry := e.offset + e.carryAt(s.at) - s.offset
	// A positive carry slows the clock down, and must leave it at least half its speed.
	*e = estimate{sample: s, carry: carry, slewStart: s.at, slewEnd: s.at + max(slewTime, 2*carry)}
	return -carry
}
