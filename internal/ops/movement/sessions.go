package movement

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// CatchUpTimeout limits how long the targets may take to reach the sources' positions.
	CatchUpTimeout = 30 * time.Second
	// streamPollInterval is how often the position of a stream is polled.
	streamPollInterval = 5 * time.Millisecond
)

// Sessions holds connections to the source and target primaries of a movement. It is not safe for
// concurrent use.
type Sessions struct {
	Movement         *reshardv1.Movement
	Sources, Targets []*client.Conn
	// Second holds a second set of connections, which a diff can use concurrently with the first.
	Second    *Sessions
	sourcesOf [][]int
	// groups caches the result of shardGroups.
	groups []shardGroup
	// tables caches table definitions by target and name.
	tables map[targetTableKey]*tablePair
	// reopen opens another set of sessions, with Second. frozen is true if what these read cannot
	// change, because they have snapshots or writes are stopped.
	reopen func(context.Context, *reshardv1.Movement) (*Sessions, error)
	frozen bool
}

// Close ends the sessions.
func (s *Sessions) Close() {
	if s.Second != nil {
		s.Second.Close()
	}
	for _, c := range slices.Concat(s.Sources, s.Targets) {
		if c != nil {
			_ = c.Close() // uncommitted work is discarded
		}
	}
}

// OpenSessions connects to all primaries of a movement, and also opens Second if compare is true.
// The caller must close the result.
func OpenSessions(
	ctx context.Context, t *topo.Topo, login credentials.Login, m *reshardv1.Movement, compare bool,
) (_ *Sessions, err error) {
	s := &Sessions{
		Movement: m, Sources: make([]*client.Conn, len(m.GetSources())),
		Targets: make([]*client.Conn, len(m.GetTargets())),
	}
	s.reopen = func(ctx context.Context, m *reshardv1.Movement) (*Sessions, error) {
		return OpenSessions(ctx, t, login, m, true)
	}
	find := shards.NewPrimaryFinder(t, shardCount(m))
	if s.sourcesOf, err = move.StreamsInto(m); err != nil {
		return nil, err
	}
	var g errgroup.Group
	if compare {
		g.Go(func() (err error) { s.Second, err = OpenSessions(ctx, t, login, m, false); return err })
	}
	for _, side := range []struct {
		ends  []*reshardv1.MovementEnd
		conns []*client.Conn
	}{{m.GetSources(), s.Sources}, {m.GetTargets(), s.Targets}} {
		for i, e := range side.ends {
			g.Go(func() error {
				p, err := find(ctx, e.GetKeyspace(), e.GetShard())
				if err != nil {
					return err
				}
				if side.conns[i], err = shards.Dial(ctx, p.Tablet, login); err == nil {
					// Gap locks would block the streams.
					_, err = side.conns[i].Exec(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
				}
				if err == nil && move.KeepsSchema(m) {
					ddlnote.Hide(side.conns[i])
				}
				if err != nil {
					return fmt.Errorf("connect to the primary of %s: %w", p.Path(), err)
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

// forPart returns the sessions on the sources and targets of a part of s.Movement. They share the
// connections of s and must not be closed.
func (s *Sessions) forPart(part *reshardv1.Movement) *Sessions {
	if part == s.Movement {
		return s
	}
	out := &Sessions{
		Movement: part, Sources: s.Sources, Targets: s.Targets, sourcesOf: s.sourcesOf, reopen: s.reopen,
		frozen: s.frozen,
	}
	if isCompact(s.Movement, part) {
		home := part.GetHome()
		out.Sources = []*client.Conn{s.Sources[move.ShardOf(s.Movement.GetSources(), home)]}
		out.Targets = []*client.Conn{s.Targets[move.ShardOf(s.Movement.GetTargets(), home)]}
		out.sourcesOf = [][]int{{0}}
	}
	if s.Second != nil {
		out.Second = s.Second.forPart(part)
	}
	return out
}

// Comparable adapts a source table so that equal rows have equal digests on all servers.
func (s *Sessions) Comparable(t *move.Table) (*move.Table, error) {
	servers := slices.Concat(s.Sources, s.Targets)
	allStoreJSONTypes := !slices.ContainsFunc(servers, (*client.Conn).IsMariaDB)
	for _, c := range servers {
		fl, _, err := flavor.Detect(c.ServerVersion())
		if err != nil {
			return nil, err
		}
		if !fl.Has(flavor.JSONFractions) {
			t = t.WithoutFractions()
		}
		if !fl.Has(flavor.JSONTypes) {
			t = t.WithoutJSONTypes()
			if allStoreJSONTypes {
				t = t.WithJSONStringCounts()
			}
		}
	}
	return t, nil
}

// WaitCaughtUp waits until the targets reach the current positions of the sources.
func (s *Sessions) WaitCaughtUp(ctx context.Context) error {
	if s.frozen {
		return nil
	}
	return s.waitCaughtUpUsing(ctx, s.Sources)
}

// waitCaughtUpUsing is like WaitCaughtUp but reads the positions through the given source sessions,
// which ends their open transactions.
func (s *Sessions) waitCaughtUpUsing(ctx context.Context, from []*client.Conn) error {
	positions := make([]gtid.Position, len(from))
	if err := fanout.All(len(from), from, func(i int, c *client.Conn) (err error) {
		positions[i], err = currentPosition(ctx, c, s.Movement.GetSources()[i])
		return err
	}); err != nil {
		return err
	}
	return fanout.All(len(s.Targets), s.Targets, func(i int, c *client.Conn) error {
		return waitForStreams(ctx, c, s.Movement, s.sourcesOf[i], positions)
	})
}

// ParsePosition parses a GTID position of either flavor. It recognizes MySQL by the colon after the
// server UUID.
func ParsePosition(text string) (gtid.Position, error) {
	flavorKind := gtid.MariaDB
	if text == "" || strings.Contains(text, ":") {
		flavorKind = gtid.MySQL
	}
	return gtid.Parse(flavorKind, text)
}

// waitForStreams waits until the streams into a target reach the given source positions.
func waitForStreams(
	ctx context.Context, conn *client.Conn, m *reshardv1.Movement, sources []int, want []gtid.Position,
) error {
	for _, source := range sources {
		id := move.StreamID(m, source)
		for {
			_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
			if err != nil {
				return err
			}
			if len(rows) != 1 {
				return run.Permanent(fmt.Errorf("stream %s no longer exists", id))
			}
			at, err := ParsePosition(rows[0][1].String())
			if err != nil {
				return err
			}
			if c := gtid.Compare(at, want[source]); c == gtid.Equal || c == gtid.Ahead {
				break
			}
			if err := retry.Sleep(ctx, shards.PollInterval(streamPollInterval, len(m.GetTargets()))); err != nil {
				return fmt.Errorf("stream %s is at %.200q and has not reached %.200q: %w",
					id, tailer.Describe(at), tailer.Describe(want[source]), err)
			}
		}
	}
	return nil
}
