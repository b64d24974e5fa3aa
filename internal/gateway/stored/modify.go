package stored

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// inSelection marks the error of the query for the rows. A server would have written the rows
// before the failing one, which the query does not show.
func (w *writer) inSelection(err error) error {
	if w.mayFollowRows(err) {
		return &undoneError{err, "an expression in the query that selects the rows of a write"}
	}
	return err
}

// checkSafeUpdates returns the error of sql_safe_updates, which the statements for single rows
// would evade. Only a server knows whether it would use an index, so one runs the statement on
// trial.
func (w *writer) checkSafeUpdates() error {
	dialect, err := w.vars.Dialect()
	if err != nil || !dialect.SafeUpdates {
		return err
	}
	if len(w.op.Functions) > 0 {
		return refuse("a write that calls a function, under sql_safe_updates")
	}
	if w.def.Engine != "InnoDB" { // no rollback would undo the trial
		return refuse("a write to " + w.def.Engine + " table " + w.def.Name + " under sql_safe_updates")
	}
	defer w.session.SetLast(w.session.Last())
	defer w.vars.Checkpoint()()
	undo := errors.New("the trial has passed")
	err = w.session.Atomically(savepointAt(w.atomicDepth+1), func() error {
		out := w.runMasked(w.withoutTriggers(w.sql.Tree.Range().Text(w.sql.Text)))
		if out.Err != nil && (numberOf(out.Err) == errno.UnsafeUpdate || !isAboutRows(out.Err)) {
			return out.Err
		}
		return undo
	}, func() bool { return false })
	if errors.Is(err, undo) && w.back.Tx.Open() {
		return nil
	}
	return err
}

func deleteFrom(writers []*writer, x *parse.DeleteStmt) error {
	if x.History {
		return refuse("DELETE HISTORY")
	}
	if err := checkOrder(x.OrderBy); err != nil {
		return err
	}
	s := selection{with: x.With, from: x.From, where: x.WhereSpan, orderBy: x.OrderBySpan, limit: x.Limit}
	s.condition = x.Where
	if isDone, err := writers[0].writeUnread("DELETE", s, nil); isDone || err != nil {
		return err
	}
	isFirst := true
	var changes []change
	for i, w := range writers {
		isChild, isParent := w.foreignKeyRoles()
		isCascadeTarget := isChild && (isParent || i > 0)
		changes = append(changes, change{writer: w, apply: func(r *row, _ []datum) (err error) {
			// The cascade of an earlier row may have changed or deleted this one.
			if !isFirst && isCascadeTarget {
				if r, err = w.lockAgain(r); err != nil || r == nil {
					return err
				}
			}
			isFirst = false
			isDeleted, err := w.deleteRow(r)
			if isDeleted {
				w.affected++
			}
			return err
		}})
	}
	return s.forEachRow(changes)
}

// checkOrder refuses an integer, such as a view's constant column. In the query for the rows, it
// would be the position of a column.
func checkOrder(items []parse.OrderItem) error {
	for _, item := range items {
		if isPosition(item.Expr) {
			return refuse("a write that is ordered by a constant number")
		}
	}
	return nil
}

// isPosition reports whether ORDER BY takes an expression for the position of a column.
func isPosition(e parse.Expr) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.Unary: // a server's parser drops a plus, and MariaDB's also folds a minus
		return (x.Op == "+" || x.Op == "-") && isPosition(x.Expr)
	case *parse.Literal:
		return x.Kind == parse.LitInt
	}
	return false
}

// readsRowID reports whether a value has the other name of the key, which dependsOnOrder overlooks.
func (w *writer) readsRowID(a parse.Assignment) bool {
	return contains(a.Value, func(n parse.Node) bool {
		name, ok := n.(*parse.ColumnRef)
		return ok && strings.EqualFold(name.Name.Name, constraint.RowID) && !w.isColumn(n)
	})
}

