package plan

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/effects"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// EffectsOf returns the connection state that a statement with plan p may use, or nil. stmt is nil
// if the parser does not support the statement.
func EffectsOf(p *Plan, src []byte, stmt parse.Statement, env Env) *effects.Set {
	compound := stmt == nil
	switch x := stmt.(type) {
	case *parse.DDLStmt:
		if x.Object != "TABLE" || x.Query == nil { // a definition does not run its body
			return nil
		}
	case *parse.OtherStmt:
		compound = len(x.Words) > 0 && slices.Contains(compoundKeywords, x.Words[0])
	}
	f, write, home := effects.Finder{Mode: env.Mode}, p.Class == Write || p.Class == Other, env.Keyspace
	for _, qualified := range p.Tables {
		keyspace, table, _ := strings.Cut(qualified, ".")
		f.Table(env.Catalog.Keyspace(keyspace), table, write)
	}
	if p.Fast != nil {
		home = cmp.Or(p.Fast.Keyspace, home)
	}
	if hidesInsertID(p, stmt, env) {
		f.SetsInsertID()
	}
	const inText = UsesUserVars | SetsUserVars | UsesLastInsertID | SetsLastInsertID | CallsStored
	if p.Uses&inText != 0 || p.Class == Other || p.Class == DDL || env.ForcedShard != "" {
		f.Statement(env.Catalog.Keyspace(home), src, write, compound)
	}
	if p.Uses&CallsStored != 0 {
		parse.Walk(stmt, func(n parse.Node) bool {
			if call, ok := n.(*parse.FuncCall); ok {
				k := env.Catalog.Keyspace(cmp.Or(call.Schema.Name, env.Keyspace))
				f.Routine(k, k.Function(call.Name))
			}
			return true
		})
	}
	return f.Result()
}

// changesState reports whether a stored function may change connection state.
func (e Env) changesState(call *parse.FuncCall) bool {
	f, k := effects.Finder{Mode: e.Mode}, e.Catalog.Keyspace(cmp.Or(call.Schema.Name, e.Keyspace))
	f.Routine(k, k.Function(call.Name))
	return f.Result().Changes()
}

// offsetOf returns the OFFSET of a query, or nil.
func (b *builder) offsetOf(stmt parse.Statement) *ValueRef {
	q, ok := stmt.(parse.Query)
	if !ok {
		return nil
	}
	limit := semantics.ClausesOf(q).Limit
	if paren, ok := q.(*parse.ParenQuery); ok && limit == nil {
		return b.offsetOf(paren.Query)
	}
	if limit != nil && limit.Offset != nil {
		if v, ok := b.valueOf(limit.Offset); ok {
			return &v
		}
	}
	return nil
}

// functionKeyspace returns a keyspace that qualifies a function in the statement, or "".
func (a *analysis) functionKeyspace() (name string) {
	parse.Walk(a.Root.Node, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && a.b.keyspace(call.Schema.Name) != nil {
			name = call.Schema.Name
			a.b.recordTable(name, "*")
		}
		return true
	})
	return name
}

// hidesInsertID reports whether the response to a single-shard INSERT can omit the generated ID, or
// contain the ID of an updated or copied row instead.
func hidesInsertID(p *Plan, stmt parse.Statement, env Env) bool {
	x, ok := stmt.(*parse.InsertStmt)
	if !ok || p.Fast == nil {
		return false
	}
	t := env.Catalog.Table(p.Fast.Keyspace, x.Table.Name.Name)
	return t.AutoIncrement() != nil &&
		(x.Query != nil || len(x.OnDuplicate)+len(x.Returning) > 0 || p.Uses&UsesUserVars != 0 || computesID(x, t))
}

// computesID reports whether the last row gives the AUTO_INCREMENT column of t as an expression.
// The response then contains its value, which looks like a generated one.
func computesID(x *parse.InsertStmt, t *catalog.Table) bool {
	name := t.AutoIncrement().Name
	at := slices.IndexFunc(x.Columns, func(c parse.Ident) bool { return strings.EqualFold(c.Name, name) })
	if len(x.Columns) == 0 {
		at = slices.IndexFunc(t.Columns, func(c catalog.Column) bool { return c.Name == name })
	}
	var value parse.Expr
	if n := len(x.Rows); n > 0 && at >= 0 && at < len(x.Rows[n-1].Values) {
		value = x.Rows[n-1].Values[at]
	}
	for _, a := range x.Set {
		if strings.EqualFold(a.Column.Name.Name, name) {
			value = a.Value
		}
	}
	switch value.(type) {
	case nil, *parse.Literal, *parse.Param, *parse.Default:
		return false
	}
	return true
}
