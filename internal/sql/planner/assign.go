package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// assignmentPlanner divides the expressions of one target between Modify.Select and the row's own
// shard. The shard keeps all that it can compute, so that its conversions and warnings are the
// usual ones.
type assignmentPlanner struct {
	*modifier
	target   *dmlTarget
	out      *plan.ModifyTarget
	assigned []*semantics.Column // by the assignments so far
	// known has the literals that assigned columns are certain to contain.
	known map[*semantics.Column]parse.Expr
}

// planAssignments writes the SET and RETURNING lists that the shards run.
func (p *assignmentPlanner) planAssignments() {
	p.known = map[*semantics.Column]parse.Expr{}
	var set []*plan.Text
	for _, a := range p.target.set {
		set = append(set, plan.Wrap(value.Ident(a.column.Name)+" = ", p.shardExpr(a.value, a.column), ""))
		p.assigned = append(p.assigned, a.column)
		// After SET a = 1, Select can compute a subquery that reads a, by using the literal.
		delete(p.known, a.column)
		if storesUnchanged(a.column.Type, a.value) && p.sequential() {
			p.known[a.column] = a.value
		}
	}
	// RETURNING comes last, so it sees all assignments.
	var returning []*plan.Text
	for _, o := range p.Root.Outputs {
		item := plan.FixedText("NULL")
		// The shard evaluates the item with the client's name for it.
		if o.Expr != nil {
			item = p.shardExpr(o.Expr, nil)
			p.b.guard(o.Item.Span) // the name of a + 1 contains its literal
		} else if c := baseColumn(o.Column); c != nil && c.Source == p.target.Source { // from *
			item = plan.FixedText(value.Ident(c.Name))
		} else {
			p.refuse("RETURNING * of a view with computed columns")
		}
		returning = append(returning, plan.Wrap("", item, " AS "+value.Ident(o.Name)))
	}
	p.out.Set = plan.JoinTexts(set, ", ")
	p.out.Returning = plan.JoinTexts(returning, ", ")
}

// storesUnchanged reports whether e is an integer literal that a column of type t stores and prints
// as it is.
func storesUnchanged(t *catalog.Type, e parse.Expr) bool {
	lit, ok := e.(*parse.Literal)
	if !ok || lit.Kind != parse.LitInt {
		return false
	}
	inRange := lit.End-lit.Start < semantics.Classify(t).Digits-1 // a larger number may be clamped
	return strings.HasSuffix(t.Base, "int") && !t.Zerofill && inRange
}

// refuse records the first construct that neither Select nor the shard can evaluate.
func (p *assignmentPlanner) refuse(what string) {
	p.err = cmp.Or[error](p.err, errcode.New(errcode.Unsupported, "across shards, "+what, "split the statement"))
}

// sequential reports whether an assignment sees the results of the earlier ones. A server that
// joins tables updates only the first in place, and only if it does not read that table again.
func (p *assignmentPlanner) sequential() bool {
	for s := p.target.Source; s != nil; s = s.Block.View {
		// For any later table, the server first computes all new values from the old rows.
		if s != s.Block.Sources[0] {
			return false
		}
	}
	readAgain := slices.ContainsFunc(p.Sources, func(other *semantics.Source) bool {
		if other == p.target.Source || other.Def != p.target.Def {
			return false
		}
		// Only MariaDB allows a subquery to read the target.
		inSubquery := p.b.env.Mode.MariaDB && other.Block.Parent != nil
		return other.Block == p.target.Block || inSubquery
	})
	return !readAgain && !p.hasOtherAlias(p.target)
}

// placement describes where an expression can be evaluated. If it needs both places, its parts are
// placed separately.
type placement struct {
	needsSelect bool // it has a part that only Select can compute
	needsShard  bool // it depends on the progress of the update
}

