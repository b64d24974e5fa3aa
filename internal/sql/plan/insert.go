package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// insert plans INSERT and REPLACE.
func (b *builder) insert(x *parse.InsertStmt) (*Plan, error) {
	if b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "INSERT")
	}
	a, err := b.analyze(x)
	if err != nil {
		return nil, err
	}
	target := a.Sources[0]
	t := target.Table
	if t == nil {
		return b.anyShardPlan(Write, "system table"), nil
	}
	switch {
	case target.IsView():
		return nil, viewWriteError()
	case hasCopies(target) && a.readsDistributed(target):
		return nil, errcode.New(errcode.Unsupported, "INSERT into a reference table from a non-reference table",
			"select the rows first and insert them as values")
	case hasCopies(target):
		return b.writeAllCopies(target, a)
	case target.Kind == semantics.Unsharded && t.AutoIncrement == nil,
		target.Kind == semantics.Pinned && t.AutoIncrement == nil:
		if v := a.route(); v != nil && v.fast != nil {
			return b.push(Write, v, a.qualify().rewrite(b.statementSpan())), nil
		}
	}
	if x.Query != nil {
		if p, ok, err := b.insertSelectLocal(x, target, a.qualify()); ok || err != nil {
			return p, err
		}
	}
	return b.insertRows(x, target, a.qualify())
}

// insertSelectLocal pushes down an INSERT ... SELECT that reads and writes the same shard. ok is
// false if rows may cross shards.
func (b *builder) insertSelectLocal(
	x *parse.InsertStmt, target *semantics.Source, ed *editor,
) (p *Plan, ok bool, err error) {
	if target.Table.AutoIncrement != nil || len(ownedLookups(target.Table)) > 0 || insertHasQuery(x) {
		return nil, false, nil
	}
	a, err := b.analyze(x.Query)
	if err != nil {
		return nil, false, err
	}
	v, in := a.route(), a.Root.Unparen().Block
	if in == nil || v == nil || v.fast == nil || v.fast.Kind != ByValue || v.keyspace != target.Table.Keyspace.Name {
		return nil, false, nil
	}
	// The selected value of the target's primary vindex must be the value that the SELECT is bound
	// to.
	pv := target.Table.ColumnVindexes[0]
	if v.fast.Vindex == nil || !shardkey.Colocated(b.env.Key(target.Table, &pv), a.SingleShard(a.Sources).Key) ||
		len(pv.Columns) != 1 ||
		len(x.Columns) == 0 {
		return nil, false, nil
	}
	n := columnIndex(x.Columns, pv.Columns[0])
	if n < 0 || n >= len(in.Outputs) || in.Open {
		return nil, false, nil
	}
	item := unparenExpr(in.Outputs[n].Expr)
	if c := in.Outputs[n].Column; c != nil {
		val, bound := a.constant(c)
		if !bound || val.Slot != v.fast.Value.Slot || val.Param != v.fast.Value.Param {
			return nil, false, nil
		}
	} else if val, isConst := b.valueOf(item); !isConst {
		return nil, false, nil
	} else if same, guard := b.sameValue(val, v.fast.Value); !same {
		return nil, false, nil
	} else if guard {
		b.guardSlot(val.Slot)
		b.guardSlot(v.fast.Value.Slot)
	}
	if err := b.checkUpsert(x, target.Table); err != nil {
		return nil, false, err
	}
	v.fast.Strict = true
	return b.push(Write, v, ed.rewrite(b.statementSpan())), true, nil
}

func columnIndex(columns []parse.Ident, name string) int {
	for i, c := range columns {
		if strings.EqualFold(c.Name, name) {
			return i
		}
	}
	return -1
}

// ownedLookups returns the lookup vindexes that a write to t must maintain.
func ownedLookups(t *vschema.Table) []vschema.ColumnVindex {
	var out []vschema.ColumnVindex
	for _, cv := range t.ColumnVindexes {
		if _, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned {
			out = append(out, cv)
		}
	}
	return out
}

