package shadow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file follows the deletes that cascade through other tables. If a user's delete removes posts
// and their comments, the binlog has only the user. An older snapshot still has the posts.
// Each of them either has been written since then, or descends in the snapshot from a row that has.

const (
	// snapshotInterval is the age at which a snapshot is replaced.
	snapshotInterval = time.Second
	// snapshotIdleTimeout limits how long a throttled stream keeps the server from purging.
	snapshotIdleTimeout = 5 * time.Minute
	// maxTouched limits the memory of a stream that lags. It then gives up its snapshots.
	maxTouched = 200_000
)

// errAncestorAltered ends a run, so that the next one reads the routes again.
var errAncestorAltered = errors.New("a table from which deletes may cascade was altered, so the stream starts again")

// snapshot is a session with a consistent read view.
type snapshot struct {
	conn   *client.Conn
	isOpen bool
	opened time.Time
	// end follows all transactions that the snapshot sees. seen counts the first entries of
	// ancestry.touched, which it is known to see.
	end  event.Coordinates
	seen int
}

// ancestry is the state with which a stream follows its routes.
type ancestry struct {
	routes []*route
	// current sees no transaction that the stream has yet to read. next replaces it once that is
	// true of next too.
	current, next snapshot
	// touched has the entries of the routes that current may not see.
	touched []entry
	// inTransaction is true between the parts of a transaction.
	inTransaction bool
	// isOutdated is true after DDL that may have changed the routes.
	isOutdated bool
	// searches counts the calls of searchTarget.
	searches int
}

// prepareAncestry loads the routes, and opens the sessions for the snapshots if there are any.
func (s *stream) prepareAncestry(ctx context.Context) error {
	if len(s.parents) == 0 {
		return nil
	}
	a := &s.ancestry
	all, err := tabledef.Reader(ctx, s.conn, s.GetDatabase()).ForeignKeys()
	if err != nil {
		return err
	}
	if a.routes, err = loadRoutes(ctx, s.conn, s.plan, all); err != nil || len(a.routes) == 0 {
		return err
	}
	for _, x := range []*snapshot{&a.current, &a.next} {
		if x.conn, err = s.Dial(ctx); err != nil {
			return err
		}
		// blockers.IsAgentSnapshot recognizes the session by its database.
		if err := x.conn.ExecAll(ctx, "USE "+flavor.Sidecar, "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
			fmt.Sprintf("SET SESSION wait_timeout = %d", int(snapshotIdleTimeout.Seconds()))); err != nil {
			return err
		}
	}
	return nil
}

func (a *ancestry) close() {
	for _, conn := range []*client.Conn{a.current.conn, a.next.conn} {
		if conn != nil {
			_ = conn.Close() // it has only read
		}
	}
}

func (x *snapshot) release(ctx context.Context) error {
	x.isOpen = false
	return x.conn.ExecAll(ctx, "ROLLBACK")
}

