package exec

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const (
	// askedColumn is the only column of a table of fetched keys.
	askedColumn = "_pelorus_key"
	// minRecursionWork is the number of rows that a recursion may always process before it copies
	// whole tables. A chain of 1,000 rows, the servers' default depth limit, needs half of it.
	minRecursionWork = 1_000_000
	// Guesses that affect only speed: the query processes rowsPerCopy rows in the time that copying
	// one takes, and a shard scans scansPerRow rows in the time that the query processes one.
	rowsPerCopy = 2
	scansPerRow = 5
)

// recursion fills the temporary tables of a recursive WITH query level by level. The finisher runs
// the query over the rows so far and returns the keys that are new. The shards supply the rows for
// those keys. When no key is new, the query has every row that it can reach.
type recursion struct {
	*Gathering
	steps []*recursionStep
	// workLeft is how many more rows the servers may process until copying the whole tables would
	// have been cheaper. It is an estimate.
	workLeft int64
	// needsAllRows is set if a key cannot be written as a literal, or no work is left.
	needsAllRows bool
}

// recursionStep is one table of a recursion.
type recursionStep struct {
	op     *plan.GatherTable
	filter *plan.KeyFilter
	loaded loadedTable
	// asked has the keys whose rows are loaded. It is on the server, because only a server knows
	// that 'a' and 'A' would fetch the same row.
	asked      *gather.Table
	askedCount int64
	queried    bool // a shard has run the route's query
}

// followsTable reports whether the step's keys come from an earlier step, and not from the query.
func (s *recursionStep) followsTable() bool { return s.filter.Copied != "" }

// loadRecursion creates and fills table first and the following tables of the same recursion.
func (g *Gathering) loadRecursion(ctx context.Context, first int) error {
	r := &recursion{Gathering: g}
	for _, op := range g.op.Tables[first:] {
		if op.Recursion != g.op.Tables[first].Recursion {
			break
		}
		if err := r.addStep(ctx, op); err != nil {
			return err
		}
	}
	r.workLeft = max(r.workLeft, minRecursionWork)
	if err := r.fetchLevels(ctx); err != nil {
		return err
	}
	for _, step := range r.steps {
		if r.needsAllRows {
			if err := r.fetchWhole(ctx, step); err != nil {
				return err
			}
		}
		g.tables = append(g.tables, step.loaded)
	}
	return r.restoreSession(ctx)
}

// addStep creates the empty tables for a step, over which the query returns its anchor's rows.
func (r *recursion) addStep(ctx context.Context, op *plan.GatherTable) error {
	table, err := r.defineUnrouted(ctx, op.Number)
	if err != nil {
		return err
	}
	table.Growing = true
	filter := &op.KeyFilters[0]
	asked := &gather.Table{
		Name:    table.Name + "keys",
		Columns: []gather.Column{{Name: askedColumn, Type: filter.Type}},
		Indexes: []catalog.Index{{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: askedColumn}}}},
	}
	r.steps = append(r.steps, &recursionStep{op: op, filter: filter, loaded: loadedTable{table: table}, asked: asked})
	r.workLeft += rowsPerCopy * filter.Rows

	workspace := r.finisher.Workspace()
	if err := workspace.Create(ctx, table); err != nil {
		return err
	}
	if err := workspace.Create(ctx, asked); err != nil {
		return err
	}
	return r.restoreSession(ctx)
}

// restoreSession ends the loading if the finisher's connection also runs the inputs, which need the
// session's settings.
func (r *recursion) restoreSession(ctx context.Context) error {
	if workspace := r.finisher.Workspace(); workspace.Shared() {
		return workspace.Ready(ctx)
	}
	return nil
}

// fetchLevels fetches rows until the query yields no new key, or needsAllRows is set.
func (r *recursion) fetchLevels(ctx context.Context) error {
	for grew := true; grew; {
		grew = false
		for _, step := range r.steps {
			if step.followsTable() {
				continue
			}
			keys, _, err := r.advance(ctx, step)
			if err != nil {
				return err
			}
			// If the query ran before these tables had caught up, an outer join or NOT EXISTS would
			// yield rows that the client's query does not have.
			if err := r.catchUp(ctx, keys > 0); err != nil {
				return err
			}
			if r.needsAllRows {
				return nil
			}
			grew = grew || keys > 0
		}
	}
	return nil
}

// catchUp completes the steps that follow other tables. grew is false if those have not changed.
func (r *recursion) catchUp(ctx context.Context, grew bool) (err error) {
	for _, step := range r.steps {
		hasMore := step.followsTable() && (grew || !step.queried)
		for hasMore && !r.needsAllRows {
			if _, hasMore, err = r.advance(ctx, step); err != nil {
				return err
			}
		}
	}
	return nil
}

