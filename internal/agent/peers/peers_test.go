package peers

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"syscall"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	answers = tabletv1.Contact_CONTACT_ANSWERS
	refused = tabletv1.Contact_CONTACT_REFUSED
	silent  = tabletv1.Contact_CONTACT_SILENT
)

func TestReachability(t *testing.T) {
	tests := []struct {
		name string
		err  error
		want tabletv1.Contact
	}{
		{"success", nil, answers},
		{"an error of the server itself", fmt.Errorf("log in: %w", &wire.MySQLError{Errno: 1040}), answers},
		{"connection refused", fmt.Errorf("dial: %w", syscall.ECONNREFUSED), refused},
		{"timeout", fmt.Errorf("dial: %w", context.DeadlineExceeded), silent},
		{"no route to host", fmt.Errorf("dial: %w", syscall.EHOSTUNREACH), silent},
		{"the connection broke", fmt.Errorf("read: %w", syscall.ECONNRESET), silent},
	}
	for _, tt := range tests {
		if got := reachability(tt.err); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestContact(t *testing.T) {
	at := func(s int) time.Time { return time.Unix(1000, 0).Add(time.Duration(s) * time.Second) }
	var c contact
	if s, d := c.report(at(0)); s != nil || d != nil {
		t.Errorf("before the first attempt: %v since %v", s, d)
	}
	c.record(answers, at(0))
	c.record(answers, at(2))
	c.record(answers, at(4))
	if s, d := c.report(at(5)); s == nil || *s != answers || d.AsDuration() != 5*time.Second {
		t.Errorf("answers for five seconds: %v since %v", s, d)
	}
	c.record(silent, at(6))
	if s, d := c.report(at(7)); s == nil || *s != silent || d.AsDuration() != time.Second {
		t.Errorf("silent for a second: %v since %v", s, d)
	}
	if s, d := c.report(at(6).Add(staleAfter + 1)); s != nil || d != nil {
		t.Errorf("an attempt that is old: %v since %v", s, d)
	}
	c.record(silent, at(60))
	if _, d := c.report(at(60)); d.AsDuration() != 0 {
		t.Errorf("reported duration %v spans a period without probes", d.AsDuration())
	}
}

// listen passes each accepted connection to handle and returns the listening port.
func listen(t *testing.T, handle func(net.Conn)) uint32 {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { c.Close() })
			handle(c)
		}
	}()
	return port(t, l.Addr().String())
}

func port(t *testing.T, addr string) uint32 {
	t.Helper()
	_, text, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		t.Fatal(err)
	}
	return uint32(n)
}

// closedPort returns a port with no listener.
func closedPort(t *testing.T) uint32 {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return port(t, l.Addr().String())
}

func tablet(agent, server uint32) *topov1.Tablet {
	return &topov1.Tablet{Host: new("127.0.0.1"), AgentPort: &agent, MysqlPort: &server}
}

// await waits until the report satisfies ok.
func await(t *testing.T, p *Peers, what string, ok func(map[string]*tabletv1.Peer) bool) {
	t.Helper()
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	late := time.After(time.Minute)
	for {
		seen := map[string]*tabletv1.Peer{}
		for _, peer := range p.Report(map[string]string{}).GetList() {
			seen[peer.GetAlias()] = peer
		}
		if ok(seen) {
			return
		}
		select {
		case <-ticker.C:
		case <-late:
			t.Fatalf("%s: the report stays %v", what, seen)
		}
	}
}

