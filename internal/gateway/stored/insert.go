package stored

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Limits of the rows of INSERT ... SELECT that share a statement.
const maxBatchRows, maxBatchBytes = 500, 1 << 20

// inserter runs an INSERT or REPLACE.
type inserter struct {
	*writer
	x         *parse.InsertStmt
	columns   []int // that the statement gives values
	increment uint64
	// keepsZero is true if 0 is stored in that column as it is.
	keepsZero bool
	// hasWarnedOfDefaults is true once the statement has the warnings for its missing values.
	hasWarnedOfDefaults bool
	// inBatches is true if no trigger can tell that several rows are stored together.
	inBatches  bool
	batch      []*row
	batchBytes int
	// onDuplicate evaluates the assignments of ON DUPLICATE KEY UPDATE, to the columns updated.
	onDuplicate func(i int, r, inserted *row) (datum, error)
	updated     []int
	// queryColumns has the columns of the query that those assignments use.
	queryColumns []queryColumn
	// isConsecutive is true while all rows have had their values generated, one after the other.
	isConsecutive, hasExplicitID bool
}

func (w *writer) insert(x *parse.InsertStmt) error {
	ins := &inserter{writer: w, x: x, isConsecutive: true}
	if err := ins.prepare(); err != nil {
		return err
	}
	var err error
	if x.Query != nil {
		err = ins.fromQuery()
	} else {
		err = ins.fromValues()
	}
	// A server would have stored the earlier rows by then, and may have failed on one of them.
	if err == nil || ins.mayFollowRows(err) {
		conditions := slices.Clone(ins.raised)
		ins.raised = slices.DeleteFunc(ins.raised, isError)
		if earlier := ins.flush(); earlier != nil {
			return earlier
		}
		if err != nil {
			ins.raised = conditions
		}
	}
	promisesConsecutive := x.Query == nil && ins.isPlain() && !ins.hasExplicitID
	if err == nil && promisesConsecutive && !ins.isConsecutive {
		ins.ids = reservation{isWanted: true}
		return errIDsInterleaved
	}
	return err
}

func (ins *inserter) isPlain() bool {
	return !ins.x.Ignore && !ins.x.Replace && ins.x.OnDuplicate == nil
}

// findsConflicts reports whether the gateway must find the row that has a key of the new one.
func (ins *inserter) findsConflicts() bool {
	firesOnDelete := ins.hasTriggers("BEFORE", "DELETE") || ins.hasTriggers("AFTER", "DELETE")
	return ins.x.OnDuplicate != nil || firesOnDelete
}

func (ins *inserter) prepare() (err error) {
	x := ins.x
	var names []string
	for _, c := range x.Columns {
		names = append(names, c.Name)
	}
	for _, a := range x.Set {
		names = append(names, a.Column.Name.Name)
	}
	if ins.columns, err = ins.positions(names); err != nil {
		return err
	}
	for i, column := range ins.columns {
		if slices.Contains(ins.columns[:i], column) {
			const specifiedTwice = 1110
			return raise(specifiedTwice, "Column '%s' specified twice", names[i])
		}
	}
	if names == nil {
		ins.columns = visibleColumns(ins.def)
	}
	dialect, err := ins.vars.Dialect()
	if err != nil {
		return err
	}
	ins.increment, ins.keepsZero = dialect.AutoIncrementStep, dialect.HasMode("NO_AUTO_VALUE_ON_ZERO")
	env := ins.st.Plan.Env
	if c := ins.def.AutoIncrement(); c != nil {
		ins.auto = ins.def.ColumnIndex(c.Name)
	}
	if t := env.VSchema.Database(ins.target.Database.Name).Table(ins.def.Name); t != nil && t.AutoIncrement != nil {
		ins.auto = ins.def.ColumnIndex(t.AutoIncrement.Column)
	}
	if ins.auto >= 0 {
		ins.isNeeded[ins.auto] = true
	}
	// An AFTER trigger may need the row as it is stored. Without a key, that rare case would make
	// every INSERT convert all its values.
	for i := range ins.def.Columns {
		c := &ins.def.Columns[i]
		serverMaySetIt := c.Generated != "" || !c.Nullable
		mayReadRow := ins.isNeeded[i] && i != ins.auto && serverMaySetIt
		if mayReadRow && !ins.isKeyless {
			ins.needKey()
		}
	}
	if err := ins.resolveIntervals(); err != nil {
		return err
	}
	if err := ins.checkDefaults(); err != nil {
		return err
	}
	hasConsecutiveIDs := ins.isPlain() && ins.increment == 1
	needsServersOrder := ins.isObserved || ins.hasBatchFailed
	ins.inBatches = hasConsecutiveIDs && !needsServersOrder && !ins.noticesBatches()
	if ins.findsConflicts() {
		return ins.prepareForConflicts()
	}
	return nil
}

