// Package sides is how both ends of what moves rows are seen at the same time: it waits until the targets have what the sources had, copies rows again that differ, and settles what
// the streams of several sources have left in doubt.
//
// It knows nothing of workflows and their steps, and compares no tables: package diff does. It writes to targets only, and only rows that the sources have.
package sides

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"golang.org/x/sync/errgroup"
)

const (
	// SettleTime is how long the targets may take to have what the sources had.
	SettleTime = 30 * time.Second
	// pause is between two looks how far a stream is.
	pause = 5 * time.Millisecond
)

// Sides are sessions on the primaries of both sides of a movement, for one goroutine at a time.
type Sides struct {
	Movement *reshardv1.Movement
	From, To []*client.Conn
	// Second are other sessions on the same servers, if rows are to be compared; they may be used at the same time.
	Second *Sides
	into   [][]int
	// known are tables that were asked for, by target and name.
	known map[tableAt]*copied
}

// Close ends the sessions.
func (s *Sides) Close() {
	if s.Second != nil {
		s.Second.Close()
	}
	for _, c := range slices.Concat(s.From, s.To) {
		if c != nil {
			_ = c.Close() // what it did not commit is nothing
		}
	}
}

// Open opens the sessions, with those of Second to compare; they must be closed.
func Open(ctx context.Context, t *topo.Topo, login credentials.Login, m *reshardv1.Movement, compare bool) (_ *Sides, err error) {
	s := &Sides{Movement: m, From: make([]*client.Conn, len(m.GetSources())), To: make([]*client.Conn, len(m.GetTargets()))}
	if s.into, err = move.StreamsInto(m); err != nil {
		return nil, err
	}
	var g errgroup.Group
	if compare {
		g.Go(func() (err error) { s.Second, err = Open(ctx, t, login, m, false); return err })
	}
	for _, side := range []struct {
		ends  []*reshardv1.MovementEnd
		conns []*client.Conn
	}{{m.GetSources(), s.From}, {m.GetTargets(), s.To}} {
		for i, e := range side.ends {
			g.Go(func() error {
				p, err := servers.Find(ctx, t, e.GetKeyspace(), e.GetShard())
				if err != nil {
					return err
				}
				if side.conns[i], err = servers.Dial(ctx, p.Tablet, login); err == nil {
					_, err = side.conns[i].Exec(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED") // streams must not meet locks on gaps
				}
				if err != nil {
					return fmt.Errorf("the primary of %s: %w", p.Path(), err)
				}
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Comparable returns a table of the sources so that equal rows have equal digests on all servers.
func (s *Sides) Comparable(t *move.Table) (*move.Table, error) {
	for _, c := range slices.Concat(s.From, s.To) {
		fl, _, err := flavor.Detect(c.ServerVersion())
		if err != nil {
			return nil, err
		}
		if !fl.Has(flavor.JSONFractions) {
			return t.WithoutFractions(), nil
		}
	}
	return t, nil
}

// Settle waits until the targets have all that the sources have now.
func (s *Sides) Settle(ctx context.Context) error { return s.settleBy(ctx, s.From) }

// settleBy is Settle by some sessions on the sources, whose transactions it ends.
func (s *Sides) settleBy(ctx context.Context, from []*client.Conn) error {
	now := make([]gtid.Position, len(from))
	var g errgroup.Group
	for i, c := range from {
		g.Go(func() (err error) {
			if _, err = servers.Position(ctx, c, true); err == nil {
				now[i], err = feed.Position(ctx, c)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, c := range s.To {
		g.Go(func() error { return Reach(ctx, c, s.Movement, s.into[i], now) })
	}
	return g.Wait()
}

// ParsePosition reads a position of either family: MySQL's have the servers' long ids.
func ParsePosition(text string) (gtid.Position, error) {
	family := gtid.MariaDB
	if text == "" || strings.Contains(text, ":") {
		family = gtid.MySQL
	}
	return gtid.Parse(family, text)
}

// Reach waits until a target has its streams up to the given positions.
func Reach(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, sources []int, want []gtid.Position) error {
	for _, source := range sources {
		id := move.StreamID(m, source)
		for {
			_, rows, err := conn.QueryAll(ctx, move.ReadStream(id))
			if err != nil {
				return err
			}
			if len(rows) != 1 {
				return run.NeverHeals(fmt.Errorf("the stream %s is gone", id))
			}
			at, err := ParsePosition(rows[0][1].String())
			if err != nil {
				return err
			}
			if c := gtid.Compare(at, want[source]); c == gtid.Equal || c == gtid.Ahead {
				break
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return fmt.Errorf("the stream %s is at %.200q and must get to %.200q: %w", id, at, want[source], ctx.Err())
			}
		}
	}
	return nil
}
