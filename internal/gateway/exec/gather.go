package exec

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Finisher is the connection on which a Gather loads its tables and runs its final query.
type Finisher interface {
	Workspace() *gather.Workspace
	Quota() *gather.Quota
	// StartSpan traces an operation on the connection's shard.
	StartSpan(operation string) traces.Span
	// Final runs the client's query. rename is applied to its warnings. If found is not nil,
	// closing the rows stores FOUND_ROWS() in it.
	Final(ctx context.Context, sql []byte, rename func(string) string, found *uint64) (Rows, error)
	// Define returns the columns that CREATE TABLE would derive from the client's query, which
	// must have LIMIT 0.
	Define(ctx context.Context, sql []byte) ([]gather.Column, error)
	// Close drops the tables and releases the connection. It returns the error to report for err.
	Close(err error) error
}

// NoLimit is a LIMIT clause that overrides the session's sql_select_limit.
const NoLimit = " LIMIT 9223372036854775807"

// tablePrefix starts the name of every temporary table.
const tablePrefix = "_pelorus_g"

// tableName returns the name of temporary table i. The last character keeps Rename from finding
// table 1 in the name of table 10.
func tableName(i int) string { return tablePrefix + strconv.Itoa(i+1) + "_" }

// Gathering is the temporary tables of one plan.Gather. See docs/design/gather.md.
type Gathering struct {
	executor *Executor
	session  Session
	op       *plan.Gather
	finisher Finisher
	names    []string                          // of the tables, quoted
	tables   []loadedTable                     // by position
	byInput  map[[sha256.Size]byte]loadedTable // see inputDigest
	warnings uint16                            // of the inputs
}

type loadedTable struct {
	table       *gather.Table
	rows, bytes int64
	kept        [][][]byte // all rows of a small table, from which key filters get their keys
}

// maxKeptBytes limits loadedTable.kept. Its keys must fit in one batch, because they are distinct
// only as bytes: 'a' and 'A' in two batches would fetch the same row twice.
const maxKeptBytes = 32 << 10

// openGather loads the tables and starts the final query. Closing the stream drops the tables.
func (e *Executor) openGather(ctx context.Context, op *plan.Gather) (Stream, error) {
	if rows, err := e.tryInline(ctx, op); !errors.Is(err, errNotInline) {
		return rows, err
	}
	if op.Preferred != nil {
		rows, err := e.tryGather(ctx, op.Preferred, (*Gathering).loadOrHost)
		if !errors.Is(err, errNotSent) && !isOutOfMemory(err) {
			return rows, err
		}
	}
	g, err := e.LoadTables(ctx, op)
	if err != nil {
		return nil, err
	}
	return g.openFinal(ctx)
}

// openFinal starts the final query. It closes g if that fails, and otherwise with the stream.
func (g *Gathering) openFinal(ctx context.Context) (Stream, error) {
	e, op := g.executor, g.op
	// Reading FOUND_ROWS() from the server costs a round trip. It is needed only if the value is
	// not the number of rows sent, and it includes the rows that OFFSET skips.
	var foundRows *uint64
	if op.CalcFound || op.HasOffset {
		e.countsFound = true
		foundRows = &e.foundRows
	}
	rows, err := g.finisher.Final(ctx, g.Fill(op.Final), g.Rename, foundRows)
	if err != nil {
		return nil, g.Close(err)
	}
	return &gatherStream{Stream: rows, gathering: g, cols: g.resultColumns(rows.Columns())}, nil
}

// LoadTables creates and fills all tables of op. On success, the caller must close the result.
func (e *Executor) LoadTables(ctx context.Context, op *plan.Gather) (*Gathering, error) {
	build := (*Gathering).loadTable
	if op.Reorders && !e.watchesReads {
		build = loadInBestOrder(0, 0)
	}
	if !needsSnapshot(op) {
		return e.buildTables(ctx, op, build)
	}
	var g *Gathering
	load := func() (err error) {
		g, err = e.buildTables(ctx, op, build)
		return err
	}
	// If the tables cannot be dropped, Close has discarded their connection or aborted the
	// transaction.
	discard := func() { _ = g.Close(nil) }
	if err := e.InSnapshot(ctx, load, discard); err != nil {
		return nil, err
	}
	return g, nil
}

