package keyed

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// change is an UPDATE or a DELETE, or a locking SELECT of stored code.
type change struct {
	event             string
	from              []parse.TableExpr
	set               []parse.Assignment
	items             []parse.SelectItem
	where             parse.Expr
	order             []parse.OrderItem
	hasLimit, ignores bool
}

// key has a value for each column of a unique index.
type key struct {
	columns []*catalog.Column
	values  []parse.Expr
}

// maxKeys limits the combinations of the IN lists of one condition.
const maxKeys = 10_000

func (s *scope) change(c *change) {
	ref, isTable := c.from[0].(*parse.TableRef)
	if len(c.from) != 1 || !isTable {
		s.reject("a join")
		return
	}
	if parse.Lexemes(ref.Extra.Text(s.src), s.mode).Has("FOR") {
		s.reject("a period")
	}
	t, ok := s.target(ref.Table)
	if !ok {
		return
	}
	if c.event == "SELECT" {
		s.noteQueried(t.Table)
		outer := s.queriedAs
		s.queriedAs = cmp.Or(ref.Alias.Name, ref.Table.Name.Name)
		defer func() { s.queriedAs = outer }()
	}
	for _, a := range c.set {
		s.value(a.Value)
		if !props.NamesDefault(a.Value) {
			continue
		}
		s.noteDefaults(t.Table)
		// As with a call of UUID(), stored code may give such a value only to a new row.
		if s.code != nil && s.hasVaryingDefault(t.Table) {
			s.reject("a default with a random value")
		}
	}
	for _, item := range c.order {
		s.value(item.Expr)
	}
	isLocked := s.code == nil && s.stmt.Locked != nil
	var rows *selection
	if isLocked {
		rows = s.lockedRows(t, c)
	} else {
		s.value(c.where)
		rows = s.listedRows(t, c)
	}

	// DELETE IGNORE does not count a row that it skips, but has fired its BEFORE trigger.
	mayHaveFired := c.ignores && c.event == "DELETE" && len(t.Table.Triggers) > 0
	if s.Reason == "" && s.response().Matched == 0 && !mayHaveFired {
		s.HasNoEffect = true
		return
	}
	if c.ignores && c.event == "UPDATE" && len(t.Table.ForeignKeys) > 0 {
		r := s.response()
		writesOnlyChanges := len(t.Table.Triggers) == 0 && !t.Table.Versioned
		if s.Reason == "" && r.Affected == 0 && writesOnlyChanges {
			s.HasNoEffect = true
			return
		}
		if hasChangedAll := r.Affected > 0 && r.Affected == r.Matched; !hasChangedAll {
			s.needGaps(skippedOrphan)
		}
	}
	switch {
	case rows == nil:
	case c.event == "SELECT" && len(s.keysOf(t.Table, c.where)) == 0:
		s.noteUnnamedInputs()
	case c.event == "SELECT":
		s.noteInputs(rows)
	default:
		s.checkChange(rows, c)
	}
	s.followTriggers(t, []string{c.event})
}

// checkChange has a replay compare all that an UPDATE or DELETE has changed.
func (s *scope) checkChange(rows *selection, c *change) {
	t, deletes := rows.Table, c.event == "DELETE"
	// Without a key, the condition has all values, and another client can add an equal row.
	hasAllValues := s.code == nil && len(s.stmt.Locked) > 0 && rowKey(t) == nil
	rows.isLocked = rows.isLocked && !hasAllValues
	hasCount := s.response().Affected > 0
	switch {
	case hasAllValues && hasCount && len(operands(c.where, "OR")) == 1:
		// The count shows whether those values are still there, and saves scans of the table.
	case deletes:
		s.check(rows, Before)
	case rows.isLocked && s.onlyAdds(t, c.set): // this saves a transfer one query
		s.use(rows, Before)
		s.use(rows, outputs)
	default:
		s.check(rows, Before, After)
	}
	s.notePassedValues()
	if c.ignores && s.code != nil { // other rows decide which ones it skips
		s.noteUnnamedInputs()
	}
	mayKeepValues := !deletes && !s.changesEveryRow(t, c.set)
	s.noteFiring(rows, c.event, c.ignores || mayKeepValues)

	h := s.historyOf(rows.Target, s.code != nil)
	// With IGNORE, a trigger can see values that are never stored.
	assigned := s.noteAssignments(h, t, c.set, c.ignores)
	s.noteUpdated(rows.Target, assigned, s.code != nil)
	leavesSelection := namesAny(c.where, assigned)
	if leavesSelection {
		s.use(s.matchingRows(rows.Target, c, assigned...), outputs)
	}
	if h != nil {
		h.deletes = deletes
		h.losesRows = leavesSelection
	}
	s.follow(rows, deletes, assigned)
}