// lockAgain returns a row as it is now, or nil if it is gone.
func (w *writer) lockAgain(r *row) (*row, error) {
	where, err := w.whereKey(r.before)
	if err != nil {
		return nil, err
	}
	now, err := w.lockRow(where)
	if err == nil && now == nil && w.isKeyless { // SET NULL may only have changed it
		err = w.errRowLost()
	}
	return now, err
}

// foreignKeyRoles reports whether a cascade can lead to the table, and from it.
func (w *writer) foreignKeyRoles() (isChild, isParent bool) {
	db := w.target.Database
	isChild, isParent = len(w.def.ForeignKeys) > 0, len(db.Children(w.def.Name)) > 0
	if t := w.st.Plan.Env.VSchema.Database(db.Name).Table(w.def.Name); t != nil {
		isChild, isParent = isChild || len(t.ForeignKeys) > 0, isParent || len(t.Children) > 0
	}
	return isChild, isParent
}

func (w *writer) deleteRow(r *row) (isDeleted bool, _ error) {
	if err := w.fire("BEFORE", "DELETE", r); err != nil {
		return false, err
	}
	where, err := w.whereRow(r.before)
	if err == nil {
		err = w.returnRow(r, "DELETE")
	}
	if err != nil {
		return false, err
	}
	ok, _, err := w.step("DELETE" + w.ignoreSQL() + " FROM " + w.table + where)
	if err == nil && ok.Affected == 0 && !w.ignores {
		return false, w.errRowLost()
	}
	if err != nil {
		return false, err
	}
	if ok.Affected == 0 {
		return false, w.checkPresent(r)
	}
	return true, w.fire("AFTER", "DELETE", r)
}

// checkPresent follows a step that has changed nothing. It fails if the reason is that the step has
// not found its row.
func (w *writer) checkPresent(r *row) error {
	now, err := w.lockAgain(r)
	if err == nil && now == nil {
		return w.errRowLost()
	}
	return err
}

func update(writers []*writer, x *parse.UpdateStmt) error {
	if x.From != nil {
		return refuse("UPDATE ... FROM")
	}
	if err := checkOrder(x.OrderBy); err != nil {
		return err
	}
	if slices.ContainsFunc(x.Set[1:], writers[0].readsRowID) {
		return refuse("_rowid in an assignment that follows another")
	}
	s := selection{with: x.With, from: x.Tables, where: x.WhereSpan, orderBy: x.OrderBySpan, limit: x.Limit}
	s.condition = x.Where
	if slices.ContainsFunc(x.Set, hasGroupFunction) { // the query for the rows would accept it
		const invalidGroupFunction = 1111
		return raise(invalidGroupFunction, "Invalid use of group function")
	}
	if isDone, err := writers[0].writeUnread("UPDATE", s, x.Set); isDone || err != nil {
		return err
	}
	changes := make([]change, len(writers))
	for i, w := range writers {
		var err error
		if changes[i], err = w.updateChange(x, s, false); err != nil {
			return err
		}
	}
	w := writers[0]
	raised := len(w.raised)
	err := s.forEachRow(changes)
	// If a value has failed for some row, evaluating the rows in turn finds the first error.
	hasFailedEarly := w.records == 0 && changes[0].values != nil && w.mayFollowRows(err)
	if !hasFailedEarly || s.isJoin() {
		return err
	}
	w.raised = w.raised[:raised]
	if changes[0], err = w.updateChange(x, s, true); err != nil {
		return err
	}
	return s.forEachRow(changes)
}

