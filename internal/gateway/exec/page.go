package exec

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// maxDrivingRows is the number of rows from which an ordered scan is given up. It must exceed every
// plan.PageBlock.FirstRows.
const maxDrivingRows = 1 << 22

// errNextAttempt ends an attempt of a plan.Page that has not found the result within its limit.
var errNextAttempt = errors.New("the page needs more rows")

// openPage makes attempts with growing limits until one finds the result. An attempt uses nothing
// of the earlier ones, so each has its own snapshots. See docs/design/paging.md.
func (e *Executor) openPage(ctx context.Context, op *plan.Page) (Stream, error) {
	drivingRows := make([]int64, len(op.Blocks))
	for i := range op.Blocks {
		drivingRows[i] = op.Blocks[i].FirstRows
	}
	var wholeRows int64
	if op.WholeFirst {
		// Loading half of a small input costs about as much as another attempt.
		wholeRows = max(e.smallInputRows()/2, 2*slices.Max(drivingRows))
	}
	competes := op.Competes
	inGateway := op.Join != nil
	inlines := op.Ordered.Inline != nil
	inlinesWhole := true
	for slices.Max(drivingRows) <= maxDrivingRows {
		// KILL QUERY can arrive between two attempts, when there is no query to kill.
		if err := e.session.Interrupted(); err != nil {
			return nil, err
		}
		if wholeRows > 0 && inlinesWhole {
			inlinesWhole = false
			if rows, err := e.tryInline(ctx, op.Whole); !errors.Is(err, errNotInline) {
				return rows, err
			}
		}
		// No statistics tell how many rows the other inputs reject. The two plans take turns with
		// similar limits, so the total stays within a small factor of the better one.
		if wholeRows > 0 {
			rows, err := e.tryWhole(ctx, op.Whole, wholeRows)
			if errcode.Has(err, errcode.GatherLimit) { // only the ordered plan can still succeed
				competes = false
				wholeRows = 0
			} else if !errors.Is(err, errNextAttempt) {
				return rows, err
			}
		}

		var rows Stream
		var err error
		var missed shortfall
		if inGateway {
			rows, err = e.tryJoin(ctx, op, drivingRows[0])
			missed.blocks = []int{0}
			inGateway = !isOutOfMemory(err)
		}
		if inlines {
			rows, err = e.tryInlinePage(ctx, op, drivingRows[0])
			missed.blocks = []int{0}
			inlines = !errors.Is(err, errNotInline)
		}
		if !inGateway && !inlines {
			rows, missed, err = e.tryOrdered(ctx, op, drivingRows)
		}
		// The other schedule may fit where this one does not. If not, it reports the limit.
		if isOutOfMemory(err) || errcode.Has(err, errcode.GatherLimit) {
			break
		}
		if !errors.Is(err, errNextAttempt) {
			return rows, err
		}

		// Each attempt fetches the tables without a key filter again. Taking as many driving rows
		// keeps those from dominating the cost.
		for _, i := range missed.blocks {
			drivingRows[i] = max(op.Blocks[i].Growth*drivingRows[i], missed.unfiltered)
		}
		// The ordinary plan goes first, and may scan many rows for each that it returns. With a
		// limit above that of the ordered attempt, it would cost most of a page that needs a few.
		if competes {
			wholeRows = max(2*wholeRows, slices.Max(drivingRows)/2)
		}
	}
	return e.Open(ctx, op.Whole)
}

// attempt calls read in a snapshot, as InSnapshot does. If that fails, it leaves no warnings or
// memory counts behind.
func (e *Executor) attempt(ctx context.Context, read func() error, discard func()) error {
	dropWarnings := e.session.MarkWarnings()
	rows, bytes := e.memory.Rows, e.memory.Bytes
	err := e.InSnapshot(ctx, read, discard)
	if err != nil {
		dropWarnings()
		e.memory.Rows, e.memory.Bytes = rows, bytes
		e.countsFound = false
	}
	return err
}

