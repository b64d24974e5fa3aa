package constraint

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The home shard has all rows of the unsharded tables, and the session's temporary tables. Code
// that uses nothing else therefore needs no proof about its rows, and may contain any statement.
// See docs/design/unsharded-tables.md.

// KeyspaceIDOf returns the keyspace ID whose shard can run a client's statement that has no syntax
// tree, or nil if it may need other shards. db must be spread. compound is true for a block of
// statements, and false for syntax that the parser rejects.
func (s Schema) KeyspaceIDOf(db *vschema.Database, sql string, compound bool) []byte {
	// Without the catalog, any name may be a view or a routine.
	if s.Catalog.Database(db.Name) == nil {
		return nil
	}
	x := &code{checker: s.checker(), result: &Routine{}, database: db, mode: s.Mode, object: "the statement"}
	if compound {
		x.analyzeBody(sql)
	} else {
		x.opaque(sql)
		x.settleHome()
	}
	switch r := x.result; {
	case r.Fault != nil, r.UsesSharded:
		return nil
	case r.Pinned != nil:
		return r.Pinned
	}
	return db.Home
}

func needsOtherShards(what string) *Fault {
	return &Fault{Reason: what + " may need other shards", Fix: "run that code in the application"}
}

func describeStatement(text string) string { return fmt.Sprintf("the statement %.40q", text) }

// requireHome records a construct that works only at the home. f is the fault if the code cannot
// run there.
func (x *code) requireHome(f *Fault) {
	if x.awayFromHome == nil || x.awayFromHome.Deferred && !f.Deferred {
		x.awayFromHome = f
	}
}

// settleHome sends the code to the home, if requireHome has asked for that. It runs last, because
// any statement may use a sharded table.
func (x *code) settleHome() {
	if x.awayFromHome == nil || !x.database.Sharded {
		return
	}
	if x.result.UsesSharded || !x.pinnedHere(x.database.Home) {
		x.fail(x.awayFromHome)
	}
}

// isAbsent reports whether s is a temporary table, or one that has yet to be created.
func (x *code) isAbsent(s *semantics.Source) bool {
	return s.Def == nil && s.Table.Database == x.database && x.database.Table(s.Table.Name) == nil
}

// unknownTables records a construct that may use any table.
func (x *code) unknownTables(what string) {
	x.requireHome(needsOtherShards(what))
	needsGateways := x.database.HasForeignKeys || x.Catalog.Database(x.database.Name).HasGatewayTriggers()
	if x.database.AllAtHome() && !needsGateways {
		return
	}
	x.notAtHome(what)
}

// notAtHome records a construct that is not analyzed, and uses a table outside the home.
func (x *code) notAtHome(what string) {
	x.unknown(what)
	x.result.UsesSharded = true
}

// ddl checks a schema change or table maintenance.
func (x *code) ddl(text string, stmt *parse.DDLStmt) {
	if !addsNoRows(stmt) {
		x.mayWrite(text)
	}
	if !x.database.Sharded {
		return
	}
	what := describeStatement(text)
	x.requireHome(needsOtherShards(what))
	removesRows := !stmt.Temporary && (stmt.Verb == "TRUNCATE" || stmt.Verb == "DROP")
	for _, name := range stmt.Tables {
		t := x.database.Resolve(semantics.DeclaredName(x.Catalog, x.database, name.Name.Name))
		isOwn := x.isOwnDatabase(name.Schema.Name) && stmt.Object != "DATABASE"
		switch {
		// That includes a temporary table that would hide a sharded one. Gateways would not know.
		case !isOwn || t == nil || !t.AtHome():
			x.notAtHome(what)
		case removesRows:
			x.write(Write{Table: t, Event: Delete})
		}
	}
	if stmt.Query != nil {
		x.statement(text, stmt.Query)
	}
}

// isOwnDatabase reports whether a qualifier, which may be empty, names the code's database. Stored
// code has the name on the servers, and a client's compound statement the one for clients.
func (x *code) isOwnDatabase(qualifier string) bool {
	return qualifier == "" || qualifier == x.database.Name || qualifier == x.Catalog.Database(x.database.Name).DBName
}

// opaque checks a statement that has no useful syntax tree. Any name in it may be a table, a view
// or a routine.
func (x *code) opaque(text string) {
	x.mayWrite(text)
	what := describeStatement(text)
	words := parse.Lexemes([]byte(text), x.mode)
	isDynamic := words.Has("EXECUTE", "PREPARE")
	if !x.database.Sharded {
		// It could write the source of a reference table, which would leave the copies behind.
		if isDynamic && x.database.HasCopies {
			x.fail(&Fault{
				Reason: what + " may change only some copies of a reference table",
				Fix:    "run that code in the application",
			})
		}
		return
	}
	x.requireHome(needsOtherShards(what))
	if isDynamic {
		x.unknownTables(what)
	}
	for i, word := range words {
		qualifies := word.Name != "" && words.At(i+1).Word == "."
		if qualifies && x.VSchema.Database(word.Name) != nil && !x.isOwnDatabase(word.Name) {
			x.notAtHome(what)
		}
	}

	writes := words.Has("INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "TRUNCATE", "ALTER", "DROP", "RENAME")
	db := x.Catalog.Database(x.database.Name)
	for _, name := range x.namesIn(words) {
		x.call("", db.Function(name), nil, nil)
		x.call("", db.Procedure(name), nil, nil)
		def := db.Table(name)
		if def == nil || def.View != nil { // namesIn has added the tables of a view
			continue
		}
		switch t := x.database.Resolve(semantics.DeclaredName(x.Catalog, x.database, def.Name)); {
		case t != nil && t.Reference && !writes:
		case t == nil || !t.AtHome():
			x.notAtHome(what)
		case writes:
			for _, w := range anyWrites(t, def) {
				x.write(w)
			}
		}
	}
}

// namesIn returns the names among the words, and those in the views that they name.
func (x *code) namesIn(words parse.Cursor) (names []string) {
	seen := map[string]bool{"": true}
	add := func(name string) {
		if !seen[name] {
			seen[name] = true
			names = append(names, name)
		}
	}
	for _, word := range words {
		add(word.Name)
	}
	for i := 0; i < len(names); i++ {
		if def := x.Catalog.Table(x.database.Name, names[i]); def != nil && def.View != nil {
			for _, name := range mentioned(def.View.Definition) {
				add(name)
			}
		}
	}
	return names
}

// anyWrites returns the changes that an unknown statement can make to a table.
func anyWrites(t *vschema.Table, def *catalog.Table) []Write {
	var columns []string
	for _, c := range def.Columns {
		columns = append(columns, c.Name)
	}
	return []Write{{Table: t, Event: Insert}, {Table: t, Event: Update, Columns: columns}, {Table: t, Event: Delete}}
}
