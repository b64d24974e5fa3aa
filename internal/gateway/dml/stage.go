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
	stagingNumber = "_pelorus_n" // the primary key, which keeps the order of the rows
	// The rows are read back in pages of at most this size.
	stagingRows  = 2000
	stagingBytes = 512 << 10
	// firstPageRows is small, because nothing is known about the size of the rows yet.
	firstPageRows = 64
)

// staging is the state of one staging table.
type staging struct {
	ins      *inserter
	gathered *exec.Gathering // the tables that the rows read, on the same connection
	rows     []*insertRow    // nil for a query
	sources  []gather.Column // see plan.Upsert.Sources and Calls
	lastRead string          // stagingNumber of the last row that readPage has returned
	// rejection is the error for a row of the query. The table then has the rows before that one.
	rejection error
}

// stageValues returns rows of the VALUES clause as a server evaluates them.
func (ins *inserter) stageValues(ctx context.Context, rows []*insertRow) (staged []*insertRow, err error) {
	err = ins.stage(ctx, rows, func(_ context.Context, page []*insertRow) error {
		for _, row := range page {
			// A value is kept once as bytes, and once as a literal of up to twice the size.
			if err := ins.memory.Add(0, 3*gather.Size(row.values)); err != nil {
				return err
			}
		}
		staged = append(staged, page...)
		return nil
	})
	ins.memory.Bytes = 0 // a batch is dropped before the next is staged, so they do not add up
	if err != nil {
		return nil, err
	}
	// A retry may find the autocommitted lookup rows of this attempt, so a value such as UUID()
	// must stay the same. A bulk statement is too large to keep, and a subquery must be read again.
	keepable := ins.op.Bulk == nil && ins.op.Source.Final == nil
	if !keepable || len(ins.table.Owned()) == 0 {
		return staged, nil
	}
	key := fmt.Sprint("stage ", rows[0].number, len(rows))
	return Once(ins.session, key, func() ([]*insertRow, error) { return staged, nil })
}

// stage evaluates rows, or if they are nil the statement's query, and passes the results to use in
// pages. All rows are evaluated before the first page, so the query can read the target.
func (ins *inserter) stage(
	ctx context.Context, rows []*insertRow, use func(context.Context, []*insertRow) error,
) error {
	s := &staging{ins: ins, rows: rows, lastRead: "0"}
	table, err := s.define(ctx)
	if err != nil {
		return err
	}
	source := ins.op.Source
	mustLock, endWatch := ins.session.WatchSource()
	if ins.op.UnlockedSource != nil && !mustLock && ins.session.ReadsWithoutLocks(source.Database) {
		source = ins.op.UnlockedSource
	}
	s.gathered, err = ins.executor.LoadTablesForWrite(ctx, source)
	endWatch()
	if err != nil {
		return err
	}
	fail := func(err error) error {
		if server, ok := errors.AsType[*wire.MySQLError](err); ok {
			server.Message = s.rename(server.Message)
		}
		return s.gathered.Close(err)
	}
	if err := s.fill(ctx, table); err != nil {
		return fail(err)
	}

	ins.setColumns(true)
	count := 0
	limit := firstPageRows
	for {
		page, more, err := s.readPage(ctx, limit)
		if err != nil {
			return s.gathered.Close(err)
		}
		for _, row := range page {
			if rows == nil {
				row.number = count + 1
			} else { // the rows can be a later batch of the statement
				row.number = rows[count].number
				ins.restoreGenerated(row, rows[count])
			}
			count++
		}
		switch {
		case len(page) > 0:
			err = ins.session.Interrupted()
			if err == nil {
				err = use(ctx, page)
			}
		case count == 0:
			err = ins.describeReturning(ctx)
		}
		if err == nil && !more && s.rejection != nil {
			return fail(s.rejection)
		}
		// These errors come from other connections, so Close must not interpret them.
		if err != nil || !more {
			return cmp.Or(err, s.gathered.Close(nil))
		}
		// Pages grow until they reach stagingBytes. Rows beyond that are fetched and dropped, so
		// the next page asks for about as many as did fit.
		if len(page) == limit {
			limit = min(8*limit, stagingRows)
		} else {
			limit = len(page) + 1
		}
	}
}