// tryGather is openGather with another function for loading the tables.
func (e *Executor) tryGather(
	ctx context.Context, op *plan.Gather, load func(*Gathering, context.Context, int) error,
) (Stream, error) {
	began := time.Now()
	var g *Gathering
	read := func() (err error) {
		g, err = e.buildTables(ctx, op, load)
		return err
	}
	// If the tables cannot be dropped, Close has discarded their connection.
	discard := func() { _ = g.Close(nil) }
	if err := e.attempt(ctx, read, discard); err != nil {
		return nil, err
	}
	rows, err := g.openFinal(ctx)
	if err != nil {
		return nil, err
	}
	return e.timed(op, began, rows), nil
}

// tryWhole runs op if each of its tables has fewer than limit rows.
func (e *Executor) tryWhole(ctx context.Context, op *plan.Gather, limit int64) (Stream, error) {
	if op.Reorders {
		return e.tryGather(ctx, op, loadInBestOrder(0, limit))
	}
	// The shards stop by themselves, because a query in a transaction cannot be abandoned.
	e.rowLimit = limit
	defer func() { e.rowLimit = 0 }()
	return e.tryGather(ctx, op, func(g *Gathering, ctx context.Context, i int) error {
		if err := g.loadTable(ctx, i); err != nil {
			return err
		}
		if g.tables[i].rows >= limit { // a shard may have more
			return errNextAttempt
		}
		return nil
	})
}

// shortfall describes an attempt that has ended with errNextAttempt.
type shortfall struct {
	blocks     []int // the positions of the blocks that have too few rows; at least one
	unfiltered int64 // the rows of the tables that have neither a key filter nor a growing limit
}

// tryOrdered runs op.Ordered if, for each block i, the first limits[i] rows of its driving route
// fill its LIMIT.
func (e *Executor) tryOrdered(ctx context.Context, op *plan.Page, limits []int64) (Stream, shortfall, error) {
	var missed shortfall
	exhausted := false // the driving route of the current block
	rows, err := e.tryGather(ctx, op.Ordered, func(g *Gathering, ctx context.Context, table int) (err error) {
		if table == 0 { // InSnapshot may start over
			missed = shortfall{}
		}
		at := slices.IndexFunc(op.Blocks, func(b plan.PageBlock) bool { return table < b.End })
		if at < 0 {
			return g.loadTable(ctx, table)
		}
		block := &op.Blocks[at]
		if table == block.Driving {
			exhausted, err = g.loadDriving(ctx, block, limits[at])
		} else {
			err = g.loadTable(ctx, table)
		}
		if err != nil {
			return err
		}
		if table != block.Driving && len(op.Ordered.Tables[table].KeyFilters) == 0 {
			missed.unfiltered += g.tables[table].rows
		}
		if table+1 < block.End {
			return nil
		}

		if !exhausted {
			var found int64
			if err := g.finisher.Workspace().Scan(ctx, g.Fill(block.Probe), func([][]byte) { found++ }); err != nil {
				return err
			}
			if found < block.Count {
				missed.blocks = append(missed.blocks, at)
			}
		}
		// A failed attempt goes on to the independent blocks, so that their limits grow together.
		// The rows of an enclosing block mean nothing while a block inside it is incomplete.
		nextIsIndependent := at+1 < len(op.Blocks) && !op.Blocks[at+1].Nests
		if len(missed.blocks) > 0 && !nextIsIndependent {
			return errNextAttempt
		}
		return nil
	})
	return rows, missed, err
}

// loadDriving is loadTable for the driving route of a block. See scanFirst.
func (g *Gathering) loadDriving(ctx context.Context, block *plan.PageBlock, limit int64) (exhausted bool, _ error) {
	began := time.Now()
	planned := g.op.Tables[block.Driving]
	shards, err := g.session.Shards(planned.Input.Database)
	if err != nil {
		return false, err
	}
	table, err := g.define(ctx, block.Driving, AnyOf(planned.Input.Database, shards))
	if err != nil {
		return false, err
	}
	loaded, err := g.storeRows(ctx, table, 1, func(add func(int, [][]byte) error) (summary fetched, err error) {
		summary, exhausted, err = g.executor.scanFirst(ctx, block, planned.Input, limit, func(row [][]byte) error {
			return add(0, row)
		})
		return summary, err
	})
	if err != nil {
		return false, err
	}
	g.tables = append(g.tables, loaded)
	g.executor.measure(planned, measurement{rows: loaded.rows, bytes: loaded.bytes, time: time.Since(began)})
	return exhausted, nil
}