// resolveIntervals raises the warnings with which MariaDB starts a statement, if code can see their
// order. It evaluates the constant operand of an INTERVAL early, to learn the precision of the sum.
func (ins *inserter) resolveIntervals() error {
	if !ins.mariaDB || !ins.isObserved || ins.hasEffects() {
		return nil
	}
	var pieces []any
	for _, r := range ins.x.Rows {
		for _, e := range r.Values {
			if contains(e, addsInterval) && !ins.namesOwnColumn(e) {
				pieces = append(pieces, ", ", e.Range())
			}
		}
	}
	if pieces == nil {
		return nil
	}
	pieces[0] = "SELECT "
	query, err := ins.derive(ins.sql, append(pieces, " LIMIT 0")...)
	if err != nil {
		return err
	}
	defer ins.session.SetLast(ins.session.Last())
	return ins.run(Step{SQL: query.Text}).Err
}

// isExcusedByUpdate reports whether MariaDB lets the rows of an upsert omit a column without a
// default, because the UPDATE clause assigns it. A new row then silently gets the implicit default.
func (ins *inserter) isExcusedByUpdate(column int) bool {
	isAssigned := slices.ContainsFunc(ins.x.OnDuplicate, func(a parse.Assignment) bool {
		return ins.def.ColumnIndex(a.Column.Name.Name) == column
	})
	checksBeforeRows := ins.x.Query == nil && !ins.defersNulls("INSERT")
	return ins.mariaDB && checksBeforeRows && isAssigned
}

// checkDefaults reports the columns that get no value, where MariaDB does so before the first row.
func (ins *inserter) checkDefaults() error {
	waitsForTriggers := ins.x.Query == nil && ins.defersNulls("INSERT")
	if !ins.mariaDB || waitsForTriggers {
		return nil
	}
	for column := range ins.def.Columns {
		c := &ins.def.Columns[column]
		switch {
		case !lacksDefault(c), column == ins.auto, slices.Contains(ins.columns, column):
		case ins.isExcusedByUpdate(column):
		case ins.isStrict:
			return errNoDefault(c.Name)
		default:
			ins.warnOf(errNoDefault(c.Name))
			ins.hasWarnedOfDefaults = true
		}
	}
	return nil
}

func (ins *inserter) positions(names []string) (columns []int, _ error) {
	for _, name := range names {
		column := ins.def.ColumnIndex(name)
		if column < 0 {
			return nil, errcode.New(errcode.InsertUnknownColumn, name)
		}
		columns = append(columns, column)
	}
	return columns, nil
}

// noticesBatches reports whether the result may differ if the BEFORE triggers of several rows run
// first, and their AFTER triggers last.
func (ins *inserter) noticesBatches() bool {
	const callsOrState = props.CallsStored | props.UsesUserVars | props.SetsUserVars | props.SetsLastInsertID
	if props.UsesOf(ins.x, ins.back.Mode)&callsOrState != 0 || ins.leavesTraces {
		return true
	}
	db, hasBoth := ins.target.Database, ins.hasTriggers("BEFORE", "INSERT") && ins.hasTriggers("AFTER", "INSERT")
	for _, t := range ins.triggers {
		// A BEFORE trigger can read what the AFTER trigger of the row before has written.
		namesTable := slices.ContainsFunc(parse.Lexemes([]byte(t.Body), t.program.Mode), func(x parse.Lexeme) bool {
			return db.Table(x.Name) != nil
		})
		if hasBoth && t.Timing == "BEFORE" && namesTable {
			return true
		}
	}
	return false
}

