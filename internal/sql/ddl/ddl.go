// Package ddl makes the decisions about parsed DDL statements. See docs/design/ddl.md.
//
//   - Draft predicts a schema after some statements.
//   - ParseAlter says whether a statement can run as an online schema change, and ParseStrategy
//     whether it should.
//   - ScopeOf, RotationOf and StreamObstacle say what a stream does with a statement in the binlog.
//   - CheckReplicable refuses statements that would make replicas differ.
//   - WithGlobalMarkers turns the declaration of a global index into syntax that servers know.
//   - Trial tries an ALTER TABLE on a temporary copy, and Objects lists what a statement names.
//   - Definition takes the output of SHOW CREATE TABLE apart.
//
// Servers validate the statements. Each decision states what it does with syntax that the parser
// kept opaque.
package ddl

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// ModeOf returns the parser settings for a server's sql_mode and version string.
func ModeOf(sqlMode, serverVersion string) parse.Mode {
	var major, minor, patch int
	// Without a version, the parser assumes the oldest supported one.
	_, _ = fmt.Sscanf(strings.TrimPrefix(serverVersion, "5.5.5-"), "%d.%d.%d", &major, &minor, &patch)
	mode := parse.Mode{MariaDB: strings.Contains(serverVersion, "MariaDB"), Version: major*10_000 + minor*100 + patch}
	return mode.WithSQLMode(sqlMode)
}

// FindImpure returns the first function call or variable in the expressions that has one of the
// traits in mask, or nil.
func FindImpure(exprs []parse.Expr, mask props.Trait) (found parse.Node) {
	for _, e := range exprs {
		parse.Walk(e, func(n parse.Node) bool {
			if found == nil && traitsOf(n).Is(mask) {
				found = n
			}
			return found == nil
		})
	}
	return found
}

// traitsOf extends props.Call to the other nodes that a table definition can evaluate.
func traitsOf(n parse.Node) props.Trait {
	switch n := n.(type) {
	case *parse.FuncCall:
		// The parser skips the arguments after an AS, as in COLUMN_CREATE('a', 1 AS CHAR(3), 'b',
		// USER()).
		if n.ReservedArg && (n.Name == "COLUMN_CREATE" || n.Name == "COLUMN_ADD") {
			return props.Nondeterministic | props.SessionDependent
		}
		return props.Call(n)
	case *parse.Variable:
		// Like CONNECTION_ID(), these two also differ between a primary and its replicas.
		if n.System && (n.Name == "server_id" || n.Name == "server_uuid") {
			return props.ConnectionID
		}
		return props.LastStatement // an earlier statement of the session may have set it
	case *parse.ColumnRef:
		name := strings.ToUpper(n.Name.Name)
		isQuoted := n.Name.End-n.Name.Start != len(n.Name.Name)
		switch qualified := n.Table.Name.Name != ""; {
		case qualified && (name == "NEXTVAL" || name == "CURRVAL"): // MariaDB's Oracle mode
			return props.Sequence
		case !qualified && !isQuoted && name == "CURRENT_ROLE": // MariaDB needs no parentheses
			return props.Account
		}
	}
	return 0
}

// FillExprs returns the expressions with which an ALTER TABLE fills its new columns in the existing
// rows.
func FillExprs(x *parse.DDLStmt) (exprs []parse.Expr) {
	for _, c := range x.AddedColumns() {
		if c.Default != nil {
			exprs = append(exprs, c.Default)
		}
	}
	return exprs
}

// VariesBetweenServers has the traits of the functions that give each server its own value for the
// same statement. The binlog records user variables and the statement's start time.
const VariesBetweenServers = props.Generator | props.Sequence | props.ConnectionID

// CheckReplicable refuses an ALTER TABLE that fills a new column with values that differ between
// servers. MariaDB logs it as a statement, so replicas and restores would compute other values.
// MySQL refuses it by itself, so the check is only needed for MariaDB.
func CheckReplicable(stmt parse.Statement) error {
	if x, ok := stmt.(*parse.DDLStmt); ok && FindImpure(FillExprs(x), VariesBetweenServers) != nil {
		return errcode.New(errcode.UnsafeDefault)
	}
	return nil
}

// CheckReplicableCode refuses the text of DDL or of a compound statement on MariaDB if a part of it
// would have another effect on a replica. It applies CheckReplicable to each ALTER TABLE in a body.
// It looks into string literals as well, because migrations build their DDL in dynamic SQL.
func CheckReplicableCode(sql []byte, mode parse.Mode) error {
	tokens := parse.Lexemes(sql, mode)
	if err := checkTokens(sql, tokens, mode); err != nil || !tokens.Has("EXECUTE") {
		return err
	}
	for !tokens.Empty() {
		for _, s := range possibleTexts(tokens.Through(";")) {
			text := []byte(s)
			if err := checkTokens(text, parse.Lexemes(text, mode), mode); err != nil {
				return err
			}
		}
	}
	return nil
}