func (p *assignmentPlanner) placementOf(e parse.Node) (place placement) {
	copied := hasCopies(p.target.Source)
	p.b.walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query: // it may read other shards
			place.needsSelect = true
		case *parse.ColumnRef:
			p.placeColumn(p.ColumnOf(x), &place)
		case *parse.Default: // the shard has the definition of the column
			place.needsShard = true
		case *parse.Variable:
			if !x.System && !p.changesState() { // it is the same for every row and server
				break
			}
			if copied || x.System { // no copy and no replay may read its own
				place.needsSelect = true
			} else { // an earlier row or a trigger may have assigned it
				place.needsShard = true
			}
		case *parse.FuncCall:
			switch {
			case x.Name == "LAST_INSERT_ID" && len(x.Args) > 0: // the write's response reports it
				place.needsShard = true
			case p.EffectOfCall(x) == logical.Pure:
			case copied || p.b.env.Replayable || !props.IsStored(x, p.b.env.Mode):
				// As a constant, UUID() is the same in a replay and on every copy. A stored
				// function otherwise stays on the shard, whose rows it may read.
				place.needsSelect = true
			}
		}
		return true
	})
	return place
}

// placeColumn adds the needs of one column, which may be nil, to place.
func (p *assignmentPlanner) placeColumn(named *semantics.Column, place *placement) {
	c := baseColumn(named)
	switch {
	case c == nil || c.Source != p.target.Source:
		// The shard's statement names only the target, and has no computed columns of views.
		place.needsSelect = true
		if p.sequential() && p.readsAssigned(named) {
			place.needsShard = true
		}
	case p.changesUnderOtherAlias(c):
		// A server computes all values from the old rows, but the shard may already have the new
		// one.
		place.needsSelect = true
	case !slices.Contains(p.assigned, c) || p.known[c] != nil:
		// Both places know the value.
	case p.sequential(): // only the shard has the new value
		place.needsShard = true
	default: // the statement must see the old value, but the shard's single-table UPDATE would not
		place.needsSelect = true
	}
}

// changesUnderOtherAlias reports whether another target can change c, a column of the target.
func (p *assignmentPlanner) changesUnderOtherAlias(c *semantics.Column) bool {
	p.Meter.Scan(len(p.targets))
	return slices.ContainsFunc(p.targets, func(other *dmlTarget) bool {
		if other == p.target || other.Def != p.target.Def {
			return false
		}
		p.Meter.Scan(len(other.set))
		isAssigned := slices.ContainsFunc(other.set, func(a assignment) bool { return a.column.Def == c.Def })
		return isAssigned || other.changes(c.Name)
	})
}

// shardExpr returns e as the row's shard evaluates it. The largest parts that Select must compute,
// and that a constant can replace, become placeholders. column receives the value, and may be nil.
func (p *assignmentPlanner) shardExpr(e parse.Expr, column *semantics.Column) *plan.Text {
	ed := p.b.uncommented()
	var target *catalog.Type
	if column != nil {
		target = column.Type
	}
	if column != nil && p.placementOf(e).needsSelect && p.mixesTypes(e, p.columnType) {
		p.refuse("arithmetic on a date, a time or a binary string, or a choice or NULLIF between unrelated types")
	}
	uses := p.operandUses(e, target, p.isNumber, p.columnType)
	p.b.walk(e, func(n parse.Node) bool {
		place := p.placementOf(n)
		selectWhole := place.needsSelect && !place.needsShard
		switch x := n.(type) {
		case parse.Query:
			// The walk gets here only if the enclosing expression could not be selected.
			p.refuse("a subquery that uses a column or variable that the same SET assigns")
			return false
		case *parse.Tuple, *parse.Interval, *parse.Collate, *parse.RawExpr, *parse.Paren:
			// No select item can carry these, so only their parts are selected.
			return true
		case *parse.Subquery:
			// ANY (...) and a subquery with several columns are no values either.
			isScalar := x.Kind == "" && len(p.Queries[x.Query].Outputs) < 2
			selectWhole = selectWhole && (isScalar || x.Kind == "EXISTS")
		}
		part, isExpr := n.(parse.Expr)
		if !isExpr || !selectWhole {
			p.keep(ed, n, column)
			return true
		}
		isWhole := part == semantics.Unparen(e)
		switch {
		case p.staysOnShard(part, uses[part], isWhole && column == nil):
			return true
		case isWhole:
			ed.substitute(part.Range(), p.selectAssigned(part, column))
		default:
			ed.substitute(part.Range(), p.selectOperand(part, uses[part], e, column))
		}
		return false
	})
	return ed.compile(e.Range())
}