// namesAny reports whether a condition, which may be nil, names any of some columns.
func namesAny(where parse.Expr, columns []string) (found bool) {
	parse.Walk(where, func(n parse.Node) bool {
		if ref, isRef := n.(*parse.ColumnRef); isRef {
			found = found || indexFold(columns, ref.Name.Name) >= 0
		}
		return !found
	})
	return found
}

// skippedOrphan is the construct whose effect depends on a parent that has no row.
const skippedOrphan = "IGNORE in a table with a foreign key"

func assignedNames(set []parse.Assignment) (names []string) {
	for _, a := range set {
		names = append(names, a.Column.Name.Name)
	}
	return names
}

// lockedRows returns the rows of Statement.Locked.
func (s *scope) lockedRows(t Target, c *change) *selection {
	if len(s.stmt.Locked) == 0 || !s.hasRun() {
		return s.matchingRows(t, c)
	}
	return selectionOf(t, string(s.stmt.Locked))
}

// listedRows returns the rows whose keys the condition lists. It rejects any other condition.
func (s *scope) listedRows(t Target, c *change) *selection {
	keys := s.keysOf(t.Table, c.where)
	hasAllRows := s.response().Matched == int64(len(keys))
	switch {
	case len(keys) == 0 && s.code != nil && s.isOrderFree(t.Table, c):
		s.needGaps("a range of " + t.Table.Name)
	case len(keys) == 0:
		s.reject("a condition without a unique key of " + t.Table.Name)
		return nil
	case hasAllRows:
	case len(keys) > 1 && c.hasLimit:
		s.reject("LIMIT")
	case len(keys) > 1 && s.code != nil && !s.isOrderFree(t.Table, c):
		s.reject("a list of keys whose order matters")
	case len(keys) > 1:
		s.needGaps("a list of keys")
	case s.code != nil:
		if !s.isParentOfRow(t.Table, keys[0], c.where) {
			s.needGaps("a key of " + t.Table.Name + " that may have no row")
		}
	case !s.hasRun():
		// The record will omit the statement if it matches no row. With a trigger, a row can be
		// matched and have an effect without counting as affected.
		s.NeedsMatches = c.event == "UPDATE" && (len(t.Table.Triggers) > 0 || t.Table.Versioned)
	default:
		s.needGaps("a key that may have no row")
	}
	if s.code != nil || !s.hasRun() {
		return s.matchingRows(t, c)
	}
	rows := s.newSelection(t)
	rows.isLocked = hasAllRows
	for _, k := range keys {
		terms := make([]term, len(k.columns))
		for i, column := range k.columns {
			terms[i], _ = s.termOf(column, k.values[i]) // keysOf has accepted only known values
		}
		if s.isTooLarge {
			break
		}
		rows.add(filter{terms: terms})
	}
	return rows
}

// uniqueKeys returns the columns of the unique indexes, in the order in which a server checks them.
// A part that is an expression has a nil column.
func uniqueKeys(t *catalog.Table) (keys [][]*catalog.Column) {
	for _, index := range t.Indexes {
		if !index.Unique {
			continue
		}
		columns := make([]*catalog.Column, len(index.Parts))
		for i, part := range index.Parts {
			columns[i] = t.Column(part.Column)
		}
		keys = append(keys, columns)
	}
	return keys
}

// operands returns the operands of the operators op at the top of a condition, which may be nil.
func operands(expr parse.Expr, op string) (list []parse.Expr) {
	// A long chain is nested on its left side.
	for expr != nil {
		x, ok := unparen(expr).(*parse.Binary)
		if !ok || x.Op != op {
			return append(list, unparen(expr))
		}
		list = append(list, operands(x.Right, op)...)
		expr = x.Left
	}
	return list
}

