package stored

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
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
	condition      parse.Expr // of where; may be nil
}

func (s selection) isJoin() bool {
	_, isTable := s.from[0].(*parse.TableRef)
	return len(s.from) > 1 || !isTable
}

// countTablesNamed returns how many of the joined tables have a name or alias.
func (s selection) countTablesNamed(name string) (count int) {
	for _, ref := range tableRefs(s.from) {
		if cmp.Or(ref.Alias.Name, ref.Table.Name.Name) == name {
			count++
		}
	}
	return count
}

// startsWith reports whether the first table of the statement has a name or alias.
func (s selection) startsWith(name string) (isFirst bool) {
	isFound := false
	parse.Walk(s.from[0], func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			isFirst = isFirst || !isFound && strings.EqualFold(cmp.Or(x.Alias.Name, x.Table.Name.Name), name)
			isFound = true
		case *parse.Derived:
			isFound = true
		}
		return !isFound
	})
	return isFirst || !s.isJoin()
}

// change is what an UPDATE or DELETE does to one of its tables.
type change struct {
	*writer
	// values are selected with each row, for columns of the types.
	values []parse.Expr
	types  []*catalog.Type
	apply  func(r *row, values []datum) error
}

// forEachRow selects and locks the rows of all changes with one query. It then applies the changes
// table by table, as a server does.
func (s selection) forEachRow(changes []change) error {
	w := changes[0].writer
	if err := w.checkSafeUpdates(); err != nil {
		return err
	}
	var types []*catalog.Type
	var offsets []int
	for _, c := range changes {
		c.needKey()
		_, needed := c.neededColumns()
		offsets = append(offsets, len(types))
		types = slices.Concat(types, needed, c.types)
	}
	sql, err := s.query(changes)
	if err != nil {
		return err
	}
	raised := len(w.raised)
	restoreCounts := w.keepCounts()
	rows, err := w.read(reading{sql: sql, targets: toTypes(types...), isFlat: true})
	restoreCounts()
	if err != nil {
		return w.inSelection(err)
	}
	defer rows.close()
	for i, c := range changes {
		_, needed := c.neededColumns()
		if err := c.checkSelected(rows, offsets[i], needed); err != nil {
			return err
		}
	}
	_, isDelete := w.sql.Tree.(*parse.DeleteStmt)
	onlyWarns := w.ignores || isDelete && w.mariaDB
	if failure := w.strictError(w.raised[raised:]); failure != nil && !onlyWarns {
		return w.inSelection(failure)
	}
	for i, c := range changes {
		var remaining map[string]int
		if s.isJoin() {
			if remaining, err = c.countJoined(rows, offsets[i]); err != nil {
				return err
			}
		}
		positions, _ := c.neededColumns()
		err := c.eachSelected(sql, rows, func(values []datum) error {
			values = values[offsets[i]:]
			r := c.rowOf(values)
			if s.isJoin() {
				where, err := c.whereKey(r.before)
				if err != nil || remaining[where] == 0 {
					return err
				}
				remaining[where]--
			}
			return c.apply(r, values[len(positions):])
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// countJoined returns how many rows of the table have each key in the result of a join, by
// whereKey. An outer join can lack the row, and any join can repeat it. offset is the position of
// the table's first column.
func (w *writer) countJoined(rows *rowSet, offset int) (map[string]int, error) {
	counts := map[string]int{}
	return counts, rows.each(func(values []datum) error {
		r := w.rowOf(values[offset:])
		where, err := w.whereKey(r.before)
		if _, isCounted := counts[where]; err != nil || isCounted {
			return err
		}
		hasValue := slices.ContainsFunc(w.key, func(column int) bool { return !r.before[column].isNull() })
		if w.isKeyless {
			if counts[where], err = w.countRows(where); err != nil {
				return err
			}
			// The join has returned this row, and an earlier cascade may only have changed it.
			if hasValue && counts[where] == 0 {
				return w.errRowLost()
			}
		} else if hasValue {
			counts[where] = 1
		}
		if !hasValue && counts[where] > 0 { // the NULLs may also be those of an outer join
			return refuse("a join that writes a row of only NULLs in table " + w.def.Name)
		}
		return w.back.TryReserveMemory(len(where))
	})
}

func (w *writer) countRows(where string) (count int, _ error) {
	defer w.session.SetLast(w.session.Last())
	rows, err := w.Runner.store([]byte("SELECT COUNT(*) FROM "+w.table+" WHERE "+where+" LIMIT 1 FOR UPDATE"), 1)
	if err != nil {
		return 0, err
	}
	defer rows.close()
	err = rows.eachRaw(func(fields [][]byte) (err error) {
		count, err = strconv.Atoi(string(fields[0]))
		return err
	})
	return count, err
}

// query returns a SELECT for the needed columns and the values of each change.
func (s selection) query(changes []change) ([]byte, error) {
	var pieces []any
	if s.with != nil {
		pieces = append(pieces, s.with.Span, " ")
	}
	var keys []string
	separator := "SELECT "
	for _, c := range changes {
		if s.countTablesNamed(c.target.Name) > 1 { // qualified omits the database
			return nil, refuse("a write to a table that is joined with one of the same name, without an alias")
		}
		positions, _ := c.neededColumns()
		pieces = append(pieces, separator+c.qualified(positions))
		separator = ", "
		for _, e := range c.values {
			pieces = append(pieces, separator, e.Range())
		}
		if !c.isKeyless {
			keys = append(keys, c.qualified(c.key))
		}
	}
	from := parse.Span{Start: s.from[0].Range().Start, End: s.from[len(s.from)-1].Range().End}
	pieces = append(pieces, " FROM ", from, " ")
	filter, err := s.filter(changes[0].writer)
	if err != nil {
		return nil, err
	}
	pieces = append(append(pieces, filter...), " ", s.orderBy)
	// A server follows an index of its choice, which is most often the primary key.
	if s.orderBy.End == s.orderBy.Start && keys != nil {
		pieces = append(pieces, " ORDER BY "+strings.Join(keys, ", "))
	}
	if s.limit != nil {
		pieces = append(pieces, " ", s.limit.Span)
	}
	w := changes[0].writer
	query, err := w.derive(w.sql, append(pieces, semantics.ExclusiveLockClause(s.from, w.back.Mode))...)
	if err != nil {
		return nil, err
	}
	return w.bind(query, environment{}, true)
}

// filter returns the pieces of the query's WHERE clause; see props.Recheck.
func (s selection) filter(w *writer) ([]any, error) {
	if s.condition == nil || s.isJoin() { // a server runs a write of a join like a query
		return []any{s.where}, nil
	}
	write, err := semantics.Bind(w.sql.Text, w.sql.Tree, w.bindingEnv())
	if err != nil {
		return nil, err
	}
	recheck := props.Recheck{
		Write: write, Target: write.Root.Block.Sources[0], Mode: w.back.Mode,
		Function: func(f *parse.FuncCall) *catalog.Routine {
			if w.env.Props().ChangesState(f) {
				return nil
			}
			database := cmp.Or(f.Schema.Name, w.back.Route.Scope.Database)
			return w.back.Route.Snapshot().Catalog.Database(database).Function(f.Name)
		},
	}
	pieces := []any{"WHERE "}
	err = write.Meter.Run(func() error {
		pieces = append(pieces, recheck.Filter(semantics.Expr{Unit: write.Unit, Node: s.condition})...)
		return nil
	})
	return pieces, err
}

// qualified returns a list of columns as the statement would name them.
func (w *writer) qualified(columns []int) string {
	names := make([]string, len(columns))
	for i, column := range columns {
		names[i] = value.Ident(w.target.Name) + "." + value.Ident(w.def.Columns[column].Name)
	}
	return strings.Join(names, ", ")
}

// writeUnread sends an UPDATE or DELETE as it is, if its text has the key of its only row and all
// values that the triggers use. That spares the selection. isDone is false if that is still needed.
func (w *writer) writeUnread(event string, s selection, set []parse.Assignment) (isDone bool, _ error) {
	needsRowFirst := w.isKeyless || w.returned != nil || w.hasTriggers("BEFORE", event)
	isSimple := !s.isJoin() && !w.ignores && !w.hasEffects()
	// A merged view has an alias, which MariaDB's DELETE does not accept.
	lacksSyntax := w.mariaDB && event == "DELETE" && w.target.Name != w.def.Name
	needsSteps := !isSimple || w.isObserved
	if needsRowFirst || needsSteps || lacksSyntax {
		return false, nil
	}
	r, err := w.rowInText(event, s.condition, set)
	if r == nil {
		return false, err
	}
	raised := len(w.raised)
	ok, _, err := w.step(string(w.sql.Tree.Range().Text(w.sql.Text)))
	if err != nil {
		return false, err
	}
	matched, changed, knowsMatched := updatedRows(ok)
	// The triggers must also fire for a row that stays as it is.
	if event == "UPDATE" && !knowsMatched && changed == 0 {
		w.raised = w.raised[:raised]
		return false, nil
	}
	w.records, w.changed, w.affected = matched, changed, ok.Affected
	if matched == 0 {
		return true, nil
	}
	return true, w.fire("AFTER", event, r)
}

// hasEffects reports whether evaluating the statement's expressions may change something.
func (w *writer) hasEffects() bool {
	const effects = props.CallsStored | props.SetsUserVars | props.SetsLastInsertID | props.UsesLocks |
		props.UsesServerSequence
	return props.UsesOf(w.sql.Tree, w.back.Mode)&effects != 0 || len(w.op.Functions) > 0
}

// rowInText returns the row for writeUnread, or nil. Its NULLs stand for unknown values.
func (w *writer) rowInText(event string, where parse.Expr, set []parse.Assignment) (*row, error) {
	dialect, err := w.vars.Dialect()
	if err != nil || where == nil {
		return nil, err
	}
	storedValue := func(e parse.Expr, column int) datum {
		if d, isKnown := w.known(w.sql, e, environment{}); isKnown {
			if d, ok := unchanged(d, &w.def.Columns[column].Type, dialect); ok {
				return d
			}
		}
		return datum{}
	}
	r := w.newRow()
	parse.Walk(where, func(n parse.Node) bool {
		x, isBinary := n.(*parse.Binary)
		if isBinary && x.Op == "=" && w.isColumn(semantics.Unparen(x.Left)) {
			column := w.def.ColumnIndex(semantics.Unparen(x.Left).(*parse.ColumnRef).Name.Name)
			// Strings can be equal without being identical. A server compares a number with a
			// string as a DOUBLE, which has this many exact digits.
			const exactDigits = 15
			if d := storedValue(x.Right, column); isInteger(&w.def.Columns[column].Type) && d.size() <= exactDigits {
				r.before[column], r.after[column] = d, d
			}
		}
		_, isParen := n.(*parse.Paren)
		return isParen || isBinary && x.Op == "AND"
	})
	for i, column := range w.target.Assigned {
		r.assign(column, storedValue(set[i].Value, column))
	}
	isUnknown := func(v *program.Variable) bool {
		if v.Storage == program.OldRow {
			return r.before[v.Index].isNull()
		}
		return r.after[v.Index].isNull() || w.mayDiffer(r, v.Index, event)
	}
	lacksKey := slices.ContainsFunc(w.key, func(column int) bool { return r.before[column].isNull() })
	lacksValue := slices.ContainsFunc(w.triggers, func(t trigger) bool {
		return slices.ContainsFunc(t.program.Columns, isUnknown)
	})
	if lacksKey || lacksValue {
		return nil, nil
	}
	return r, nil
}
