package planner

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// followRoutineRules applies the routing rules of routines, which follow their tables to another
// keyspace. A server looks for a routine in its own database, so the statement is planned as if the
// session used that keyspace. It returns the statement to plan, which has lost the qualifiers of
// those routines if edited is true.
func (b *builder) followRoutineRules(stmt parse.Statement) (_ parse.Statement, edited bool, err error) {
	if _, ddl := stmt.(*parse.DDLStmt); ddl || stmt == nil || b.env.ForcedShard != "" ||
		!b.env.VSchema.HasTableRules() {
		return stmt, false, nil
	}
	home, src := "", b.src
	visit := func(name string, schema parse.Ident, nameStart int) {
		keyspace := cmp.Or(schema.Name, b.env.Keyspace)
		to := b.env.VSchema.RoutedObject(cmp.Or(b.env.TabletType, vschema.Primary), keyspace, strings.ToLower(name))
		if to == nil || to.Name == keyspace {
			return
		}
		home = to.Name
		if schema.Name != "" { // spaces keep the positions of the literals
			src, edited = slices.Clone(src), true
			copy(src[schema.Start:], bytes.Repeat([]byte(" "), nameStart-schema.Start))
		}
	}
	var unqualified []string
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			visit(vschema.ProcedurePrefix+x.Name.Name.Name, x.Name.Schema, x.Name.Name.Start)
		case *parse.FuncCall:
			if props.IsStored(x, b.env.Mode) {
				visit(vschema.FunctionPrefix+x.Name, x.Schema, x.NameSpan.Start)
			}
		case *parse.TableRef:
			unqualified = appendUnqualified(unqualified, x.Table)
		case *parse.InsertStmt:
			unqualified = appendUnqualified(unqualified, x.Table)
		}
		return true
	})
	if home == "" {
		return stmt, false, nil
	}
	for _, name := range unqualified {
		if t, err := b.names().FindTable(b.env.Keyspace, name); err == nil && t.Keyspace.Name != home &&
			b.env.Catalog.Table(t.Keyspace.Name, t.Name) != nil {
			return nil, false, errcode.New(errcode.Unsupported,
				"a statement that uses table "+t.String()+" and a routine that has moved to keyspace "+home,
				"call the routine in a separate statement")
		}
	}
	b.env.Keyspace, b.src = home, src
	if edited {
		stmt, err = parse.Parse(src, b.env.Mode)
	}
	return stmt, edited, err
}

func appendUnqualified(names []string, t parse.TableName) []string {
	if t.Schema.Name != "" {
		return names
	}
	return append(names, t.Name.Name)
}