// restoreGenerated keeps the values that the client gave to generated columns, so that the shard
// reports them. MariaDB does not object to them in a temporary table.
func (ins *inserter) restoreGenerated(staged, original *insertRow) {
	for i, name := range ins.listed {
		if ins.def.Column(name).Generated != "" {
			staged.texts[i] = original.texts[i]
		}
	}
}

// describeReturning gets the columns of RETURNING, which the client needs even if the query has no
// rows.
func (ins *inserter) describeReturning(ctx context.Context) error {
	if ins.op.Returning.Empty() {
		return nil
	}
	sql := fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", ins.returningItems(), value.Ident(ins.table.Name))
	result, err := ins.session.Query(ctx, ins.anyShard(), exec.Query{SQL: sql})
	if err != nil {
		return err
	}
	return ins.receive(&shardInsert{}, result)
}

// returningItems returns the RETURNING clause as a select list.
func (ins *inserter) returningItems() []byte {
	// The plan's text starts with the keyword.
	return ins.render(nil, ins.op.Returning)[len("RETURNING"):]
}

// stagesConstraints reports whether the staging table can enforce NOT NULL.
func (ins *inserter) stagesConstraints() bool {
	// The defaults of a temporary table are unknown, and a trigger can replace a NULL.
	inCatalog := ins.def.Engine != ""
	return inCatalog && !ins.triggerUses("SET")
}

// columnTypes asks a server for the types of select items over the table.
func (ins *inserter) columnTypes(ctx context.Context, items string) ([]gather.Column, error) {
	sql := fmt.Appendf(nil, "SELECT %s FROM %s LIMIT 0", items, value.Ident(ins.table.Name))
	return ins.session.ColumnTypes(ctx, ins.anyShard(), sql)
}

// define returns the definition of the staging table.
func (s *staging) define(ctx context.Context) (*gather.Table, error) {
	ins := s.ins
	primaryKey := catalog.Index{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: stagingNumber}}}
	table := &gather.Table{Name: stagingTable, Indexes: []catalog.Index{primaryKey}}
	stagesConstraints := ins.stagesConstraints()
	for at := range ins.def.Columns {
		column := &ins.def.Columns[at]
		// A key column always keeps NOT NULL, because its final value decides the shard.
		// A TIMESTAMP without a default would get zero here, which NO_ZERO_DATE rejects.
		isListed := slices.ContainsFunc(ins.listed, func(name string) bool { return ins.def.ColumnIndex(name) == at })
		lacksTime := column.Base == "timestamp" && column.Default == "" && !isListed
		leftToShard := (!stagesConstraints || lacksTime) && !slices.Contains(ins.op.Needed, at)
		staged := gather.Column{
			Name:     column.Name,
			Type:     column.Type,
			Nullable: column.Nullable || leftToShard,
			KeepType: true, // a value that is too long for the target must be too long here
		}
		// With the members from information_schema, an ENUM could reject a valid value.
		if gather.Incomplete(&column.Type, false) {
			described, err := ins.columnTypes(ctx, value.Ident(column.Name))
			if err != nil {
				return nil, err
			}
			staged.Type = described[0].Type
		}
		isPeriod := column.Generated == "ROW START" || column.Generated == "ROW END"
		switch {
		case column.AutoIncrement || ins.generates(column.Name) || isPeriod:
			// These get their values later, so NULL must pass. An expression that reads an
			// AUTO_INCREMENT column sees 0, unless 0 would then be stored.
			staged.Nullable = true
			if column.AutoIncrement && !ins.env.Conversion.KeepsZero {
				staged.Default = "0"
			}
		case column.Generated != "": // it can be the sharding key, or part of a unique key
			staged.Generated = column.Generated
		default:
			// The table is created under exact.StoreSettings.
			literal, err := ins.session.ExactDefault(ctx, ins.anyShard(), ins.table.Name, column, true)
			if err != nil {
				return nil, err
			}
			staged.Default = literal
		}
		table.Columns = append(table.Columns, staged)
	}
	// The rows of a query are numbered as they arrive.
	table.Columns = append(table.Columns, gather.Column{
		Name: stagingNumber, Type: catalog.ParseType("bigint", ""), AutoIncrement: true,
	})
	return table, nil
}