// staysOnShard reports whether the shard must compute e from selected operands, because no constant
// could stand for the result. isReturned is true for a whole item of RETURNING.
func (p *assignmentPlanner) staysOnShard(e parse.Expr, use operandUse, isReturned bool) bool {
	switch x := e.(type) {
	case *parse.Binary:
		// The text of a / 3 lacks digits that the server would store. Select a instead.
		if slices.Contains([]string{"+", "-", "*", "/"}, x.Op) && isInexact(p.Unit, x) {
			return true
		}
		if rows, ok := x.Right.(*parse.Subquery); ok && rows.Kind != "" {
			return false
		}
	case *parse.InExpr:
		if x.Query != nil {
			return false
		}
	case *parse.Unary, *parse.FuncCall, *parse.CaseExpr, *parse.Between, *parse.IsExpr:
	default:
		return false
	}
	// Select would evaluate all operands, also those that a server skips.
	if p.EffectOf(p.Unit, e) != logical.Pure || isReturned {
		return false
	}
	return use.kind == anyUse || use.kind == copiedUse && computesFraction(p.Unit, e)
}

// selectAssigned returns the placeholder for the whole value of a column, which may be nil.
func (p *assignmentPlanner) selectAssigned(e parse.Expr, column *semantics.Column) *plan.Text {
	if column == nil {
		return p.selectValue(e, valueNeeds{precise: isFloat(p.ColumnOf(e))})
	}
	unit, result := resultOf(p.Unit, e)
	usedAsNumber, padded := storesNumbers(column.Type), false
	// A server stores the label of an ENUM or SET that IF returns, but would multiply its number.
	storesLabel := !isMember(unit.ColumnOf(result)) && mayReturn(unit, result, isMember)
	if !usedAsNumber {
		class, isRounded := unit.TypeOf(result).Class, p.isRounded(e)
		// Even a string column gets all digits of a FLOAT, and those that 1 / 3 hides.
		usedAsNumber = class == semantics.Inexact
		padded = class == semantics.Quotient && len(chosenOperands(result)) == 0 && !isRounded
		if !padded && !isRounded && computesFraction(unit, result) {
			p.refuse("storing a fraction that a subquery or view computes in a string column without CAST")
		}
		// It depends on the plan of the join whether a server stores the bytes or the digits.
		if mayReturn(unit, result, isBit) {
			p.refuse("storing a BIT in a string column without CAST")
		}
		// MariaDB prints a negated zero DOUBLE as -0, but its temporary tables drop the sign.
		negation, isUnary := result.(*parse.Unary)
		negatesString := isUnary && negation.Op == "-" && !unit.TypeOf(negation.Expr).Numeric()
		if negatesString && p.b.env.Mode.MariaDB {
			p.refuse("storing the negation of a string in a string column without CAST")
		}
	}
	hidesDigits := usedAsNumber && !storesLabel && p.hidesDigits(e)
	needs := valueNeeds{
		precise: padded || hidesDigits, padded: padded, double: true,
		number: storesNumbers(column.Type), instant: p.mayCopyInstant(e, column),
		use: p.valueUse(e, operandUse{}, e, p.columnType(e), column.Type),
	}
	return p.asAssigned(p.selectValue(e, needs), e, column.Type)
}