// checkUpsert rejects an ON DUPLICATE KEY UPDATE clause that changes a vindex column.
func (b *builder) checkUpsert(x *parse.InsertStmt, t *vschema.Table) error {
	for _, s := range x.OnDuplicate {
		if isVindexColumn(t, s.Column.Name.Name) && !isSelfAssignment(s) {
			return errcode.New(errcode.UpsertShardingKey, s.Column.Name.Name)
		}
	}
	return nil
}

// isSelfAssignment reports whether an assignment leaves the column unchanged. The forms are id = id
// and id = LAST_INSERT_ID(id), which an upsert uses to return the ID of the existing row.
func isSelfAssignment(s parse.Assignment) bool {
	e := unparenExpr(s.Value)
	if f, ok := e.(*parse.FuncCall); ok && f.Name == "LAST_INSERT_ID" && f.Schema.Name == "" && len(f.Args) == 1 {
		e = unparenExpr(f.Args[0])
	}
	c, ok := e.(*parse.ColumnRef)
	return ok && strings.EqualFold(c.Name.Name, s.Column.Name.Name) && c.Table.Name.Name == ""
}

// isVindexColumn reports whether a vindex of the table reads the column.
func isVindexColumn(t *vschema.Table, name string) bool {
	for _, cv := range t.ColumnVindexes {
		for _, c := range cv.Columns {
			if strings.EqualFold(c, name) {
				return true
			}
		}
	}
	return false
}

// insertRows plans an INSERT row by row.
func (b *builder) insertRows(x *parse.InsertStmt, target *semantics.Source, ed *editor) (*Plan, error) {
	t := target.Table
	if err := b.checkUpsert(x, t); err != nil {
		return nil, err
	}
	if len(ownedLookups(t)) > 0 && (x.Replace || x.Ignore || len(x.OnDuplicate) > 0) {
		return nil, errcode.New(errcode.Unsupported,
			"REPLACE, INSERT IGNORE or ON DUPLICATE KEY UPDATE of a table that owns lookup vindexes",
			"use INSERT, and UPDATE or DELETE by key")
	}
	if len(x.Returning) > 0 && x.Query != nil {
		return nil, errcode.New(errcode.Unsupported, "INSERT ... SELECT ... RETURNING",
			"select the rows first and insert them with VALUES")
	}
	if err := b.checkInsertQueries(x); err != nil {
		return nil, err
	}
	if p := b.insertOne(x, target, ed); p != nil {
		return p, nil
	}
	op := &Insert{
		Table: t, Replace: x.Replace, Ignore: x.Ignore, Upsert: len(x.OnDuplicate) > 0, Returning: len(x.Returning) > 0,
	}
	if err := b.insertText(op, x, ed); err != nil {
		return nil, err
	}
	if len(op.Columns) == 0 && t.Authoritative {
		for _, c := range t.Columns {
			op.Columns = append(op.Columns, c.Name)
		}
	}
	if x.Query != nil {
		p, err := b.subplan((&editor{b: b}).compile(x.Query.Range()))
		if err != nil {
			return nil, err
		}
		op.Select = p
	}
	return &Plan{
		Class: Write, Root: op, NoCache: len(b.slots) > maxCachedValues || len(b.slots) == 0 || op.Bulk != nil,
		Strategy: "write", Reason: "each row goes to its shard",
	}, nil
}

// checkInsertQueries rejects subqueries in values and assignments that need a shard other than the
// inserted row's.
func (b *builder) checkInsertQueries(x *parse.InsertStmt) error {
	if !insertHasQuery(x) {
		return nil
	}
	for i := range max(1, len(x.Rows)) { // each row has its own sharding key
		one := *x
		one.Rows, one.Query = x.Rows[i:min(i+1, len(x.Rows))], nil
		a, err := b.analyze(&one)
		if err != nil {
			return err
		}
		target := a.Sources[0]
		if key := target.Table.Primary(); key != nil && len(key.Columns) == 1 {
			a.Assume(target.Column(key.Columns[0]), semantics.Expr{Unit: a.Unit, Node: keyValue(&one, target.Table)})
		}
		if a.route() != nil {
			continue
		}
		if !hasParams(x) {
			return errcode.New(errcode.CrossShardSubquery, "in an expression")
		}
		b.needsParamValues = true // the parameters may be equal
	}
	return nil
}

