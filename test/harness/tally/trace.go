package tally

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// Round trips are counted with a logical clock. A request belongs to the round trip after the
// latest one from which the gateway has had a response. A response belongs to the latest round trip
// that has reached its server, because it can depend on another connection: a participant commits
// when its signal arrives.
//
// That count is never too low. It is too high if one of two independent requests is sent after the
// other's response. So the proxies hold all responses until every request has one and the gateway
// is quiet. A busy machine can still defeat that, so tests repeat a measurement that is too high.

const (
	// The gateway must be quiet for minQuiet in the first attempt, and twice as long in each of the
	// next maxDoublings. Much longer delays would reach the gateway's own timeouts.
	minQuiet     = time.Millisecond
	maxDoublings = 5
	// maxHold ends the wait for a response, which may need a lock that a later round trip releases.
	maxHold = 500 * time.Millisecond
)

// MaxRepeats is how often a test should repeat an operation whose Path is too high.
const MaxRepeats = 12

// Path counts the steps that follow one another before the client has its answer.
type Path struct {
	// RoundTrips omits those of the kinds Setup and Background. Preparing a statement is Setup,
	// because connections keep their prepared statements.
	RoundTrips int
	// Commits assumes that a server's commits in one round trip are spread evenly over the
	// connections that respond. Each costs a flush and, with semi-sync, an ACK.
	Commits int
}

// Exceeds reports whether either count is above its limit.
func (p Path) Exceeds(limit Path) bool {
	return p.RoundTrips > limit.RoundTrips || p.Commits > limit.Commits
}

func (p Path) String() string {
	return fmt.Sprintf("sequential round trips %d, sequential commits %d", p.RoundTrips, p.Commits)
}

// Request is a command that passed a proxy.
type Request struct {
	Server    int // the position in the Network
	RoundTrip int // from 1
	Kind      Kind
	Text      string
}

// Trace is the work of an operation, and its order.
type Trace struct {
	Result
	Path     Path
	Requests []Request

	commits map[int]int // the sequential commits of each round trip
}

// String lists the requests by round trip, without those of the kind Background.
func (t Trace) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v, %v\n", t.Counts(), t.Path)
	last := 0
	for _, r := range t.Requests {
		switch {
		case r.Kind == Background:
			continue
		case r.RoundTrip == last:
		case r.RoundTrip > t.Path.RoundTrips:
			b.WriteString("not awaited:\n")
		default:
			fmt.Fprintf(&b, "round trip %d, sequential commits %d:\n", r.RoundTrip, t.commits[r.RoundTrip])
		}
		last = r.RoundTrip
		fmt.Fprintf(&b, "  %-10s server %d: %.400q\n", r.Kind, r.Server, r.Text)
	}
	return b.String()
}

// Trace is like Count, and also finds the Path of f. The Meter's servers must be the first of the
// Network, in the same order. Responses must be small enough for a socket's buffer. If n is nil,
// the Path is zero.
//
// The Path can be too high, so the caller must repeat the operation before it fails a test. attempt
// counts those repetitions from 0; later ones are slower and more exact.
func (m *Meter) Trace(t testing.TB, n *Network, attempt int, f func()) Trace {
	t.Helper()
	if n == nil {
		return Trace{Result: m.Count(t, f)}
	}
	tr := &tracing{
		network: n, logs: m.logs, links: map[*link]*linkState{},
		latest: map[int]*visit{}, seenCommits: map[int]int{},
	}
	result := m.Count(t, func() {
		n.mu.Lock()
		n.tracing = tr
		n.mu.Unlock()
		running, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		wg.Go(func() {
			defer tr.end()
			for tr.awaitQuiet(running, minQuiet<<min(attempt, maxDoublings)) {
				// Canceling a query would close the Meter's connection.
				if err := tr.finishRoundTrip(t.Context()); err != nil {
					t.Errorf("count the commits of a round trip: %v", err)
					return
				}
			}
		})
		f()
	})
	trace := Trace{Result: result, Path: Path{RoundTrips: tr.clock}, Requests: tr.requests, commits: map[int]int{}}
	for _, v := range tr.visits {
		if links := len(v.responders); links > 0 && v.roundTrip <= tr.clock {
			trace.commits[v.roundTrip] = max(trace.commits[v.roundTrip], (v.commits+links-1)/links)
		}
	}
	for _, commits := range trace.commits {
		trace.Path.Commits += commits
	}
	return trace
}

// tracing is a running measurement.
type tracing struct {
	network     *Network
	logs        []*serverLog
	seenCommits map[int]int // by server

	// network.mu guards the rest.
	clock    int // the latest round trip from which the gateway has had a response
	events   int // counts requests and responses
	requests []Request
	links    map[*link]*linkState
	visits   []*visit
	latest   map[int]*visit // by server
	held     []response
}