// updateChange returns what an UPDATE does to the writer's table. If inTurn is true, it never
// selects the values together with the rows.
func (w *writer) updateChange(x *parse.UpdateStmt, s selection, inTurn bool) (change, error) {
	var own, others []parse.Assignment
	var columns []int
	for i, column := range w.target.Assigned {
		if column < 0 {
			others = append(others, x.Set[i])
		} else {
			own, columns = append(own, x.Set[i]), append(columns, column)
		}
	}
	w.followsJoin, w.frozenTimes = !s.startsWith(w.target.Name), nil
	w.needAssigned(columns)
	c := change{writer: w}
	// On a server, the order of the join decides whether another table gets the old value.
	isReadByOthers := slices.ContainsFunc(others, func(a parse.Assignment) bool {
		return w.namesAny(a.Value, columns, nil)
	})
	if !inTurn && !isReadByOthers && !w.dependsOnOrder(own, columns, s.isJoin()) {
		for i, a := range own {
			if _, isKnown := w.known(w.sql, a.Value, environment{}); !isKnown && !isDefault(a.Value) {
				c.values, c.types = append(c.values, a.Value), append(c.types, &w.def.Columns[columns[i]].Type)
			}
		}
		c.apply = func(r *row, selected []datum) error {
			if err := w.checkNoCascade(r); err != nil {
				return err
			}
			return w.countUpdate(w.updateRow(r, own, columns, func(i int) (datum, error) {
				if at := slices.Index(c.values, own[i].Value); at >= 0 {
					return selected[at], nil
				}
				d, _ := w.known(w.sql, own[i].Value, environment{})
				return d, nil
			}))
		}
		return c, nil
	}
	if s.isJoin() {
		return c, refuse("an UPDATE of a join whose values depend on the order of its rows or assignments")
	}
	values, err := w.compileAssignments(x.With, own, columns, nil)
	c.apply = func(r *row, _ []datum) error {
		readsTable := func(a parse.Assignment) bool { return w.readsTable(a.Value) }
		if w.records > 0 && slices.ContainsFunc(own, readsTable) {
			return refuse("an UPDATE of several rows with a subquery on its own table and such assignments")
		}
		return w.countUpdate(w.updateRow(r, own, columns, func(i int) (datum, error) { return values(i, r, nil) }))
	}
	return c, err
}

// checkNoCascade refuses a row that the update of an earlier target has changed meanwhile.
func (w *writer) checkNoCascade(r *row) error {
	if isChild, _ := w.foreignKeyRoles(); !isChild || w.target == w.op.Targets[0] {
		return nil
	}
	now, err := w.lockAgain(r)
	if err == nil && (now == nil || !slices.EqualFunc(now.before, r.before, datum.hasSameBytes)) {
		return refuse("an UPDATE of several tables whose foreign keys cascade into table " + w.def.Name)
	}
	return err
}

// countUpdate adds the results of updateRow to the totals.
func (w *writer) countUpdate(isChanged, isStored bool, err error) error {
	w.records++
	if isChanged {
		w.changed++
	}
	if isChanged || isStored && w.back.Class&pool.FoundRows != 0 {
		w.affected++
	}
	return err
}

// hasGroupFunction reports whether a value calls an aggregate or window function outside its
// subqueries.
func hasGroupFunction(a parse.Assignment) (found bool) {
	parse.Walk(a.Value, func(n parse.Node) bool {
		call, isCall := n.(*parse.FuncCall)
		isOverRows := isCall && (call.Over != nil || semantics.IsAggregate(call))
		found = found || isOverRows
		_, isQuery := n.(parse.Query)
		return !isQuery
	})
	return found
}

func isDefault(e parse.Expr) bool {
	x, ok := e.(*parse.Default)
	return ok && x.Column.Name == ""
}

func (w *writer) readsTable(e parse.Expr) bool {
	return contains(e, func(n parse.Node) bool {
		ref, ok := n.(*parse.TableRef)
		return ok && strings.EqualFold(ref.Table.Name.Name, w.def.Name)
	})
}

