package stored

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The gateway divides a write into statements for single rows, and fires the triggers around each.
// Those statements have only literals, and go through the planner. It routes them, moves rows, and
// maintains indexes and foreign keys as for any client.

// errDefinitionChanged makes the session plan a write again, after it has been undone.
var errDefinitionChanged = fmt.Errorf("the table's triggers or columns have changed: %w", planfence.ErrStale)

// row has the values of a row by column. Only those that the write needs are set.
type row struct {
	before, after []datum
	// isWritten is true for the columns that the statement for this row must name.
	isWritten []bool
	// isFromTrigger is true for the columns that a trigger has assigned.
	isFromTrigger []bool
	// event is "INSERT" or "UPDATE" once the row gets new values.
	event string
	// unconverted has the columns whose values are left for the server to convert, in their order.
	unconverted []int
	// getsUpdateTime is true if the columns with ON UPDATE are known to get the current time.
	getsUpdateTime bool
	// mayChange is true while BEFORE triggers run.
	mayChange bool
	// isSkipped is true if IGNORE has kept an UPDATE from storing after.
	isSkipped bool
	// reservedID is the AUTO_INCREMENT value that an INSERT has reserved for the row, or 0.
	reservedID uint64
	// selected has the values of an INSERT's queryColumns.
	selected []datum
}

func (r *row) assign(column int, d datum) { r.after[column], r.isWritten[column] = d, true }

type trigger struct {
	*catalog.Trigger
	program *program.Program
}

// writer runs an INSERT, UPDATE or DELETE for one of its tables.
type writer struct {
	*Runner
	st     Statement
	op     *plan.Interpret
	sql    *program.SQL
	target *plan.InterpretTarget
	def    *catalog.Table
	table  string // its qualified name
	key    []int  // the columns that identify a row
	// isKeyless is true if key has all columns, and several rows may agree in them.
	isKeyless bool
	triggers  []trigger
	ignores   bool
	// isStrict is true if a value that does not fit its column is an error.
	isStrict bool
	// isObserved is true if code can tell at which value the write has failed.
	isObserved bool
	// leavesTraces is true if a trigger may assign a user variable, which no rollback restores.
	leavesTraces bool
	auto         int // the AUTO_INCREMENT column of an INSERT, or -1
	// isNeeded is true for the columns whose values the gateway must know.
	isNeeded []bool
	// followsJoin is true for any table of an UPDATE but the first. A server changes it after the
	// join.
	followsJoin bool
	// frozenTimes has the columns with ON UPDATE that MariaDB no longer sets; see updatetime.go.
	frozenTimes []int
	// returned is nil unless the statement has RETURNING.
	returned *returning
	// ids outlasts an attempt of the write; see reserveIDs.
	ids reservation
	// hasBatchFailed is true if several rows of an INSERT have failed before their AFTER triggers.
	hasBatchFailed bool
	// The writers of a statement share the totals.
	*totals
}

// totals is what the response reports.
type totals struct {
	records, duplicates, changed, affected uint64
	// generatedID is the first AUTO_INCREMENT value that was generated, and lastID that of the last
	// row.
	generatedID, lastID uint64
}