// visit is one server's part in a round trip.
type visit struct {
	server, roundTrip, commits int
	responders                 map[*link]bool
}

type linkState struct {
	unanswered int  // requests whose response has not begun
	counts     bool // the current requests include one of the kind Foreground or Probe
}

type response struct {
	visit *visit
	to    net.Conn
	data  []byte
}

func (tr *tracing) noteRequest(l *link, r Request) {
	r.RoundTrip = tr.clock + 1
	tr.requests = append(tr.requests, r)
	state := tr.links[l]
	isPipelined := state != nil && (state.unanswered > 0 || tr.holdsResponse(l))
	if !isPipelined {
		delete(tr.links, l)
		if r.Kind == Background {
			return
		}
		state = &linkState{}
		tr.links[l] = state
	}
	tr.events++
	state.unanswered++
	if r.Kind != Foreground && r.Kind != Probe {
		return
	}
	state.counts = true
	if v := tr.latest[l.server]; v == nil || v.roundTrip < r.RoundTrip {
		v = &visit{server: l.server, roundTrip: r.RoundTrip, responders: map[*link]bool{}}
		tr.latest[l.server] = v
		tr.visits = append(tr.visits, v)
	}
}

func (tr *tracing) holdsResponse(l *link) bool {
	return slices.ContainsFunc(tr.held, func(r response) bool { return r.visit.responders[l] })
}

// hold keeps a server's packets if they are part of a round trip that counts.
func (tr *tracing) hold(l *link, gateway net.Conn, packets [][]byte) bool {
	state := tr.links[l]
	if state == nil {
		return false
	}
	tr.events++
	for _, p := range packets {
		if sequenceNumber(p) == 1 && state.unanswered > 0 {
			state.unanswered--
		}
	}
	if state.counts {
		v := tr.latest[l.server]
		v.responders[l] = true
		tr.held = append(tr.held, response{v, gateway, bytes.Join(packets, nil)})
	}
	return state.counts
}

// awaitQuiet waits until the held responses can be delivered. It returns false when ctx ends.
func (tr *tracing) awaitQuiet(ctx context.Context, quiet time.Duration) bool {
	events, deadline := -1, time.Now().Add(maxHold)
	for retry.Sleep(ctx, quiet) == nil {
		isQuiet := isProcessIdle()
		tr.network.mu.Lock()
		isQuiet = isQuiet && events == tr.events
		for _, state := range tr.links {
			isQuiet = isQuiet && state.unanswered == 0
		}
		events = tr.events
		holdsAny := len(tr.held) > 0
		tr.network.mu.Unlock()
		if holdsAny && (isQuiet || time.Now().After(deadline)) {
			return true
		}
	}
	return false
}

// isProcessIdle reports whether no other goroutine wants a processor. On a busy machine, a gateway
// in the test's process can be silent for long only because its thread is not being run.
func isProcessIdle() bool {
	samples := []metrics.Sample{
		{Name: "/sched/goroutines/running:goroutines"}, {Name: "/sched/goroutines/runnable:goroutines"},
	}
	metrics.Read(samples)
	return samples[0].Value.Uint64()+samples[1].Value.Uint64() <= 1
}

// finishRoundTrip counts the new commits of the servers that have responded, and delivers the
// responses. A commit is in the binlog before its response is sent, so none is counted late.
func (tr *tracing) finishRoundTrip(ctx context.Context) error {
	tr.network.mu.Lock()
	defer tr.network.mu.Unlock()
	// More responses can arrive while the binlogs are read.
	for checked := 0; checked < len(tr.held); {
		visits := map[int]*visit{}
		for _, r := range tr.held[checked:] {
			visits[r.visit.server] = r.visit
		}
		checked = len(tr.held)
		tr.network.mu.Unlock()
		err := tr.countCommits(ctx, visits)
		tr.network.mu.Lock()
		if err != nil {
			return err
		}
	}
	for _, r := range tr.held {
		tr.clock = max(tr.clock, r.visit.roundTrip)
	}
	tr.deliver()
	return nil
}

func (tr *tracing) countCommits(ctx context.Context, visits map[int]*visit) error {
	for server, v := range visits {
		if server >= len(tr.logs) {
			continue
		}
		commits, err := tr.logs[server].commits(ctx)
		if err != nil {
			return err
		}
		total := Work{Commits: commits}.Counts().Commits
		v.commits += total - tr.seenCommits[server]
		tr.seenCommits[server] = total
	}
	return nil
}

// deliver needs network.mu, which keeps later packets from overtaking the held ones.
func (tr *tracing) deliver() {
	for _, r := range tr.held {
		_, _ = r.to.Write(r.data) // the reader of requests notices a failure
	}
	tr.held = nil
}

// end delivers the responses for which the client has not waited.
func (tr *tracing) end() {
	tr.network.mu.Lock()
	defer tr.network.mu.Unlock()
	tr.deliver()
	tr.network.tracing = nil
}