// tryJoin returns the page from op.Join if the first limit rows of the driving route fill it.
func (e *Executor) tryJoin(ctx context.Context, op *plan.Page, limit int64) (Stream, error) {
	began := time.Now()
	block := &op.Blocks[0]
	driving := op.Join.Left.(*plan.Route)
	var page *memoryStream
	read := func() error {
		memory := e.joinMemory()
		left, exhausted, err := e.readFirst(ctx, block, driving, limit, memory)
		if err != nil {
			return err
		}
		joined, err := e.joinRight(ctx, op.Join, left, memory)
		if err != nil {
			return err
		}
		limited := e.limit(joined, &plan.Limit{Count: block.Count, Offset: block.Offset})
		page, err = buffer(limited, e.joinMemory(), func() {})
		if err != nil {
			return err
		}
		if !exhausted && int64(len(page.rows)) < block.Count {
			return errNextAttempt
		}
		return nil
	}
	if err := e.attempt(ctx, read, func() {}); err != nil {
		return nil, err
	}
	return e.timed(op.Join, began, page), nil
}

// readFirst is like scanFirst but returns the rows.
func (e *Executor) readFirst(
	ctx context.Context, block *plan.PageBlock, route *plan.Route, limit int64, memory *Memory,
) (_ *memoryStream, exhausted bool, _ error) {
	var rows [][][]byte
	summary, exhausted, err := e.scanFirst(ctx, block, route, limit, func(row [][]byte) error {
		row, err := memory.CopyRow(row)
		rows = append(rows, row)
		return err
	})
	return &memoryStream{cols: summary.cols, rows: rows, ok: summary.ok}, exhausted, err
}

// scanFirst passes at most the first limit rows of the driving route to add, which must not retain
// them. exhausted is true if those were all.
func (e *Executor) scanFirst(
	ctx context.Context, block *plan.PageBlock, route *plan.Route, limit int64, add func(row [][]byte) error,
) (summary fetched, exhausted bool, err error) {
	// One more row shows whether the route goes on, and whether the last rows tie with the rest.
	rows, err := e.openLimited(ctx, route, block.Keys, limit+1)
	if err != nil {
		return fetched{}, false, err
	}
	defer func() {
		err = CloseWithError(rows, err)
		summary.ok = rows.OK()
	}()
	summary.cols = slices.Clone(rows.Columns())
	keys, _, err := orderKeys(block.Keys, summary.cols)
	if err != nil {
		return summary, false, err
	}

	// Rows that tie are held back until a greater row shows that they are complete.
	var tied [][][]byte
	memory := Memory{limits: e.memory.limits}
	release := func() error {
		for _, row := range tied {
			if err := add(row); err != nil {
				return err
			}
		}
		summary.rows += int64(len(tied))
		tied = tied[:0]
		memory.Rows, memory.Bytes = 0, 0
		return nil
	}
	for read := int64(0); rows.Next(); read++ {
		row := rows.Values()
		if len(tied) > 0 && compareRows(tied[0], row, keys) != 0 {
			if err := release(); err != nil {
				return summary, false, err
			}
		}
		if read == limit {
			return summary, false, nil
		}
		if block.KeepsTies {
			row, err = memory.CopyRow(row)
			tied = append(tied, row)
		} else {
			err = add(row)
			summary.rows++
		}
		// A shard that has already sent its rows has nothing left to kill.
		if err == nil && read%interruptInterval == 0 {
			err = e.session.Interrupted()
		}
		if err != nil {
			return summary, false, err
		}
	}
	if err := rows.Err(); err != nil {
		return summary, false, err
	}
	err = release()
	return summary, true, err
}

// openLimited returns the first limit rows of each shard of a route, merged by keys.
func (e *Executor) openLimited(ctx context.Context, route *plan.Route, keys []plan.Key, limit int64) (Stream, error) {
	e.rowLimit = limit
	defer func() { e.rowLimit = 0 }()
	if len(keys) == 0 {
		return e.Open(ctx, route)
	}
	return e.openMerge(ctx, &plan.Merge{Input: route, Keys: keys})
}
