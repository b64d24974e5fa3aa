package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// A staging table is a temporary table with the columns of an INSERT's target, but without its
// keys. Inserting into it makes a server evaluate, convert and complete the rows.
const (
	stagingTable  = "_pelorus_stage"
	stagingNumber = "_pelorus_n"
	// The rows are read back in pages of at most this size.
	stagingRows  = 2000
	stagingBytes = 512 << 10
)

// staging is the state of one staging table.
type staging struct {
	n       *inserter
	g       *exec.Gathering
	rows    []*insertRow    // nil for a query
	sources []gather.Column // see plan.Upsert.Sources
}

// stageValues returns rows of the VALUES clause as a server evaluates them.
func (n *inserter) stageValues(ctx context.Context, rows []*insertRow) (staged []*insertRow, err error) {
	err = n.stage(ctx, rows, func(_ context.Context, page []*insertRow) error {
		for _, row := range page {
			if err := n.mem.Add(0, 3*gather.Size(row.values)); err != nil {
				return err
			}
		}
		staged = append(staged, page...)
		return nil
	})
	n.mem.Bytes = 0 // the previous batch is no longer needed
	if err != nil || n.op.Bulk != nil || n.op.Source.Final != nil || len(n.table.Owned()) == 0 {
		return staged, err
	}
	// A retry must have the same values, because it may find the lookup rows of this attempt.
	return Once(n.s, fmt.Sprint("stage ", rows[0].number, len(rows)), func() ([]*insertRow, error) {
		return staged, nil
	})
}

// stage evaluates rows, or the statement's query, and passes the results to use in pages.
func (n *inserter) stage(ctx context.Context, rows []*insertRow, use func(context.Context, []*insertRow) error) error {
	s := &staging{n: n, rows: rows}
	table, err := s.define(ctx)
	if err != nil {
		return err
	}
	if s.g, err = n.executor.LoadTables(ctx, n.op.Source); err != nil {
		return err
	}
	if err := s.fill(ctx, table); err != nil {
		if my, ok := errors.AsType[*wire.MySQLError](err); ok {
			my.Message = s.rename(my.Message)
		}
		return s.g.Close(err)
	}
	n.setColumns(true)
	count := 0
	for after, limit := "0", 64; ; {
		page, more, err := s.readPage(ctx, &after, limit)
		if err != nil {
			return s.g.Close(err)
		}
		for _, row := range page {
			count++
			if rows == nil {
				row.number = count
			} else {
				row.number = rows[count-1].number
				n.restoreGenerated(row, rows[count-1])
			}
		}
		if len(page) > 0 {
			err = cmp.Or(n.s.Interrupted(), use(ctx, page))
		} else if count == 0 {
			err = n.sendNothing(ctx)
		}
		if err != nil || !more {
			return cmp.Or(err, s.g.Close(nil))
		}
		if len(page) == limit {
			limit = min(8*limit, stagingRows)
		} else {
			limit = len(page) + 1
		}
	}
}

// restoreGenerated keeps the values that the client gave to generated columns. MariaDB does not
// object to them in a temporary table.
func (n *inserter) restoreGenerated(staged, original *insertRow) {
	for i, name := range n.listed {
		if n.def.Column(name).Generated != "" {
			staged.texts[i] = original.texts[i]
		}
	}
}

// sendNothing gets the columns of RETURNING for a query without rows.
func (n *inserter) sendNothing(ctx context.Context) error {
	if n.op.Returning.Empty() {
		return nil
	}
	sql := fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", n.render(nil, n.op.Returning)[len("RETURNING"):],
		value.Ident(n.table.Name))
	result, err := n.s.Query(ctx, n.firstShard(), exec.Query{SQL: sql})
	if err != nil {
		return err
	}
	return n.receive(&shardInsert{}, result)
}

// stagesConstraints reports whether the staging table can enforce NOT NULL. It cannot if a trigger
// may supply the value, or if the catalog lacks the defaults.
func (n *inserter) stagesConstraints() bool { return n.def.Engine != "" && !n.triggerUses("SET") }