// keysOf returns keys of which each row that satisfies a condition has one, or nil.
func (s *scope) keysOf(t *catalog.Table, where parse.Expr) (keys []key) {
	for _, alternative := range operands(where, "OR") {
		terms := operands(alternative, "AND")
		var found []key
		for _, columns := range uniqueKeys(t) {
			if found = s.keysOfIndex(t, columns, terms); found != nil {
				break
			}
		}
		if found == nil || len(keys)+len(found) > maxKeys {
			return nil
		}
		keys = append(keys, found...)
	}
	return keys
}

// keysOfIndex combines the values that the terms allow for each column of an index.
func (s *scope) keysOfIndex(t *catalog.Table, columns []*catalog.Column, terms []parse.Expr) []key {
	keys := []key{{columns: columns}}
	for _, column := range columns {
		values := s.valuesOf(t, column, terms)
		if len(keys)*len(values) > maxKeys {
			return nil
		}
		var longer []key
		for _, prefix := range keys {
			for _, v := range values {
				longer = append(longer, key{columns: columns, values: append(slices.Clip(prefix.values), v)})
			}
		}
		keys = longer
	}
	return keys
}

// valuesOf returns the constants of the first term of the form c = 1 or c IN (1, 2), or nil.
func (s *scope) valuesOf(t *catalog.Table, c *catalog.Column, terms []parse.Expr) []parse.Expr {
	if c == nil {
		return nil
	}
	// Stored code cannot be rewritten, so it may also have keys with unknown values.
	isUnusable := func(v parse.Expr) bool { return !s.isConstant(t, v) || s.code == nil && s.keyValue(c, v) == "" }
	for _, term := range terms {
		var values []parse.Expr
		switch x := term.(type) {
		case *parse.Binary:
			if x.Op == "=" && s.column(t, x.Left) == c {
				values = []parse.Expr{x.Right}
			} else if x.Op == "=" && s.column(t, x.Right) == c {
				values = []parse.Expr{x.Left}
			}
		case *parse.InExpr:
			if !x.Not && s.column(t, x.Expr) == c {
				values = x.List
			}
		}
		if len(values) > 0 && !slices.ContainsFunc(values, isUnusable) {
			return values
		}
	}
	return nil
}

// isParentOfRow reports whether a trigger's condition selects exactly the parent of its new row,
// which the server has found and locked. An older row proves nothing, because it may be an orphan.
func (s *scope) isParentOfRow(t *catalog.Table, k key, where parse.Expr) bool {
	if !s.code.followsInsert || s.env.SkipsKeyChecks || len(operands(where, "AND")) != len(k.columns) {
		return false
	}
	return slices.ContainsFunc(s.code.table.ForeignKeys, func(fk catalog.ForeignKey) bool {
		isParent := fk.ParentDatabase == "" && s.code.database.Table(fk.ParentTable) == t
		// A NULL in a further column would turn the foreign key off for this row.
		if !isParent || len(fk.Columns) != len(k.columns) {
			return false
		}
		for i, column := range k.columns {
			at := indexFold(fk.ParentColumns, column.Name)
			ref, isRef := unparen(k.values[i]).(*parse.ColumnRef)
			isOfRow := isRef && isRowName(ref.Table.Name.Name)
			if at < 0 || !isOfRow || !strings.EqualFold(ref.Name.Name, fk.Columns[at]) {
				return false
			}
		}
		return true
	})
}

func indexFold(names []string, name string) int {
	return slices.IndexFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}

// onlyAdds reports whether the assignments only add constants to exact numbers outside the
// unique keys, and nothing else changes the row.
func (s *scope) onlyAdds(t *catalog.Table, set []parse.Assignment) bool {
	for _, a := range set {
		c := t.Column(a.Column.Name.Name)
		sum, isBinary := unparen(a.Value).(*parse.Binary)
		if c == nil || !isBinary || slices.Contains(slices.Concat(uniqueKeys(t)...), c) {
			return false
		}
		isExact := c.Kind == value.KindInt || c.Kind == value.KindUint || c.Kind == value.KindDecimal
		addsConstant := (sum.Op == "+" || sum.Op == "-") && s.isConstant(t, sum.Right)
		if !isExact || !addsConstant || s.column(t, sum.Left) != c {
			return false
		}
	}
	return len(t.Triggers) == 0
}
