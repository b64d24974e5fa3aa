package shadow

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Members returns one change for each table of a stored record, starting with c itself. Each has
// its own helper tables, lock and write blocks. They share the decision.
func (c Change) Members() []Change {
	members := []Change{c}
	for _, t := range c.GetMove().GetFurther() {
		record := proto.CloneOf(c.SchemaChange)
		record.Id = t.Id
		record.Table = t.Table
		record.Sql = t.Sql
		record.Move.Further = nil
		members = append(members, Change{SchemaChange: record})
	}
	return members
}

// Tables returns the tables of the Members.
func (c Change) Tables() []string {
	names := []string{c.GetTable()}
	for _, t := range c.GetMove().GetFurther() {
		names = append(names, t.GetTable())
	}
	return names
}

// pingInterval is how often a session is used while it waits for the others of its Group.
const pingInterval = idleTimeout / 4

// Group has the cutovers of all Members of a change on one server. A server needs several
// statements for each table, so unrelated tables have sessions of their own, which work at the same
// time. If any session is lost before the decision, the agent prevents that decision.
type Group []*Cutover

// LockGroup takes the locks of the other members, as Lock has done for c. The result starts with c.
// leaders is a result of FindLeaders, and dial opens their sessions. If both are nil, all members
// use c.Conn. Otherwise the caller must close the result, also after an error.
func (c *Cutover) LockGroup(
	ctx context.Context, wait time.Duration, leaders []int, dial func(context.Context) (*client.Conn, error),
) (Group, error) {
	c.together = c.Tables()
	g := Group{c}
	for _, member := range c.Members()[1:] {
		next := *c
		next.Change = member
		g = append(g, &next)
	}
	fanout.Do(len(leaders), leaders, func(i, leader int) {
		if i == 0 || leader != i {
			return
		}
		// If the server has no connection to spare, the member takes its turn on c.Conn.
		if conn, err := dial(ctx); err == nil {
			g[i].Conn = conn
		}
	})
	for i, leader := range leaders {
		g[i].Conn = g[leader].Conn
	}
	return g, g[1:].Each(ctx, func(member *Cutover, ctx context.Context) error { return member.Lock(ctx, wait) })
}

// FindLeaders returns for each member the index of the first one that foreign keys or triggers
// connect with it. A server locks such tables together, so separate sessions would time out or
// deadlock. It reads the whole database, so call it before writes are blocked.
func FindLeaders(ctx context.Context, conn *client.Conn, c Change) (leaders []int, _ error) {
	members := c.Members()
	keys, err := tabledef.Reader(ctx, conn, c.GetDatabase()).ForeignKeys()
	if err != nil {
		return nil, err
	}
	database := value.String(c.GetDatabase())
	// mentions has all tables and routines, each with the names in its code.
	mentions := map[string][]string{}
	for _, query := range []string{
		"SELECT table_name, '' FROM information_schema.tables WHERE table_schema = ",
		"SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = ",
		"SELECT event_object_table, action_statement FROM information_schema.triggers WHERE NOT " +
			flavor.HasPrefixSQL("trigger_name", move.SchemaChangeBlockPrefix) + " AND trigger_schema = ",
	} {
		if err := conn.EachRow(ctx, query+database, func(row []string) {
			object := strings.ToLower(row[0])
			names := mentions[object]
			for _, token := range parse.Lexemes([]byte(row[1]), parse.Mode{Version: parse.AnyVersion}) {
				names = append(names, strings.ToLower(token.Name))
			}
			mentions[object] = names
		}); err != nil {
			return nil, fmt.Errorf("find the tables that triggers use: %w", err)
		}
	}

	connected := nameSets{}
	for _, k := range keys {
		connected.join(k.ChildTable, k.ParentTable)
	}
	for object, names := range mentions {
		for _, name := range names {
			if _, exists := mentions[name]; exists {
				connected.join(object, name)
			}
		}
	}
	for _, member := range members {
		leaders = append(leaders, slices.IndexFunc(members, func(other Change) bool {
			return connected.find(other.GetTable()) == connected.find(member.GetTable())
		}))
	}
	return leaders, nil
}

