package dml

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// indexOfName returns the position of a column name, whose case does not matter, or -1.
func indexOfName(names []string, name string) int {
	return slices.IndexFunc(names, func(s string) bool { return strings.EqualFold(s, name) })
}

// generates reports whether the gateway generates the values of a column.
func (ins *inserter) generates(column string) bool {
	return ins.auto != nil && strings.EqualFold(column, ins.auto.column)
}

// setColumns sets the columns of the next batch.
func (ins *inserter) setColumns(staged bool) {
	ins.columns = slices.Clone(ins.listed)
	for i := range ins.def.Columns {
		column := &ins.def.Columns[i]
		// With DEFAULT (UUID()), the shard would compute another value than the staging server.
		gatewayFills := ins.generates(column.Name) || (staged && column.DefaultIsExpr)
		if gatewayFills && indexOfName(ins.listed, column.Name) < 0 {
			ins.columns = append(ins.columns, column.Name)
		}
	}
}

// newRow returns a row that has DEFAULT in each column of the current batch.
func (ins *inserter) newRow(number int) *insertRow {
	width := len(ins.def.Columns)
	return &insertRow{
		number:    number,
		texts:     slices.Repeat([][]byte{[]byte("DEFAULT")}, len(ins.columns)),
		storedRow: storedRow{values: make([][]byte, width), inputs: make([]vindex.Value, width)},
	}
}

// render appends a text of the plan, with the literals of this execution.
func (ins *inserter) render(dst []byte, text *plan.Text) []byte {
	return text.Append(dst, ins.input.Src, ins.input.Slots)
}

// predict returns the next rows. certain is false if only a server can tell what they store in the
// Needed columns.
func (ins *inserter) predict(values [][]plan.InsertValue) (rows []*insertRow, certain bool) {
	ins.setColumns(false)
	// Without strict mode, NULL in a NOT NULL column is an error only in a statement of one row.
	// A row that is alone on its shard would fail, so staging must replace the NULL first.
	nullIsWarning := ins.env.Conversion.Lenient && !ins.singleRow && !ins.op.Ignore
	certain = true
	for i, given := range values {
		row := ins.newRow(ins.records + i + 1)
		for j, v := range given {
			if v.Default {
				continue
			}
			row.texts[j] = ins.render(nil, v.Text)
			if nullIsWarning && mayBeNull(v) && ins.rejectsNull(ins.listed[j]) {
				certain = false
			}
		}
		// The remaining columns are predicted even so, because writeBulk counts the rows that ask
		// for a generated value.
		for _, at := range ins.op.Needed {
			if !ins.predictColumn(row, at, given) {
				certain = false
			}
		}
		rows = append(rows, row)
	}
	return rows, certain
}

// mayBeNull reports whether a value is NULL, or is an expression that the gateway cannot evaluate.
func mayBeNull(v plan.InsertValue) bool {
	if !v.Known {
		return true
	}
	return v.Value.Const != nil && v.Value.Const.Kind == vindex.Null
}

// rejectsNull reports whether a column is NOT NULL, and NULL does not ask for a generated value.
func (ins *inserter) rejectsNull(name string) bool {
	column := ins.def.Column(name)
	return column != nil && !column.Nullable && !ins.generates(name)
}