func (ins *inserter) prepareForConflicts() (err error) {
	ins.needKey()
	for _, index := range ins.def.Indexes {
		for _, part := range index.Parts {
			column := ins.def.ColumnIndex(part.Column)
			if index.Unique && !ins.isComputed(part) {
				ins.isNeeded[column] = true
			}
		}
	}
	var names []string
	for _, a := range ins.x.OnDuplicate {
		if ins.readsRowID(a) {
			return refuse("_rowid in ON DUPLICATE KEY UPDATE")
		}
		names = append(names, a.Column.Name.Name)
	}
	if ins.updated, err = ins.positions(names); err != nil {
		return err
	}
	ins.needAssigned(ins.updated)
	types, err := ins.findQueryColumns()
	if err != nil {
		return err
	}
	ins.onDuplicate, err = ins.compileAssignments(nil, ins.x.OnDuplicate, ins.updated, ins.insertedColumn, types...)
	return err
}

// insertedColumn returns the column of the new row that VALUES(c) or the row's alias denotes, or
// -1. The queryColumns follow those of the table.
func (ins *inserter) insertedColumn(n parse.Node) int {
	if i := slices.IndexFunc(ins.queryColumns, func(c queryColumn) bool { return c.name == n }); i >= 0 {
		return len(ins.def.Columns) + i
	}
	switch x := n.(type) {
	case *parse.FuncCall:
		if (x.Name == "VALUES" || x.Name == "VALUE") && len(x.Args) == 1 {
			if name, ok := x.Args[0].(*parse.ColumnRef); ok {
				return ins.def.ColumnIndex(name.Name.Name)
			}
		}
	case *parse.ColumnRef:
		qualifier := x.Table.Name.Name
		hasAlias := qualifier != "" && qualifier == ins.x.RowAlias.Name
		hasName := func(c parse.Ident) bool { return strings.EqualFold(c.Name, x.Name.Name) }
		at := slices.IndexFunc(ins.x.ColAliases, hasName)
		isColumnAlias := at >= 0 && at < len(ins.columns)
		switch {
		case (hasAlias || qualifier == "") && isColumnAlias:
			return ins.columns[at]
		case hasAlias:
			return ins.def.ColumnIndex(x.Name.Name)
		}
	}
	return -1
}

func (ins *inserter) types() (types []*catalog.Type) {
	for _, column := range ins.columns {
		types = append(types, &ins.def.Columns[column].Type)
	}
	return types
}

func errValueCount(row uint64) error {
	return raise(errno.ValueCount, "Column count doesn't match value count at row %d", row)
}

func (ins *inserter) fromQuery() error {
	pieces, types := ins.queryWithColumns()
	query, err := ins.derive(ins.sql, pieces...)
	if err != nil {
		return err
	}
	sql, err := ins.bind(query, environment{}, ins.back.LocksSourceRows(ins.target.Database.Name))
	if err != nil {
		return err
	}
	restoreCounts, raised := ins.keepCounts(), len(ins.raised)
	rows, err := ins.read(reading{sql: sql, targets: toTypes(types...)})
	restoreCounts()
	if err != nil {
		return ins.inSelection(err)
	}
	defer rows.close()
	defer ins.setFoundRows(rows) // the steps that follow would replace it
	if len(rows.sources) != len(types) {
		return errValueCount(1)
	}
	if err := ins.setQueryTypes(rows.sources[len(ins.columns):]); err != nil {
		return err
	}
	if failure := ins.strictError(ins.raised[raised:]); failure != nil && !ins.ignores {
		return ins.inSelection(failure)
	}
	return ins.eachSelected(sql, rows, func(values []datum) error {
		err := ins.add(func(r *row) error {
			for i, d := range values[len(ins.columns):] {
				d.typ = ins.queryColumns[i].typ
				r.selected = append(r.selected, d)
			}
			return ins.storeAll(r, values[:len(ins.columns)])
		})
		if err != nil {
			return err
		}
		if len(ins.batch) >= maxBatchRows || ins.batchBytes >= maxBatchBytes {
			return ins.flush()
		}
		return nil
	})
}

