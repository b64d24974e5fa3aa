package backfill

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// part is how many rows are locked at a time, which takes some ten milliseconds, and rest how much of that time others get before the next ones.
	part, rest = 500, 0.5
	// saveEvery is how often the place is written down.
	saveEvery = 5 * time.Second
	// walks is how often a shard's rows are gone through at most.
	walks = 10
	// factAt, followed by a shard, is the last row that was done there.
	factAt = "at "
	// FactRows is how many rows were looked at.
	FactRows = "rows"
)

// Whoever waits for a lock gives up soon, and locks no gaps between rows.
var session = []string{"SET SESSION innodb_lock_wait_timeout = 1, sql_mode = 'STRICT_ALL_TABLES,ALLOW_INVALID_DATES'", "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED"}

// done is where a shard is.
type done struct {
	After move.Place `json:"after,omitempty"`
	All   bool       `json:"all,omitempty"`
	// Order is the KeyDigest of the table for which After is meant.
	Order uint64 `json:"order,omitempty"`
	// Walks have gone through all rows, and were not the last.
	Walks int `json:"walks,omitempty"`
}

// behind is where the shard is behind a part that ends at next. A row that gets another primary key may get behind a walk that has not seen it, so the last walk is one that has added nothing.
// It is never the first: nearly all lookup rows may be there already, from an earlier fill or from gateways, and the row that the walk has missed be the only one that lacks its own.
func (d done) behind(next move.Place, added bool) done {
	switch {
	case next != nil:
		return done{After: next, Walks: d.Walks}
	case added || d.Walks == 0:
		return done{Walks: d.Walks + 1}
	}
	return done{All: true}
}

// errMoved says that another server reigns over a shard than when it was connected to, or that other shards serve.
var errMoved = errors.New("the shard has another primary by now, or does not serve any more")

// server is a session on a shard's primary.
type server struct {
	*client.Conn
	of *servers.Primary
}

// filler fills from one shard.
type filler struct {
	*subject
	job   *job
	work  *run.Work
	own   *move.Table
	place *move.Placement
	pick  *move.Pick
	conn  *server
	// homes are the shards of the lookup table, in the order of its keyspace's.
	homes    []*server
	database string
	rows     int64
	// added says that the walk under way has added rows.
	added bool
	saved time.Time
}

// fill goes through the owner's rows until all have their lookup rows, whoever reigns meanwhile.
func (j *job) fill(ctx context.Context, w *run.Work) error {
	for {
		if err := j.fillAll(ctx, w); !errors.Is(err, errMoved) {
			return err
		}
		if err := pause(ctx, look); err != nil {
			return err
		}
	}
}

