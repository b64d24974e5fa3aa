package exec

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Finisher is the connection on which a Gather loads its tables and runs its final query.
type Finisher interface {
	Workspace() *gather.Workspace
	Quota() *gather.Quota
	// Final runs the client's query. rename is applied to its warnings. If found is not nil,
	// closing the rows stores FOUND_ROWS() in it.
	Final(ctx context.Context, sql []byte, rename func(string) string, found *uint64) (Rows, error)
	// Close drops the tables and releases the connection. It returns the error to report for err.
	Close(err error) error
}

// tablePrefix starts the name of every temporary table.
const tablePrefix = "_pelorus_g"

// Gathering is the state of one Gather.
type Gathering struct {
	*Executor
	op       *plan.Gather
	finisher Finisher
	names    []string                          // quoted
	loaded   map[[sha256.Size]byte]loadedTable // by definition and queries
	tables   []loadedTable                     // by position
	warnings uint16                            // of the inputs
}

type loadedTable struct {
	table       *gather.Table
	rows, bytes int64
	kept        [][][]byte // all rows of a small table, from which probes get keys without a round trip
}

// maxKeptBytes limits loadedTable.kept. Its keys must fit in one batch, because they are distinct
// only as bytes.
const maxKeptBytes = 32 << 10

// openGather loads the tables and starts the final query.
func (r *Executor) openGather(ctx context.Context, op *plan.Gather) (Stream, error) {
	g, err := r.LoadTables(ctx, op)
	if err != nil {
		return nil, err
	}
	return g.final(ctx, g.Fill(op.Final))
}

// LoadTables creates and fills all tables. On success, the caller must call final or close.
func (r *Executor) LoadTables(ctx context.Context, op *plan.Gather) (*Gathering, error) {
	return r.buildTables(ctx, op, (*Gathering).loadTable)
}

func (r *Executor) buildTables(
	ctx context.Context, op *plan.Gather, build func(*Gathering, context.Context, int) error,
) (_ *Gathering, err error) {
	g := &Gathering{Executor: r, op: op, loaded: map[[sha256.Size]byte]loadedTable{}}
	for i := range op.Tables {
		g.names = append(g.names, value.Ident(tableName(i)))
	}
	if g.finisher, err = g.s.Finisher(ctx, op.Keyspace, op.Session); err != nil {
		return nil, err
	}
	for i := range op.Tables {
		if err := build(g, ctx, i); err != nil {
			return nil, g.Close(err)
		}
	}
	if err := g.finisher.Workspace().Ready(ctx); err != nil {
		return nil, g.Close(err)
	}
	return g, nil
}

// Finisher returns the connection that has the tables.
func (g *Gathering) Finisher() Finisher { return g.finisher }

// Warnings returns how many warnings the inputs have raised.
func (g *Gathering) Warnings() int { return int(g.warnings) }

func tableName(i int) string { return tablePrefix + strconv.Itoa(i+1) + "_" }

// Fill renders a text of the plan with the names of the temporary tables.
func (g *Gathering) Fill(t *plan.Text) []byte {
	return t.Fill(nil, plan.Bindings{Src: g.in.Src, Slots: g.in.Slots, Tables: g.names})
}

// Rename replaces the names of temporary tables in a server's message.
func (g *Gathering) Rename(text string) string {
	for i, t := range g.op.Tables {
		text = strings.ReplaceAll(text, tableName(i), t.Label)
	}
	return joinedColumn.ReplaceAllString(text, "`$1`.`")
}

// joinedColumn matches the start of `_t1`.`alias.column`, which is how the final query names a
// column of a table that replaces a join.
var joinedColumn = regexp.MustCompile("`_t[0-9]+`\\.`([^`.]+)\\.")

// Close drops the tables and returns the error to report for err, which may be nil.
func (g *Gathering) Close(err error) error {
	if my, ok := errors.AsType[*wire.MySQLError](err); ok {
		my.Message = g.Rename(my.Message)
	}
	return g.finisher.Close(err)
}

