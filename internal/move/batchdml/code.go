package batchdml

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckKeyDDL refuses DDL that could give other keys to the rows of a batched statement.
func CheckKeyDDL(env plan.Env, sql []byte, x *parse.DDLStmt, database string) error {
	for _, b := range env.VSchema.Database(database).Barriers() {
		if !b.Class.GuardsScan() || x == nil {
			continue
		}
		isScanned := func(t parse.TableName) bool {
			return cmp.Or(t.Schema.Name, env.Database) == database &&
				strings.EqualFold(t.Name.Name, b.Table)
		}
		if slices.ContainsFunc(x.Tables, isScanned) && altersKey(env.Catalog.Table(database, b.Table), x) {
			return Held(b, "alter the key of")
		}
		// A batch examines the stored code, but this could run and be dropped before the next one.
		if b.Class == vschema.KeyBarrier && x.Stored != nil {
			guard, code := NewGuard(env, database, b.Table), parse.Lexemes(sql, env.Mode)
			reaches := func(x parse.Lexeme) bool { return strings.EqualFold(x.Name, b.Table) || guard.Covers(x.Name) }
			updates := func(x parse.Lexeme) bool { return x.Word == "UPDATE" }
			if slices.ContainsFunc(code, updates) && slices.ContainsFunc(code, reaches) {
				return Held(b, "define stored code that may update")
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

// Scan is a table that a batched statement is scanning.
type Scan struct {
	Database *vschema.Database
	Barrier  vschema.Barrier
}

// Scans returns those of all databases that env.Visible admits.
func Scans(env plan.Env) (scans []Scan) {
	for _, db := range env.VSchema.Databases() {
		for _, b := range db.Barriers() {
			if b.Class.GuardsScan() && (env.Visible == nil || env.Visible(db.Name)) {
				scans = append(scans, Scan{db, b})
			}
		}
	}
	return scans
}

// HasNewScan reports whether a database's current barriers have a scan that the known ones lack.
func HasNewScan(known, current vschema.Barriers) bool {
	return slices.ContainsFunc(current, func(b vschema.Barrier) bool {
		return b.Class.GuardsScan() && !slices.Contains(known, b)
	})
}

// CheckProgram refuses a call, a compound statement or a definition of stored code that may disturb
// the scan. databases are those in which it runs. The static SQL of existing code needs no check,
// because the workflow has examined it.
func (s Scan) CheckProgram(env plan.Env, sql []byte, databases []string) error {
	code := parse.Lexemes(sql, env.Mode)
	for _, name := range databases {
		if db := env.VSchema.Database(name); db != nil && db.Keyspace != s.Database.Keyspace {
			continue
		}
		if s.isDisturbedBy(env.Catalog.Database(s.Database.Name), name == s.Database.Name, code) {
			return Held(s.Barrier, "run or define code that may replace, or change the key of,")
		}
		if runsDynamicSQL(env, name, code, map[*catalog.Routine]bool{}) {
			return Held(s.Barrier, "run or define code whose dynamic SQL may reach")
		}
	}
	return nil
}

// runsDynamicSQL follows the calls of procedures, since no other routine can have dynamic SQL.
func runsDynamicSQL(env plan.Env, database string, code parse.Cursor, seen map[*catalog.Routine]bool) bool {
	for i, x := range code {
		in, before := database, i-1
		if code.At(before).Word == "." {
			in, before = code.At(i-2).Name, i-3
		}
		schema := env.Catalog.Database(in)
		isCalled := code.At(before).Word == "CALL" && code.At(i+1).Word != "."
		if x.Word == "EXECUTE" || isCalled && schema == nil {
			return true
		}
		// MariaDB's Oracle mode calls a procedure without the word CALL.
		if r := schema.Procedure(x.Name); r != nil && !seen[r] {
			seen[r] = true
			body := parse.Lexemes([]byte(r.Body), env.Mode.WithSQLMode(r.SQLMode))
			if len(body) == 0 || runsDynamicSQL(env, in, body, seen) {
				return true
			}
		}
	}
	return false
}

// IsDisturbedByBody reports whether the static SQL of stored code, as information_schema shows it,
// may replace the table or change its scan key. isInside is true for code of the table's database.
func (s Scan) IsDisturbedByBody(schema *catalog.Database, isInside bool, body string) bool {
	// The server has unescaped the strings, so what looks like a string or a comment may be code.
	bare := strings.NewReplacer("'", " ", `"`, " ", "`", " ", `\`, " ", "#", " ", "--", " ", "/*", " ").Replace(body)
	return slices.ContainsFunc([]string{body, bare}, func(text string) bool {
		return s.isDisturbedBy(schema, isInside, parse.Lexemes([]byte(text), parse.Mode{}))
	})
}

// isDisturbedBy takes a nil schema for an unknown one.
func (s Scan) isDisturbedBy(schema *catalog.Database, isInside bool, code parse.Cursor) bool {
	namesDatabase := slices.ContainsFunc(code, func(x parse.Lexeme) bool {
		isServerName := schema != nil && x.Name != "" && strings.EqualFold(x.Name, schema.DBName)
		return isServerName || strings.EqualFold(x.Name, s.Database.Name)
	})
	switch {
	case !isInside && !namesDatabase:
		return false
	case schema == nil, redefines(code, s.Barrier.Table):
		return true
	case s.Barrier.Class != vschema.KeyBarrier:
		return false
	}
	guard := newGuard(s.Database, schema, s.Barrier.Table)
	// The guard does not know a view of another database, or one that the code itself creates.
	hasUnknownView := code.Has("VIEW") && (!isInside || code.Has("UPDATE"))
	isCovered := func(x parse.Lexeme) bool { return guard.Covers(x.Name) }
	return guard.assigns(code) || hasUnknownView && slices.ContainsFunc(code, isCovered)
}

// redefines reports whether code names a table in DDL that changes existing tables.
func redefines(code parse.Cursor, table string) bool {
	isDDL := false
	for i, x := range code {
		switch x.Word {
		case ";":
			isDDL = false
		case "TRUNCATE":
			isDDL = isDDL || !code[i+1:].Is("(")
		case "DROP", "RENAME", "ALTER", "REPLACE":
			isDDL = isDDL || code[i+1:].Is("TABLE", "TABLES", "INDEX", "ONLINE", "IGNORE")
		}
		if isDDL && strings.EqualFold(x.Name, table) {
			return true
		}
	}
	return false
}