func (ins *inserter) fromValues() error {
	x := ins.x
	if x.Set != nil {
		var list []parse.Expr
		for _, a := range x.Set {
			list = append(list, a.Value)
		}
		return ins.addExpressions(ins.sql, list)
	}
	for i, r := range x.Rows {
		isEmpty := len(r.Values) == 0 && x.Columns == nil
		if len(r.Values) != len(ins.columns) && !isEmpty {
			return errValueCount(uint64(i + 1))
		}
		// A server would not show such a subquery the earlier rows.
		if i > 0 && slices.ContainsFunc(r.Values, ins.readsTable) {
			return refuse("an INSERT of several rows with a subquery on its own table")
		}
	}
	// The parser has kept only the first row of a long list of literals.
	for _, span := range x.Bulk {
		for _, tokens := range parse.Lexemes(span.Text(ins.sql.Text), ins.back.Mode).Items() {
			start, end := span.Start+tokens[0].Start, span.Start+tokens[len(tokens)-1].End
			text := append([]byte("INSERT t VALUES "), ins.sql.Text[start:end]...)
			tree, err := parse.Parse(text, ins.back.Mode)
			if err != nil {
				return errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
			}
			s := program.NewSQL(text, tree, noVariables)
			if err := ins.addExpressions(s, tree.(*parse.InsertStmt).Rows[0].Values); err != nil {
				return err
			}
		}
	}
	for i := 0; x.Bulk == nil && i < len(x.Rows); i++ {
		if err := ins.addExpressions(ins.sql, x.Rows[i].Values); err != nil {
			return err
		}
	}
	return nil
}

// addExpressions adds one row of VALUES.
func (ins *inserter) addExpressions(s *program.SQL, list []parse.Expr) error {
	if len(list) != len(ins.columns) && len(list) > 0 {
		return errValueCount(ins.records + 1)
	}
	var given []parse.Expr
	var types []*catalog.Type
	for i, e := range list {
		if isDefault(e) {
			continue
		}
		if ins.namesOwnColumn(e) {
			return refuse("a value of an INSERT that uses another column of its row")
		}
		given, types = append(given, e), append(types, &ins.def.Columns[ins.columns[i]].Type)
	}
	// One query evaluates all values, unless the order of their conditions matters.
	var values []datum
	inTurn, raised := ins.isObserved, len(ins.raised)
	if !inTurn {
		var err error
		values, err = ins.evaluateParts(s, given, environment{}, types, ins.ignores)
		// A server may have failed to store an earlier value by then.
		inTurn = ins.mayFollowRows(err) && !ins.hasEffects()
		if inTurn {
			ins.raised = ins.raised[:raised]
		} else if err != nil {
			return err
		}
	}
	return ins.add(func(r *row) (err error) {
		for i := 0; err == nil && i < len(list); i++ {
			column, at := ins.columns[i], slices.Index(given, list[i])
			switch {
			case at >= 0 && inTurn:
				values, err = ins.evaluateParts(s, list[i:i+1], environment{}, types[at:at+1], ins.ignores)
				if err == nil {
					err = ins.store(r, column, values[0])
				} else {
					err = ins.firstError(r, err)
				}
			case at >= 0:
				err = ins.store(r, column, values[at])
			case column != ins.auto && lacksDefault(&ins.def.Columns[column]):
				err = ins.storeMissingDefault(r, column)
			case defaultsToFirstMember(&ins.def.Columns[column]) && ins.readsDefaultAsNull(r):
				err = ins.store(r, column, datum{})
			case defaultsToFirstMember(&ins.def.Columns[column]):
				err = ins.store(r, column, intDatum(1))
			}
		}
		return err
	})
}

// storeAll gives a row the values that the query has selected.
func (ins *inserter) storeAll(r *row, values []datum) error {
	for i, column := range ins.columns {
		if err := ins.store(r, column, values[i]); err != nil {
			return err
		}
	}
	// MariaDB shows triggers NULL for a missing value only from the second row on.
	if ins.mariaDB && ins.records == 1 {
		return ins.showMissing(r)
	}
	return nil
}

// showMissing gives the needed columns that lack a value the one that a lenient server stores. The
// statement for the row still omits them, so that the server raises the condition.
func (ins *inserter) showMissing(r *row) error {
	for column := range ins.def.Columns {
		if ins.isMissing(r, column) && ins.isNeeded[column] {
			d, err := ins.implicitValue(column)
			if err != nil {
				return err
			}
			r.after[column] = d
		}
	}
	return nil
}