// loadTable creates table i and streams its rows into it.
func (g *Gathering) loadTable(ctx context.Context, i int) error {
	began, op := time.Now(), g.op.Tables[i]
	keys, err := g.readProbes(ctx, op)
	if err != nil {
		return err
	}
	sources, err := g.sources(ctx, op.Input, keys)
	if err != nil {
		return err
	}
	table, err := g.define(ctx, i, sources[0].shard)
	if err != nil {
		return err
	}
	identity := sha256.New()
	fmt.Fprint(identity, table.Shape())
	for _, s := range sources {
		for j, sql := range s.queries {
			if op.Like != "" {
				s.queries[j] = fmt.Appendf(nil, "SELECT %s FROM (%s\n) AS _pelorus_in%s",
					gather.SelectList(table.Columns), sql, NoLimit)
			}
			fmt.Fprintf(identity, "%v%d:%s", s.shard, len(sql), sql)
		}
	}
	id := [sha256.Size]byte(identity.Sum(nil))
	done, ok := g.loaded[id]
	if !ok {
		done, err = g.stream(ctx, op.Input, sources, table)
		g.loaded[id] = done
	} else if err = g.finisher.Quota().Add(done.rows, done.bytes); err == nil {
		err = g.finisher.Workspace().Copy(ctx, table, done.table, done.rows)
	}
	if err == nil && g.finisher.Workspace().Shared() { // the next input needs the session's settings
		err = g.finisher.Workspace().Ready(ctx)
	}
	g.tables = append(g.tables, loadedTable{table, done.rows, done.bytes, done.kept})
	g.measure(op, measurement{rows: done.rows, bytes: done.bytes, time: time.Since(began)})
	return err
}

// NoLimit overrides the session's sql_select_limit.
const NoLimit = " LIMIT 9223372036854775807"

func (g *Gathering) define(ctx context.Context, i int, sh ShardRef) (*gather.Table, error) {
	columns, err := g.columns(ctx, g.op.Tables[i], sh)
	op := g.op.Tables[i]
	return &gather.Table{Name: tableName(i), Columns: columns, Indexes: op.Indexes, Clone: op.Clone}, err
}

// columns returns the definitions of a table's columns. It asks sh for those that the plan lacks.
func (g *Gathering) columns(ctx context.Context, op *plan.GatherTable, sh ShardRef) ([]gather.Column, error) {
	if op.Like != "" {
		return g.s.ColumnTypes(ctx, sh, []byte(op.Like))
	}
	out := make([]gather.Column, len(op.Columns))
	for i, c := range op.Columns {
		out[i] = gather.Column{Name: c.Name, Type: c.Type, Nullable: c.Nullable, Attributes: c.Attributes}
		if c.Origin.OrgTable == "" || !gather.Incomplete(&c.Type, g.s.MariaDB()) {
			continue
		}
		full, err := g.s.ColumnTypes(ctx, sh,
			fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0",
				value.Ident(c.Origin.OrgName), value.Ident(c.Origin.OrgTable)))
		if err != nil {
			return nil, err
		}
		out[i].Type, out[i].JSONText = full[0].Type, full[0].JSONText
	}
	return out, nil
}

// stream copies the rows of all sources into table.
func (g *Gathering) stream(
	ctx context.Context, route *plan.Route, sources []source, table *gather.Table,
) (loadedTable, error) {
	space, quota := g.finisher.Workspace(), g.finisher.Quota()
	writers, largest := make([]*gather.Writer, len(sources)), make([]int, len(sources))
	for i := range writers {
		writers[i] = space.Writer(table, i, len(sources))
	}
	var size, keptSize atomic.Int64
	kept := make([][][][]byte, len(sources))
	add := func(i int, row [][]byte) error {
		if len(row) < len(table.Columns) {
			return errcode.New(errcode.InternalFault, "a shard returned fewer columns than the plan needs")
		}
		n := gather.Size(row)
		size.Add(int64(n))
		if n > largest[i]+unreservedBytes && g.mem.limits.Reserve != nil {
			if err := g.mem.limits.Reserve(n - largest[i]); err != nil {
				return err
			}
			largest[i] = n
		}
		if err := quota.Add(1, int64(n)); err != nil {
			return err
		}
		if keptSize.Add(int64(n+24*len(row))) <= maxKeptBytes {
			kept[i] = append(kept[i], CloneRow(row, n))
		}
		return writers[i].Add(ctx, row)
	}
	var got fetched
	var err error
	if space.Shared() { // the connection cannot load rows while it is sending them
		var rows [][][]byte
		got, rows, err = g.fetchAll(ctx, route, sources, &g.mem)
		for i := 0; err == nil && i < len(rows); i++ {
			err = add(0, rows[i])
		}
	} else {
		got, err = g.fetch(ctx, route, sources, add)
	}
	for i := 0; err == nil && i < len(writers); i++ {
		err = writers[i].Close(ctx, got.rows)
	}
	g.warnings += got.ok.Warnings
	return loadedTable{table, got.rows, size.Load(), slices.Concat(kept...)}, err
}

