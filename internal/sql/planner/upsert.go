package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// planUpsert divides the ON DUPLICATE KEY UPDATE clause at its references to the new row, such as
// VALUES(a). If the executor must run the clause as an UPDATE, it puts constants in their place.
func (ins *insertPlanner) planUpsert() (err error) {
	x := ins.stmt
	if len(x.OnDuplicate) == 0 {
		return nil
	}
	// The clause runs on the view's table, under the view's name but without its database.
	if ins.target.IsView() && ins.needsDatabaseToName(ins.target) {
		return refuseNamesakes()
	}
	upsert := &plan.Upsert{Alias: x.RowAlias.Name}
	ins.op.Upsert = upsert
	for _, alias := range x.ColAliases {
		upsert.ColumnAliases = append(upsert.ColumnAliases, alias.Name)
	}

	// A reference reads either the new row or, in INSERT ... SELECT, a table of the query.
	references := map[parse.Span]plan.UpsertPart{}
	for _, set := range x.OnDuplicate {
		numbers, texts := ins.numericOperands(set.Value), ins.textOperands(set.Value, ins.mayBeNumber)
		var target *catalog.Type
		if c := ins.assignedColumn(set); c != nil {
			target = &c.Type
			numbers[semantics.Unparen(set.Value)] = storesNumbers(target)
		}
		uses := ins.operandUses(set.Value, target, ins.isNumber, ins.columnType)
		ins.b.walk(set.Value, func(n parse.Node) bool {
			part := plan.UpsertPart{Inserted: ins.insertedColumn(n), Source: -1, AsNumber: numbers[n], AsText: texts[n]}
			if c := ins.assignedColumn(set); c != nil && n == parse.Node(semantics.Unparen(set.Value)) {
				part.StoredAsYear = c.Kind == value.KindYear && !ins.b.env.Mode.MariaDB
				part.StoredAsTimestamp = c.Base == "timestamp"
			}
			if ref, ok := n.(*parse.ColumnRef); ok && part.Inserted < 0 && err == nil {
				part.Source, err = ins.sourceColumn(ref)
			}
			if part.Inserted >= 0 || part.Source >= 0 {
				if t := ins.columnType(n); t != nil {
					convertsOthers := uses[n].kind == copiedUse && ins.imposesCharset(t, uses)
					part.NeedsColumn = convertsOthers || ins.needsColumn(t, uses[n], ins.columnType)
				}
				part.NeedsColumn = part.NeedsColumn || uses[n].setsScale
				part.Use = ins.valueUse(n, uses[n], set.Value, ins.columnType(n), target)
				part.Use.ShowsFraction = part.Use.Column != nil // a derived table may compute it
				if part.Source >= 0 {
					ins.checkComputed(n, &part)
				}
				references[n.Range()] = part
			}
			if ins.valuesArgument(n) == nil {
				return true
			}
			upsert.ValuesCalls++
			return false // the argument is not a reference by itself
		})
	}
	if err != nil {
		return err
	}

	if ins.mustStage {
		for i, call := range props.UpsertCalls(x) {
			references[call.Range()] = plan.UpsertPart{Inserted: -1, Source: len(ins.extra) + i}
			upsert.Calls = append(upsert.Calls, ins.ed.compile(call.Range()))
		}
	}

	// The parts alternate between plain text and references.
	from := x.OnDuplicate[0].Start
	addText := func(to int) {
		text := ins.ed.compile(parse.Span{Start: from, End: to})
		upsert.Parts = append(upsert.Parts, plan.UpsertPart{Text: text, Inserted: -1, Source: -1})
	}
	byStart := func(a, b parse.Span) int { return a.Start - b.Start }
	for _, span := range slices.SortedFunc(maps.Keys(references), byStart) {
		addText(span.Start)
		part := references[span]
		part.Text = ins.ed.compile(span)
		upsert.Parts = append(upsert.Parts, part)
		from = span.End
	}
	addText(x.OnDupSpan.End)
	upsert.Sources = len(ins.extra)
	ins.classifyAssignments(upsert)
	return nil
}

// imposesCharset reports whether the constant for a column of type t could change another string
// that becomes a part of the result. Its explicit collation converts that string to its own
// character set, which is without loss only from a text to utf8mb4.
func (ins *insertPlanner) imposesCharset(t *catalog.Type, uses map[parse.Node]operandUse) bool {
	if t.Collation == "" {
		return false
	}
	ins.Meter.Scan(len(uses))
	for n, use := range uses {
		other := ins.columnType(n)
		if other == nil || use.kind != copiedUse {
			continue
		}
		hasOtherCharset := other.Collation != "" && other.Charset != t.Charset
		if other.Kind == value.KindBytes || hasOtherCharset && t.Charset != "utf8mb4" {
			return true
		}
	}
	return false
}