// dependsOnOrder reports whether an assignment may see an earlier one, or what a trigger or
// function has done for an earlier row. The values of a join cannot be evaluated row by row, so its
// variables and functions are left to eachSelected, which refuses them once their results change.
func (w *writer) dependsOnOrder(list []parse.Assignment, columns []int, isJoin bool) bool {
	for i, a := range list {
		depends := contains(a.Value, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.ColumnRef:
				column := w.def.ColumnIndex(x.Name.Name)
				isOwn := x.Table.Name.Name == "" || strings.EqualFold(x.Table.Name.Name, w.target.Name)
				return isOwn && slices.Contains(columns[:i], column)
			case *parse.Variable: // one with a value of the gateway's own does not change
				return !isJoin && !x.System && !strings.HasPrefix(x.Name, hiddenPrefix)
			case *parse.FuncCall:
				if props.IsStored(x, w.back.Mode) {
					return !isJoin || w.env.Props().ChangesState(x)
				}
				return x.Name == "LAST_INSERT_ID"
			}
			return isAssignment(n)
		})
		if depends {
			return true
		}
	}
	return false
}

// compileAssignments returns a function that evaluates assignment i for a row, in which the earlier
// assignments have been made. For ON DUPLICATE KEY UPDATE, inserted is the row that was refused,
// and insertedColumn returns the position of the column of that row which a node denotes, or -1.
// Positions after the table's columns mean its selected values, which have the further types.
func (w *writer) compileAssignments(
	with *parse.With, list []parse.Assignment, columns []int, insertedColumn func(parse.Node) int,
	further ...*catalog.Type,
) (evaluate func(i int, r, inserted *row) (datum, error), err error) {
	variables := map[string]*program.Variable{}
	type compiled struct {
		*program.SQL
		// needsRow is true if a subquery may name a column of the row, which it then reads from the
		// table.
		needsRow bool
	}
	all := make([]compiled, len(list))
	for i, a := range list {
		if isDefault(a.Value) {
			continue
		}
		// The nodes become names, which the lookup below turns into variables.
		var edits parse.Edits
		start := a.Value.Range().Start
		replace := func(n parse.Node, storage program.Storage, column int) {
			v := &program.Variable{Storage: storage, Index: column}
			if column < len(w.def.Columns) {
				w.isNeeded[column] = true
				v.Type = &w.def.Columns[column].Type
			} else {
				v.Type = further[column-len(w.def.Columns)]
			}
			name := fmt.Sprint("pelorus_value", len(variables))
			variables[name] = v
			edits.Replace(parse.Span{Start: n.Range().Start - start, End: n.Range().End - start}, " "+name+" ")
		}
		parse.Walk(a.Value, func(n parse.Node) bool {
			if insertedColumn != nil && insertedColumn(n) >= 0 {
				replace(n, program.OldRow, insertedColumn(n))
				return false
			}
			switch x := n.(type) {
			case *parse.ColumnRef:
				if w.isColumn(x) {
					replace(x, program.NewRow, w.def.ColumnIndex(x.Name.Name))
				}
			case *parse.Default:
				all[i].needsRow = true
			case parse.Query:
				all[i].needsRow = true
				if w.namesAny(x, columns[:i], insertedColumn) {
					err = refuse("a subquery that may use a value which the statement has just assigned or inserted")
				}
				return false
			}
			return true
		})
		text := append([]byte("SELECT "), edits.Apply(nil, a.Value.Range().Text(w.sql.Text))...)
		if with != nil {
			text = slices.Concat(with.Text(w.sql.Text), []byte(" "), text)
		}
		tree, parseErr := w.parseQuery(text)
		if err != nil || parseErr != nil {
			return nil, cmp.Or(err, parseErr)
		}
		all[i].SQL = program.NewSQL(text, tree, func(name *parse.ColumnRef) *program.Variable {
			return variables[name.Name.Name]
		})
	}
	return func(i int, r, inserted *row) (datum, error) {
		defer w.unhide(len(w.hidden))
		s, to := all[i].SQL, []*catalog.Type{&w.def.Columns[columns[i]].Type}
		env := environment{load: func(v *program.Variable) datum {
			if v.Index >= len(w.def.Columns) {
				return inserted.selected[v.Index-len(w.def.Columns)]
			}
			if v.Storage == program.OldRow {
				return inserted.after[v.Index]
			}
			return r.after[v.Index]
		}}
		if d, isKnown := w.known(s, s.Expr(), env); isKnown {
			return d, nil
		}
		if all[i].needsRow {
			where, err := w.whereRow(r.before)
			if err != nil {
				return datum{}, err
			}
			from := " FROM " + w.table + " AS " + value.Ident(w.target.Name) + where + " FOR UPDATE"
			if s, err = w.derive(s, parse.Span{End: len(s.Text)}, from); err != nil {
				return datum{}, err
			}
		}
		values, err := w.readRow(s, env, to, w.ignores)
		if err != nil {
			return datum{}, err
		}
		return values[0], nil
	}, nil
}