// nameSets is a union-find structure for names, which it compares without case.
type nameSets map[string]string

func (s nameSets) find(name string) string {
	name = strings.ToLower(name)
	for s[name] != "" {
		name = s[name]
	}
	return name
}

func (s nameSets) join(a, b string) {
	if from, to := s.find(a), s.find(b); from != to {
		s[from] = to
	}
}

// sessions returns the distinct sessions of the members.
func (g Group) sessions() (conns []*client.Conn) {
	for _, c := range g {
		if !slices.Contains(conns, c.Conn) {
			conns = append(conns, c.Conn)
		}
	}
	return conns
}

// Close closes all sessions, which releases the locks.
func (g Group) Close() {
	for _, conn := range g.sessions() {
		_ = conn.Close() // an agent completes what is left
	}
}

// withoutGroup removes the tables of the Group from a list of parents or children. The cutover of
// each prepares and blocks it, and moves its own foreign keys.
func (c *Cutover) withoutGroup(tables []string) []string {
	return slices.DeleteFunc(tables, func(table string) bool { return slices.Contains(c.together, table) })
}

// Each calls a method for all members, and returns the first error. The sessions work concurrently.
// Each takes its members in turn, until one fails.
func (g Group) Each(ctx context.Context, method func(*Cutover, context.Context) error) error {
	sessions := g.sessions()
	waiting, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	var finished atomic.Int64
	return fanout.All(len(sessions), sessions, func(_ int, conn *client.Conn) (err error) {
		for _, c := range g {
			if c.Conn == conn && err == nil {
				err = method(c, ctx)
			}
		}
		if finished.Add(1) == int64(len(sessions)) {
			stopWaiting()
		}
		// The server would close an idle session while another works through many tables.
		for err == nil && retry.Sleep(waiting, pingInterval) == nil {
			err = conn.Ping(ctx)
		}
		return err
	})
}

// Unblock is Cutover.Unblock for all members. It calls unblocked as soon as applications can write
// all tables, if all were blocked.
func (g Group) Unblock(ctx context.Context, unblocked func()) error {
	// A parent must stay blocked until its children have their keys again.
	if len(g) > 1 {
		if err := g.Each(ctx, (*Cutover).restoreDependents); err != nil {
			return err
		}
	}
	var writable atomic.Int64
	for _, c := range g {
		c.Unblocked = func() {
			if writable.Add(1) == int64(len(g)) {
				unblocked()
			}
		}
	}
	return g.Each(ctx, (*Cutover).Unblock)
}

// TableState is what a server reports about the blocked table of one member.
type TableState struct {
	// Digest is the table's part of StructureDigest.
	Digest string
	// Counter is the next AUTO_INCREMENT value, or 0.
	Counter uint64
}

// States returns the state of each member's table.
func (g Group) States(ctx context.Context) ([]TableState, error) {
	states := make([]TableState, len(g))
	return states, g.Each(ctx, func(c *Cutover, ctx context.Context) error {
		text, err := showCreate(ctx, c.Conn, c.Change, c.GetTable())
		if err != nil {
			return err
		}
		d, err := ddl.ParseDefinition(text)
		if err == nil {
			states[slices.Index(g, c)] = TableState{Digest: structureDigest(text), Counter: d.Counter()}
		}
		return err
	})
}

// RaiseCounters makes the shadow table of member i generate no AUTO_INCREMENT value below next[i].
func (g Group) RaiseCounters(ctx context.Context, next []uint64) error {
	return g.Each(ctx, func(c *Cutover, ctx context.Context) error {
		lowest := next[slices.Index(g, c)]
		d, err := readDefinition(ctx, c.Conn, c.Change, c.Target())
		if err != nil || d.Counter() >= lowest {
			return err
		}
		return c.setCounter(ctx, lowest)
	})
}

// Children returns Cutover.Children of all members.
func (g Group) Children() (names []string) {
	for _, c := range g {
		names = append(names, c.Children...)
	}
	return names
}

// Parents returns the distinct parents of all members, as Prepare has found them.
func (g Group) Parents() (names []string) {
	for _, c := range g {
		names = append(names, c.GetParents()...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}