// checkComputed marks a part that reads a fraction which a merged derived table or view computes.
// A server would use all its digits, but the staging table has only those that its type shows.
func (ins *insertPlanner) checkComputed(n parse.Node, part *plan.UpsertPart) {
	c := ins.queryColumn(n)
	if c == nil || c.Source.Kind != semantics.Derived {
		return
	}
	if c.Source.Query == nil || isMaterialized(c.Source.Query) {
		return
	}
	query, at := c.Source.Query.Unparen(), slices.Index(c.Source.Columns, c)
	if at >= len(query.Outputs) || query.Outputs[at].Expr == nil {
		return
	}
	unit, result := resultOf(query.Unit, query.Outputs[at].Expr)
	if call, ok := result.(*parse.FuncCall); ok && rounds(call) || unit.ColumnOf(result) != nil {
		return
	}
	part.IsComputed = mayBeRoundedDouble(unit, result)
	part.NeedsColumn = part.NeedsColumn || unit.TypeOf(result).Class == semantics.Quotient
}

// mayBeNumber also knows the columns of the new row.
func (ins *insertPlanner) mayBeNumber(e parse.Expr) bool {
	e = semantics.Unparen(e)
	if at := ins.insertedColumn(e); at >= 0 {
		return storesNumbers(&ins.def.Columns[at].Type)
	}
	return ins.analysis.mayBeNumber(e)
}

// isNumber also knows the columns of the new row and of the query.
func (ins *insertPlanner) isNumber(e parse.Expr) bool {
	if t := ins.columnType(semantics.Unparen(e)); t != nil {
		return storesNumbers(t)
	}
	return ins.analysis.isNumber(e)
}

// columnType also knows the columns of the new row and of the query.
func (ins *insertPlanner) columnType(n parse.Node) *catalog.Type {
	if at := ins.insertedColumn(n); at >= 0 {
		return &ins.def.Columns[at].Type
	}
	if t := ins.analysis.columnType(n); t != nil {
		return t
	}
	if c := ins.queryColumn(n); c != nil {
		return c.Type
	}
	return nil
}

// queryColumn returns the column of the query's tables that a node names, or nil.
func (ins *insertPlanner) queryColumn(n parse.Node) *semantics.Column {
	ref, isName := n.(*parse.ColumnRef)
	if !isName || !ins.op.Select {
		return nil
	}
	if block := ins.Root.Block.Nested[0].Unparen().Block; block != nil {
		for _, s := range block.Sources {
			if c := s.Column(ref.Name.Name); c != nil && ins.mayName(ref, s) {
				return c
			}
		}
	}
	return nil
}

// mayName reports whether the qualifier of a column, if it has one, is that of s.
func (ins *insertPlanner) mayName(ref *parse.ColumnRef, s *semantics.Source) bool {
	database := ref.Table.Schema.Name
	matchesAny := s.Schema == "" && !ins.b.env.Mode.MariaDB // a derived table of MySQL
	isElsewhere := database != "" && database != s.Schema && !matchesAny
	return !isElsewhere && cmp.Or(ref.Table.Name.Name, s.Name) == s.Name
}

// assignedColumn returns the column of an assignment, or nil if the catalog lacks it.
func (ins *insertPlanner) assignedColumn(set parse.Assignment) *catalog.Column {
	return ins.def.Column(ins.tableColumn(set.Column.Name.Name))
}

// valuesArgument returns the column of VALUES(column), or nil for any other node.
func (ins *insertPlanner) valuesArgument(n parse.Node) *parse.ColumnRef {
	f, ok := n.(*parse.FuncCall)
	if !ok || len(f.Args) != 1 {
		return nil
	}
	// On MySQL, VALUE() would be a stored function.
	isSynonym := f.Name == "VALUE" && ins.b.env.Mode.MariaDB
	if f.Name != "VALUES" && !isSynonym {
		return nil
	}
	ref, _ := f.Args[0].(*parse.ColumnRef)
	return ref
}

// insertedColumn returns the position of the new row's column that a node reads, or -1.
func (ins *insertPlanner) insertedColumn(n parse.Node) int {
	if ref := ins.valuesArgument(n); ref != nil {
		return ins.def.ColumnIndex(ins.tableColumn(ref.Name.Name))
	}
	// The other form is MySQL's VALUES (...) AS new (a, b). The binder does not know that alias, so
	// its columns are among the unresolved ones.
	ref, ok := n.(*parse.ColumnRef)
	alias := ins.stmt.RowAlias.Name
	if !ok || alias == "" {
		return -1
	}
	if ins.ColumnOf(ref) != nil || cmp.Or(ref.Table.Name.Name, alias) != alias {
		return -1
	}
	for i, column := range ins.op.Columns {
		name := column
		if i < len(ins.stmt.ColAliases) {
			name = ins.stmt.ColAliases[i].Name
		}
		if strings.EqualFold(name, ref.Name.Name) {
			return ins.def.ColumnIndex(column)
		}
	}
	return -1
}

