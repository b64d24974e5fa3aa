package clients

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fakeSession records the calls it receives.
type fakeSession struct {
	mu     sync.Mutex
	calls  []string
	checks atomic.Int32
}

func (v *fakeSession) record(s string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.calls = append(v.calls, s)
}

func (v *fakeSession) CheckClient()                { v.checks.Add(1) }
func (v *fakeSession) Kill(queryOnly bool)         { v.record(fmt.Sprintf("kill %v", queryOnly)) }
func (v *fakeSession) TimeOut(limit time.Duration) { v.record("timeout " + limit.String()) }

func (v *fakeSession) recorded() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return strings.Join(v.calls, ", ")
}

func TestIdleAndQueryTimeouts(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		r := New()
		var idle, noTimeout, slow, write fakeSession
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go r.Run(ctx)
		s := r.Add(r.NextID(), &idle)
		s.SetIdleTimeout(10 * time.Second)
		r.Add(r.NextID(), &noTimeout)
		q := r.Add(r.NextID(), &slow)
		q.SetIdleTimeout(time.Second)
		q.Begin("Query", []byte("SELECT SLEEP(100)"))
		q.SetQueryTimeout(3 * time.Second)
		w := r.Add(r.NextID(), &write)
		w.Begin("Query", []byte("UPDATE t SET a = 1"))
		w.SetIdleTimeout(time.Second)
		<-time.After(2 * time.Second)
		if got := idle.recorded() + slow.recorded() + write.recorded(); got != "" {
			t.Errorf("after 2 s: %s", got)
		}
		s.Begin("Ping", nil) // resets the idle time
		s.End()
		<-time.After(9 * time.Second)
		if idle.recorded() != "" {
			t.Errorf("9 s after the last command: %s", idle.recorded())
		}
		if got := slow.recorded(); got != "timeout 3s" {
			t.Errorf("the slow statement: %s", got)
		}
		<-time.After(2 * time.Second)
		if got := idle.recorded(); !strings.HasPrefix(got, "kill false") {
			t.Errorf("idle client: %q", got)
		}
		if noTimeout.recorded() != "" || write.recorded() != "" {
			t.Errorf("others: %q, %q", noTimeout.recorded(), write.recorded())
		}
		cancel()
		synctest.Wait()
	})
}

func TestOnlySlowCommandsCheckTheirClients(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		r := New()
		go r.Run(t.Context())
		var idle, quick, slow fakeSession
		r.Add(r.NextID(), &idle)
		r.Add(r.NextID(), &slow).Begin("Query", nil)
		c := r.Add(r.NextID(), &quick)
		for range 7 {
			c.Begin("Query", nil)
			<-time.After(tick * 9 / 10)
		}
		if got := [...]int32{idle.checks.Load(), quick.checks.Load(), slow.checks.Load()}; got != [...]int32{0, 0, 5} {
			t.Errorf("checks of the idle, quick and slow clients in six ticks: %v", got)
		}
	})
}

func TestInfo(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		r := New()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go r.Run(ctx)
		c := r.Add(r.NextID(), &fakeSession{})
		c.SetIdentity("ann", "10.0.0.1", "shop")
		<-time.After(5*time.Second + tick/2)
		want := Info{ID: 1, User: "ann", Host: "10.0.0.1", Database: "shop", Command: "Sleep", Time: 5 * time.Second}
		if got := c.Info(); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
		text := []byte("SELECT '" + strings.Repeat("x", 2*maxText) + "'")
		c.Begin("Query", text)
		want.Command, want.Text, want.Time = "Query", string(text[:maxText]), 0
		clear(text) // the text was copied
		if got := c.Info(); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
		c.End()
		if got := c.Info(); got.Command != "Sleep" || got.Text != "" {
			t.Errorf("%+v", got)
		}
		if r.Find(1) != c || r.Find(1<<32+1) != nil || r.Count() != 1 || r.List()[0] != c {
			t.Error("lookup by connection ID returned the wrong result")
		}
		r.Remove(c)
		if r.Find(1) != nil || r.Count() != 0 {
			t.Error("the client is still there")
		}
		cancel()
		synctest.Wait()
	})
}

// TestDrainState checks that an idle session runs no further command after Drain, and that a busy
// session notices Drain when it becomes idle.
func TestDrainState(t *testing.T) {
	for name, tt := range map[string]struct {
		steps string // A: MarkIdle, T: MarkBusy, L: Drain
		want  string // the result of each step
	}{
		"no drain":                 {"ATAT", "1111"},
		"while idle":               {"ALTA", "1100"},
		"while busy":               {"ATLA", "1100"},
		"before the first command": {"LA", "00"},
		"twice":                    {"ALLT", "1100"},
	} {
		t.Run(name, func(t *testing.T) {
			var state DrainState
			ops := map[rune]func() bool{'A': state.MarkIdle, 'T': state.MarkBusy, 'L': state.Drain}
			got := ""
			for _, step := range tt.steps {
				got += map[bool]string{true: "1", false: "0"}[ops[step]()]
			}
			if got != tt.want {
				t.Errorf("%s: %s, want %s", tt.steps, got, tt.want)
			}
		})
	}
}