func (ins *inserter) namesOwnColumn(e parse.Expr) (found bool) {
	parse.Walk(e, func(n parse.Node) bool {
		_, isQuery := n.(parse.Query)
		_, isDefault := n.(*parse.Default)
		found = found || isDefault || ins.isColumn(n)
		return !isQuery
	})
	return found
}

// add fires the BEFORE triggers for a row that gets its values from fill, and stores it or adds it
// to the batch.
func (ins *inserter) add(fill func(*row) error) error {
	ins.records++
	r := ins.newRow()
	r.event = "INSERT"
	if err := fill(r); err != nil {
		return err
	}
	for column, isNeeded := range ins.isNeeded {
		c := &ins.def.Columns[column]
		hasDefault := c.Generated == "" && c.Default != "" && column != ins.auto
		if !isNeeded || r.isWritten[column] || !hasDefault {
			continue
		}
		d, err := ins.defaultOf(column)
		if err == nil {
			err = ins.store(r, column, d)
		}
		if err != nil {
			return err
		}
	}
	// A trigger sees 0 for a value that has yet to be generated. MariaDB shows an explicit NULL.
	lacksID := ins.auto >= 0 && r.after[ins.auto].isNull()
	showsZero := lacksID && (!ins.mariaDB || !r.isWritten[ins.auto])
	if showsZero {
		r.after[ins.auto].data, r.isWritten[ins.auto] = []byte("0"), false
	}
	if err := ins.storeFirstMembers(r, false); err != nil {
		return err
	}
	if err := ins.fireBefore(r); err != nil {
		return err
	}
	if err := ins.storeFirstMembers(r, true); err != nil {
		return err
	}
	if ins.findsConflicts() {
		return ins.storeOrResolve(r)
	}
	if len(ins.batch) > 0 && !ins.canShareStatement(ins.batch[0], r) {
		if err := ins.flush(); err != nil {
			return err
		}
	}
	ins.batch = append(ins.batch, r)
	for _, d := range r.after {
		ins.batchBytes += d.size()
	}
	// Expressions and triggers can make the rows of a short statement very large.
	if ins.inBatches && ins.batchBytes > ins.maxPacket/4 {
		return ins.flush()
	}
	if ins.inBatches {
		return nil
	}
	if err := ins.assignID(r); err != nil {
		return err
	}
	return ins.flush()
}

func (ins *inserter) canShareStatement(a, b *row) bool {
	for column := range ins.def.Columns {
		// insertSQL would write DEFAULT, which MariaDB does not treat like a missing value.
		needsDefault := a.isWritten[column] != b.isWritten[column]
		if ins.mariaDB && needsDefault && defaultsToFirstMember(&ins.def.Columns[column]) {
			return false
		}
	}
	// The IDs of a statement with both kinds of rows cannot be computed from the first.
	return ins.generates(a) == ins.generates(b)
}

// generates reports whether the row gets its AUTO_INCREMENT value when it is stored.
func (ins *inserter) generates(r *row) bool {
	if ins.auto < 0 {
		return false
	}
	d := r.after[ins.auto]
	zeroGenerates := !ins.keepsZero && strings.Trim(string(d.data), "0") == ""
	return !r.isWritten[ins.auto] || d.isNull() || zeroGenerates
}

// insertSQL returns the statement that stores rows.
func (ins *inserter) insertSQL(verb string, rows ...*row) (string, error) {
	var columns []int
	var names []string
	for column := range ins.def.Columns {
		isNamed := func(r *row) bool {
			hasValue := r.isWritten[column] || column == ins.auto && r.reservedID != 0
			return hasValue || ins.needsWordDefault(r, column)
		}
		if slices.ContainsFunc(rows, isNamed) {
			columns, names = append(columns, column), append(names, ins.def.Columns[column].Name)
		}
	}
	tuples := make([]string, len(rows))
	for i, r := range rows {
		values := slices.Repeat([]string{"DEFAULT"}, len(columns))
		for n, column := range columns {
			var err error
			if column == ins.auto && r.reservedID != 0 {
				values[n] = strconv.FormatUint(r.reservedID, 10)
			} else if r.isWritten[column] {
				values[n], err = ins.valueSQL(r.after[column], column, program.Stored)
			} else if column == ins.auto {
				values[n] = "NULL"
			}
			if err != nil {
				return "", err
			}
		}
		tuples[i] = "(" + strings.Join(values, ", ") + ")"
	}
	return fmt.Sprintf("%s INTO %s %s (%s) VALUES %s", verb, ins.table, ins.x.Partition.Text(ins.sql.Text),
		catalog.Idents(names), strings.Join(tuples, ", ")), nil
}