// LoadTablesForWrite is LoadTables for rows that the statement is going to store. It calls
// Locker.WatchMoves even for queries without locks.
func (e *Executor) LoadTablesForWrite(ctx context.Context, op *plan.Gather) (*Gathering, error) {
	e.watchesReads = true
	defer func() { e.watchesReads = false }()
	return e.LoadTables(ctx, op)
}

// buildTables takes a connection and calls build with the position of each table.
func (e *Executor) buildTables(
	ctx context.Context, op *plan.Gather, build func(*Gathering, context.Context, int) error,
) (_ *Gathering, err error) {
	g := &Gathering{executor: e, session: e.session, op: op, byInput: map[[sha256.Size]byte]loadedTable{}}
	for i := range op.Tables {
		g.names = append(g.names, value.Ident(tableName(i)))
	}
	// The connection is taken before any input is read, so that rows can stream into it.
	g.finisher, err = e.session.Finisher(ctx, op)
	if err != nil {
		return nil, err
	}
	// One table at a time, because its key filters read the tables before it.
	for i := range op.Tables {
		if err := build(g, ctx, i); err != nil {
			return nil, g.Close(err)
		}
	}
	// The statements for small tables are still queued, and go out in one round trip.
	if err := g.finisher.Workspace().Ready(ctx); err != nil {
		return nil, g.Close(err)
	}
	return g, nil
}

// Finisher returns the connection that has the tables.
func (g *Gathering) Finisher() Finisher { return g.finisher }

// Warnings returns how many warnings the inputs have raised.
func (g *Gathering) Warnings() int { return int(g.warnings) }

// Fill renders a text of the plan with the names of the temporary tables.
func (g *Gathering) Fill(text *plan.Text) []byte {
	input := &g.executor.input
	return text.Fill(nil, plan.Bindings{Src: input.Src, Slots: input.Slots, Tables: g.names})
}

// Rename replaces the names of temporary tables in a server's message with the client's names.
func (g *Gathering) Rename(text string) string {
	for i, table := range g.op.Tables {
		text = strings.ReplaceAll(text, tableName(i), table.Label)
	}
	return joinedColumn.ReplaceAllString(text, "`$1`.`")
}

// joinedColumn matches the start of `_t1`.`alias.column`, which is how the final query names a
// column of a table that replaces a join.
var joinedColumn = regexp.MustCompile("`_t[0-9]+`\\.`([^`.]+)\\.")

// Close drops the tables and returns the error to report for err, which may be nil.
func (g *Gathering) Close(err error) error {
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		server.Message = g.Rename(server.Message)
	}
	if g.finisher == nil { // see inlining
		return err
	}
	return g.finisher.Close(err)
}

// loadTable creates table i and streams its rows into it.
func (g *Gathering) loadTable(ctx context.Context, i int) error {
	op := g.op.Tables[i]
	if op.Recursion != 0 {
		if i < len(g.tables) { // it was loaded with the first table of its recursion
			return nil
		}
		return g.loadRecursion(ctx, i)
	}
	filters, err := g.readKeyFilters(ctx, op.KeyFilters, 0)
	if err != nil {
		return err
	}
	return g.loadFiltered(ctx, i, filters, 0)
}