// possibleTexts returns the string literals of a statement, and their concatenation. In that, a
// name stands for each expression between two literals, as in CONCAT('ALTER TABLE ', t, ' ADD c').
func possibleTexts(statement parse.Cursor) (texts []string) {
	var joined strings.Builder
	var followsExpr bool
	for _, t := range statement {
		if t.Kind != parse.LexString {
			joinsOperands := t.Word == "," || t.Word == "||"
			followsExpr = followsExpr || !joinsOperands
			continue
		}
		if followsExpr && len(texts) > 0 {
			joined.WriteString("x")
		}
		followsExpr = false
		joined.WriteString(t.Value)
		texts = append(texts, t.Value)
	}
	return append(texts, joined.String())
}

func checkTokens(sql []byte, tokens parse.Cursor, mode parse.Mode) error {
	for !tokens.Empty() {
		statement := tokens.Through(";")
		start := slices.IndexFunc(statement, func(t parse.Lexeme) bool { return t.Word == "ALTER" })
		if start >= 0 {
			// A text that does not parse is left to the server.
			stmt, _ := parse.Parse([]byte(statement[start:].Text(sql)), mode)
			if err := CheckReplicable(stmt); err != nil {
				return err
			}
		}
		if intervalCallsFunction(statement) {
			return errcode.New(errcode.UnsafeForReplicas, "a function in PARTITION BY SYSTEM_TIME INTERVAL",
				"write the interval and its start as literals")
		}
	}
	return nil
}

// intervalCallsFunction reports whether a statement partitions a table by an interval of time that
// it computes with a function. MariaDB calls a stored function there while it parses the text, so
// the function would also run, and could write, in each replica's applier.
func intervalCallsFunction(tokens parse.Cursor) bool {
	for !tokens.Empty() && !tokens.Accept("SYSTEM_TIME", "INTERVAL") {
		tokens.Next()
	}
	for ; !tokens.Empty(); tokens.Next() {
		hasParenthesis := tokens.At(0).Kind == parse.LexName && tokens.At(1).Word == "("
		switch {
		case hasParenthesis && tokens.At(2).Word == "PARTITION", tokens.Starts("SUBPARTITION", "BY"):
			return false // the list of partitions, or the next clause
		case hasParenthesis && !tokens.Is("NOW", "CURRENT_TIMESTAMP", "CURRENT_DATE"):
			return true
		}
	}
	return false
}

// ResetTables returns the tables whose AUTO_INCREMENT counters a statement may reset.
func ResetTables(stmt parse.Statement) (names []string) {
	x, ok := stmt.(*parse.DDLStmt)
	if !ok || x.Object != "TABLE" {
		return nil
	}
	if x.Temporary || x.IfNotExists {
		return nil
	}
	switch x.Verb {
	case "CREATE", "DROP", "TRUNCATE", "RENAME":
	case "ALTER":
		movesRows := len(x.Tables) > 1 // RENAME TO, or EXCHANGE PARTITION
		if !movesRows && !setsAutoIncrement(x) && len(x.Opaque) == 0 {
			return nil
		}
	default:
		return nil
	}
	for _, t := range x.Tables {
		names = append(names, t.Name.Name)
	}
	return names
}

// setsAutoIncrement reports whether a statement sets the counter or defines a column that uses it.
func setsAutoIncrement(x *parse.DDLStmt) bool {
	for _, c := range parse.ElementsOf[*parse.ColumnDef](x.Elements()) {
		if c.AutoIncrement {
			return true
		}
	}
	return x.TableOptions().Get("AUTO_INCREMENT") != nil
}

// StorageOptions returns the options of a statement's table and of all its partitions, each of
// which can name an engine, a tablespace or a directory.
func StorageOptions(x *parse.DDLStmt) (options parse.Options) {
	options = append(options, x.TableOptions()...)
	for _, p := range x.Partitions() {
		options = append(options, p.Options...)
	}
	return options
}

// changesVersioning reports whether an ALTER TABLE changes MariaDB's system versioning of the
// table or of a column.
func changesVersioning(x *parse.DDLStmt) bool {
	options := StorageOptions(x)
	for _, c := range parse.ElementsOf[*parse.ColumnDef](x.Elements()) {
		options = append(options, c.Options...)
	}
	byClause := hasCommand(x, "ADD SYSTEM VERSIONING") || hasCommand(x, "DROP SYSTEM VERSIONING")
	byOption := options.Get("WITH SYSTEM VERSIONING") != nil || options.Get("WITHOUT SYSTEM VERSIONING") != nil
	return byClause || byOption
}

func hasCommand(x *parse.DDLStmt, name string) bool {
	for _, clause := range x.Clauses {
		if c, ok := clause.(*parse.CommandClause); ok && c.Name == name {
			return true
		}
	}
	return false
}

func addsForeignKey(x *parse.DDLStmt) bool {
	return len(parse.ElementsOf[*parse.ForeignKeyDef](x.Elements())) > 0
}

// AltersTable reports whether a statement is ALTER TABLE, CREATE INDEX or DROP INDEX.
func AltersTable(x *parse.DDLStmt) bool {
	return x.Object == "INDEX" || x.Object == "TABLE" && x.Verb == "ALTER"
}