func hasParams(n parse.Node) bool {
	found := false
	parse.Walk(n, func(n parse.Node) bool {
		_, is := n.(*parse.Param)
		found = found || is
		return !found
	})
	return found
}

// maxCachedValues is the maximum number of literals in an INSERT whose plan is cached. Each adds
// about 100 bytes to the plan.
const maxCachedValues = 256

// insertText splits the statement into head, rows and tail.
func (b *builder) insertText(op *Insert, x *parse.InsertStmt, ed *editor) error {
	end := x.Table.End
	if x.Partition.End > x.Partition.Start {
		end = x.Partition.End
	}
	op.Head = ed.compile(parse.Span{Start: 0, End: end})
	for _, c := range x.Columns {
		op.Columns = append(op.Columns, c.Name)
	}
	after := end
	switch {
	case len(x.Set) > 0:
		row := make([]InsertValue, 0, len(x.Set))
		for _, s := range x.Set {
			op.Columns = append(op.Columns, s.Column.Name.Name)
			row = append(row, b.insertValue(s.Value).withEdits(ed, s.Value))
			after = s.End
		}
		op.Rows = [][]InsertValue{row}
	case x.Query != nil:
		after = x.Query.Range().End
	default:
		after = x.RowsSpan.End
		if op.Bulk = x.Bulk; op.Bulk != nil {
			break
		}
		for i, r := range x.Rows {
			if len(x.Columns) > 0 && len(r.Values) != len(x.Columns) && len(r.Values) > 0 {
				return errcode.New(errcode.ColumnCount, i+1)
			}
			row := make([]InsertValue, 0, len(r.Values))
			for _, e := range r.Values {
				row = append(row, b.insertValue(e).withEdits(ed, e))
			}
			op.Rows = append(op.Rows, row)
		}
	}
	tail := len(b.src)
	for tail > after && strings.IndexByte("; \t\r\n", b.src[tail-1]) >= 0 {
		tail--
	}
	op.Tail = ed.compile(parse.Span{Start: after, End: tail})
	return nil
}

// BulkRows returns the rows of one batch from Insert.Bulk. The values are copied and do not refer
// to slots in src.
func BulkRows(src []byte, batch parse.Span, mode parse.Mode) ([][]InsertValue, error) {
	list, err := parse.Rows(src, batch, mode)
	if err != nil {
		return nil, err
	}
	b := &builder{src: src, env: Env{Mode: mode}}
	rows := make([][]InsertValue, len(list))
	for i, r := range list {
		rows[i] = make([]InsertValue, 0, len(r.Values))
		for _, e := range r.Values {
			v := b.insertValue(e)
			if !v.Default && !v.Known && containsQuery(e) {
				return nil, errcode.New(errcode.Unsupported, "a subquery in the rows of a very long INSERT",
					"insert fewer rows at a time")
			}
			rows[i] = append(rows[i], v)
		}
	}
	return rows, nil
}

// insertValue describes one value of a row.
func (b *builder) insertValue(e parse.Expr) InsertValue {
	if d, ok := e.(*parse.Default); ok && d.Column.Name == "" {
		return InsertValue{Default: true}
	}
	v := InsertValue{Text: &Text{}}
	v.Text.source(b, e.Range().Start, e.Range().End)
	v.Value, v.Known = b.valueOf(e)
	v.Standalone = !v.Known && isStandalone(e)
	return v
}