// loadFiltered is loadTable with the given key filters. Unless rowCap is 0, it returns errCapped
// and leaves no table behind if a shard has so many rows.
func (g *Gathering) loadFiltered(ctx context.Context, i int, filters []*keyList, rowCap int64) error {
	began := time.Now()
	op := g.op.Tables[i]
	sources, err := g.executor.cappedSources(ctx, op.Input, filters, rowCap)
	if err != nil {
		return err
	}
	table, err := g.define(ctx, i, sources[0].shard)
	if err != nil {
		return err
	}
	// The digest is of the queries as planned. Their wrapping below depends only on them.
	digest := inputDigest(table, sources)
	// The planner did not know the types of these columns, so its query does not encode the values.
	if op.Like != "" {
		items := gather.SelectList(table.Columns)
		for _, src := range sources {
			for j, sql := range src.queries {
				// The line break ends a comment at the end of the query.
				src.queries[j] = fmt.Appendf(nil, "SELECT %s FROM (%s\n) AS _pelorus_in%s", items, sql, NoLimit)
			}
		}
	}

	// MySQL cannot open a temporary table twice in one statement, so a self-join needs two tables.
	// The second is filled on the server, without reading the shards again.
	workspace := g.finisher.Workspace()
	loaded, fetchedBefore := g.byInput[digest]
	if fetchedBefore {
		// The copy takes as much room on the server as the original.
		if err := g.finisher.Quota().Add(loaded.rows, loaded.bytes); err != nil {
			return err
		}
		span := g.finisher.StartSpan("copy temporary table")
		err := workspace.Copy(ctx, table, loaded.table, loaded.rows)
		span.End(err != nil)
		if err != nil {
			return err
		}
		loaded.table = table
	} else {
		loaded, err = g.copyRows(ctx, op.Input, sources, table, rowCap)
		if err != nil {
			return err
		}
		g.byInput[digest] = loaded
	}
	// The next input may be read on this same connection, and needs the session's settings.
	if workspace.Shared() {
		if err := workspace.Ready(ctx); err != nil {
			return err
		}
	}
	for len(g.tables) <= i { // a reordering can skip tables
		g.tables = append(g.tables, loadedTable{})
	}
	g.tables[i] = loaded
	g.executor.measure(op, measurement{rows: loaded.rows, bytes: loaded.bytes, time: time.Since(began)})
	return nil
}