// selectOperand returns the placeholder for a part of the value that is assigned to a column, which
// may be nil.
func (p *assignmentPlanner) selectOperand(
	e parse.Expr, use operandUse, assigned parse.Expr, column *semantics.Column,
) *plan.Text {
	named := p.ColumnOf(e)
	usedAsNumber := use.takesNumber()
	if isMember(named) {
		usedAsNumber = p.numericOperands(assigned)[e]
		if !usedAsNumber && !p.textOperands(assigned, p.mayBeNumber)[e] || p.isSearchedSet(e, assigned) {
			p.refuse("this use of another table's ENUM or SET beside a column that the same SET assigns")
		}
	}
	var target *catalog.Type
	if column != nil {
		target = column.Type
	}
	context := p.valueUse(e, use, assigned, p.columnType(e), target)
	isColumn := named != nil && named.Type != nil
	switch {
	case isMember(named) && usedAsNumber:
	case usedAsNumber && p.ranksMembers(e):
		p.refuse("computing with GREATEST or LEAST of an ENUM or SET")
	case isColumn && p.needsColumn(named.Type, use, p.columnType), !isColumn && !p.hasConstant(e, use):
		p.refuse("an expression that depends on the format or collation of another table's value")
	case isColumn && !usedAsNumber && keepsTypeAsOperand(named.Type, use):
		return p.selectColumn(e, named.Type, context)
	}
	selected := p.selectValue(e, valueNeeds{
		precise: usedAsNumber && p.hidesDigits(e), double: usedAsNumber, number: usedAsNumber,
		instant: p.mayCopyInstant(e, column), use: context,
	})
	if use.kind == anyUse && isPredicate(e) { // JSON functions tell TRUE from 1
		return plan.Wrap("(", selected, " <> 0)")
	}
	return selected
}

// ranksMembers reports whether e has GREATEST or LEAST of an ENUM or SET. That can return a label
// if it is asked for a string, and another member's number otherwise.
func (p *assignmentPlanner) ranksMembers(e parse.Expr) bool {
	return dependsOn(p.Unit, e, func(u *semantics.Unit, n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		mayBeMember := func(arg parse.Expr) bool { return mayReturn(u, arg, isMember) }
		return ok && readerOfFunction[call.Name] == plan.ReadToRank && slices.ContainsFunc(call.Args, mayBeMember)
	})
}

// hidesDigits reports whether a server may compute with another number than the text of e shows.
func (p *assignmentPlanner) hidesDigits(e parse.Expr) bool {
	unit, result := resultOf(p.Unit, e)
	isRoundedQuotient := p.isRounded(e) && unit.TypeOf(result).Class == semantics.Quotient
	return isInexact(p.Unit, e) && !isRoundedQuotient && !choosesString(unit, result)
}

// isRounded reports whether e is a column of a derived table or view whose rows a server keeps in a
// temporary table. That table has only the digits that the column shows.
func (p *assignmentPlanner) isRounded(e parse.Expr) bool {
	c := p.ColumnOf(e)
	if c == nil || c.Source.Kind != semantics.Derived || c.Source.Query == nil {
		return false
	}
	// MariaDB merges only views into an UPDATE.
	return p.b.env.Mode.MariaDB && !c.Source.IsView() || isMaterialized(c.Source.Query)
}

// isMaterialized reports whether a server cannot merge a derived table into its outer query.
func isMaterialized(query *semantics.Query) bool {
	block := query.Unparen().Block
	return block == nil || block.Grouped() || block.Distinct()
}

// keepsTypeAsOperand reports whether a column needs the constant of exact.AppendOperand, because a
// plain literal would lack its collation or would print other digits. A plain NULL has no digits.
func keepsTypeAsOperand(t *catalog.Type, use operandUse) bool {
	switch t.Kind {
	case value.KindFloat, value.KindDouble, value.KindDecimal, value.KindBytes, value.KindNull:
		return true
	case value.KindDate, value.KindDateTime, value.KindTime:
		return t.Base != "timestamp" // it may need SelectedValue.Instant
	}
	return t.Collation != "" && use.kind == anyUse
}

func isPredicate(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.InExpr:
		return true
	case *parse.Subquery:
		return x.Kind == "EXISTS"
	}
	return comparedOperands(e) != nil
}

// isSearchedSet reports whether FIND_IN_SET searches e. For a SET column, a server returns the
// position in the column's definition or in its text, depending on its plan.
func (p *assignmentPlanner) isSearchedSet(e, assigned parse.Expr) (found bool) {
	p.b.walk(assigned, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && call.Name == "FIND_IN_SET" && len(call.Args) == 2 {
			found = found || semantics.Unparen(call.Args[1]) == e
		}
		return !found
	})
	return found
}