// sourceColumn adds ref to the select list if it names a column of the query's tables, as in
// INSERT ... SELECT id FROM u ON DUPLICATE KEY UPDATE a = u.a. It returns the index in ins.extra,
// or -1 for any other column.
func (ins *insertPlanner) sourceColumn(ref *parse.ColumnRef) (int, error) {
	// The binder has looked for the name in the target and in subqueries, but not in the query.
	bound := ins.ColumnOf(ref)
	if !ins.op.Select || bound != nil && bound.Source != ins.target {
		return -1, nil
	}
	// Servers hide the tables of a UNION or a grouped query from the assignments.
	block := ins.Root.Block.Nested[0].Unparen().Block
	if block == nil || block.Grouped() {
		return -1, nil
	}
	for _, s := range block.Sources {
		c := s.Column(ref.Name.Name)
		// A table with unknown columns gets the names that the target lacks.
		hasColumn := c != nil || s.Open && bound == nil
		if !hasColumn || !ins.mayName(ref, s) {
			continue
		}
		if bound != nil && !ins.target.Open {
			return -1, errcode.New(errcode.InsertAmbiguousColumn, string(ref.Text(ins.b.src)))
		}
		// TABLE t has no select list, and another column would change the result of DISTINCT.
		listed := slices.ContainsFunc(block.Outputs, func(o *semantics.Output) bool { return o.Column == c })
		if block.Select == nil || block.Distinct() && !listed {
			return -1, errcode.New(errcode.Unsupported,
				"ON DUPLICATE KEY UPDATE with a column that the query does not list", "use VALUES(column)")
		}
		at := len(ins.extra)
		ins.extra = append(ins.extra, plan.FixedText(fmt.Sprintf("%s AS _source%d", ref.Text(ins.b.src), at)))
		return at, nil
	}
	return -1, nil
}

// classifyAssignments determines whether a shard can run the assignments by itself.
func (ins *insertPlanner) classifyAssignments(upsert *plan.Upsert) {
	x := ins.stmt
	// A key also changes through ON UPDATE, or through the inputs of a generated column. The loop
	// ends because a generated column reads only earlier generated columns.
	keys := append(ins.keyColumns(false), ins.remoteColumns()...)
	for _, index := range ins.op.Indexes {
		keys = append(keys, index.Watched...)
	}
	var inputs []int
	for queue := slices.Clone(keys); len(queue) > 0; queue = queue[1:] {
		c := &ins.def.Columns[queue[0]]
		upsert.Changes = upsert.Changes || c.OnUpdate != ""
		read := ins.def.ColumnsIn(c.Generated)
		inputs = append(inputs, read...)
		queue = append(queue, read...)
	}

	hasSubquery := false
	for _, set := range x.OnDuplicate {
		hasSubquery = hasSubquery || ins.readsTables(set.Value)
		if ins.mayResetNull(set) {
			upsert.HidesDuplicates = true
		}
		read := ins.ColumnOf(set.Value)
		if isSelfAssignment(set) || read != nil && read == ins.target.Column(set.Column.Name.Name) {
			continue
		}
		name := ins.tableColumn(set.Column.Name.Name)
		at := ins.def.ColumnIndex(name)
		if at >= 0 && ins.def.Columns[at].AutoIncrement {
			upsert.SetsCounter = true
		}
		switch {
		case ins.def == nil && isVindexColumn(ins.op.Table, name), slices.Contains(inputs, at):
			upsert.Changes = true
		case !slices.Contains(keys, at):
		case ins.insertedColumn(semantics.Unparen(set.Value)) != at:
			upsert.Changes = true
		case !slices.Contains(upsert.Copied, at):
			// For a = VALUES(a), the gateway knows the new value of the key in advance.
			upsert.Copied = append(upsert.Copied, at)
		}
	}

	upsert.Remote = hasSubquery && !ins.subqueriesLocal(*x)
	if ins.b.env.Replayable { // the UPDATE selects such values first
		assignments := &parse.InsertStmt{OnDuplicate: x.OnDuplicate}
		upsert.Remote = upsert.Remote || !ins.b.env.Keyed().IsKnownValue(assignments, props.UpsertCalls(x))
	}
	if ins.op.Copies != nil { // each copy would compute its own value
		const varies = props.UsesNondeterminism | props.CallsStored | props.SetsUserVars
		uses := props.UsesOf(&parse.InsertStmt{OnDuplicate: x.OnDuplicate}, ins.b.env.Mode)
		upsert.Remote = upsert.Remote || uses&varies != 0
	}
}

// mayResetNull reports whether an assignment of an upsert, or a trigger that it fires, may store
// NULL in a column that has a default.
func (ins *insertPlanner) mayResetNull(set parse.Assignment) bool {
	if ins.def == nil {
		return false
	}
	name := ins.tableColumn(set.Column.Name.Name)
	return slices.ContainsFunc(ins.def.Columns, func(c catalog.Column) bool {
		mayBeAssigned := strings.EqualFold(c.Name, name) || len(ins.def.Triggers) > 0
		return mayBeAssigned && c.MayMiscountNull()
	})
}