func (r *Runner) write(st Statement, op *plan.Interpret) (wire.OK, error) {
	tree := props.Body(st.Tree)
	for _, target := range op.Targets {
		if target.Def.View != nil {
			return r.writeView(st, target)
		}
	}
	var writers []*writer
	sql, sums := program.NewSQL(st.SQL, tree, noVariables), &totals{}
	for _, target := range op.Targets {
		// The steps name the table to which a rule has led, and would follow its rule in turn.
		if st.Plan.Env.VSchema.RoutedTo(target.Database.Name, target.Def.Name) != "" {
			return wire.OK{}, refuse("a write through a routing rule to table " + target.Def.Name +
				", which has a rule too")
		}
		w := &writer{
			Runner: r, st: st, op: op, sql: sql, target: target, def: target.Def, totals: sums,
			table:   value.Ident(target.Database.Name) + "." + value.Ident(target.Def.Name),
			ignores: props.IgnoresErrors(tree), isNeeded: make([]bool, len(target.Def.Columns)), auto: -1,
		}
		w.key, w.isKeyless = keyOf(st.Plan, target)
		if err := w.loadTriggers(eventsOf(tree)); err != nil {
			return wire.OK{}, err
		}
		if len(w.triggers) > 0 && r.back.MayEvadeTriggers(target.Database.Name, w.def.Name) {
			return wire.OK{}, refuse("a write to table " + w.def.Name +
				" with transaction_mode = 'multi' or under LOCK TABLES, without the TRIGGER privilege")
		}
		writers = append(writers, w)
	}
	w := writers[0]
	if err := w.prepareReturning(); err != nil {
		return wire.OK{}, err
	}
	defer w.returned.reset()
	defer r.asExpression()()
	defer r.ignoreArguments(w.ignores)()
	// The queries that call its functions lack some of its tables.
	defer func(outer []string) { r.used = outer }(r.used)
	r.used = slices.Concat(r.used, st.Plan.Tables)
	dialect, err := r.vars.Dialect()
	if err != nil {
		return wire.OK{}, err
	}
	defer func(outer bool) { r.isInStrictWrite = outer }(r.isInStrictWrite)
	for _, w := range writers {
		w.isStrict = !w.ignores && dialect.IsStrict()
		w.isObserved = st.isRowByRow || r.within != "" && r.handlers > 0
	}
	r.isInStrictWrite = r.isInStrictWrite || w.isStrict && !r.mariaDB
	earlierID := r.session.Last().InsertID
	err = w.withFirstError(func() error {
		*sums, r.hasInsertIDArgument = totals{}, false
		w.returned.reset()
		var err error
		switch x := tree.(type) {
		case *parse.InsertStmt:
			err = w.insert(x)
		case *parse.UpdateStmt:
			err = update(writers, x)
		case *parse.DeleteStmt:
			err = deleteFrom(writers, x)
		}
		if err != nil {
			return err
		}
		return w.describeReturned()
	})
	if err != nil {
		return wire.OK{}, err
	}
	ok := w.response(tree, earlierID)
	if w.returned != nil {
		return wire.OK{}, w.returned.send(st.Sink)
	}
	return ok, nil
}

// withFirstError runs the write as one statement. If a batch of rows fails, a server may have
// failed earlier, in the trigger of one of them. The write is then repeated one row at a time.
func (w *writer) withFirstError(run func() error) error {
	lastingWrites, last, raised := w.lastingWrites, w.session.Last(), slices.Clone(w.raised)
	wasInTransaction := w.back.Tx.Open()
	err := w.atomically(true, run)
	keepsTransaction := !wasInTransaction || w.back.Tx.Open()
	isUndone := w.atomicDepth == 0 && w.lastingWrites == lastingWrites && keepsTransaction
	if !w.hasBatchFailed || !isUndone || !w.mayFollowRows(err) {
		return err
	}
	w.session.SetLast(last)
	w.raised = raised
	return w.atomically(true, run)
}

// eventsOf returns the events whose triggers a write can fire.
func eventsOf(tree parse.Statement) []string {
	switch x := tree.(type) {
	case *parse.InsertStmt:
		if x.Replace {
			return []string{"INSERT", "DELETE"}
		}
		if x.OnDuplicate != nil {
			return []string{"INSERT", "UPDATE"}
		}
		return []string{"INSERT"}
	case *parse.UpdateStmt:
		return []string{"UPDATE"}
	}
	return []string{"DELETE"}
}