// rename makes a server's message refer to the target and to the client's rows.
func (s *staging) rename(message string) string {
	message, _ = renumber(s.gathered.Rename(message), s.rows)
	// The staging server can belong to another keyspace than the target.
	qualified := value.Ident(s.ins.op.Source.Database) + "." + value.Ident(stagingTable)
	target := s.ins.table
	return strings.NewReplacer(qualified, qualifiedName(target), stagingTable, target.Name).Replace(message)
}

// fill creates the table and inserts the rows.
func (s *staging) fill(ctx context.Context, table *gather.Table) (err error) {
	ins := s.ins
	finisher := s.gathered.Finisher()
	workspace := finisher.Workspace()
	source := s.source()
	if err := s.describeSources(ctx, source); err != nil {
		return err
	}
	columns := slices.Clone(ins.listed)
	for _, c := range s.sources {
		table.Columns = append(table.Columns, withRoom(c))
		columns = append(columns, c.Name)
	}
	evaluateCalls, err := s.addCalls(ctx, table)
	if err != nil {
		return err
	}
	omitsColumns := ins.op.OmitsColumns && s.rows == nil && hideOthers(table, columns)
	if err := workspace.Create(ctx, table); err != nil {
		return err
	}
	// The rows must be evaluated and converted under the session's own sql_mode and time zone.
	if err := workspace.Ready(ctx); err != nil {
		return err
	}

	if err := s.applyStrictMode(ctx); err != nil {
		return err
	}

	if s.rows != nil {
		columns = slices.Insert(columns, 0, stagingNumber)
	} else if ins.changesState {
		// The session takes over this connection's LAST_INSERT_ID(), which the generated row
		// numbers must not change.
		var id string
		err = s.query(ctx, "SELECT CAST(LAST_INSERT_ID() AS BINARY) LIMIT 1", func(_ []wire.Column, row [][]byte) {
			id = string(row[0])
		})
		if err != nil {
			return err
		}
		defer func() { err = cmp.Or(err, s.query(ctx, "DO LAST_INSERT_ID("+id+")", nil)) }()
	}

	// IGNORE also turns conversion errors into warnings, and those happen here.
	verb := "INSERT INTO "
	if ins.op.Ignore {
		verb = "INSERT IGNORE INTO "
	}
	if omitsColumns {
		columns = nil // an empty list stands for the visible columns
	}
	sql := appendNames([]byte(verb+stagingTable), columns)
	var found *uint64
	if ins.op.Source.CalcFound {
		found = new(uint64)
	}
	result, err := finisher.Final(ctx, append(sql, source...), s.rename, found)
	var ok wire.OK
	if err == nil {
		ok, err = exec.FinishWrite(result, nil)
	}
	if err == nil && found != nil {
		ins.session.SetFoundRows(*found)
	}
	// A single server would first have met any duplicate key or missing parent in an earlier row.
	isRepeatable := !ins.changesState && ins.transactional()
	if s.rows == nil && isRepeatable && isRowError(err) {
		s.rejection = err
		err = s.fillUntilRejection(ctx, string(sql)+" ("+string(source)+"\n)")
	}
	ins.warnings += int(ok.Warnings) + s.gathered.Warnings()
	// The workspace counts only the bytes that it sends, not the rows that a query produces.
	if ok.Affected > stagingRows {
		workspace.Retire()
	}
	if err != nil || evaluateCalls == "" {
		return err
	}
	return s.query(ctx, evaluateCalls, nil)
}