func (n *inserter) columnTypes(ctx context.Context, items string) ([]gather.Column, error) {
	return n.s.ColumnTypes(ctx, n.firstShard(),
		fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", items, value.Ident(n.table.Name)))
}

func (s *staging) define(ctx context.Context) (*gather.Table, error) {
	n := s.n
	t := &gather.Table{Name: stagingTable, Indexes: []string{"PRIMARY KEY (" + stagingNumber + ")"}}
	for i := range n.def.Columns {
		c := &n.def.Columns[i]
		out := gather.Column{
			Name: c.Name, Type: c.Type, Attributes: " ",
			Nullable: c.Nullable || !n.stagesConstraints() && !slices.Contains(n.op.Needed, i),
		}
		if gather.Incomplete(&c.Type, false) {
			full, err := n.columnTypes(ctx, value.Ident(c.Name))
			if err != nil {
				return nil, err
			}
			out.Type = full[0].Type
		}
		switch {
		case c.AutoIncrement || n.isAuto(c.Name) || strings.HasPrefix(c.Generated, "ROW "):
			out.Nullable = true
			if c.AutoIncrement && !n.env.Conversion.KeepsZero {
				out.Attributes = " DEFAULT 0"
			}
		case c.Generated != "":
			out.Generated = c.Generated
		default:
			out.Attributes = gather.DefaultClause(c)
		}
		t.Columns = append(t.Columns, out)
	}
	t.Columns = append(t.Columns, gather.Column{
		Name: stagingNumber, Type: catalog.ParseType("bigint", ""), Attributes: " AUTO_INCREMENT",
	})
	return t, nil
}

// rename makes a server's message refer to the target and to the client's rows.
func (s *staging) rename(message string) string {
	t := s.n.table
	message, _ = renumber(s.g.Rename(message), s.rows)
	return strings.NewReplacer(
		value.Ident(s.n.op.Source.Keyspace)+"."+value.Ident(stagingTable), qualifiedName(t), stagingTable, t.Name,
	).Replace(message)
}

// fill creates the table and inserts the rows.
func (s *staging) fill(ctx context.Context, t *gather.Table) (err error) {
	n, space := s.n, s.g.Finisher().Workspace()
	columns, source := slices.Clone(n.listed), s.source()
	if err := s.describeSources(ctx, source); err != nil {
		return err
	}
	for _, c := range s.sources {
		t.Columns, columns = append(t.Columns, c), append(columns, c.Name)
	}
	if err := cmp.Or(space.Writer(t, 0, 1).Close(ctx, 0), space.Ready(ctx)); err != nil {
		return err
	}
	if s.rows != nil {
		columns = slices.Insert(columns, 0, stagingNumber)
	} else if n.changesState { // the generated row numbers must not become LAST_INSERT_ID()
		var id string
		if err := s.query(ctx, "SELECT CAST(LAST_INSERT_ID() AS BINARY) LIMIT 1", func(_ []wire.Column, row [][]byte) {
			id = string(row[0])
		}); err != nil {
			return err
		}
		defer func() { err = cmp.Or(err, s.query(ctx, "DO LAST_INSERT_ID("+id+")", nil)) }()
	}
	verb := "INSERT INTO "
	if n.op.Ignore {
		verb = "INSERT IGNORE INTO "
	}
	result, err := s.g.Finisher().Final(ctx, append(appendNames([]byte(verb+stagingTable), columns), source...),
		s.rename, nil)
	if err != nil {
		return err
	}
	ok, err := exec.FinishWrite(result, nil)
	n.warnings += int(ok.Warnings) + s.g.Warnings()
	if ok.Affected > stagingRows {
		space.Retire()
	}
	return err
}

// source returns the VALUES clause or the query.
func (s *staging) source() []byte {
	sql := []byte(" VALUES ")
	if s.rows == nil {
		sql = sql[:1]
	}
	if s.n.op.Source.Final != nil {
		return append(sql, s.g.Fill(s.n.op.Source.Final)...)
	}
	for _, row := range s.rows {
		sql = fmt.Appendf(sql, "(%d", row.number)
		for _, text := range row.texts[:len(s.n.listed)] {
			sql = append(append(sql, ", "...), text...)
		}
		sql = append(sql, "),"...)
	}
	return sql[:len(sql)-1]
}

// describeSources finds the types of the columns that the planner has added to the query.
func (s *staging) describeSources(ctx context.Context, query []byte) (err error) {
	u := s.n.op.Upsert
	if u == nil || u.Sources == 0 {
		return nil
	}
	var names []string
	for i := range len(s.n.listed) + u.Sources {
		names = append(names, "_pelorus_c"+strconv.Itoa(i))
	}
	s.sources, err = s.g.Finisher().Workspace().Describe(ctx, fmt.Appendf(appendNames([]byte("WITH _pelorus_in"), names),
		" AS (%s\n) SELECT %s FROM _pelorus_in LIMIT 0", query, strings.Join(names[len(s.n.listed):], ", ")))
	if errno.Is(err, errno.ViewColumnCount) {
		return errcode.New(errcode.ColumnCount, 1)
	}
	return err
}

// query runs a statement on the staging connection and discards its warnings.
func (s *staging) query(ctx context.Context, sql string, f func([]wire.Column, [][]byte)) error {
	defer func(before []Warning) { *s.n.warningList() = before }(*s.n.warningList())
	result, err := s.g.Finisher().Final(ctx, []byte(sql), s.rename, nil)
	if err != nil {
		return err
	}
	for result.Next() {
		f(result.Columns(), result.Values())
	}
	return exec.CloseWithError(result, result.Err())
}

// readPage returns up to limit rows that follow the one numbered *after, and advances that number.
func (s *staging) readPage(ctx context.Context, after *string, limit int) (page []*insertRow, more bool, err error) {
	n := s.n
	var items []string
	for i := range n.def.Columns {
		items = append(items, exact.Select(n.columnName(i), &n.def.Columns[i].Type))
	}
	for _, at := range n.op.Needed {
		items = append(items, plan.VindexItem(n.columnName(at), &n.def.Columns[at].Type))
	}
	if len(s.sources) > 0 {
		items = append(items, gather.SelectList(s.sources))
	}
	size := 0
	failed := s.query(ctx,
		fmt.Sprintf("SELECT %s, CAST(%s AS BINARY) FROM %s WHERE %[2]s > %[4]s ORDER BY %[2]s LIMIT %[5]d",
			strings.Join(items, ", "), stagingNumber, stagingTable, *after, limit),
		func(cols []wire.Column, values [][]byte) {
			if err == nil && size < stagingBytes {
				row := n.newRow(0)
				err = s.decode(row, cols, exec.CloneRow(values, gather.Size(values)))
				page, size, *after = append(page, row), size+gather.Size(values)+8*len(values),
					string(values[len(values)-1])
			}
		})
	return page, len(page) == limit || size >= stagingBytes, cmp.Or(failed, err)
}

// decode fills row from a result row of readPage.
func (s *staging) decode(row *insertRow, cols []wire.Column, values [][]byte) (err error) {
	n, next := s.n, len(s.n.def.Columns)
	row.values, row.staged = values[:next], true
	for _, at := range n.op.Needed {
		c := &n.def.Columns[at]
		row.inputs[at] = vindexInput(&c.Type, &cols[next], values[next])
		if n.isAuto(c.Name) {
			row.requested = row.inputs[at]
		}
		next++
	}
	row.sources = make([][]byte, len(s.sources))
	for i := 0; i < len(s.sources) && err == nil; i++ {
		row.sources[i], err = exact.AppendOperand(nil, values[next+i], &s.sources[i].Type)
	}
	for i := 0; i < len(n.columns) && err == nil; i++ {
		if at := n.def.ColumnIndex(n.columns[i]); at < 0 {
			return errcode.New(errcode.InsertUnknownColumn, n.columns[i])
		} else if c := &n.def.Columns[at]; c.Generated == "" {
			row.texts[i], err = compactLiteral(values[at], &c.Type)
		} else if s.rows == nil {
			row.texts[i] = []byte("0") // see restoreGenerated
		}
	}
	if err != nil {
		return errcode.Wrap(errcode.GatherValue, err)
	}
	return nil
}

// compactLiteral is exact.AppendLiteral, but does not double the size of plain text.
func compactLiteral(v []byte, t *catalog.Type) ([]byte, error) {
	if len(v) > 0 && exact.IsBytes(t) &&
		!slices.ContainsFunc(v, func(b byte) bool { return b < ' ' || b > '~' || b == '\'' || b == '\\' }) {
		return fmt.Appendf(nil, "_%s'%s'", cmp.Or(t.Charset, "binary"), v), nil
	}
	return exact.AppendLiteral(nil, v, t)
}