// inputDigest returns a value that is equal for two tables that get the same rows.
func inputDigest(table *gather.Table, sources []source) [sha256.Size]byte {
	hash := sha256.New()
	// The names of the table and its columns do not matter, because Copy goes by position.
	fmt.Fprint(hash, table.Shape())
	for _, src := range sources {
		for _, sql := range src.queries {
			// The queries include the key filters, so aliases with different filters stay apart.
			fmt.Fprintf(hash, "%v%d:%s", src.shard, len(sql), sql)
		}
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

// define returns the definition of table i. It asks shard for the types that the plan lacks.
func (g *Gathering) define(ctx context.Context, i int, shard ShardRef) (_ *gather.Table, err error) {
	op := g.op.Tables[i]
	table := &gather.Table{Name: tableName(i), Indexes: op.Indexes, Clone: op.Clone, AlwaysIndexed: op.AlwaysIndexed}
	// Only a server can derive the type of an expression.
	if op.Like != "" {
		table.Columns, err = g.session.ColumnTypes(ctx, shard, []byte(op.Like))
		// MySQL sends TABLES.VERSION as a BIGINT, but its few digits make a copy of it an INT.
		isNarrowed := func(c gather.Column) bool { return c.Name == "VERSION" && c.Base == "int" }
		if at := slices.IndexFunc(table.Columns, isNarrowed); at >= 0 {
			table.Columns = slices.Clone(table.Columns) // they are cached
			table.Columns[at].Type = catalog.ParseType("bigint", "")
		}
		return table, err
	}
	for _, planned := range op.Columns {
		column := gather.Column{
			Name: planned.Name, Type: planned.Type, Nullable: planned.Nullable,
			Default: planned.Default, Invisible: planned.Invisible,
		}
		// The plan's types come from information_schema, which loses some details.
		origin := planned.Origin
		if origin.OrgTable != "" && gather.Incomplete(&planned.Type, g.session.MariaDB()) {
			sql := fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0",
				value.Ident(origin.OrgName), value.Ident(origin.OrgTable))
			describer := shard
			if origin.Database != shard.Database { // the route joins the tables of several databases
				describer = AnyShard(origin.Database)
			}
			described, err := g.session.ColumnTypes(ctx, describer, sql)
			if err != nil {
				return nil, err
			}
			column.Type = described[0].Type
			column.JSONText = described[0].JSONText
		}
		table.Columns = append(table.Columns, column)
	}
	return table, nil
}

// copyRows copies the rows of all sources into table. See loadFiltered for rowCap.
func (g *Gathering) copyRows(
	ctx context.Context, route *plan.Route, sources []source, table *gather.Table, rowCap int64,
) (loadedTable, error) {
	return g.storeRows(ctx, table, len(sources), func(add func(int, [][]byte) error) (fetched, error) {
		if !g.finisher.Workspace().Shared() && rowCap == 0 {
			return g.executor.fetch(ctx, route, sources, add)
		}
		// The connection may be one of the sources, and cannot load rows while it is sending them.
		// Rows under a cap may prove useless.
		return g.fetchThenAdd(ctx, route, sources, rowCap, add)
	})
}

// fetchThenAdd is Executor.fetch, but calls add only after all sources have been read. Rows beyond
// the first megabyte wait in a temporary file.
func (g *Gathering) fetchThenAdd(
	ctx context.Context, route *plan.Route, sources []source, rowCap int64, add func(source int, row [][]byte) error,
) (fetched, error) {
	var mu sync.Mutex // guards waiting
	var waiting spill.Rows
	defer waiting.Reset()
	disk := g.session.Limits().Disk
	dropWarnings := g.session.MarkWarnings()
	summary, err := g.executor.fetch(ctx, route, sources, func(source int, row [][]byte) error {
		mu.Lock()
		defer mu.Unlock()
		// The file must not grow beyond what the server may store.
		if err := g.finisher.Quota().Check(int64(waiting.Count()), waiting.Size()); err != nil {
			return err
		}
		return waiting.Add(append([][]byte{binary.BigEndian.AppendUint32(nil, uint32(source))}, row...), disk)
	})
	if err != nil {
		return fetched{}, err
	}
	if rowCap > 0 && summary.longest >= rowCap {
		dropWarnings()
		return fetched{}, errCapped
	}
	return summary, waiting.ForEachChunk(1+len(summary.cols), func(rows [][][]byte) error {
		for _, row := range rows {
			if err := add(int(binary.BigEndian.Uint32(row[0])), row[1:]); err != nil {
				return err
			}
		}
		return g.session.Interrupted()
	})
}

// storeRows fills table with the rows that read passes to add, from that number of sources.
func (g *Gathering) storeRows(
	ctx context.Context, table *gather.Table, sources int,
	read func(add func(source int, row [][]byte) error) (fetched, error),
) (_ loadedTable, err error) {
	span := g.finisher.StartSpan("load temporary table")
	defer func() { span.End(err != nil && !errors.Is(err, errCapped)) }()
	workspace := g.finisher.Workspace()
	quota := g.finisher.Quota()
	reserve := g.executor.memory.limits.Reserve
	// The sources call add concurrently, so each has its own element of these slices.
	writers := make([]*gather.Writer, sources)
	largestRow := make([]int, sources)
	kept := make([][][][]byte, sources)
	for i := range writers {
		writers[i] = workspace.Writer(table, i, sources)
	}
	var totalBytes, keptBytes atomic.Int64
	add := func(i int, row [][]byte) error {
		// The writer indexes the row by the table's columns.
		if len(row) < len(table.Columns) {
			return errcode.New(errcode.InternalFault, "a shard returned fewer columns than the plan needs")
		}
		size := gather.Size(row)
		totalBytes.Add(int64(size))
		// Rows only pass through, so a source needs memory for its largest row and not for their
		// sum.
		if size > largestRow[i]+unreservedBytes && reserve != nil {
			if err := reserve(size - largestRow[i]); err != nil {
				return err
			}
			largestRow[i] = size
		}
		// Counting before writing stops a runaway query before it fills the server's disk.
		if err := quota.Add(1, int64(size)); err != nil {
			return err
		}
		// Once a row is left out, the others are useless. scanKeys notices that by their number.
		keptSoFar := keptBytes.Add(int64(footprint(row)))
		if keptSoFar <= maxKeptBytes {
			kept[i] = append(kept[i], CloneRow(row))
		}
		return writers[i].Add(ctx, row)
	}

	summary, err := read(add)
	if err != nil {
		return loadedTable{}, err
	}
	// Only now is the size known, which decides whether a small table gets its indexes.
	for _, writer := range writers {
		if err := writer.Close(ctx, summary.rows); err != nil {
			return loadedTable{}, err
		}
	}
	g.warnings += summary.ok.Warnings
	return loadedTable{table: table, rows: summary.rows, bytes: totalBytes.Load(), kept: slices.Concat(kept...)}, nil
}

// originOf returns the table column behind result column i, which is one of count. It returns the
// zero value for an expression.
func (g *Gathering) originOf(i, count int) plan.Origin {
	// The planner cannot expand * for a table that the catalog lacks.
	if len(g.op.Origins) != count {
		return plan.Origin{}
	}
	return g.op.Origins[i]
}

// resultColumns returns the columns of the final query as the client must see them. Drivers use the
// table names and key flags, for example to update a result set, so these must describe the
// original tables and not the temporary ones.
func (g *Gathering) resultColumns(cols []wire.Column) []wire.Column {
	cols = slices.Clone(cols)
	for i := range cols {
		column := &cols[i]
		origin := g.originOf(i, len(cols))
		// A computed column has no original, but a server can still name the table that it came
		// from.
		if origin == (plan.Origin{}) {
			column.Table = g.Rename(column.Table)
			column.OrgTable = g.Rename(column.OrgTable)
			continue
		}
		column.Schema = origin.Database
		column.Table = origin.Table
		column.OrgTable = origin.OrgTable
		column.OrgName = origin.OrgName
		// The catalog has no keys for a view.
		table := g.session.Catalog().Table(origin.Database, origin.OrgTable)
		if def := table.Column(origin.OrgName); def != nil && table.View == nil {
			column.Flags = column.Flags&^definitionFlags | flagsOf(table, def, g.session.MariaDB())
		}
	}
	return cols
}

const (
	flagPartOfKey = 0x4000
	// definitionFlags describe the keys and defaults of a table, which a temporary copy lacks.
	definitionFlags = wire.FlagPrimaryKey | wire.FlagUniqueKey | wire.FlagMultipleKey | flagPartOfKey |
		wire.FlagAutoIncrement | wire.FlagNoDefault | wire.FlagTimestamp | wire.FlagOnUpdateNow
)

// flagsOf returns the definitionFlags that a server reports for a column.
func flagsOf(table *catalog.Table, column *catalog.Column, mariaDB bool) (flags uint16) {
	for _, index := range table.Indexes {
		at := slices.IndexFunc(index.Parts, func(part catalog.IndexPart) bool { return part.Column == column.Name })
		if at < 0 {
			continue
		}
		flags |= flagPartOfKey
		// These are PRI, UNI and MUL in SHOW COLUMNS. A unique key of several columns does not make
		// any of them unique, and only the first column of an index counts as indexed.
		switch {
		case index.Name == "PRIMARY":
			flags |= wire.FlagPrimaryKey
		case index.Unique && len(index.Parts) == 1:
			flags |= wire.FlagUniqueKey
		case at == 0:
			flags |= wire.FlagMultipleKey
		}
	}

	// An INSERT that omits such a column fails in strict mode.
	requiresValue := !column.Nullable && column.Default == "" && column.Generated == ""
	if column.AutoIncrement {
		flags |= wire.FlagAutoIncrement
	} else if requiresValue {
		flags |= wire.FlagNoDefault
	}
	// The TIMESTAMP flag marks a column that the clock fills. Only MariaDB sets it for DATETIME.
	if column.Base == "timestamp" || (mariaDB && column.Base == "datetime") {
		if column.OnUpdate != "" {
			flags |= wire.FlagOnUpdateNow | wire.FlagTimestamp
		} else if column.DefaultIsExpr {
			flags |= wire.FlagTimestamp
		}
	}
	return flags
}

// gatherStream is the result of the final query.
type gatherStream struct {
	Stream
	gathering *Gathering
	cols      []wire.Column
	closed    bool
	closeErr  error
}

func (s *gatherStream) Columns() []wire.Column { return s.cols }

func (s *gatherStream) Err() error {
	err := s.Stream.Err()
	if err == nil {
		return nil
	}
	// Close returns the same error as the client must see it, without the temporary names.
	return cmp.Or(s.Close(), err)
}

func (s *gatherStream) OK() wire.OK {
	ok := s.Stream.OK()
	ok.Warnings += s.gathering.warnings // the inputs have evaluated parts of the client's query
	return ok
}

func (s *gatherStream) Close() error {
	if !s.closed {
		s.closed = true
		s.closeErr = s.gathering.Close(s.Stream.Close())
	}
	return s.closeErr
}