// fillUntilRejection fills the table with the rows of a query that precede the one which a server
// has rejected, up to stagingRows of them. insert is the statement, to which a LIMIT can be added.
// Not every error names its row, so a binary search finds it.
func (s *staging) fillUntilRejection(ctx context.Context, insert string) error {
	accepted, rejected := 0, stagingRows+1 // numbers of rows
	for rejected-accepted > 1 {
		// The rejected row is usually among the first.
		count := min(2*accepted+1, (accepted+rejected)/2)
		err := s.query(ctx, insert+" LIMIT "+strconv.Itoa(count), nil)
		if err == nil {
			accepted = count
			// The condition satisfies sql_safe_updates.
			err = s.query(ctx, "DELETE FROM "+stagingTable+" WHERE "+stagingNumber+" > 0", nil)
		} else if isRowError(err) || errno.InClass(err, errno.ClassSyntaxOrAccess) {
			// The latter is for a query that a server does not accept in parentheses.
			rejected, err = count, nil
		}
		if err != nil {
			return err
		}
	}
	if accepted == 0 {
		return s.rejection
	}
	return s.query(ctx, insert+" LIMIT "+strconv.Itoa(accepted), nil)
}

// hideOthers makes the named columns the only visible ones of a table, so that an INSERT need not
// list them. It changes nothing and returns false if they have another order in the table.
func hideOthers(table *gather.Table, names []string) bool {
	columns := slices.Clone(table.Columns)
	remaining := names
	for i := range columns {
		c := &columns[i]
		if len(remaining) > 0 && strings.EqualFold(c.Name, remaining[0]) {
			remaining = remaining[1:]
			continue
		}
		// An invisible column needs a default. Without one, the INSERT fails or warns anyway.
		isComputed := c.Generated != "" || c.AutoIncrement
		hasDefault := c.Nullable || c.Default != "" || isComputed
		if !hasDefault {
			return false
		}
		c.Invisible = true
	}
	if len(remaining) > 0 {
		return false
	}
	table.Columns = columns
	return true
}

// applyStrictMode returns the error that a warning of the gathered tables would have been in the
// INSERT. Their shards have evaluated parts of its query in a SELECT, which only warns.
func (s *staging) applyStrictMode(ctx context.Context) error {
	if s.ins.op.Ignore || s.gathered.Warnings() == 0 {
		return nil
	}
	failure := strictFailure(*s.ins.session.Diagnostics(), s.ins.session.MariaDB())
	if failure == nil {
		return nil
	}
	isStrict := false
	// The LIMIT overrides sql_select_limit, which could be 0.
	err := s.query(ctx, "SELECT 1 FROM DUAL WHERE "+isStrictMode+" LIMIT 1", func([]wire.Column, [][]byte) {
		isStrict = true
	})
	if err != nil || !isStrict {
		return err
	}
	return failure
}

// withRoom returns a column that can hold every value of the expression from which a server has
// derived c. A computed string can be longer than its type; see exact.Widened.
func withRoom(c gather.Column) gather.Column {
	switch c.Base {
	case "varchar":
		c.Type = catalog.ReportedType("longtext", c.Collation)
	case "varbinary":
		c.Type = catalog.ReportedType("longblob", "")
	}
	return c
}

// addCalls adds a column to table for each of the plan's Upsert.Calls. It returns the statement
// that fills them, or "" if there are none.
func (s *staging) addCalls(ctx context.Context, table *gather.Table) (string, error) {
	upsert := s.ins.op.Upsert
	if upsert == nil || len(upsert.Calls) == 0 {
		return "", nil
	}
	var items, assignments []string
	for i, text := range upsert.Calls {
		name := "_pelorus_call" + strconv.Itoa(i)
		call := string(s.ins.render(nil, text))
		items = append(items, call+" AS "+name)
		assignments = append(assignments, name+" = "+call)
	}
	query := "SELECT " + strings.Join(items, ", ") + " LIMIT 0"
	columns, err := s.gathered.Finisher().Workspace().Describe(ctx, []byte(query))
	if err != nil {
		return "", err
	}
	for _, c := range columns {
		c.Nullable = true // the rows are inserted without it
		table.Columns = append(table.Columns, c)
		s.sources = append(s.sources, c)
	}
	// The condition satisfies sql_safe_updates.
	return "UPDATE " + stagingTable + " SET " + strings.Join(assignments, ", ") + " WHERE " + stagingNumber +
		" > 0", nil
}