// final starts the final query. Closing the stream ends the gathering.
func (g *Gathering) final(ctx context.Context, sql []byte) (Stream, error) {
	var found *uint64
	if g.op.CalcFound || mayHaveOffset(sql) { // FOUND_ROWS() includes the rows that OFFSET skips
		found, g.calcFound = &g.found, true
	}
	rows, err := g.finisher.Final(ctx, sql, g.Rename, found)
	if err != nil {
		return nil, g.Close(err)
	}
	return &gatherStream{Stream: rows, g: g, cols: g.resultColumns(rows.Columns())}, nil
}

// resultColumns returns the columns of the final query as the client must see them.
func (g *Gathering) resultColumns(cols []wire.Column) []wire.Column {
	cols = slices.Clone(cols)
	for i := range cols {
		var origin plan.Origin
		if len(g.op.Origins) == len(cols) {
			origin = g.op.Origins[i]
		}
		g.restoreOrigin(&cols[i], origin)
	}
	return cols
}

func mayHaveOffset(sql []byte) bool {
	sql = bytes.ToUpper(sql)
	limit := bytes.LastIndex(sql, []byte("LIMIT"))
	return bytes.Contains(sql, []byte("OFFSET")) || limit >= 0 && bytes.IndexByte(sql[limit:], ',') >= 0
}

// restoreOrigin makes a result column describe the original table instead of a temporary one.
func (g *Gathering) restoreOrigin(c *wire.Column, o plan.Origin) {
	if o == (plan.Origin{}) {
		c.Table, c.OrgTable = g.Rename(c.Table), g.Rename(c.OrgTable)
		return
	}
	table := g.s.Catalog().Table(o.Keyspace, o.OrgTable)
	if def := table.Column(o.OrgName); def != nil && table.View == nil {
		c.Flags = c.Flags&^definitionFlags | flagsOf(table, def, g.s.MariaDB())
	}
	c.Schema, c.Table, c.OrgTable, c.OrgName = o.Keyspace, o.Table, o.OrgTable, o.OrgName
}

const (
	flagPartOfKey = 0x4000
	// definitionFlags describe the keys and defaults of a table, which a temporary copy lacks.
	definitionFlags = wire.FlagPrimaryKey | wire.FlagUniqueKey | wire.FlagMultipleKey | flagPartOfKey |
		wire.FlagAutoIncrement | wire.FlagNoDefault | wire.FlagTimestamp | wire.FlagOnUpdateNow
)

// flagsOf returns the definitionFlags that a server reports for a column.
func flagsOf(t *catalog.Table, c *catalog.Column, mariaDB bool) (flags uint16) {
	for _, index := range t.Indexes {
		at := slices.IndexFunc(index.Parts, func(p catalog.IndexPart) bool { return p.Column == c.Name })
		switch {
		case at < 0:
			continue
		case index.Name == "PRIMARY":
			flags |= wire.FlagPrimaryKey
		case index.Unique && len(index.Parts) == 1:
			flags |= wire.FlagUniqueKey
		case at == 0:
			flags |= wire.FlagMultipleKey
		}
		flags |= flagPartOfKey
	}
	if c.AutoIncrement {
		flags |= wire.FlagAutoIncrement
	} else if !c.Nullable && c.Default == "" && c.Generated == "" {
		flags |= wire.FlagNoDefault
	}
	if c.Base == "timestamp" || mariaDB && c.Base == "datetime" {
		if c.OnUpdate != "" {
			flags |= wire.FlagOnUpdateNow | wire.FlagTimestamp
		} else if c.DefaultIsExpr {
			flags |= wire.FlagTimestamp
		}
	}
	return flags
}

// gatherStream is the result of the final query.
type gatherStream struct {
	Stream
	g      *Gathering
	cols   []wire.Column
	closed bool
	err    error
}

func (s *gatherStream) Columns() []wire.Column { return s.cols }

func (s *gatherStream) Err() error {
	if err := s.Stream.Err(); err != nil {
		return cmp.Or(s.Close(), err)
	}
	return nil
}

func (s *gatherStream) OK() wire.OK {
	ok := s.Stream.OK()
	ok.Warnings += s.g.warnings
	return ok
}

func (s *gatherStream) Close() error {
	if !s.closed {
		s.closed, s.err = true, s.g.Close(s.Stream.Close())
	}
	return s.err
}