// withEdits returns v with the edits inside its expression applied, such as rewritten table names
// in a subquery.
func (v InsertValue) withEdits(ed *editor, e parse.Expr) InsertValue {
	if !v.Default && !v.Known && len(ed.edits) > 0 {
		v.Text = ed.compile(e.Range())
	}
	return v
}

// isStandalone reports whether an expression reads neither columns nor tables.
func isStandalone(e parse.Expr) bool {
	alone := true
	parse.Walk(e, func(n parse.Node) bool {
		switch n.(type) {
		case parse.Query, *parse.ColumnRef, *parse.Default:
			alone = false
		}
		return alone
	})
	return alone
}

// alwaysMaps reports whether v maps every literal of this kind to a shard, so that a single-row
// INSERT needs no check.
func alwaysMaps(v vindex.Vindex, lit *parse.Literal) bool {
	switch v.Type() {
	case "xxhash", "binary", "binary_md5", "unicode_loose_md5", "unicode_loose_xxhash":
		return true
	case "hash", "reverse_bits", "numeric":
		return lit.Kind == parse.LitInt
	}
	return false
}

// insertOne plans a single-row INSERT whose shard is a function of one literal or parameter. It
// returns nil if the INSERT needs the general plan.
func (b *builder) insertOne(x *parse.InsertStmt, target *semantics.Source, ed *editor) *Plan {
	t := target.Table
	if len(t.ColumnVindexes) == 0 || len(t.ColumnVindexes[0].Columns) != 1 || len(t.ColumnVindexes) > 1 ||
		t.AutoIncrement != nil || target.Kind != semantics.Sharded || b.env.Unbound {
		return nil
	}
	f, ok := b.env.Key(t, t.Primary()).Writer().(vindex.Functional)
	if !ok || f.NeedsLookup() {
		return nil
	}
	e := keyValue(x, t)
	if e == nil || x.Bulk != nil || insertHasQuery(x) {
		return nil
	}
	_, isParam := e.(*parse.Param)
	lit, isLit := e.(*parse.Literal)
	if !isParam && (!isLit || !alwaysMaps(f, lit)) {
		return nil
	}
	v, ok := b.valueOf(e)
	if !ok || v.Const != nil {
		return nil
	}
	fast := &Fast{
		Keyspace: t.Keyspace.Name, Kind: ByValue, Vindex: f, Value: v,
		Rewrite: ed.rewrite(b.statementSpan()), Strict: true,
	}
	return &Plan{Class: Write, Fast: fast, Guards: b.guards, Strategy: "push", Reason: "one row"}
}

// keyValue returns the expression that a single-row INSERT supplies for the first primary vindex
// column, or nil if it cannot be determined.
func keyValue(x *parse.InsertStmt, t *vschema.Table) parse.Expr {
	column := t.ColumnVindexes[0].Columns[0]
	var e parse.Expr
	switch {
	case len(x.Rows) == 1 && len(x.Columns) == len(x.Rows[0].Values):
		if n := columnIndex(x.Columns, column); n >= 0 {
			e = x.Rows[0].Values[n]
		}
	case len(x.Rows) == 1 && len(x.Columns) == 0 && t.Authoritative && len(t.Columns) == len(x.Rows[0].Values):
		for n, c := range t.Columns {
			if strings.EqualFold(c.Name, column) {
				e = x.Rows[0].Values[n]
			}
		}
	case len(x.Set) > 0:
		for _, s := range x.Set {
			if strings.EqualFold(s.Column.Name.Name, column) {
				e = s.Value
			}
		}
	}
	return e
}

// insertHasQuery reports whether values of the INSERT come from subqueries.
func insertHasQuery(x *parse.InsertStmt) bool {
	for _, r := range x.Rows {
		for _, e := range r.Values {
			if containsQuery(e) {
				return true
			}
		}
	}
	for _, s := range append(append([]parse.Assignment(nil), x.Set...), x.OnDuplicate...) {
		if containsQuery(s.Value) {
			return true
		}
	}
	return false
}