// renewSnapshot opens the next snapshot if it is due, and makes it the current one once the stream
// has read all that it sees. The cascades of the transactions read so far must have been collected.
func (s *stream) renewSnapshot(ctx context.Context, isDue bool) (err error) {
	a := &s.ancestry
	if len(a.routes) == 0 {
		return nil
	}
	if !a.next.isOpen {
		if !isDue && a.current.isOpen && time.Since(a.current.opened) < snapshotInterval {
			return nil
		}
		a.next = snapshot{conn: a.next.conn, isOpen: true, opened: time.Now(), seen: len(a.touched)}
		err = a.next.conn.ExecAll(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY", "SAVEPOINT unlocked")
		if err != nil {
			return fmt.Errorf("open a snapshot for cascades: %w", err)
		}
		if a.next.end, err = s.tailer.End(ctx); err != nil {
			return err
		}
	}
	if more, err := s.tailer.More(ctx, a.next.end); err != nil || more || a.inTransaction {
		return err
	}
	a.touched = slices.Delete(a.touched, 0, a.next.seen)
	a.current, a.next = a.next, a.current
	return a.next.release(ctx)
}

// collectCascades adds to a batch the rows that the deletes of some transactions may have reached
// through other tables.
func (s *stream) collectCascades(ctx context.Context, b *batch, txns []tailer.Txn[[]entry]) error {
	a := &s.ancestry
	if len(a.routes) == 0 || a.isOutdated {
		return nil
	}
	cascades := false
	for _, txn := range txns {
		a.inTransaction = txn.More
		for _, e := range txn.Rows {
			if e.route != nil {
				a.touched = append(a.touched, e)
				cascades = cascades || e.startsCascade
			}
		}
	}
	b.cascades = b.cascades || cascades
	switch {
	case !cascades:
	case !a.current.isOpen:
		s.searchTarget()
	default:
		if err := s.collectDescendants(ctx, b); err != nil {
			return fmt.Errorf("find the rows that a cascade has reached: %w", err)
		}
	}
	if len(a.touched) > maxTouched {
		a.touched = nil
		if err := errors.Join(a.current.release(ctx), a.next.release(ctx)); err != nil {
			return err
		}
	}
	// A new snapshot spares the next delete the rows of this one.
	return s.renewSnapshot(ctx, cascades)
}

// collectDescendants adds the target's rows that descend from the touched ones.
func (s *stream) collectDescendants(ctx context.Context, b *batch) error {
	a := &s.ancestry
	type node struct {
		route *route
		key   string
	}
	visited := map[node]bool{} // the keys can form a cycle
	for level := a.touched; len(level) > 0; {
		values := map[*route][]move.Key{}
		for _, e := range level {
			if n := (node{e.route, e.key.String()}); !visited[n] {
				visited[n] = true
				values[e.route] = append(values[e.route], e.key)
			}
		}
		level = nil
		for _, r := range a.routes {
			for group := range slices.Chunk(values[r], maxKeys) {
				children, err := s.descend(ctx, b, r, group)
				if err != nil {
					return err
				}
				level = append(level, children...)
			}
		}
	}
	// This keeps the snapshot and releases its metadata locks, for which DDL would wait.
	return a.current.conn.ExecAll(ctx, "ROLLBACK TO SAVEPOINT unlocked")
}

// descend finds the rows that refer to some values by a route. It adds those of the target to the
// batch, and returns those of other tables.
func (s *stream) descend(ctx context.Context, b *batch, r *route, values []move.Key) (children []entry, _ error) {
	from := func(t *table, referring func(int) *column) string {
		return " FROM " + aliased(t, "t") + " WHERE " + join(values, " OR ", func(n int, key move.Key) string {
			return join(key, " AND ", func(i int, literal string) string {
				return referring(i).lookup("t", referring(i).distinctLiteral(literal, n))
			})
		})
	}
	if r.child == "" {
		keys, err := s.queryKeys(ctx, s.conn,
			"SELECT "+s.plan.targetKey()+from(s.plan.target, func(i int) *column { return r.columns[i].to }))
		s.addKeys(b, keys)
		return nil, err
	}
	for _, below := range s.ancestry.routes {
		if below.ParentTable != r.child || below.byReferenced == nil {
			continue
		}
		if slices.Contains(positions(below.table, r.Columns), -1) {
			return nil, errAncestorAltered
		}
		referenced := join(below.ParentColumns, ", ", func(_ int, name string) string {
			return below.column(name).keyExpr("t", below.column(name))
		})
		_, rows, err := s.ancestry.current.conn.QueryAll(ctx,
			"SELECT "+referenced+from(&table{below.table}, func(i int) *column { return below.column(r.Columns[i]) }))
		// The DDL that has changed these names is still ahead in the binlog.
		if errno.Is(err, errno.BadField, errno.NoSuchTable) {
			return nil, errAncestorAltered
		}
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			children = append(children, entry{route: below, key: below.byReferenced.KeyOf(client.Raw(row))})
		}
	}
	return children, nil
}

// searchTarget schedules a whole pass of VerifyExtra, which finds the effects of the cascades for
// which there is no snapshot. The stream answers no Drain until then. The phase is saved together
// with the position, so a crash cannot skip the pass.
func (s *stream) searchTarget() {
	if phase := s.progress.Phase; phase != Copy && phase != Verify { // these lead to such a pass
		s.progress.enter(VerifyExtra)
		s.ancestry.searches++
	}
}

// noteAncestorDDL handles a statement that may have changed the routes, or replaced a table that a
// snapshot has read. It has already run, so even earlier cascades may have been followed wrongly.
func (s *stream) noteAncestorDDL(q tailer.Statement) {
	isOnRoute := func(r *route) bool { return copier.Affects(q, s.GetDatabase(), r.ParentTable) }
	changesRoutes := func(x *parent) bool {
		return copier.Affects(q, s.GetDatabase(), x.ParentTable) && mayChangeKeys(q, x.ParentTable)
	}
	if slices.ContainsFunc(s.ancestry.routes, isOnRoute) || slices.ContainsFunc(s.parents, changesRoutes) {
		s.ancestry.isOutdated = true
		s.searchTarget()
	}
}

// lostParentConditions returns conditions for a row whose parent a cascade has deleted.
func (p *plan) lostParentConditions() (conditions []string) {
	for _, x := range p.links {
		hasValues := join(x.columns, " AND ", func(_ int, c pair) string { return c.to.in("t") + " IS NOT NULL" })
		switch {
		case !x.cascades:
			matches := join(x.columns, " AND ", func(i int, c pair) string {
				return "p." + value.Ident(x.ParentColumns[i]) + " = " + c.to.in("t")
			})
			conditions = append(conditions, hasValues+" AND (SELECT 1 FROM "+value.Ident(p.source.Database)+"."+
				value.Ident(x.ParentTable)+" p"+move.NoView+" WHERE "+matches+" LIMIT 1) IS NULL")
		case x.OnDelete == "SET NULL":
			conditions = append(conditions, hasValues+" AND "+x.columns[0].from.in(sourceAlias)+" IS NULL")
		}
	}
	return conditions
}
