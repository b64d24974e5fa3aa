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
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// selection has the clauses of an UPDATE or DELETE that choose its rows.
type selection struct {
	with           *parse.With
	from           []parse.TableExpr
	where, orderBy parse.Span
	limit          *parse.Limit
}

func (s selection) isJoin() bool {
	_, isTable := s.from[0].(*parse.TableRef)
	return len(s.from) > 1 || !isTable
}

// forEachRow locks the rows of a selection, and then passes each to f with the values that the
// expressions have for it.
func (w *writer) forEachRow(s selection, list []parse.Expr, to []*catalog.Type, f func(*row, []datum) error) error {
	if w.key == nil {
		_, err := w.whereKey(nil)
		return err
	}
	if err := w.checkSafeUpdates(); err != nil {
		return err
	}
	w.needKey()
	positions, types := w.neededColumns()
	sql, err := w.selectionSQL(s, positions, list)
	if err != nil {
		return err
	}
	raised := len(w.raised)
	restoreCounts := w.keepCounts()
	rows, err := w.read(reading{sql: sql, targets: toTypes(slices.Concat(types, to)...)})
	restoreCounts()
	if err != nil {
		return w.inSelection(err)
	}
	defer rows.close()
	if err := w.checkSelected(rows, types); err != nil {
		return err
	}
	_, isDelete := w.sql.Tree.(*parse.DeleteStmt)
	onlyWarns := w.ignores || isDelete && w.mariaDB
	if failure := w.strictError(w.raised[raised:]); failure != nil && !onlyWarns {
		return w.inSelection(failure)
	}
	seen := map[string]bool{}
	return w.eachSelected(sql, rows, func(values []datum) error {
		r := w.rowOf(values)
		// An outer join can lack the row, and any join can repeat it.
		if s.isJoin() {
			where, err := w.whereKey(r.before)
			if err != nil || r.before[w.key[0]].isNull() || seen[where] {
				return err
			}
			seen[where] = true
			if err := w.back.TryReserveMemory(len(where)); err != nil {
				return err
			}
		}
		return f(r, values[len(positions):])
	})
}

// inSelection marks the error of the query for the rows. A server would have written the rows
// before the failing one, which the query does not show.
func (w *writer) inSelection(err error) error {
	if w.mayFollowRows(err) {
		return &undoneError{err, "an expression in the query that selects the rows of a write"}
	}
	return err
}

