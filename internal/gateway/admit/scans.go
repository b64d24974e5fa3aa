package admit

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// guardScanKeys refuses DDL that could give other keys to the rows of a batched statement.
func (g *Gate) guardScanKeys(st Statement, x *parse.DDLStmt, database string) error {
	env := plan.Env{VSchema: st.Snapshot.VSchema, Catalog: g.cfg.Targets.Current().Catalog}
	for _, b := range env.VSchema.Database(database).Barriers() {
		if !b.Class.GuardsScan() || x == nil {
			continue
		}
		isScanned := func(t parse.TableName) bool {
			return cmp.Or(t.Schema.Name, g.back.Route.Scope.Database) == database &&
				strings.EqualFold(t.Name.Name, b.Table)
		}
		if slices.ContainsFunc(x.Tables, isScanned) && altersKey(env.Catalog.Table(database, b.Table), x) {
			return batchdml.Held(b, "alter the key of")
		}
		// A batch examines the stored code, but this could run and be dropped before the next one.
		if b.Class == vschema.KeyBarrier && x.Stored != nil {
			guard, code := batchdml.NewGuard(env, database, b.Table), parse.Lexemes(st.SQL, g.back.Mode)
			reaches := func(x parse.Lexeme) bool { return strings.EqualFold(x.Name, b.Table) || guard.Covers(x.Name) }
			updates := func(x parse.Lexeme) bool { return x.Word == "UPDATE" }
			if slices.ContainsFunc(code, updates) && slices.ContainsFunc(code, reaches) {
				return batchdml.Held(b, "define stored code that may update")
			}
		}
	}
	return nil
}

// altersKey reports whether x drops or redefines a column or the index of the scan key. def is nil
// if it is unknown.
func altersKey(def *catalog.Table, x *parse.DDLStmt) bool {
	isKey := func(part parse.Part, name string) bool {
		if def == nil {
			return true
		}
		t, err := move.NewTable("", def)
		if err != nil {
			return true
		}
		if part != parse.PartColumn {
			index := def.IndexNamed(name)
			return index != nil && slices.Equal(t.WithKey(*index).KeyColumns(), t.KeyColumns())
		}
		return slices.ContainsFunc(t.KeyColumns(), func(column string) bool { return strings.EqualFold(column, name) })
	}
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.DropClause:
			return isKey(c.Part, c.Name.Name)
		case *parse.RenameClause:
			return isKey(c.Part, c.Old.Name)
		case *parse.ChangeClause:
			return isKey(parse.PartColumn, c.Old.Name)
		}
		return false
	})
}