// namesAny reports whether a node contains the name of one of the columns, or the inserted row.
func (w *writer) namesAny(root parse.Node, columns []int, insertedColumn func(parse.Node) int) bool {
	return contains(root, func(n parse.Node) bool {
		if insertedColumn != nil && insertedColumn(n) >= 0 {
			return true
		}
		name, ok := n.(*parse.ColumnRef)
		mayBeOwn := ok && (name.Table.Name.Name == "" || strings.EqualFold(name.Table.Name.Name, w.target.Name))
		return mayBeOwn && slices.Contains(columns, w.def.ColumnIndex(name.Name.Name))
	})
}

// updateRow makes the assignments in a locked row, and fires the triggers. valueOf evaluates one
// assignment. isStored is false if IGNORE has skipped the row.
func (w *writer) updateRow(
	r *row, list []parse.Assignment, columns []int, valueOf func(int) (datum, error),
) (isChanged, isStored bool, err error) {
	dialect, err := w.vars.Dialect()
	if err != nil {
		return false, false, err
	}
	// In this mode of MariaDB, no assignment sees the earlier ones.
	r.event = "UPDATE"
	assigned := r
	if dialect.HasMode("SIMULTANEOUS_ASSIGNMENT") {
		assigned = new(*r)
		assigned.after = slices.Clone(r.after)
	}
	for i, column := range columns {
		if isDefault(list[i].Value) {
			err = w.assignDefault(assigned, column)
		} else if d, failure := valueOf(i); failure != nil {
			err = w.firstError(assigned, failure)
		} else {
			err = w.store(assigned, column, d)
		}
		if err != nil {
			return false, false, err
		}
	}
	r.after = assigned.after
	if err := w.beginUpdateTime(r); err != nil {
		return false, false, err
	}
	if err := w.fireBefore(r); err != nil {
		return false, false, err
	}
	if err := w.finishUpdateTime(r, columns); err != nil {
		return false, false, err
	}
	where, err := w.whereRow(r.before)
	if err != nil {
		return false, false, err
	}
	assignments := w.updateTimeSQL(r)
	for column, isWritten := range r.isWritten {
		if !isWritten {
			continue
		}
		sql, err := w.valueSQL(r.after[column], column, program.Stored)
		if err != nil {
			return false, false, err
		}
		assignments = append(assignments, value.Ident(w.def.Columns[column].Name)+" = "+sql)
	}
	_, isUpsert := w.sql.Tree.(*parse.InsertStmt)
	// MariaDB's upsert fires no AFTER trigger for a row that stays as it is.
	firesOnlyForChange := w.mariaDB && isUpsert
	if assignments == nil && firesOnlyForChange {
		return false, true, nil
	}
	if assignments == nil {
		return false, true, w.fireAfter("UPDATE", r)
	}
	ok, skippedFor, err := w.storeStep(
		"UPDATE"+w.ignoreSQL()+" "+w.table+" SET "+strings.Join(assignments, ", ")+where, r)
	if err != nil {
		return false, false, err
	}
	matched, changed, knowsMatched := updatedRows(ok)
	isLost := knowsMatched && matched == 0
	if isLost && !w.ignores {
		return false, false, w.errRowLost()
	}
	if matched == 0 && skippedFor == 0 {
		if err := w.checkPresent(r); err != nil {
			return false, false, err
		}
	}
	isChanged = changed > 0
	if isChanged && w.mayCountUnchanged() {
		if isChanged, err = w.differs(r); err != nil {
			return false, false, err
		}
		// The response would be the same if MariaDB had skipped the row as a duplicate.
		maySkipSilently := w.mariaDB && w.ignores && !knowsMatched
		if isChanged && maySkipSilently {
			return false, false, refuse("IGNORE with CLIENT_FOUND_ROWS, if only the definer may update the table")
		}
	}
	// MariaDB gives no warning for a duplicate key.
	isSilentDuplicate := false
	if w.mariaDB && w.ignores && !isChanged {
		if isSilentDuplicate, err = w.differs(r); err != nil {
			return false, false, err
		}
	}
	r.isSkipped = skippedFor != 0 || isSilentDuplicate
	if isUpsert && isSilentDuplicate { // its upsert does give one
		w.warn(backend.Warning{Level: "Warning", Code: errno.DuplicateEntry, Text: "Duplicate entry"})
	}
	// MariaDB fires the AFTER triggers of a row that an UPDATE has tried to store, even in vain.
	failsCheck := skippedFor == errno.CheckViolated || skippedFor == errno.MariaDBCheckViolated
	if failsCheck || r.isSkipped && isUpsert {
		return false, false, nil
	}
	if r.isSkipped && !w.mariaDB {
		return false, true, nil
	}
	if firesOnlyForChange && !isChanged {
		return false, true, nil
	}
	return isChanged, true, w.fireAfter("UPDATE", r)
}