func (w *writer) selectionSQL(s selection, columns []int, list []parse.Expr) ([]byte, error) {
	qualified := func(columns []int) string {
		names := make([]string, len(columns))
		for i, column := range columns {
			names[i] = value.Ident(w.op.Target.Name) + "." + value.Ident(w.def.Columns[column].Name)
		}
		return strings.Join(names, ", ")
	}
	var pieces []any
	if s.with != nil {
		pieces = append(pieces, s.with.Span, " ")
	}
	pieces = append(pieces, "SELECT "+qualified(columns))
	for _, e := range list {
		pieces = append(pieces, ", ", e.Range())
	}
	from := parse.Span{Start: s.from[0].Range().Start, End: s.from[len(s.from)-1].Range().End}
	pieces = append(pieces, " FROM ", from, " ", s.where, " ", s.orderBy)
	// A server follows an index of its choice, which is most often the primary key.
	if s.orderBy.End == s.orderBy.Start {
		pieces = append(pieces, " ORDER BY "+qualified(w.key))
	}
	if s.limit != nil {
		pieces = append(pieces, " ", s.limit.Span)
	}
	query, err := w.derive(w.sql, append(pieces, " FOR UPDATE")...)
	if err != nil {
		return nil, err
	}
	return w.bind(query, environment{}, true)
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
		out := w.session.RunStep(w.withoutTriggers(w.sql.Tree.Range().Text(w.sql.Text)))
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

func (w *writer) delete(x *parse.DeleteStmt) error {
	if x.History {
		return refuse("DELETE HISTORY")
	}
	isFirst := true
	s := selection{with: x.With, from: x.From, where: x.WhereSpan, orderBy: x.OrderBySpan, limit: x.Limit}
	return w.forEachRow(s, nil, nil, func(r *row, _ []datum) error {
		// The cascade of an earlier row may have changed or deleted this one.
		if !isFirst && w.hasForeignKeys() {
			where, err := w.whereKey(r.before)
			if err != nil {
				return err
			}
			if r, err = w.lockRow(where); err != nil || r == nil {
				return err
			}
		}
		isFirst = false
		isDeleted, err := w.deleteRow(r)
		if isDeleted {
			w.affected++
		}
		return err
	})
}

// hasForeignKeys reports whether the table is both a parent and a child, so that a cascade can lead
// from it back to it.
func (w *writer) hasForeignKeys() bool {
	db := w.op.Target.Database
	isChild, isParent := len(w.def.ForeignKeys) > 0, len(db.Children(w.def.Name)) > 0
	if t := w.st.Plan.Env.VSchema.Database(db.Name).Table(w.def.Name); t != nil {
		isChild, isParent = isChild || len(t.ForeignKeys) > 0, isParent || len(t.Children) > 0
	}
	return isChild && isParent
}

func (w *writer) deleteRow(r *row) (isDeleted bool, _ error) {
	if err := w.fire("BEFORE", "DELETE", r); err != nil {
		return false, err
	}
	where, err := w.whereKey(r.before)
	if err != nil {
		return false, err
	}
	ok, _, err := w.step("DELETE" + w.ignoreSQL() + " FROM " + w.table + " WHERE " + where)
	if err != nil || ok.Affected == 0 {
		return false, err
	}
	return true, w.fire("AFTER", "DELETE", r)
}

func (w *writer) update(x *parse.UpdateStmt) error {
	if x.From != nil {
		return refuse("UPDATE ... FROM")
	}
	s := selection{with: x.With, from: x.Tables, where: x.WhereSpan, orderBy: x.OrderBySpan, limit: x.Limit}
	if slices.ContainsFunc(x.Set, hasGroupFunction) { // the query for the rows would accept it
		const invalidGroupFunction = 1111
		return raise(invalidGroupFunction, "Invalid use of group function")
	}
	columns := w.op.Target.Assigned
	w.needAssigned(columns)
	count := func(isChanged, isStored bool, err error) error {
		w.records++
		if isChanged {
			w.changed++
		}
		if isChanged || isStored && w.back.Class&pool.FoundRows != 0 {
			w.affected++
		}
		return err
	}
	if !w.dependsOnOrder(x.Set, columns) {
		raised := len(w.raised)
		var list []parse.Expr
		var types []*catalog.Type
		for i, a := range x.Set {
			if _, isKnown := w.known(w.sql, a.Value, environment{}); !isKnown && !isDefault(a.Value) {
				list, types = append(list, a.Value), append(types, &w.def.Columns[columns[i]].Type)
			}
		}
		err := w.forEachRow(s, list, types, func(r *row, selected []datum) error {
			return count(w.updateRow(r, x.Set, columns, func(i int) (datum, error) {
				if at := slices.Index(list, x.Set[i].Value); at >= 0 {
					return selected[at], nil
				}
				d, _ := w.known(w.sql, x.Set[i].Value, environment{})
				return d, nil
			}))
		})
		// If a value has failed for some row, evaluating the rows in turn finds the first error.
		hasFailedEarly := w.records == 0 && list != nil && w.mayFollowRows(err)
		if !hasFailedEarly || s.isJoin() {
			return err
		}
		w.raised = w.raised[:raised]
	}
	if s.isJoin() {
		return refuse("an UPDATE of a join whose values depend on the order of its rows or assignments")
	}
	values, err := w.compileAssignments(x.With, x.Set, columns, nil)
	if err != nil {
		return err
	}
	return w.forEachRow(s, nil, nil, func(r *row, _ []datum) error {
		if w.records > 0 && slices.ContainsFunc(x.Set, w.readsTable) {
			return refuse("an UPDATE of several rows with a subquery on its own table and such assignments")
		}
		return count(w.updateRow(r, x.Set, columns, func(i int) (datum, error) { return values(i, r, nil) }))
	})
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

func (w *writer) readsTable(a parse.Assignment) bool {
	return contains(a.Value, func(n parse.Node) bool {
		ref, ok := n.(*parse.TableRef)
		return ok && strings.EqualFold(ref.Table.Name.Name, w.def.Name)
	})
}

// dependsOnOrder reports whether an assignment may see an earlier one, or what a trigger or
// function has done for an earlier row.
func (w *writer) dependsOnOrder(list []parse.Assignment, columns []int) bool {
	for i, a := range list {
		depends := contains(a.Value, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.ColumnRef:
				column := w.def.ColumnIndex(x.Name.Name)
				isOwn := x.Table.Name.Name == "" || strings.EqualFold(x.Table.Name.Name, w.op.Target.Name)
				return isOwn && slices.Contains(columns[:i], column)
			case *parse.Variable: // one with a value of the gateway's own does not change
				return !x.System && !strings.HasPrefix(x.Name, hiddenPrefix)
			case *parse.FuncCall:
				return props.IsStored(x, w.back.Mode) || x.Name == "LAST_INSERT_ID"
			}
			return false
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
func (w *writer) compileAssignments(
	with *parse.With, list []parse.Assignment, columns []int, insertedColumn func(parse.Node) int,
) (evaluate func(i int, r, inserted *row) (datum, error), err error) {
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
		replace := func(n parse.Node, row string, column int) {
			w.isNeeded[column] = true
			span := parse.Span{Start: n.Range().Start - start, End: n.Range().End - start}
			edits.Replace(span, " "+row+"."+value.Ident(w.def.Columns[column].Name)+" ")
		}
		parse.Walk(a.Value, func(n parse.Node) bool {
			if insertedColumn != nil && insertedColumn(n) >= 0 {
				replace(n, "pelorus_inserted", insertedColumn(n))
				return false
			}
			switch x := n.(type) {
			case *parse.ColumnRef:
				if w.isColumn(x) {
					replace(x, "pelorus_new", w.def.ColumnIndex(x.Name.Name))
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
			storage, ok := map[string]program.Storage{
				"pelorus_new": program.NewRow, "pelorus_inserted": program.OldRow,
			}[name.Table.Name.Name]
			column := w.def.ColumnIndex(name.Name.Name)
			if !ok || column < 0 {
				return nil
			}
			return &program.Variable{Type: &w.def.Columns[column].Type, Storage: storage, Index: column}
		})
	}
	return func(i int, r, inserted *row) (datum, error) {
		defer w.unhide(len(w.hidden))
		s, to := all[i].SQL, []*catalog.Type{&w.def.Columns[columns[i]].Type}
		env := environment{load: func(v *program.Variable) datum {
			if v.Storage == program.OldRow {
				return inserted.after[v.Index]
			}
			return r.after[v.Index]
		}}
		if d, isKnown := w.known(s, s.Expr(), env); isKnown {
			return d, nil
		}
		if all[i].needsRow {
			where, err := w.whereKey(r.before)
			if err != nil {
				return datum{}, err
			}
			from := " FROM " + w.table + " AS " + value.Ident(w.op.Target.Name) + " WHERE " + where + " FOR UPDATE"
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

// namesAny reports whether a subquery has the name of one of the columns, or uses the inserted row.
func (w *writer) namesAny(query parse.Query, columns []int, insertedColumn func(parse.Node) int) bool {
	return contains(query, func(n parse.Node) bool {
		if insertedColumn != nil && insertedColumn(n) >= 0 {
			return true
		}
		name, ok := n.(*parse.ColumnRef)
		mayBeOwn := ok && (name.Table.Name.Name == "" || strings.EqualFold(name.Table.Name.Name, w.op.Target.Name))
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
	if err := w.fireBefore(r); err != nil {
		return false, false, err
	}
	where, err := w.whereKey(r.before)
	if err != nil {
		return false, false, err
	}
	var assignments []string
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
	ok, skippedFor, err := w.step("UPDATE" + w.ignoreSQL() + " " + w.table + " SET " + strings.Join(assignments, ", ") +
		" WHERE " + where)
	if err != nil {
		return false, false, err
	}
	isChanged = changedRows(ok) > 0
	// MariaDB gives no warning for a duplicate key.
	isSilentDuplicate := w.mariaDB && !isChanged && r.differs()
	r.isSkipped = skippedFor != 0 || w.ignores && isSilentDuplicate
	if isUpsert && w.ignores && isSilentDuplicate { // its upsert does give one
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
func (r *row) differs() bool {
	for column, isWritten := range r.isWritten {
		before, after := r.before[column], r.after[column]
		if isWritten && (before.isNull() != after.isNull() || !bytes.Equal(before.data, after.data)) {
			return true
		}
	}
	return false
}

// needAssigned makes the gateway know the columns that it must compare in differs.
func (w *writer) needAssigned(columns []int) {
	for i, column := range columns {
		// No server would see the first of two values for a column, which can fail too.
		isAssignedTwice := slices.Contains(columns[:i], column)
		isCompared := w.ignores && w.mariaDB
		w.isNeeded[column] = w.isNeeded[column] || isCompared || isAssignedTwice
	}
}

// changedRows returns how many rows an UPDATE has changed. A client can ask for the number of rows
// that were found instead, and only the text then has the other one.
func changedRows(ok wire.OK) uint64 {
	var matched, changed uint64
	if n, _ := fmt.Sscanf(ok.Info, updateInfo, &matched, &changed); n != 2 {
		return ok.Affected
	}
	return changed
}