// keyOf returns the columns that identify a row on all shards. In a table without such a key they
// are all stored columns, because rows that agree in those are interchangeable.
func keyOf(p *plan.Plan, target *plan.InterpretTarget) (key []int, isKeyless bool) {
	key = program.RowKey(target.Def)
	if key == nil {
		for i := range target.Def.Columns {
			if target.Def.Columns[i].Generated == "" {
				key = append(key, i)
			}
		}
		return key, true
	}
	t := p.Env.VSchema.Database(target.Database.Name).Table(target.Def.Name)
	hasLocalKeys := t != nil && t.Primary() != nil && t.ShardLocal(vschema.UniqueKeys)
	if !hasLocalKeys {
		return key, false
	}
	// After this opt-out, each shard can have a row with the same key.
	for _, name := range t.Primary().Columns {
		if column := target.Def.ColumnIndex(name); column >= 0 && !slices.Contains(key, column) {
			key = append(key, column)
		}
	}
	return key, false
}

// response sets LAST_INSERT_ID() and returns the OK packet. earlierID is its value before the
// write.
func (w *writer) response(tree parse.Statement, earlierID uint64) wire.OK {
	ok, last := wire.OK{Affected: w.affected, InsertID: w.lastID}, w.session.Last()
	// With triggers or an upsert, a server resets a selected row before it notes the row's ID.
	if x, isInsert := tree.(*parse.InsertStmt); isInsert && x.Query != nil {
		if x.OnDuplicate != nil || len(w.def.AllTriggers()) > 0 {
			ok.InsertID = 0
		}
	}
	if w.generatedID != 0 {
		last.InsertID = w.generatedID
		w.session.SetLast(last)
	}
	// The selection of the rows can have called LAST_INSERT_ID(x) too.
	hasArgument := w.hasInsertIDArgument || last.InsertID != earlierID && len(w.triggers) == 0
	if w.generatedID != 0 || hasArgument {
		ok.InsertID = last.InsertID
	}
	switch x := tree.(type) {
	case *parse.UpdateStmt:
		ok.Info = fmt.Sprintf(updateInfo+"  Warnings: %d", w.records, w.changed, len(w.raised))
	case *parse.InsertStmt:
		if w.records != 1 || x.Query != nil {
			ok.Info = fmt.Sprintf("Records: %d  Duplicates: %d  Warnings: %d", w.records, w.duplicates, len(w.raised))
		}
	}
	return ok
}

const updateInfo = "Rows matched: %d  Changed: %d"

func (w *writer) loadTriggers(events []string) error {
	for i := range w.def.GatewayTriggers {
		def := &w.def.GatewayTriggers[i]
		if !slices.Contains(events, def.Event) {
			continue
		}
		p, err := w.programOf(def, func() (*program.Program, error) {
			return program.OfTrigger(w.target.Database, w.def, def)
		})
		if err != nil {
			return err
		}
		w.triggers = append(w.triggers, trigger{def, p})
		w.leavesTraces = w.leavesTraces || w.reachesFurther(trigger{def, p})
		for _, v := range p.Columns {
			w.isNeeded[v.Index] = true
		}
	}
	return nil
}

// reachesFurther reports whether a trigger may use a user variable, a view or other stored code.
func (w *writer) reachesFurther(t trigger) bool {
	db, tokens := w.target.Database, parse.Lexemes([]byte(t.Body), t.program.Mode)
	for i, token := range tokens {
		table := db.Table(token.Name)
		isRoutine := db.Function(token.Name) != nil || token.Word == "CALL"
		isOtherDatabase := tokens.At(i+1).Word == "." && w.st.Plan.Env.VSchema.Database(token.Name) != nil
		hasCode := table != nil && (table.View != nil || len(table.AllTriggers()) > 0)
		namesOtherCode := isRoutine || isOtherDatabase || hasCode
		if token.Variable != "" || namesOtherCode {
			return true
		}
	}
	return false
}

func (w *writer) hasTriggers(timing, event string) bool {
	return slices.ContainsFunc(w.triggers, func(t trigger) bool { return t.Timing == timing && t.Event == event })
}

