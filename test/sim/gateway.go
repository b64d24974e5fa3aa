package sim

import (
	"time"

	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	statementTimeout = 3 * time.Second
	// busyPeriod is when clients slow down, which keeps long runs cheap.
	busyPeriod = 40 * time.Second
	writers    = 2
)

// gateway models a gateway that sends its clients' writes and strong reads to the last known
// primary.
type gateway struct {
	*engine.Actor
	w    *world
	view *snapshot
	// conn holds one pooled connection per tablet, tagged with the server's incarnation.
	conn map[*tablet]*pooled
}

type pooled struct {
	session     *session
	incarnation int
	term        uint64
}

func newGateway(w *world, name string) *gateway {
	g := &gateway{Actor: w.Actor(name, w.host(name)), w: w, conn: map[*tablet]*pooled{}}
	g.Start()
	w.etcd.watch(g.Actor, func(s *snapshot) {
		if g.view == nil || s.shard.GetTerm() >= g.view.shard.GetTerm() {
			g.view = s
		}
	})
	for range writers {
		g.Spawn(func(p *engine.Proc) { g.client(p, g.write) })
	}
	g.Spawn(func(p *engine.Proc) { g.client(p, g.read) })
	return g
}

func (g *gateway) client(p *engine.Proc, statement func(*engine.Proc, *tablet, uint64)) {
	for {
		p.Sleep(g.w.Between(20*time.Millisecond, 120*time.Millisecond))
		if g.w.Now() > busyPeriod {
			p.Sleep(g.w.Between(0, time.Second))
		}
		if g.view != nil {
			statement(p, g.w.tablet(g.view.shard.GetPrimary()), g.view.shard.GetTerm())
		}
	}
}

// session returns the server side of the gateway's connection. Connections from an older term are
// never reused.
func (g *gateway) session(t *tablet, term uint64) (*session, error) {
	c := g.conn[t]
	if c != nil && c.incarnation == t.server.Incarnation() && !c.session.killed && c.term == term {
		return c.session, nil
	}
	s, err := t.server.login()
	if err != nil {
		return nil, err
	}
	if t.server.fenced() {
		return nil, errReadOnly // a fenced primary gets no new connections, even for reads
	}
	g.conn[t] = &pooled{session: s, incarnation: t.server.Incarnation(), term: term}
	return s, nil
}

func (g *gateway) write(p *engine.Proc, t *tablet, term uint64) {
	id := g.w.history.next()
	_, err := engine.Call(p, t.server.Actor, statementTimeout, func(q *engine.Proc) (struct{}, error) {
		conn, err := g.session(t, term)
		if err != nil {
			return struct{}{}, err
		}
		ended := false
		var outcome error
		var answered engine.Signal
		t.server.write(conn, id, func(err error) {
			outcome, ended = err, true
			answered.Fire()
		})
		for !ended && !q.DeadlineExceeded() {
			q.Wait(&answered, statementTimeout)
		}
		if !ended {
			return struct{}{}, engine.ErrTimeout
		}
		return struct{}{}, outcome
	})
	if err == nil {
		g.w.history.responses++
		g.w.checker.wroteAt = g.w.Now()
	}
}

// read is a strong read: it must see every write that was acknowledged before it began.
func (g *gateway) read(p *engine.Proc, t *tablet, term uint64) {
	before := len(g.w.history.acked)
	got, err := engine.Call(p, t.server.Actor, statementTimeout, func(*engine.Proc) ([]*txn, error) {
		if _, err := g.session(t, term); err != nil {
			return nil, err
		}
		return t.server.binlog[:t.server.visible:t.server.visible], nil
	})
	if err == nil {
		g.w.checker.checkRead(g, t, got, before)
	}
}