// predictColumn sets the value of the column at a position of the catalog, and reports whether a
// server is certain to store that value.
func (ins *inserter) predictColumn(row *insertRow, at int, given []plan.InsertValue) (certain bool) {
	column := &ins.def.Columns[at]
	var ref plan.ValueRef
	var known bool
	listedAt := indexOfName(ins.listed, column.Name)
	switch {
	case listedAt >= 0 && !given[listedAt].Default:
		ref = given[listedAt].Value
		// A generated column does not store the value that it is given.
		known = given[listedAt].Known && column.Generated == ""
	case ins.generates(column.Name) || column.AutoIncrement:
		return true // the value stays NULL, which asks for a generated one
	default:
		ref, known = ins.op.Defaults[at]
	}
	if !known {
		return false
	}

	v, err := ref.Resolve(ins.input.Src, ins.input.Slots, ins.input.Params)
	if ins.generates(column.Name) {
		row.requested = v
	}
	if err != nil {
		return false
	}
	if v.Kind == vindex.Null {
		// In a NOT NULL column, IGNORE or the SQL mode can turn it into 0 or ''.
		return column.Nullable || ins.generates(column.Name)
	}
	stored, certain := shardkey.Predict(column, v, ins.env.Conversion, ins.session.MariaDB())
	row.inputs[at] = stored
	row.values[at] = append([]byte{}, stored.Raw...) // never nil, which would mean NULL
	// A column keeps its global index when it is widened, which this gateway may not know yet. The
	// shard would then store the whole value, and the entry would be for a shortened one.
	indexed := slices.ContainsFunc(ins.indexes,
		func(x *globalindex.Index) bool { return slices.Contains(x.Columns, at) })
	// Likewise, the parent of another value would be checked.
	if certain && (indexed || slices.Contains(ins.keyColumns, at)) {
		return shardkey.Fits(column, v, ins.env.Conversion, ins.session.MariaDB())
	}
	return certain
}

// place generates the AUTO_INCREMENT values of rows and finds their shards.
func (ins *inserter) place(ctx context.Context, rows []*insertRow) error {
	for _, row := range rows {
		if err := ins.generate(ctx, row); err != nil {
			return err
		}
		row.shard = ins.firstShard()
		row.keyspaceID = ins.table.Pinned
	}
	// A reference table gets all rows on its first shard. sendCopies repeats them on the others.
	if !ins.table.Database.Sharded || ins.op.Copies != nil {
		return nil
	}
	if ins.table.Pinned == nil {
		if err := ins.mapRows(ctx, rows); err != nil {
			return err
		}
	}
	for _, row := range rows {
		shard, err := ins.shardOf(row.keyspaceID)
		if err != nil {
			return err
		}
		row.shard = shard
	}
	return nil
}

// generate gives row its AUTO_INCREMENT value, unless the client has supplied one.
func (ins *inserter) generate(ctx context.Context, row *insertRow) error {
	if ins.auto == nil {
		return nil
	}
	// The vschema names the column of a sequence, which the table may lack.
	at := ins.def.ColumnIndex(ins.auto.column)
	if at < 0 {
		return errcode.New(errcode.InsertUnknownColumn, ins.auto.column)
	}
	v, generated, err := ins.auto.next(ctx, row.requested)
	if err != nil || !generated {
		return err
	}
	// The shard receives it as an explicit value. row.requested stays, because the row gets another
	// value if its batch is undone.
	row.inputs[at] = v
	row.values[at] = v.Raw
	row.texts[indexOfName(ins.columns, ins.auto.column)] = v.Raw
	row.generated, err = strconv.ParseUint(string(v.Raw), 10, 64)
	return err
}

// mapRows sets the keyspace IDs of rows from the table's primary vindex.
func (ins *inserter) mapRows(ctx context.Context, rows []*insertRow) error {
	columns := ins.positions(ins.table.Primary().Columns)
	keys := make([][]vindex.Value, len(rows))
	for i, row := range rows {
		keys[i] = pick(row.inputs, columns)
	}
	ids, err := ins.mapKeyspaceIDs(ctx, keys...)
	if err != nil {
		return err
	}
	for i, row := range rows {
		row.keyspaceID = ids[i]
		if !row.counted {
			row.counted = true
			ins.session.HotKeys().Count(ins.table.Database.Name, ins.mappers[ins.table.Primary()], keys[i], ids[i])
		}
	}
	return nil
}