// fire runs the triggers for a row. As on a server, they pass on conditions only if they fail.
func (w *writer) fire(timing, event string, r *row) error {
	r.mayChange = timing == "BEFORE"
	for _, t := range w.triggers {
		if t.Timing != timing || t.Event != event {
			continue
		}
		db := w.target.Database
		f := w.newFrame(t.program, db)
		f.row = r
		c := code{
			identity: t.Trigger, database: db.Name, program: t.program, sqlMode: t.SQLMode, charsets: t.Charsets,
			definer: t.Definer, kind: "trigger", name: t.Name, trigger: t.Trigger, table: w.target.Def.Name,
		}
		err := w.partOfStatement("trigger", nil, func() error {
			raised := w.raised
			err := w.enter(c, f.runBody)
			w.raised = raised
			if err != nil {
				f.passConditions(t.Name, err)
			}
			return err
		})
		f.release()
		if err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) newRow() *row {
	n := len(w.def.Columns)
	r := &row{before: make([]datum, n), after: make([]datum, n), isWritten: make([]bool, n)}
	r.isFromTrigger = make([]bool, n)
	for i := range n {
		r.before[i].typ, r.after[i].typ = &w.def.Columns[i].Type, &w.def.Columns[i].Type
	}
	return r
}

// defaultOf returns the default of a column, or NULL if it has none.
func (w *writer) defaultOf(column int) (datum, error) {
	c := &w.def.Columns[column]
	if defaultsToFirstMember(c) {
		return intDatum(1), nil
	}
	if c.Default == "" {
		return datum{}, nil
	}
	if exact, err := w.back.ExactDefault(w.target.Database.Name, w.def.Name, c); exact != "" || err != nil {
		return datum{data: []byte(exact)}, err
	}
	// The catalog has the text in UTF-8 and for the default sql_mode.
	text := []byte("SELECT " + c.Default)
	tree, err := parse.Parse(text, w.back.Mode.WithSQLMode(""))
	if err == nil {
		s := program.NewSQL(text, tree, noVariables)
		d, isConstant := constant(s.Expr(), text, w.back.Mode.WithSQLMode(""), true)
		isPortable := isASCII(text) && !strings.Contains(c.Default, `\`)
		if isConstant && (d.typ != nil || isPortable) {
			return d, nil
		}
		// No genuine default calls a stored function. This one would run with the caller's rights.
		callsStored := props.UsesOf(tree, w.back.Mode)&props.CallsStored != 0
		if isPortable && !callsStored && !contains(tree, w.isColumn) {
			// MySQL evaluates DEFAULT (NOW()) like any other expression.
			isDefault := strings.HasPrefix(c.Default, "CURRENT_TIMESTAMP")
			return w.evaluate(s, environment{isDefault: isDefault}, &c.Type)
		}
	}
	return datum{}, refuse("a trigger that uses column " + c.Name + " while it has this default")
}

// isColumn reports whether a node has the name of one of the table's columns.
func (w *writer) isColumn(n parse.Node) bool {
	name, ok := n.(*parse.ColumnRef)
	return ok && w.def.Column(name.Name.Name) != nil
}

// valueSQL returns the literal for a column in a statement that stores it, or in one that compares
// it.
func (w *writer) valueSQL(d datum, column int, use program.Use) (string, error) {
	t := &w.def.Columns[column].Type
	// A conversion has left this value, and has already raised the condition for it.
	if use == program.Stored && d.typ == t && d.isEnumError() {
		return enumErrorSQL(t)
	}
	d, err := w.asClock(d, use)
	if err != nil {
		return "", err
	}
	sql, _, err := d.literal(use, t, w.mariaDB)
	return sql, err
}

// sameMemberSQL returns the condition that an ENUM or SET column with an empty member has the value
// d, whose literal is sql. The text alone cannot tell that member from the value with the number 0.
func sameMemberSQL(c *catalog.Column, d datum, sql string) string {
	name := value.Ident(c.Name)
	switch {
	case string(d.number) == "0": // a search of an index for its text would find the member
		return "(" + name + " | 0) = 0"
	case d.number != nil:
		return fmt.Sprintf("%[1]s = %[2]s AND (%[1]s | 0) = %[3]s", name, sql, d.number)
	case c.Kind == value.KindEnum: // d was assigned as the text of a member
		return fmt.Sprintf("%[1]s = %[2]s AND (%[1]s | 0) <> 0", name, sql)
	}
	return name + " = " + sql
}

// whereKey returns the condition for the row that has the values.
func (w *writer) whereKey(values []datum) (string, error) {
	var terms []string
	for _, column := range w.key {
		d := values[column]
		if d.isLaterInstant() {
			return "", refuse("a key with a TIMESTAMP in the hour that repeats when summer time ends")
		}
		sql, err := w.valueSQL(d, column, program.Compared)
		if err != nil {
			return "", err
		}
		c := &w.def.Columns[column]
		name := value.Ident(c.Name)
		switch {
		case d.isNull() && c.Nullable:
			terms = append(terms, name+" IS NULL")
		case hasEmptyMember(&c.Type) && !d.isNull():
			terms = append(terms, sameMemberSQL(c, d, sql))
		case w.isKeyless && !d.isNull() && c.Kind == value.KindJSON:
			if sql, err = exact.SameJSON(name, d.data); err != nil {
				return "", err
			}
			terms = append(terms, sql)
		case w.isKeyless && !d.isNull():
			terms = append(terms, isIdenticalSQL(c, d, sql))
		default:
			terms = append(terms, name+" = "+sql)
		}
	}
	return strings.Join(terms, " AND "), nil
}

// isIdenticalSQL returns the condition that a column has exactly the value d, whose literal is sql.
// A plain comparison would also accept 'A' for 'a'.
func isIdenticalSQL(c *catalog.Column, d datum, sql string) string {
	name := value.Ident(c.Name)
	switch {
	case isText(&c.Type):
		text := exact.Unpadded("CONVERT("+sql+" USING "+c.Charset+")", &c.Type)
		sameBytes := "CAST(" + exact.Unpadded(name, &c.Type) + " AS BINARY) = CAST(" + text + " AS BINARY)"
		// The plain comparison selects the shard and an index.
		return name + " = " + sql + " AND " + sameBytes
	case isFloating(&c.Type) && strings.Trim(string(d.data), "-0.") == "": // ATAN2 tells -0 from 0
		return name + " = 0 AND ATAN2(" + name + ", -1) = ATAN2(" + sql + ", -1)"
	case !exact.Comparable(d.data, &c.Type):
		return "CAST(" + name + " AS BINARY) = CAST(" + sql + " AS BINARY)"
	}
	return name + " = " + sql
}

// whereRow returns the clauses with which UPDATE or DELETE changes one row that has the values.
func (w *writer) whereRow(values []datum) (string, error) {
	where, err := w.whereKey(values)
	if w.isKeyless {
		where += " LIMIT 1"
	}
	return " WHERE " + where, err
}

// whereStored is like whereKey for a row that has just been stored.
func (w *writer) whereStored(r *row, event string) (string, error) {
	if w.isKeyless && slices.ContainsFunc(w.key, func(column int) bool {
		return !w.isNeeded[column] || w.mayDiffer(r, column, event)
	}) {
		return "", refuse("reading a value that the server computes in table " + w.def.Name +
			", which has no primary key")
	}
	return w.whereKey(r.after)
}

// errRowLost ends a write that cannot find a row again by its values.
func (w *writer) errRowLost() error {
	return refuse("a row of table " + w.def.Name + " whose key the server has changed")
}

// needKey makes the gateway read and convert the columns of the key.
func (w *writer) needKey() {
	for _, column := range w.key {
		w.isNeeded[column] = true
	}
}

// neededColumns returns the positions and types of the needed columns.
func (w *writer) neededColumns() (positions []int, types []*catalog.Type) {
	for i, isNeeded := range w.isNeeded {
		if isNeeded {
			positions, types = append(positions, i), append(types, &w.def.Columns[i].Type)
		}
	}
	return positions, types
}

// rowOf returns the row whose needed columns have been read as the first of the values.
func (w *writer) rowOf(values []datum) *row {
	r := w.newRow()
	positions, types := w.neededColumns()
	for i, column := range positions {
		values[i].typ = types[i]
		r.before[column], r.after[column] = values[i], values[i]
	}
	return r
}

// lockRow reads and locks the row that meets a condition. It returns nil if there is none.
func (w *writer) lockRow(where string) (*row, error) {
	positions, types := w.neededColumns()
	names := make([]string, len(positions))
	for i, column := range positions {
		names[i] = w.def.Columns[column].Name
	}
	defer w.session.SetLast(w.session.Last())
	sql := "SELECT " + catalog.Idents(names) + " FROM " + w.table + " WHERE " + where + " LIMIT 1 FOR UPDATE"
	rows, err := w.read(reading{sql: []byte(sql), targets: toTypes(types...), isStored: true, isFlat: true})
	if err != nil {
		return nil, err
	}
	defer rows.close()
	if err := w.checkSelected(rows, 0, types); err != nil {
		return nil, err
	}
	values, err := rows.fetch()
	if err != nil || values == nil {
		return nil, err
	}
	return w.rowOf(values), nil
}

// mayDiffer reports whether a server may store another value in a column than the row has for it.
func (w *writer) mayDiffer(r *row, column int, event string) bool {
	c := &w.def.Columns[column]
	getsImplicitValue := r.after[column].isNull() && !c.Nullable
	getsUpdateTime := event == "UPDATE" && c.OnUpdate != "" && !r.isWritten[column]
	return c.Generated != "" || getsImplicitValue || getsUpdateTime
}

// fireAfter runs the AFTER triggers of a row that has been stored.
func (w *writer) fireAfter(event string, r *row) error {
	var timed []int // MariaDB shows their new time even if it has not stored the row
	if r.getsUpdateTime {
		timed = w.timedColumns(r)
	}
	needsStoredRow := false
	for _, t := range w.triggers {
		for _, v := range t.program.Columns {
			isRead := t.Timing == "AFTER" && t.Event == event && v.Storage == program.NewRow
			isUnknown := w.mayDiffer(r, v.Index, event) && !slices.Contains(timed, v.Index)
			needsStoredRow = needsStoredRow || isRead && isUnknown
		}
	}
	if needsStoredRow && r.isSkipped {
		return refuse("a row that UPDATE IGNORE skips, if a trigger reads a value of it that the server computes")
	}
	if needsStoredRow {
		where, err := w.whereStored(r, event)
		if err != nil {
			return err
		}
		stored, err := w.lockRow(where)
		if err != nil || stored == nil {
			return cmp.Or(err, w.errRowLost())
		}
		for _, column := range timed {
			stored.before[column] = r.after[column]
		}
		r.after = stored.before
	}
	return w.fire("AFTER", event, r)
}

// step runs one of the statements that change the table. If IGNORE has left a row out because
// of a constraint, skippedFor is the number of that warning.
func (w *writer) step(sql string) (ok wire.OK, skippedFor uint16, _ error) {
	if err := w.pace(); err != nil {
		return ok, 0, err
	}
	defer w.session.SetLast(w.session.Last())
	out := w.run(w.withoutTriggers([]byte(sql)))
	if out.Err == nil {
		out.Err = w.checkNotHidden()
	}
	constraints := []uint16{
		errno.DuplicateEntry, errno.RowIsReferenced, errno.NoParentRow, errno.CheckViolated,
		errno.MariaDBCheckViolated, errno.NoPartitionForValue, errno.CascadeDuplicate,
	}
	for _, warning := range w.session.Last().Warnings {
		if out.OK.Warnings > 0 && slices.Contains(constraints, warning.Code) {
			skippedFor = warning.Code
		}
	}
	return out.OK, skippedFor, out.Err
}

// withoutTriggers returns the step for a statement that changes the table. A write is outside the
// fence between its steps. Meanwhile the servers can get the triggers back, or the table can move
// to a database whose servers have them. The step would then fire them a second time.
func (w *writer) withoutTriggers(sql []byte) Step {
	if w.isTemporary() { // it has no triggers, and the shared catalog never has its definition
		return Step{SQL: sql}
	}
	database := w.target.Database.Name
	return Step{SQL: sql, SkipsTriggers: true, Admit: func(vschemas *vschema.Cluster, now *catalog.Catalog) error {
		def := now.Table(database, w.def.Name)
		isSame := def == w.def || sameForTriggers(def, w.def)
		if !isSame || vschemas.RoutedTo(database, w.def.Name) != "" {
			return errDefinitionChanged
		}
		return nil
	}}
}

func (w *writer) isTemporary() bool { return w.target.Database.IsTemporary(w.def.Name) }

func sameForTriggers(a, b *catalog.Table) bool {
	return a != nil &&
		slices.Equal(a.Triggers, b.Triggers) &&
		slices.Equal(a.GatewayTriggers, b.GatewayTriggers) &&
		reflect.DeepEqual(a.Columns, b.Columns)
}

func (w *writer) ignoreSQL() string {
	if w.ignores {
		return " IGNORE"
	}
	return ""
}

// eachSelected passes the rows of a query to f, which writes them. A server would select each row
// after it has written the earlier ones. The statement is therefore refused once that could make a
// difference to a function or a user variable of the query.
func (w *writer) eachSelected(query []byte, rows *rowSet, f func([]datum) error) error {
	tokens := parse.Lexemes(query, w.back.Mode)
	writes, values := map[string]int{}, map[string]string{}
	for _, function := range w.op.Functions {
		isName := func(t parse.Lexeme) bool { return strings.EqualFold(t.Name, function.Def.Name) }
		if !slices.ContainsFunc(tokens, isName) && len(w.op.Views) == 0 {
			continue
		}
		readsTarget := slices.Contains(function.Reads, w.target.Database.Name+"."+w.def.Name)
		if rows.count() > 1 && readsTarget && !w.leavesFunctionsAlone() {
			return refuse("function " + function.Def.Name + " in the selection of rows for a table that it reads")
		}
		for _, table := range function.Reads {
			writes[table] = w.writes[table]
		}
	}
	variables, err := w.variablesOfSelection(query, rows)
	if err != nil {
		return err
	}
	for _, name := range variables {
		if !strings.HasPrefix(name, hiddenPrefix) {
			values[name] = w.vars.User()[name]
		}
	}
	return rows.each(func(row []datum) error {
		for table, count := range writes {
			if w.writes[table] != count {
				return refuse("a function in the selection of rows, if it reads a table that their triggers write")
			}
		}
		for name, literal := range values {
			if w.vars.User()[name] != literal {
				return refuse("variable @" + name + " in the selection of rows, if writing those rows changes it")
			}
		}
		return f(row)
	})
}

// variablesOfSelection returns the user variables that a query and its functions use. It refuses
// the write if a trigger should see what the query has assigned for its row, because the query has
// evaluated all rows by then.
func (w *writer) variablesOfSelection(query []byte, rows *rowSet) ([]string, error) {
	if rows.count() < 2 {
		return nil, nil
	}
	tree, err := w.parseQuery(query)
	if err != nil {
		return nil, err
	}
	env := w.st.Plan.Env.Props()
	selection := props.Statement{Src: query, Tree: tree, Class: plan.Read}
	effects := env.EffectsOf(selection, props.UsesOf(tree, w.back.Mode))
	if effects == nil {
		return nil, nil
	}
	assignments := &props.Effects{Assigned: effects.Assigned}
	for _, t := range w.triggers {
		body := props.Statement{Src: []byte(t.Body), Class: plan.Other, Database: w.target.Database.Name}
		if assignments.SharesVariable(env.EffectsOf(body, 0)) {
			return nil, refuse("a variable that the selection of rows assigns, if their triggers use it")
		}
	}
	return effects.Variables, nil
}

// leavesFunctionsAlone reports whether the write is known to change no column that its functions
// read.
func (w *writer) leavesFunctionsAlone() bool {
	hasOtherWrites := len(w.triggers) > 0 || len(w.op.Views) > 0
	return !hasOtherWrites && w.st.Plan.Env.Props().CanEvaluateFirst(w.sql.Tree, w.sql.Text)
}
