package engine_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const second = time.Second

// pair returns a simulation with two actors on two hosts.
func pair() (w *engine.World, a, b *engine.Actor) {
	w = engine.New(1)
	w.Noise = engine.Noise{MinDelay: time.Millisecond, MaxDelay: 2 * time.Millisecond}
	a, b = w.Actor("a", &engine.Host{Name: "ha", Rate: 1}), w.Actor("b", &engine.Host{Name: "hb", Rate: 1})
	a.Start()
	b.Start()
	return w, a, b
}

func run(t *testing.T, w *engine.World) {
	t.Helper()
	if err := w.Run(time.Minute, func() bool { return false }); err != nil {
		t.Fatal(err)
	}
}

// recorder records events in order, with their times truncated to tenths of a second.
type recorder struct {
	w    *engine.World
	list []string
}

func (n *recorder) note(what string) {
	n.list = append(n.list, n.w.Now().Truncate(100*time.Millisecond).String()+" "+what)
}

func (n *recorder) want(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(n.list, want) {
		t.Errorf("got %q, want %q", n.list, want)
	}
}

func TestOrder(t *testing.T) {
	w, a, _ := pair()
	n := &recorder{w: w}
	w.After(2*second, func() { n.note("two") })
	w.After(second, func() { n.note("one") })
	w.After(second, func() { n.note("one again") })
	a.Spawn(func(p *engine.Proc) {
		n.note("begins")
		p.Sleep(1500 * time.Millisecond)
		n.note("wakes")
	})
	run(t, w)
	n.want(t, "0s begins", "1s one", "1s one again", "1.5s wakes", "2s two")
}

func TestPauseAndKill(t *testing.T) {
	w, a, b := pair()
	n := &recorder{w: w}
	a.Spawn(func(p *engine.Proc) {
		p.Sleep(second)
		n.note("a wakes late")
	})
	b.Spawn(func(p *engine.Proc) {
		defer n.note("b ends")
		p.Sleep(5 * second)
		n.note("b never wakes")
	})
	w.After(0, func() { a.Pause(3 * second) })
	w.After(2*second, b.Kill)
	w.After(4*second, func() {
		b.Start()
		b.After(second, func() { n.note("b lives again") })
	})
	run(t, w)
	n.want(t, "2s b ends", "3s a wakes late", "5s b lives again")
}

func TestClocks(t *testing.T) {
	w := engine.New(1)
	a := w.Actor("a", &engine.Host{Name: "fast", Rate: 2, Offset: time.Hour})
	a.Start()
	n := &recorder{w: w}
	a.Spawn(func(p *engine.Proc) {
		boot, wall := a.Host.Uptime(w), a.Host.Wall(w)
		p.Sleep(4 * second)
		n.note("four seconds of its own are over")
		if a.Host.Uptime(w)-boot != 4*second || a.Host.Wall(w).Sub(wall) != 4*second {
			t.Errorf("the host's clocks advanced by %v and %v", a.Host.Uptime(w)-boot, a.Host.Wall(w).Sub(wall))
		}
	})
	run(t, w)
	n.want(t, "2s four seconds of its own are over")
}

func TestCall(t *testing.T) {
	w, a, b := pair()
	n := &recorder{w: w}
	runs := 0
	call := func(p *engine.Proc) (int, error) {
		return engine.Call(p, b, second, func(q *engine.Proc) (int, error) {
			runs++
			return runs, nil
		})
	}
	a.Spawn(func(p *engine.Proc) {
		if v, err := call(p); v != 1 || err != nil {
			t.Errorf("a call: %v, %v", v, err)
		}
		w.Block("hb", "ha") // the request arrives, but the response is lost
		if _, err := call(p); !errors.Is(err, engine.ErrTimeout) || runs != 2 {
			t.Errorf("lost response: %v after %d runs", err, runs)
		}
		w.Unblock("hb", "ha")
		w.Block("ha", "hb")
		if _, err := call(p); !errors.Is(err, engine.ErrTimeout) || runs != 2 {
			t.Errorf("lost request: %v after %d runs", err, runs)
		}
		w.Unblock("ha", "hb")
		b.Kill()
		if _, err := call(p); !errors.Is(err, engine.ErrRefused) {
			t.Errorf("killed actor: %v", err)
		}
		b.Start()
		w.Noise.Duplicate = 1
		if _, err := call(p); err != nil || runs < 3 {
			t.Errorf("duplicated request: %v after %d runs", err, runs)
		}
		n.note("done")
	})
	run(t, w)
	n.want(t, "2s done")
	if runs < 4 {
		t.Errorf("the request was not duplicated: %d runs", runs)
	}
}

func TestSignal(t *testing.T) {
	w, a, _ := pair()
	n := &recorder{w: w}
	var s engine.Signal
	a.Spawn(func(p *engine.Proc) {
		p.Wait(&s, 10*second)
		n.note("woken")
		p.Wait(&s, second)
		n.note("not woken")
	})
	p := a.Spawn(func(p *engine.Proc) {
		if p.Until(5*second, second, func() bool { return w.Now() >= 4*second }) {
			n.note("until four")
		}
		p.Sleep(10 * second)
		n.note("never")
	})
	w.After(2*second, s.Fire)
	w.After(6*second, p.End)
	run(t, w)
	n.want(t, "2s woken", "3s not woken", "4s until four")
}

// TestLivelockIsDetected checks that Run fails instead of hanging when events keep firing without
// time advancing.
func TestLivelockIsDetected(t *testing.T) {
	w := engine.New(1)
	var again func()
	again = func() { w.After(0, again) }
	again()
	if err := w.Run(time.Minute, func() bool { return false }); err == nil {
		t.Error("Run returned no error")
	}
}