// appendNames appends a parenthesized list of identifiers.
func appendNames(dst []byte, names []string) []byte {
	dst = append(dst, " ("...)
	for i, name := range names {
		if i > 0 {
			dst = append(dst, ", "...)
		}
		dst = value.AppendIdent(dst, name)
	}
	return append(dst, ')')
}

// insertSQL returns the client's statement for the given rows of table, which may be a copy.
func (ins *inserter) insertSQL(table *vschema.Table, rows []*insertRow) []byte {
	var sql []byte
	if ins.needsUTC(rows) {
		sql = []byte("SET STATEMENT time_zone = '+00:00' FOR ")
	}
	if rows[0].awayFromParents {
		sql = append(sql, ins.verbWith("INSERT", noForeignKeyChecks)+" IGNORE INTO "...)
	} else {
		sql = ins.render(sql, ins.op.Head)
	}
	sql = value.AppendIdent(sql, table.Name)
	sql = ins.render(sql, ins.op.Partition)
	sql = appendNames(sql, ins.columns)
	sql = append(sql, " VALUES "...)
	for i, row := range rows {
		if i > 0 {
			sql = append(sql, ',')
		}
		sql = append(sql, '(')
		sql = append(sql, bytes.Join(row.texts, []byte(", "))...)
		sql = append(sql, ')')
	}
	sql = append(sql, ' ')

	// A shard cannot evaluate remote assignments. It gets a plain INSERT, and only of rows for
	// which the gateway has found no conflict.
	if upsert := ins.op.Upsert; upsert != nil && !upsert.Remote {
		sql = ins.appendRowAlias(sql, upsert)
		sql = append(sql, " ON DUPLICATE KEY UPDATE "...)
		// The assignments can contain the first row's sources. That is harmless in a batch, which
		// is undone if any row is a duplicate. See tracksOutcomes.
		for _, part := range upsert.Parts {
			sql = ins.appendUpsertPart(sql, part, rows[0])
		}
	}
	sql = append(sql, ' ')
	return ins.render(sql, ins.op.Returning)
}

// needsUTC reports whether MariaDB must insert the rows in UTC, which repeats no hour.
func (ins *inserter) needsUTC(rows []*insertRow) bool {
	return ins.session.MariaDB() && slices.ContainsFunc(rows, func(row *insertRow) bool { return row.ambiguous })
}

func (ins *inserter) canStoreInUTC() bool {
	// Staged values are constants, but these expressions expect the session's time zone.
	hasClauses := ins.op.Upsert != nil || !ins.op.Returning.Empty()
	hasGenerated := slices.ContainsFunc(ins.def.Columns, func(c catalog.Column) bool { return c.Generated != "" })
	return !hasClauses && !hasGenerated && len(ins.def.Triggers) == 0
}

// appendRowAlias appends the "AS new (a, b)" of an upsert, if it has one.
func (ins *inserter) appendRowAlias(sql []byte, upsert *plan.Upsert) []byte {
	if upsert.Alias == "" {
		return sql
	}
	sql = append(sql, "AS "...)
	sql = value.AppendIdent(sql, upsert.Alias)
	aliases := slices.Clone(upsert.ColumnAliases)
	if aliases == nil {
		aliases = slices.Clone(ins.listed)
	}
	// The columns that the gateway has added get other names. In "AS new ON DUPLICATE KEY UPDATE
	// n = id", an added column id would be ambiguous.
	for i := range len(ins.columns) - len(ins.listed) {
		aliases = append(aliases, "_added"+strconv.Itoa(i))
	}
	if len(aliases) == 0 {
		return sql
	}
	return appendNames(sql, aliases)
}

func (ins *inserter) appendUpsertPart(sql []byte, part plan.UpsertPart, row *insertRow) []byte {
	// The shard has no table for a column of the query, so it gets the row's value.
	if part.Source >= 0 {
		sql = append(sql, ' ')
		return append(sql, row.sources[part.Source]...)
	}
	return ins.render(sql, part.Text)
}
