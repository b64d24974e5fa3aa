package exec

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// These limit each input of a plan.Inline. Its keys must fit in one batch of a key filter; see
// maxKeptBytes. Its largest row must fit in MySQL's default sort buffer.
const (
	maxInlineRows  = 200
	maxInlineBytes = 128 << 10
)

// errNotInline ends an attempt whose rows need temporary tables.
var errNotInline = errors.New("the rows cannot be sent inside the final query")

// inlining is a Gathering without a finisher. It keeps all rows, and its names are derived tables.
// See "Small joins" in docs/design/gather.md.
type inlining struct {
	Gathering
	shard ShardRef // has just answered, and so is up and part of the session's transaction
	// jsonColumns has the columns with gather.Column.JSONText.
	jsonColumns []plan.Origin
}

// tryInline runs op without temporary tables. After errNotInline it has left nothing behind.
func (e *Executor) tryInline(ctx context.Context, op *plan.Gather) (Stream, error) {
	return e.openInline(ctx, op, (*inlining).read)
}

// tryInlinePage is tryOrdered without temporary tables, for a page whose only block is the whole
// statement. It can also return errNotInline.
func (e *Executor) tryInlinePage(ctx context.Context, op *plan.Page, limit int64) (Stream, error) {
	if limit > maxInlineRows {
		return nil, errNotInline
	}
	began := time.Now()
	block := &op.Blocks[0]
	dropWarnings := e.session.MarkWarnings()
	exhausted := false
	rows, err := e.openInline(ctx, op.Ordered, func(g *inlining, ctx context.Context, i int) (*memoryStream, error) {
		if i != block.Driving {
			return g.read(ctx, i)
		}
		first, isAll, err := e.readFirst(ctx, block, op.Ordered.Tables[i].Input, limit, e.joinMemory())
		exhausted = isAll
		return first, err
	})
	if err != nil {
		return nil, err
	}
	// The final query also shows whether the page is full.
	page, err := buffer(rows, e.joinMemory(), func() {})
	switch {
	case isOutOfMemory(err):
		dropWarnings()
		return nil, errNotInline
	case err != nil:
		return nil, err
	case !exhausted && int64(len(page.rows)) < block.Count:
		dropWarnings()
		return nil, errNextAttempt
	}
	return e.timed(op.Ordered, began, page), nil
}

// openInline calls read with the position of each table, and starts the final query.
func (e *Executor) openInline(
	ctx context.Context, op *plan.Gather, read func(*inlining, context.Context, int) (*memoryStream, error),
) (Stream, error) {
	// An enclosing operator holds connections, and so must not wait for one for the final query.
	if op.Inline == nil || e.inSnapshot {
		return nil, errNotInline
	}
	dropWarnings := e.session.MarkWarnings()
	var g *inlining
	readTables := func() error {
		g = &inlining{Gathering: Gathering{executor: e, session: e.session, op: op}}
		for i := range op.Tables {
			began := time.Now()
			input, err := read(g, ctx, i)
			if isOutOfMemory(err) {
				return errNotInline
			}
			if err != nil {
				return err
			}
			if err := g.keep(ctx, i, input); err != nil {
				return err
			}
			e.measure(op.Tables[i], measurement{rows: int64(len(input.rows)), time: time.Since(began)})
		}
		return nil
	}
	if err := e.attempt(ctx, readTables, func() {}); err != nil {
		return nil, err
	}
	// KILL QUERY can arrive after the last input, when there is no query to kill.
	if err := e.session.Interrupted(); err != nil {
		return nil, err
	}
	rows, err := g.query(ctx)
	if errors.Is(err, errNotInline) || errno.Is(err, errno.Syntax, errno.MariaDBJSONPath) { // see loadOrHost
		dropWarnings()
		return nil, errNotInline
	}
	if err != nil {
		return nil, g.Close(err)
	}
	return &gatherStream{Stream: rows, gathering: &g.Gathering, cols: g.restoreColumns(rows.Columns())}, nil
}

// query starts the final query, or returns errNotInline.
func (g *inlining) query(ctx context.Context) (Stream, error) {
	e := g.executor
	final := Query{SQL: g.Fill(g.op.Inline.Final), ReadsNoTable: true}
	if g.op.Inline.Offset == nil {
		return e.session.Query(ctx, g.shard, final)
	}
	offset, err := strconv.ParseUint(string(g.Fill(g.op.Inline.Offset)), 10, 64)
	if err != nil {
		return nil, errNotInline
	}
	// FOUND_ROWS() includes the skipped rows. A result with a row has skipped all that OFFSET asks
	// for, so only an empty one needs a round trip for their number.
	if offset > 0 {
		final.FoundIfEmpty = &e.foundRows
	}
	rows, err := e.session.Query(ctx, g.shard, final)
	if err != nil || offset == 0 {
		return rows, err
	}
	e.countsFound = true
	e.foundRows = offset
	return &limitStream{Stream: rows, left: -1, found: &e.foundRows}, nil
}