// needsWordDefault reports whether an INSERT must give DEFAULT to a required column that has no
// value. That stores the same as omitting it, with the same warning. But if the table has a BEFORE
// trigger, even an inert one, MySQL's cached table would keep an omitted column marked as NULL, and
// reject later writes of any session.
func (ins *inserter) needsWordDefault(r *row, column int) bool {
	wouldStayNull := !ins.mariaDB && ins.hasTriggers("BEFORE", "INSERT") && ins.isMissing(r, column)
	// That mark makes one server fail an upsert which assigns the column. The shard does the same.
	return wouldStayNull && !slices.Contains(ins.updated, column)
}

// flush stores the batch and fires its AFTER triggers.
func (ins *inserter) flush() error {
	rows := ins.batch
	ins.batch, ins.batchBytes = nil, 0
	if len(rows) == 0 {
		return nil
	}
	verb := "INSERT" + ins.ignoreSQL()
	if ins.x.Replace {
		verb = "REPLACE"
	}
	sql, err := ins.insertSQL(verb, rows...)
	if err != nil {
		return err
	}
	ok, _, err := ins.insertStep(sql, rows...)
	if err != nil {
		precedesTriggers := len(rows) > 1 && ins.hasTriggers("AFTER", "INSERT")
		if precedesTriggers && ins.mayFollowRows(err) {
			ins.hasBatchFailed = true
		}
		return err
	}
	if ok.Affected == 0 { // IGNORE has skipped the only row
		ins.duplicates++
		return nil
	}
	ins.affected += ok.Affected
	ins.duplicates += ok.Affected - min(ok.Affected, uint64(len(rows)))
	return ins.finishRows(rows, cmp.Or(rows[0].reservedID, ok.InsertID))
}

// insertStep is storeStep for an INSERT. A server warns of a missing value only once for all rows.
func (ins *inserter) insertStep(sql string, rows ...*row) (ok wire.OK, skippedFor uint16, err error) {
	raised := len(ins.raised)
	ok, skippedFor, err = ins.storeStep(sql, rows...)
	// MariaDB's IGNORE skips a row that violates CHECK, unless it is the statement's only row.
	if ins.ignores && !insertsOneRow(ins.x) && errno.Is(err, errno.MariaDBCheckViolated) {
		ins.raised = slices.DeleteFunc(ins.raised, isError)
		ins.warnOf(err)
		skippedFor, err = errno.MariaDBCheckViolated, nil
	}
	isRepeated := func(w backend.Warning) bool { return w.Code == errno.NoDefault && !isError(w) }
	if ins.hasWarnedOfDefaults {
		ins.raised = append(ins.raised[:raised], slices.DeleteFunc(ins.raised[raised:], isRepeated)...)
	}
	ins.hasWarnedOfDefaults = true
	return ok, skippedFor, err
}

// finishRows follows the statement that has stored rows. id is the one in its response.
func (ins *inserter) finishRows(rows []*row, id uint64) error {
	for _, r := range rows {
		if ins.generates(r) {
			ins.isConsecutive = ins.isConsecutive && (ins.generatedID == 0 || id == ins.lastID+ins.increment)
			r.after[ins.auto].data = strconv.AppendUint(nil, id, 10)
			ins.generatedID = cmp.Or(ins.generatedID, id)
			ins.lastID, id = id, id+ins.increment
		} else {
			ins.lastID, ins.hasExplicitID = id, true
		}
		if err := ins.fireAfter("INSERT", r); err != nil {
			return err
		}
		if err := ins.returnRow(r, "INSERT"); err != nil {
			return err
		}
	}
	return nil
}