// advance fetches the rows for the new keys of a step, and returns the number of those keys.
// hasMore is true if some did not fit in one key filter.
func (r *recursion) advance(ctx context.Context, step *recursionStep) (count int, hasMore bool, err error) {
	began := time.Now()
	keys, hasMore, err := r.readNewKeys(ctx, step)
	if err != nil || r.needsAllRows {
		return 0, false, err
	}
	// Even without keys, a shard must check the route's query once and report its errors.
	if keys.count() == 0 && step.queried {
		return 0, false, nil
	}
	step.queried = true
	if err := r.fetchRows(ctx, step, []*keyList{keys}, began); err != nil {
		return 0, false, err
	}
	if err := r.rememberKeys(ctx, step, keys); err != nil {
		return 0, false, err
	}

	// Each run of the query repeats the earlier levels, so a long chain costs the square of its
	// length. Without an index, the shards also scan their rows once for each level.
	r.workLeft -= step.askedCount
	if !step.filter.Indexed {
		r.workLeft -= step.filter.Rows / scansPerRow
	}
	r.needsAllRows = r.workLeft < 0
	return keys.count(), hasMore, nil
}

// readNewKeys returns keys of a step that have not been fetched, as many as fit in a key filter.
func (r *recursion) readNewKeys(ctx context.Context, step *recursionStep) (_ *keyList, hasMore bool, _ error) {
	// KILL QUERY can arrive between two levels, when there is no query to kill.
	if err := r.session.Interrupted(); err != nil {
		return nil, false, err
	}
	sql := fmt.Appendf(r.Fill(step.filter.Values), " AND NOT EXISTS (SELECT 1 FROM %s WHERE %s = v) LIMIT %d",
		value.Ident(step.asked.Name), askedColumn, maxFilterKeys+1)
	keys := &keyList{KeyFilter: step.filter}
	err := r.finisher.Workspace().Scan(ctx, sql, func(row [][]byte) {
		key := row[0]
		switch {
		case !exact.Comparable(key, &step.filter.Type): // the sql_mode can reject a zero date
			r.needsAllRows = true
		case keys.count() < maxFilterKeys && len(keys.data)+len(key) <= maxFilterBytes:
			keys.add(key)
		default:
			hasMore = true
		}
	})
	return keys, hasMore, err
}

// rememberKeys adds keys to step.asked.
func (r *recursion) rememberKeys(ctx context.Context, step *recursionStep, keys *keyList) error {
	// A query that computes its keys can produce any number of them without finding a row.
	if err := r.finisher.Quota().Add(0, int64(len(keys.data))); err != nil {
		return err
	}
	writer := r.finisher.Workspace().Writer(step.asked, 0, 1)
	for _, i := range keys.all() {
		if err := writer.Add(ctx, [][]byte{keys.at(i)}); err != nil {
			return err
		}
	}
	step.askedCount += int64(keys.count())
	return writer.Close(ctx, step.askedCount)
}

// fetchRows adds the rows that match the filters to a step's table. began is for EXPLAIN ANALYZE.
func (r *recursion) fetchRows(ctx context.Context, step *recursionStep, filters []*keyList, began time.Time) error {
	// The queries and buffered rows of one level are garbage before the next starts.
	memory := &r.executor.memory
	before := *memory
	sources, err := r.executor.sources(ctx, step.op.Input, filters)
	if err != nil {
		return err
	}
	added, err := r.copyRows(ctx, step.op.Input, sources, step.loaded.table, 0)
	if err != nil {
		return err
	}
	memory.Rows = before.Rows
	memory.Bytes = before.Bytes
	step.loaded.rows += added.rows
	step.loaded.bytes += added.bytes
	r.executor.measure(step.op, measurement{rows: added.rows, bytes: added.bytes, time: time.Since(began)})
	return nil
}

// fetchWhole replaces the rows of a step's table with all rows of its route.
func (r *recursion) fetchWhole(ctx context.Context, step *recursionStep) error {
	r.finisher.Workspace().Drop(step.loaded.table)
	if err := r.finisher.Quota().Add(-step.loaded.rows, -step.loaded.bytes); err != nil {
		return err
	}
	step.loaded = loadedTable{table: step.loaded.table}
	if err := r.restoreSession(ctx); err != nil {
		return err
	}
	return r.fetchRows(ctx, step, nil, time.Now())
}