// hasConstant reports whether a constant can stand for e, which is no plain column, in its context.
func (p *assignmentPlanner) hasConstant(e parse.Expr, use operandUse) bool {
	unit, result := resultOf(p.Unit, e)
	if use.setsScale || use.isConverted {
		return false
	}
	if isPredicate(result) {
		return true
	}
	// Servers differ in whether a choice or a subquery passes on the number of an ENUM or SET.
	if use.takesNumber() {
		return !mayReturn(unit, result, isMember)
	}
	// In any other context, the result must not take its format or collation from a column.
	if use.kind == copiedUse && unit.TypeOf(result).Class == semantics.Text {
		return true
	}
	hasNoFormat := true
	parse.Walk(result, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			inner, source := resultOf(unit, ref)
			hasNoFormat = hasNoFormat && hasPlainText(inner, source, use)
		}
		return hasNoFormat
	})
	return hasNoFormat && !isInexact(unit, result)
}

// hasPlainText reports whether a literal with the text of e has all that matters for the use.
func hasPlainText(u *semantics.Unit, e parse.Expr, use operandUse) bool {
	switch u.TypeOf(e).Class {
	case semantics.Exact:
		c := u.ColumnOf(e)
		return c == nil || !c.Type.Zerofill
	case semantics.Temporal:
		return true
	case semantics.Text:
		return use.kind == copiedUse
	}
	return false
}

// asAssigned adapts the literal for e, so that a column of type target converts it as it would e.
// MySQL converts a date or time literal by its meaning. But it stores a column of such a type in a
// YEAR as a number, and a subquery or a choice between such values in any column as a string.
func (p *assignmentPlanner) asAssigned(literal *plan.Text, e parse.Expr, target *catalog.Type) *plan.Text {
	unit, result := resultOf(p.Unit, e)
	mayBeTime := mayReturn(unit, result, func(c *semantics.Column) bool { return hasKind(c, value.KindTime) })
	readsOtherwise := storesNumbers(target) || target.Kind == value.KindTime || mayBeTime
	if p.b.env.Mode.MariaDB || !readsOtherwise {
		return literal
	}
	if unit.TypeOf(result).Numeric() || !p.mayBeTemporal(e) {
		return literal
	}
	switch x := e.(type) {
	case *parse.ColumnRef:
		if target.Kind == value.KindYear {
			return plan.Wrap("(", literal, " + 0)")
		}
	case *parse.Subquery, *parse.CaseExpr:
		return plan.Wrap("COALESCE(", literal, ")")
	case *parse.FuncCall:
		if slices.Contains([]string{"COALESCE", "IF", "IFNULL"}, x.Name) {
			return plan.Wrap("COALESCE(", literal, ")")
		}
	}
	return literal
}

// mayBeTemporal reports whether e is a date or time, or is computed from a column that is one.
func (p *assignmentPlanner) mayBeTemporal(e parse.Expr) (found bool) {
	if class := p.TypeOf(e).Class; class != semantics.Unknown {
		return class == semantics.Temporal
	}
	p.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			found = found || u.TypeOf(ref).Class == semantics.Temporal
		}
		return !found
	})
	return found
}

func isMember(c *semantics.Column) bool { return c != nil && c.Type != nil && c.Type.Values != nil }

func isBit(c *semantics.Column) bool { return hasKind(c, value.KindBit) }

func isFloat(c *semantics.Column) bool { return hasKind(c, value.KindFloat) }

func hasKind(c *semantics.Column, kind value.Kind) bool {
	return c != nil && c.Type != nil && c.Type.Kind == kind
}

// readsAssigned reports whether c is an assigned column, or one that a view computes from one.
func (p *assignmentPlanner) readsAssigned(c *semantics.Column) (found bool) {
	if c == nil || !updatable(c.Source) {
		return slices.Contains(p.assigned, c)
	}
	// With v.total defined as a + b, SET a = 1, c = total must see the new a.
	view := c.Source.Query
	p.b.walk(view.Outputs[slices.Index(c.Source.Columns, c)].Expr, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			found = found || p.readsAssigned(view.ColumnOf(ref))
		}
		return !found
	})
	return found
}