// fillAll goes through the owner's rows, shard by shard, from where an earlier attempt ended.
func (j *job) fillAll(ctx context.Context, w *run.Work) error {
	s, err := j.known(ctx)
	if err != nil {
		return err
	}
	list, err := j.shards(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	rows, _ := w.Facts().Number(FactRows)
	for _, p := range list {
		if w.Dry() {
			w.Note(p.Path(), "add the lookup rows of "+s.owner.Name)
			continue
		}
		f := &filler{subject: s, job: j, work: w, rows: rows, saved: time.Now()}
		err := f.run(ctx, p)
		if rows = f.rows; err != nil {
			return fmt.Errorf("%s: %w", p.Path(), err)
		}
	}
	return nil
}

func (f *filler) dial(ctx context.Context, p *servers.Primary) (*server, error) {
	conn, err := servers.Dial(ctx, p.Tablet, f.job.Login)
	if err != nil {
		return nil, err
	}
	for _, sql := range session {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
	}
	return &server{conn, p}, nil
}

// reigns is errMoved unless a server is still the primary of a shard that serves. Others are written to only once the topology has them: until then what is locked here can't change.
func (f *filler) reigns(ctx context.Context, s *server) error {
	keyspace, name := s.of.Shard.GetKeyspace(), s.of.Shard.GetName()
	now, _, err := f.job.Topo.Shard(ctx, keyspace, name)
	if errors.Is(err, topo.ErrNotFound) || err == nil && (!now.GetServing() || now.GetTerm() != s.of.Shard.GetTerm()) {
		return fmt.Errorf("%s: %w", s.of.Path(), errMoved)
	}
	return err
}

// run fills from one shard.
func (f *filler) run(ctx context.Context, p *servers.Primary) (err error) {
	var at done
	if text, ok := f.work.Facts().Text(factAt + p.Shard.GetName()); ok {
		if err := json.Unmarshal([]byte(text), &at); err != nil {
			return run.NeverHeals(fmt.Errorf("the place where it was: %w", err))
		}
	}
	if at.All {
		return nil
	}
	defer func() {
		for _, c := range append(f.homes, f.conn) {
			if c != nil {
				_ = c.Close() // what was not committed is done again
			}
		}
	}()
	if err := f.open(ctx, p); err != nil {
		return err
	}
	f.added = at.After != nil // nobody knows what an earlier attempt has added
	if at.Order != f.own.KeyDigest() {
		at.After = nil
	}
	for !at.All {
		if at.Walks == walks {
			return refused("%d times there were rows of table %s without lookup rows: a statement changes their primary keys all the time, or a gateway that does not reach etcd writes without knowing the vindex. Stop it, and begin anew", walks, f.owner)
		}
		began := time.Now()
		next, err := f.part(ctx, at)
		if err != nil {
			return err
		}
		if at = at.behind(next, f.added); next == nil {
			f.added = false
		}
		if err := f.note(ctx, p.Shard.GetName(), at); err != nil {
			return err
		}
		if err := pause(ctx, time.Duration(rest*float64(time.Since(began)))); err != nil {
			return err
		}
	}
	return nil
}

// open connects to all servers that are needed, and learns what the owner's columns are.
func (f *filler) open(ctx context.Context, p *servers.Primary) (err error) {
	if f.conn, err = f.dial(ctx, p); err != nil {
		return err
	}
	// If this host vanishes, the server must not keep the rows locked.
	if _, err := f.conn.Exec(ctx, "SET SESSION wait_timeout = 10"); err != nil {
		return err
	}
	database, err := f.job.Database(ctx, p.Shard.GetKeyspace())
	if err != nil {
		return err
	}
	tables, err := diff.Tables(ctx, f.conn, database, []string{f.owner.Name})
	if err != nil {
		return err
	}
	f.own = tables[0]
	if !f.own.Walkable() {
		return refused("the rows of table %s can't be told apart: it needs a primary key", f.owner)
	}
	first := f.owner.Primary()
	if f.place, err = f.own.Placement(first.Vindex, first.Columns); err != nil {
		return run.NeverHeals(err)
	}
	if f.pick, err = f.own.Pick(slices.Concat(first.Columns, f.from)); err != nil {
		return run.NeverHeals(err)
	}
	keyspace := f.table.Keyspace
	if f.database, err = f.job.Database(ctx, keyspace.Name); err != nil {
		return err
	}
	for _, s := range keyspace.Shards {
		home, err := servers.Find(ctx, f.job.Topo, keyspace.Name, s.Name)
		if err != nil {
			return err
		}
		to, err := f.dial(ctx, home)
		if err != nil {
			return err
		}
		f.homes = append(f.homes, to)
	}
	return nil
}

func (f *filler) note(ctx context.Context, shard string, at done) error {
	at.Order = f.own.KeyDigest()
	text, err := json.Marshal(at)
	if err != nil {
		return err
	}
	if err := errors.Join(f.work.Set(factAt+shard, workflow.Text(string(text))), f.work.Set(FactRows, workflow.Number(f.rows))); err != nil {
		return err
	}
	if !at.All && time.Since(f.saved) < saveEvery {
		return nil
	}
	f.saved = time.Now()
	return f.work.Save(ctx)
}

// entry is a row of the lookup table, as literals: the values by which rows are found, and all of the row; and the condition for it.
type entry struct{ from, all, is string }

// entry is the lookup row of one of the owner's, and the place of its home; -1 if it has none.
func (f *filler) entry(row [][]byte) (e entry, home int, err error) {
	id, ok, err := f.place.ID(row, make([]byte, 0, 64))
	if err != nil || !ok {
		return e, -1, errors.Join(err, fmt.Errorf("a row of %s belongs to no shard", f.owner))
	}
	t := f.by.Table()
	values := f.pick.Values(row)[len(f.owner.Primary().Columns):]
	var from []string
	for i, v := range values {
		if v.Kind == vindex.Null {
			if t.IgnoreNulls || len(values) > 1 {
				return e, -1, nil
			}
			return e, -1, fmt.Errorf("a row of %s has NULL in %s: give the vindex the parameter ignore_nulls", f.owner, f.from[i])
		}
		if values[i], err = t.FromValue(v); err != nil {
			return e, -1, err
		}
		from = append(from, literal(values[i]))
	}
	to, err := t.EncodeID(slices.Clone(id))
	if err != nil {
		return e, -1, err
	}
	if home, err = f.home(values[0]); err != nil {
		return e, -1, err
	}
	e.from = "(" + strings.Join(from, ", ") + ")"
	all := append(from, literal(to))
	_, is := f.lookup()
	for i := range is {
		is[i] += " = " + all[i]
	}
	e.all, e.is = "("+strings.Join(all, ", ")+")", strings.Join(is, " AND ")
	return e, home, nil
}

// home is the place of the lookup table's shard that has a value.
func (f *filler) home(v vindex.Value) (int, error) {
	first := f.table.Primary()
	if !f.table.Keyspace.Sharded || first == nil {
		return 0, nil
	}
	by, ok := first.Vindex.(vindex.Functional)
	if !ok {
		return 0, fmt.Errorf("the lookup table %s is placed by another lookup", f.table)
	}
	d, err := by.Map(v, nil)
	if err != nil {
		return 0, err
	}
	if at := vschema.Locate(f.table.Keyspace.Shards, d.ID); d.Kind == vindex.DestID && at >= 0 {
		return at, nil
	}
	return 0, fmt.Errorf("a value of %s belongs to no shard of the lookup table %s", f.owner, f.table)
}

func literal(v vindex.Value) string {
	switch v.Kind {
	case vindex.Int, vindex.Uint, vindex.Decimal, vindex.Float:
		return string(v.Raw)
	case vindex.Binary:
		return string(value.AppendBytes(nil, v.Raw))
	}
	return value.String(string(v.Raw))
}

// add adds rows that are not there.
func (f *filler) add(ctx context.Context, to *server, list []entry) (err error) {
	if len(list) == 0 {
		return nil
	}
	// If this host vanishes, the server must not keep them locked. Between the parts it may have to wait for longer.
	for _, sql := range []string{"SET SESSION wait_timeout = 10", "BEGIN"} {
		if _, err := to.Exec(ctx, sql); err != nil {
			return err
		}
	}
	defer func() {
		for _, sql := range []string{"ROLLBACK", "SET SESSION wait_timeout = DEFAULT"} { // after a COMMIT there is nothing to roll back
			_, ended := to.Exec(ctx, sql)
			err = errors.Join(err, ended)
		}
	}()
	n, err := f.insert(ctx, to, list)
	// Who takes one of the owner's rows away from now on takes its lookup row away too, since it waits for that one here. Before, only the lock on the owner's rows has kept them.
	if _, lost := f.conn.Exec(ctx, "DO 0"); lost != nil {
		return fmt.Errorf("the rows of %s are not locked any more: %w", f.owner, lost)
	}
	for _, s := range []*server{f.conn, to} { // if not, an error says nothing either
		if err := f.reigns(ctx, s); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	_, err = to.Exec(ctx, "COMMIT")
	f.added = f.added || n > 0
	return err
}

// insert inserts rows that are not there, and sees that all of them are there then: of a unique vindex a value may have but one. It returns how many are new.
func (f *filler) insert(ctx context.Context, to *server, list []entry) (added uint64, err error) {
	table, columns := f.lookup()
	ok, err := to.Exec(ctx, "INSERT INTO "+table+" ("+strings.Join(columns, ", ")+") VALUES "+tuples(list)+" ON DUPLICATE KEY UPDATE "+columns[0]+" = "+columns[0])
	if err != nil {
		return 0, err
	}
	if ok.Affected == uint64(len(list)) {
		return ok.Affected, nil
	}
	if n, err := f.count(ctx, to, list...); err != nil || n == len(list) {
		return ok.Affected, err
	}
	for _, e := range list { // some may be equal for the server, and one is there for all of them
		if n, err := f.count(ctx, to, e); err != nil || n == 0 {
			return 0, cmp.Or(err, f.twice(e.from))
		}
	}
	return ok.Affected, nil
}

// count is how many of some lookup rows, at least one, are there.
func (f *filler) count(ctx context.Context, on *server, list ...entry) (int, error) {
	table, columns := f.lookup()
	conditions := make([]string, len(list)) // in (a, b) IN (...) MariaDB does not convert texts to the character sets of their columns
	for i, e := range list {
		conditions[i] = e.is
	}
	_, rows, err := on.QueryAll(ctx, "SELECT COUNT(DISTINCT "+strings.Join(columns, ", ")+") FROM "+table+" WHERE "+strings.Join(conditions, " OR "))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(rows[0][0].String())
}

// lookup is the lookup table and the columns of an entry, quoted.
func (f *filler) lookup() (table string, columns []string) {
	t := f.by.Table()
	for _, c := range append(slices.Clone(t.FromColumns), t.ToColumn) {
		columns = append(columns, value.Ident(c))
	}
	return value.Ident(f.database) + "." + value.Ident(t.Name), columns
}

func tuples(list []entry) string {
	all := make([]string, len(list))
	for i, e := range list {
		all[i] = e.all
	}
	return strings.Join(all, ", ")
}

func (f *filler) twice(what string) error {
	return refused("the table of vindex %s has another row for %s = %s: either two rows of %s have the same, or it is from an earlier time, and the table must be emptied before it is filled", f.by.Name(), strings.Join(f.from, ", "), what, f.owner)
}