// mayCountUnchanged reports whether the response to an UPDATE can count a row as changed that it
// has only found; see updatedRows.
func (w *writer) mayCountUnchanged() bool {
	return w.back.Class&pool.FoundRows != 0 && w.back.ActsAsDefiner()
}

// assignDefault runs the assignment column = DEFAULT.
func (w *writer) assignDefault(r *row, column int) error {
	switch c := &w.def.Columns[column]; {
	case c.Generated != "":
		return nil
	case lacksDefault(c):
		return w.storeMissingDefault(r, column)
	case !w.isNeeded[column]:
		r.assign(column, datum{data: []byte("DEFAULT")})
		return nil
	}
	d, err := w.defaultOf(column)
	if err != nil {
		return err
	}
	return w.store(r, column, d)
}

// differs reports whether an assignment has given a column another value.
func (w *writer) differs(r *row) (bool, error) {
	for column, isWritten := range r.isWritten {
		if !isWritten {
			continue
		}
		pair := []datum{r.before[column], r.after[column]}
		// One string can be in the column's character set, and the other in that of results.
		if isText(&w.def.Columns[column].Type) && pair[0].charset != pair[1].charset {
			for i, d := range pair {
				var err error
				if pair[i], err = w.convert(d, destination{typ: textType(), ignores: true}); err != nil {
					return false, err
				}
			}
		}
		if !pair[0].hasSameBytes(pair[1]) {
			return true, nil
		}
	}
	return false, nil
}

func (d datum) hasSameBytes(other datum) bool {
	return d.isNull() == other.isNull() && bytes.Equal(d.data, other.data)
}

// needAssigned makes the gateway know the columns that it must compare in differs.
func (w *writer) needAssigned(columns []int) {
	for i, column := range columns {
		// No server would see the first of two values for a column, which can fail too.
		isAssignedTwice := slices.Contains(columns[:i], column)
		findsDuplicates := w.ignores && w.mariaDB
		isCompared := findsDuplicates || w.decidesUpdateTime() || w.mayCountUnchanged()
		w.isNeeded[column] = w.isNeeded[column] || isCompared || isAssignedTwice
	}
}

// updatedRows returns how many rows an UPDATE has found and changed. Only the text of its response
// has both numbers, and a step with a definer's rights lacks that.
func updatedRows(ok wire.OK) (matched, changed uint64, knowsMatched bool) {
	if n, _ := fmt.Sscanf(ok.Info, updateInfo, &matched, &changed); n != 2 {
		return ok.Affected, ok.Affected, false
	}
	return matched, changed, true
}