// keep adapts a node that stays in the shard's statement, which names only the target's table.
// column receives the value, and may be nil.
func (p *assignmentPlanner) keep(ed *editor, n parse.Node, column *semantics.Column) {
	copied := hasCopies(p.target.Source)
	switch x := n.(type) {
	case *parse.ColumnRef:
		c := baseColumn(p.ColumnOf(x))
		if c == nil {
			p.refuse("a computed column of a view that uses a column that the same SET assigns")
			return
		}
		// The client's alias and the view's column names do not exist in that statement.
		ed.substitute(x.Span, plan.FixedText(value.Ident(c.Name)))
	case *parse.Default:
		if name := x.Column.Name; name != "" {
			// The parser drops the qualifier of DEFAULT(t.a), so no other table may have the name.
			ambiguous := slices.ContainsFunc(p.Root.Block.Sources, func(s *semantics.Source) bool {
				return s.Def != p.target.Def && s.Column(name) != nil
			})
			column = p.target.Column(name)
			if column == nil || ambiguous {
				p.refuse("DEFAULT() of a column of another table or a view")
				return
			}
			ed.replace(x.Span, "DEFAULT("+value.Ident(column.Name)+")")
		}
		if !copied || column == nil {
			return
		}
		// Each copy would evaluate DEFAULT (UUID()) by itself.
		if column.Def.DefaultIsExpr && p.b.env.Props().VariesByServer(nil, column.Def.Default) {
			p.err = errcode.New(errcode.CopiesDiffer, p.target.Table.String(),
				"the default of "+column.Name+" is nondeterministic")
		}
	case *parse.Binary:
		if x.Op == ":=" && copied { // it would run once for each copy
			p.refuse("assigning a variable from an updated column of a reference table")
		}
	case *parse.FuncCall:
		if x.Name == "LAST_INSERT_ID" || p.EffectOfCall(x) == logical.Pure {
			return
		}
		// Select should compute such a call, but an argument needs the shard.
		if copied || !props.IsStored(x, p.b.env.Mode) {
			p.refuse(x.Name + "() of a column that the same SET assigns")
			return
		}
		// A replay will call it again, so it decides whether the write is safe for replay.
		p.b.keptCalls = append(p.b.keptCalls, x)
	}
}

func storesNumbers(t *catalog.Type) bool {
	return semantics.Classify(t).Numeric() || t.Kind == value.KindBit || t.Kind == value.KindYear
}

// mayCopyInstant reports whether a server may store a TIMESTAMP from e in a column, which may be
// nil, without passing through a local time that is ambiguous.
func (p *assignmentPlanner) mayCopyInstant(e parse.Expr, column *semantics.Column) (found bool) {
	isTimestamp := func(c *semantics.Column) bool { return c != nil && c.Type != nil && c.Type.Base == "timestamp" }
	if !isTimestamp(column) || p.b.env.HasFixedZone() {
		return false
	}
	// Only MariaDB keeps the type through a subquery or a function such as COALESCE.
	if !p.b.env.Mode.MariaDB {
		return isTimestamp(p.ColumnOf(e))
	}
	p.Walk(e, func(u *semantics.Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			found = found || isTimestamp(u.ColumnOf(ref))
		}
		return !found
	})
	if found && p.EffectOf(p.Unit, e) == logical.Serial { // Select would have to evaluate it again
		p.refuse("a TIMESTAMP from an expression that changes something")
	}
	return found
}

// valueNeeds says which fields of a plan.SelectedValue its context needs.
type valueNeeds struct {
	precise, padded, double, number, instant bool
	use                                      plan.ValueUse
}