// read returns all rows of table i, or errNotInline.
func (g *inlining) read(ctx context.Context, i int) (*memoryStream, error) {
	e, table := g.executor, g.op.Tables[i]
	filters, err := g.readKeyFilters(ctx, table.KeyFilters, 0)
	if err != nil {
		return nil, err
	}
	rowCap, err := e.capOf(table.Input)
	if err != nil {
		return nil, err
	}
	rowCap = min(rowCap, maxInlineRows+1)
	sources, err := e.cappedSources(ctx, table.Input, filters, rowCap)
	if err != nil {
		return nil, err
	}
	g.shard = sources[0].shard
	fetch := e.fetchAll
	if i == len(g.op.Tables)-1 {
		fetch = e.fetchLast
	}
	summary, rows, err := fetch(ctx, table.Input, sources, e.joinMemory())
	if err == nil && summary.longest >= rowCap { // that shard may have more
		return nil, errNotInline
	}
	return &memoryStream{cols: summary.cols, rows: rows, ok: summary.ok}, err
}

// keep turns the rows of table i into its derived table, or returns errNotInline.
func (g *inlining) keep(ctx context.Context, i int, input *memoryStream) error {
	planned := g.op.Tables[i]
	if len(input.rows) > maxInlineRows || len(input.cols) < len(planned.Columns) || repeatsKey(planned, input.rows) {
		return errNotInline
	}
	table, err := g.defineUnrouted(ctx, i)
	if err != nil {
		return err
	}
	types := make([]catalog.Type, len(planned.Columns))
	for at := range planned.Columns {
		if table.Columns[at].JSONText {
			g.jsonColumns = append(g.jsonColumns, planned.Columns[at].Origin)
		}
		types[at] = planned.Columns[at].Type
	}
	document := exact.Inline{MariaDB: g.session.MariaDB()}
	for _, row := range input.rows {
		if !exact.Fits(row, types) || !document.Add(row, types) || document.Size() > maxInlineBytes {
			return errNotInline
		}
	}
	derived := g.op.Inline.Tables[i].Fill(nil, plan.Bindings{Sent: [][]byte{document.Literal()}})
	g.names = append(g.names, string(derived))
	g.tables = append(g.tables, loadedTable{table: table, rows: int64(len(input.rows)), kept: input.rows})
	g.warnings += input.ok.Warnings
	return nil
}

// repeatsKey reports whether two rows have the same bytes in a unique key of table, as they can if
// only each shard enforces it. A temporary table reports that as an error.
func repeatsKey(table *plan.GatherTable, rows [][][]byte) bool {
	for _, index := range table.Indexes {
		if !index.Unique {
			continue
		}
		var columns []keyCompare
		for _, part := range index.Parts {
			at := slices.IndexFunc(table.Columns, func(c plan.GatherColumn) bool { return c.Name == part.Column })
			columns = append(columns, keyCompare{col: at, raw: true})
		}
		seen := map[string]bool{}
		for _, row := range rows {
			key := string(appendGroupKey(nil, row, columns))
			if seen[key] {
				return true
			}
			seen[key] = !slices.ContainsFunc(columns, func(c keyCompare) bool { return row[c.col] == nil })
		}
	}
	return false
}

// jsonFormat is the wire.Column.Extended of MariaDB's type JSON.
const jsonFormat = "\x01\x04json"

// restoreColumns is resultColumns, but also restores what a derived table cannot declare. See
// exact.Derived.
func (g *inlining) restoreColumns(cols []wire.Column) []wire.Column {
	cols = g.resultColumns(cols)
	for i := range cols {
		column := &cols[i]
		origin := g.originOf(i, len(cols))
		def := g.session.Catalog().Table(origin.Database, origin.OrgTable).Column(origin.OrgName)
		if def == nil {
			continue
		}
		if g.op.Inline.NotNull[i] {
			column.Flags |= wire.FlagNotNull
		}
		switch {
		case slices.Contains(g.jsonColumns, origin):
			column.Extended = jsonFormat
		case def.Base == "binary":
			column.Type = wire.TypeString
		case def.Base == "enum":
			column.Type = wire.TypeString
			column.Flags |= wire.FlagEnum
		case def.Base == "timestamp" && g.session.MariaDB():
			column.Type = wire.TypeTimestamp
			column.Flags |= wire.FlagUnsigned
		}
	}
	return cols
}