// TestPeers checks each reachability state on real sockets. An unhealthy agent and a server that
// rejects logins are both reachable. A listener that never responds is silent.
func TestPeers(t *testing.T) {
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "not ready", http.StatusServiceUnavailable)
	}))
	defer agent.Close()
	full := listen(t, func(c net.Conn) {
		_, _ = c.Write(append([]byte{20, 0, 0, 0, 0xff, 0x10, 0x04}, "Too many sessions"...)) // 1040
		c.Close()
	})
	unresponsive := listen(t, func(net.Conn) {})
	p := New(Account{User: "dba"}, nil)
	unknowns := map[string]string{}
	if got := p.Report(unknowns); got != nil || unknowns["peers"] == "" {
		t.Errorf("before the topology is read: %v, %v", got, unknowns)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { p.Run(ctx); close(done) }()
	defer func() { cancel(); <-done }()
	up, gone := tablet(port(t, agent.Listener.Addr().String()), full), tablet(closedPort(t), closedPort(t))
	p.Set(map[string]*topov1.Tablet{
		"a-1": up, "a-2": gone, "a-3": tablet(unresponsive, unresponsive), "a-4": tablet(0, 0),
	})
	await(t, p, "all reachability states", func(seen map[string]*tabletv1.Peer) bool {
		return seen["a-1"].GetAgent() == answers && seen["a-1"].GetServer() == answers &&
			seen["a-2"].GetAgent() == refused &&
			seen["a-2"].GetServer() == refused && seen["a-3"].GetAgent() == silent && seen["a-3"].GetServer() == silent
	})
	await(t, p, "since", func(seen map[string]*tabletv1.Peer) bool {
		return seen["a-1"].GetServerSince().AsDuration() > time.Second
	})
	p.recordGrant("a-1", 7)
	p.recordGrant("a-1", 6)
	p.recordGrant("a-9", 8) // not in the shard
	await(t, p, "terms", func(seen map[string]*tabletv1.Peer) bool {
		return len(seen) == 4 && seen["a-1"].GetTerm() == 7 && seen["a-2"].Term == nil && seen["a-4"].Agent == nil &&
			seen["a-4"].Server == nil
	})
	// A moved peer is probed at its new address, a removed peer is dropped, and the others keep
	// their state.
	p.Set(map[string]*topov1.Tablet{"a-1": up, "a-2": up})
	await(t, p, "new address", func(seen map[string]*tabletv1.Peer) bool {
		return len(seen) == 2 && seen["a-1"].GetTerm() == 7 && seen["a-2"].GetAgent() == answers &&
			seen["a-2"].GetServer() == answers
	})
}

func TestPeersAreLimited(t *testing.T) {
	p, many := New(Account{}, nil), map[string]*topov1.Tablet{}
	for i := range maxPeers + 3 {
		many[fmt.Sprintf("a-%02d", i)] = tablet(1, 1)
	}
	p.Set(many)
	if n := len(p.Report(map[string]string{}).GetList()); n != maxPeers {
		t.Errorf("%d peers are reported, want %d", n, maxPeers)
	}
}

// TestProbeDuringLocalPauseIsDiscarded verifies that a probe during which this agent was paused is
// ignored, and that the next one is recorded.
func TestProbeDuringLocalPauseIsDiscarded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		p := New(Account{}, nil)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var c contact
		attempts := 0
		p.probeLoop(ctx, &c, func(attempt context.Context) error {
			attempts++
			if attempts > 1 && !c.at.IsZero() {
				cancel() // a result has been recorded
				return nil
			}
			if attempts == 1 {
				<-time.After(20 * time.Second)
			} else {
				<-attempt.Done()
			}
			return context.DeadlineExceeded
		})
		if attempts != 3 || c.state != silent {
			t.Errorf("after %d attempts %v is known, want silent by the second", attempts, c.state)
		}
	})
}

// TestInvalidate verifies that results from before a host pause are dropped, including that of a
// probe in flight.
func TestInvalidate(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		p := New(Account{}, nil)
		p.Set(map[string]*topov1.Tablet{"a-1": tablet(1, 1)})
		c := &p.known["a-1"].agent
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		attempts := 0
		p.probeLoop(ctx, c, func(context.Context) error {
			seen := p.Report(map[string]string{}).GetList()[0].Agent
			switch attempts++; attempts {
			case 2:
				if seen == nil || *seen != answers {
					t.Errorf("before the pause: %v", seen)
				}
				p.Invalidate()
				if seen = p.Report(map[string]string{}).GetList()[0].Agent; seen != nil {
					t.Errorf("just resumed: %v", seen)
				}
				return context.DeadlineExceeded
			case 3:
				if seen != nil {
					t.Errorf("after a probe that spanned the pause: %v", seen)
				}
			case 4:
				if seen == nil || *seen != answers {
					t.Errorf("after the next: %v", seen)
				}
				cancel()
			}
			return nil
		})
	})
}