// selectValue adds e to Select and returns its placeholder.
func (p *assignmentPlanner) selectValue(e parse.Expr, needs valueNeeds) *plan.Text {
	// Select runs before the write, so a column that has been assigned becomes its literal.
	p.b.walk(e, func(n parse.Node) bool {
		ref, ok := n.(*parse.ColumnRef)
		if !ok {
			return true
		}
		c := baseColumn(p.ColumnOf(ref))
		if literal := p.known[c]; literal != nil {
			p.op.Sequential = p.b.env.Mode.MariaDB
			p.b.guard(literal.Range()) // another number may be out of range
			p.ed.substitute(ref.Span, plan.Wrap("CAST(", p.ed.compile(literal.Range()), " AS "+castTarget(c.Type)+")"))
		}
		return true
	})

	if needs.use.Role != plan.RoleReturned && p.mayBeAltered(e) {
		p.refuse("a string function of this FLOAT or DOUBLE, or a JSON function of a string that is not UTF-8")
	}
	if needs.use.Role != plan.RoleReturned && p.b.env.Mode.MariaDB && p.computesWithLongBit(e) {
		p.refuse("arithmetic on a BIT(64) without CAST")
	}
	if needs.use.Role != plan.RoleReturned && !p.b.env.Mode.MariaDB && dependsOn(p.Unit, e, putsTimeIntoDocument) {
		p.refuse(timeInDocument)
	}
	text := plan.Wrap("(", p.ed.compile(e.Range()), ")")
	class := p.TypeOf(e).Class
	var declared *catalog.Type // if e is a plain column
	if c := p.ColumnOf(e); c != nil {
		declared = c.Type
	}
	selected := plan.SelectedValue{At: len(p.items), Padded: needs.padded, AsNumber: needs.number, Use: needs.use}
	isRepeatable := p.EffectOf(p.Unit, e) != logical.Serial // a further item evaluates e again
	// Unlike MySQL, MariaDB also rounds a DOUBLE in a temporary table.
	isRoundedDouble := p.b.env.Mode.MariaDB && p.isRounded(e)
	mayHideDigits := isRepeatable && !isRoundedDouble && mayBeRoundedDouble(p.Unit, e)
	needs.double = needs.double && mayHideDigits
	if needs.double && class == semantics.Inexact {
		needs.precise = false // the value is certain to be no DECIMAL
	}
	switch {
	case declared != nil && (class == semantics.Text || declared.Kind == value.KindJSON):
		// The type is known, so the value can be encoded without loss.
		selected.Type = declared
		p.items = append(p.items, transferText(text, declared))
	case isDocument(p.Unit, e):
		selected.Bytes = -1 // modifier.query sets the position when all items are known
		selected.IsDocument = !p.b.env.Mode.MariaDB
		if p.b.env.Mode.MariaDB {
			text = widened(text)
		}
		p.items = append(p.items, text)
	case needs.precise && class != semantics.Text && isRepeatable:
		// The product shows the hidden digits.
		selected.Precise = selected.At + 1
		p.items = append(p.items, text, plan.Wrap("", text, " * 1.000000000000000000"))
	default:
		if class == semantics.Unknown || class == semantics.Text {
			selected.Bytes = -1
			isString := returnsString(p.Unit, e)
			if isString && dependsOn(p.Unit, e, mayOutgrowType) {
				text = widened(text)
			} else if !isString && p.mayBeCutString(p.Unit, e) {
				p.refuse("this function of the result of REPLACE, or of a modified JSON document")
			}
		}
		p.items = append(p.items, text)
	}
	if needs.double {
		selected.Double = len(p.items)
		p.items = append(p.items, plan.Wrap("", text, " * 1e0"))
	}
	if needs.use.CopiesEnum() {
		selected.Member = len(p.items)
		p.items = append(p.items, transferText(text, needs.use.Column))
	}
	if needs.instant {
		selected.Instant = len(p.items)
		p.items = append(p.items, plan.Substitute(exact.LaterInstant("?"), text))
	}
	p.out.Values = append(p.out.Values, selected)
	return plan.TableText(len(p.out.Values) - 1)
}

// selectColumn adds a column to Select, and returns the placeholder for an operand of its type.
func (p *assignmentPlanner) selectColumn(e parse.Expr, t *catalog.Type, use plan.ValueUse) *plan.Text {
	p.out.Values = append(p.out.Values, plan.SelectedValue{At: len(p.items), Type: t, IsOperand: true, Use: use})
	p.items = append(p.items, transferText(p.ed.compile(e.Range()), t))
	return plan.TableText(len(p.out.Values) - 1)
}