// source returns the VALUES clause or the query.
func (s *staging) source() []byte {
	final := s.ins.op.Source.Final
	if s.rows == nil {
		return append([]byte(" "), s.gathered.Fill(final)...)
	}
	sql := []byte(" VALUES ")
	// The planner has rewritten rows with subqueries, so that they read the gathered tables.
	if final != nil {
		return append(sql, s.gathered.Fill(final)...)
	}
	for i, row := range s.rows {
		if i > 0 {
			sql = append(sql, ',')
		}
		sql = fmt.Appendf(sql, "(%d", row.number)
		for _, text := range row.texts[:len(s.ins.listed)] {
			sql = append(sql, ", "...)
			sql = append(sql, text...)
		}
		sql = append(sql, ')')
	}
	return sql
}

// describeSources finds the types of the columns that the planner has added to the query.
func (s *staging) describeSources(ctx context.Context, query []byte) (err error) {
	upsert := s.ins.op.Upsert
	if upsert == nil || upsert.Sources == 0 {
		return nil
	}
	// The query's own column names can repeat. A common table expression renames them by position.
	listed := len(s.ins.listed)
	var names []string
	for i := range listed + upsert.Sources {
		names = append(names, "_pelorus_c"+strconv.Itoa(i))
	}
	sql := appendNames([]byte("WITH _pelorus_in"), names)
	// The line break ends a comment at the end of the query.
	sql = fmt.Appendf(sql, " AS (%s\n) SELECT %s FROM _pelorus_in LIMIT 0", query, strings.Join(names[listed:], ", "))
	s.sources, err = s.gathered.Finisher().Workspace().Describe(ctx, sql)
	// The client's mistake is a query with more or fewer columns than the INSERT lists.
	if errno.Is(err, errno.ViewColumnCount) {
		return errcode.New(errcode.ColumnCount, 1)
	}
	return err
}

// query runs a statement on the staging connection and discards its warnings.
func (s *staging) query(ctx context.Context, sql string, f func([]wire.Column, [][]byte)) error {
	warnings := s.ins.session.Diagnostics()
	before := *warnings
	defer func() { *warnings = before }()
	result, err := s.gathered.Finisher().Final(ctx, []byte(sql), s.rename, nil)
	if err != nil {
		return err
	}
	for result.Next() {
		f(result.Columns(), result.Values())
	}
	return exec.CloseWithError(result, result.Err())
}

// readPage returns up to limit rows that follow the previous page.
func (s *staging) readPage(ctx context.Context, limit int) (page []*insertRow, more bool, err error) {
	ins := s.ins
	// decode expects all columns, the vindex inputs, the sources, and then the tests for ambiguity.
	var items []string
	for at := range ins.def.Columns {
		items = append(items, exact.SelectStored(ins.quotedColumn(at), &ins.def.Columns[at].Type))
	}
	for _, at := range ins.op.Needed {
		items = append(items, plan.VindexItem(ins.quotedColumn(at), &ins.def.Columns[at].Type))
	}
	if len(s.sources) > 0 {
		items = append(items, gather.SelectList(s.sources))
	}
	var storedTimes, sourceTimes []string
	for _, column := range ins.def.Columns {
		if column.Base == "timestamp" && column.Generated == "" {
			storedTimes = append(storedTimes, column.Name)
		}
	}
	for _, column := range s.sources {
		if column.Base == "timestamp" {
			sourceTimes = append(sourceTimes, column.Name)
		}
	}
	items = append(items, ambiguityTest(storedTimes), ambiguityTest(sourceTimes))
	// As a binary string, the row number is not converted to character_set_results.
	sql := fmt.Sprintf("SELECT %s, CAST(%s AS BINARY) FROM %s WHERE %[2]s > %[4]s ORDER BY %[2]s LIMIT %[5]d",
		strings.Join(items, ", "), stagingNumber, stagingTable, s.lastRead, limit)

	size := 0
	var decodeErr error
	err = s.query(ctx, sql, func(cols []wire.Column, values [][]byte) {
		// The rest of the result is drained. The next page reads those rows again.
		if decodeErr != nil || size >= stagingBytes {
			return
		}
		row := ins.newRow(0)
		decodeErr = s.decode(row, cols, exec.CloneRow(values))
		page = append(page, row)
		size += gather.Size(values) + 8*len(values) // even an empty value takes room in a statement
		s.lastRead = string(values[len(values)-1])
	})
	more = len(page) == limit || size >= stagingBytes
	return page, more, cmp.Or(err, decodeErr)
}

// ambiguityTest returns the select item that is "1" if one of some TIMESTAMP columns makes a row
// insertRow.ambiguous.
func ambiguityTest(columns []string) string {
	test := "0"
	for _, name := range columns {
		test += " OR " + exact.LaterInstant(value.Ident(name)) + " IS NOT NULL"
	}
	return "CAST((" + test + ") AS BINARY)"
}

// decode fills row from a result row of readPage.
func (s *staging) decode(row *insertRow, cols []wire.Column, values [][]byte) (err error) {
	ins := s.ins
	next := len(ins.def.Columns) // position in values
	row.values = values[:next]
	row.staged = true
	for _, at := range ins.op.Needed {
		column := &ins.def.Columns[at]
		row.inputs[at] = vindexInput(&column.Type, &cols[next], values[next])
		if ins.generates(column.Name) {
			row.requested = row.inputs[at]
		}
		next++
	}
	// A source replaces a column inside an expression, so it needs its type and collation.
	row.sources = make([][]byte, len(s.sources))
	row.ambiguous = string(values[next+len(s.sources)]) == "1"
	hasAmbiguousSource := string(values[next+len(s.sources)+1]) == "1"
	for i := range s.sources {
		// Each reference to a column of the query has a source of its own.
		parts := ins.op.Upsert.Parts
		part := plan.UpsertPart{AsText: true}
		if at := slices.IndexFunc(parts, func(part plan.UpsertPart) bool { return part.Source == i }); at >= 0 {
			part = parts[at]
		}
		row.sources[i], err = ins.appendPartValue(nil, part, values[next+i], &s.sources[i].Type, hasAmbiguousSource)
		if err != nil {
			return asValueError(err)
		}
	}
	// MariaDB has no literal with an offset; see needsUTC.
	needsOffset := row.ambiguous && !ins.session.MariaDB()
	for i, name := range ins.columns {
		at := ins.def.ColumnIndex(name)
		if at < 0 {
			return errcode.New(errcode.InsertUnknownColumn, name)
		}
		column := &ins.def.Columns[at]
		switch {
		case column.Generated == "":
			if needsOffset && column.Base == "timestamp" {
				row.texts[i], err = exact.AppendWithOffset(nil, values[at])
			} else {
				row.texts[i], err = compactLiteral(values[at], &column.Type)
			}
			if err != nil {
				return errcode.Wrap(errcode.GatherValue, err)
			}
		case s.rows == nil:
			// The query gave a generated column a value. Any value makes the shard object to that.
			row.texts[i] = []byte("0")
		}
	}
	return nil
}

// compactLiteral is literalToStore, but does not double the size of plain text with
// hexadecimal digits. The statements count against the size of the redo record.
func compactLiteral(v []byte, typ *catalog.Type) ([]byte, error) {
	// Printable ASCII without quotes and backslashes reads the same in every SQL mode.
	needsEscape := func(b byte) bool {
		printable := b >= ' ' && b <= '~'
		return !printable || b == '\'' || b == '\\'
	}
	if len(v) > 0 && exact.IsBytes(typ) && !slices.ContainsFunc(v, needsEscape) {
		return fmt.Appendf(nil, "_%s'%s'", cmp.Or(typ.Charset, "binary"), v), nil
	}
	return literalToStore(v, typ, typ)
}
