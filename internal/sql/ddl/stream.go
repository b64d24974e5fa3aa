package ddl

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Scope is what a statement in the binlog may change without row events. The zero Scope is nothing.
type Scope struct {
	// Tables lists the tables whose rows or definitions may change.
	Tables []parse.TableName
	// Database names a database that is created or dropped as a whole.
	Database string
	// Trigger is true if the statement creates or drops a trigger.
	Trigger bool
	// Unknown is true if the statement may also change any table that its text mentions.
	Unknown bool
}

// tableless lists the objects whose definitions affect no table, whatever their names are.
var tableless = []string{
	"VIEW", "USER", "ROLE", "EVENT", "PROCEDURE", "FUNCTION", "PACKAGE", "LIBRARY", "SERVER", "TABLESPACE",
	"LOGFILE GROUP", "RESOURCE GROUP", "INSTANCE", "SPATIAL REFERENCE SYSTEM",
}

// ScopeOf returns the scope of a statement that a server has run.
func ScopeOf(src []byte, mode parse.Mode) Scope {
	stmt, err := parse.Parse(src, mode)
	if set, ok := stmt.(*parse.SetStmt); ok && set.Special == "STATEMENT" {
		stmt = set.Body
	}
	x, isDDL := stmt.(*parse.DDLStmt)
	complete := isDDL && len(x.Opaque) == 0
	if err != nil {
		// The text may be in a character set such as sjis, or have a password hash as raw bytes.
		x = parse.ParseHeader(src, mode)
		isDDL = x != nil
	}
	if !isDDL {
		words := parse.Lexemes(src[:min(len(src), maxVerbBytes)], mode)
		managesAccounts := words.Is("GRANT", "REVOKE") || words.Starts("SET", "PASSWORD") ||
			words.Starts("SET", "DEFAULT", "ROLE")
		return Scope{Unknown: !managesAccounts && !words.Is("FLUSH") && !isEmpty(stmt)}
	}
	isMaintenance := x.Verb == "ANALYZE" || x.Verb == "CHECK" || x.Verb == "OPTIMIZE"
	// Servers log CREATE .. IF NOT EXISTS even if it does nothing, and a stream's objects exist.
	holdsRows := x.Object == "TABLE" || x.Object == "DATABASE"
	createsIfMissing := holdsRows && x.IfNotExists && !x.OrReplace
	switch {
	case isMaintenance, x.Temporary, createsIfMissing, slices.Contains(tableless, x.Object):
		return Scope{}
	case x.Object == "DATABASE" && x.Verb == "ALTER": // it changes only the defaults for new tables
		return Scope{}
	case x.Object == "DATABASE" && len(x.Tables) > 0:
		return Scope{Database: x.Tables[0].Name.Name}
	case complete && changesNothing(x):
		return Scope{}
	}
	// A CREATE statement affects only the table at its start. DROP TRIGGER names none.
	namesTable := len(x.Tables) > 0 && x.Tables[0].Name.Name != ""
	namesAll := namesTable && (complete || x.Verb == "CREATE")
	return Scope{Tables: x.Tables, Trigger: x.Object == "TRIGGER", Unknown: !namesAll}
}

// maxVerbBytes is how much of a statement is searched for its first words. It allows for comments.
const maxVerbBytes = 64 << 10

func isEmpty(stmt parse.Statement) bool {
	other, ok := stmt.(*parse.OtherStmt)
	return ok && len(other.Words) == 0
}

// changesNothing reports whether a statement is an ALTER TABLE that a stream can ignore. A cutover
// sets only the AUTO_INCREMENT counter. mysqldump wraps rows in DISABLE KEYS and ENABLE KEYS, which
// have no effect on a table that can be copied.
func changesNothing(x *parse.DDLStmt) bool {
	if len(x.Clauses) != 1 {
		return false
	}
	options := x.TableOptions()
	onlySetsCounter := len(options) == 1 && options[0].Name == "AUTO_INCREMENT"
	return onlySetsCounter || hasCommand(x, "DISABLE KEYS") || hasCommand(x, "ENABLE KEYS")
}

// DisablesKeys reports whether stmt is ALTER TABLE ... DISABLE KEYS.
func DisablesKeys(stmt parse.Statement) bool {
	x := Of(stmt)
	return x != nil && hasCommand(x, "DISABLE KEYS")
}

// Stream describes how a stream copies one table.
type Stream struct {
	// ShardingColumns select the target of a row.
	ShardingColumns []string
	// Merges is true if a target receives the table from several sources.
	Merges bool
}

// StreamObstacle returns why a stream cannot repeat a statement on its targets, as a phrase that
// follows "it", or "" if it can. x is an ALTER TABLE, CREATE INDEX, DROP INDEX or TRUNCATE that was
// parsed from src. Afterwards the targets must have the same rows as the source, and the stream
// must still be able to identify and place each row. Opaque syntax is an obstacle.
func StreamObstacle(src []byte, x *parse.DDLStmt, s Stream) string {
	switch {
	case len(x.Opaque) > 0:
		return fmt.Sprintf("contains the unknown syntax %.60q", x.Opaque[0].Text(src))
	case x.Ignore:
		return "discards duplicate rows, of which each server may keep a different one"
	case len(x.Tables) > 1:
		return "involves a second table"
	case changesPrimaryKey(x):
		return "changes the primary key"
	case addsForeignKey(x):
		return "adds a foreign key"
	case setsAutoIncrement(x):
		return "contains AUTO_INCREMENT, with which each server numbers its own rows"
	case changesVersioning(x):
		return "changes system versioning"
	case hasCommand(x, "DISCARD TABLESPACE"), hasCommand(x, "IMPORT TABLESPACE"):
		return "replaces the table's files"
	}
	for _, o := range StorageOptions(x) {
		if o.Name == "TABLESPACE" {
			return "names a tablespace, which the targets may lack"
		}
		if o.Name == "ENGINE" && !strings.EqualFold(o.Value, "InnoDB") {
			return "changes the engine to " + o.Value
		}
	}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ConvertClause: // this includes the columns of the primary and sharding keys
			return "converts all string columns"
		case *parse.PartitionClause:
			if slices.Contains([]string{"DROP", "TRUNCATE", "DISCARD", "IMPORT"}, c.Verb) {
				return "removes or replaces the rows of a partition"
			}
		}
		name := changedColumn(clause)
		if slices.ContainsFunc(s.ShardingColumns, func(column string) bool { return strings.EqualFold(column, name) }) {
			return "changes column " + name + ", which is part of the sharding key"
		}
	}
	// The stream runs the statement with the source's @@timestamp, so the clock is repeatable.
	if n := FindImpure(x.Exprs(), ^props.Clock); n != nil {
		return fmt.Sprintf("contains %s, whose value would differ on the targets", n.Range().Text(src))
	}
	// Each source has run the statement at its own time, but the target runs it only once.
	if s.Merges && FindImpure(FillExprs(x), props.Clock) != nil {
		return "fills rows with the current time, which differs between sources"
	}
	return ""
}

// changedColumn returns the existing column that a clause redefines, renames or drops, or "".
func changedColumn(clause parse.AlterClause) string {
	switch c := clause.(type) {
	case *parse.ChangeClause:
		return c.Old.Name
	case *parse.RenameClause:
		if c.Part == parse.PartColumn {
			return c.Old.Name
		}
	case *parse.DropClause:
		if c.Part == parse.PartColumn {
			return c.Name.Name
		}
	}
	return ""
}

func changesPrimaryKey(x *parse.DDLStmt) bool {
	for _, e := range x.Elements() {
		switch e := e.(type) {
		case *parse.ColumnDef:
			if e.Primary {
				return true
			}
		case *parse.IndexDef:
			if e.Kind == "PRIMARY" {
				return true
			}
		}
	}
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		drop, ok := clause.(*parse.DropClause)
		return ok && drop.DropsPrimaryKey()
	})
}

// RotationKind describes the effect of a Rotation.
type RotationKind uint8

// Kinds of rotations.
const (
	Truncation  RotationKind = iota // removes the rows of the table or of some partitions
	Removal                         // removes partitions with their rows
	Layout                          // adds or reorganizes partitions and keeps all rows
	Maintenance                     // changes neither rows nor the definition
)

// Rotation is a TRUNCATE statement, or one that adds, drops, truncates or reorganizes partitions.
type Rotation struct {
	Kind RotationKind
	// Named lists the existing partitions that the statement names, and Created the partitions that
	// it defines. All names are in lower case. A truncation without names affects the whole table.
	Named, Created []string
	IfExists       bool
}

// PartitionClauseOf returns the clause of an ALTER TABLE that consists of one operation on
// partitions and has no opaque syntax, or nil.
func PartitionClauseOf(x *parse.DDLStmt) *parse.PartitionClause {
	if len(x.Clauses) != 1 || len(x.Opaque) > 0 {
		return nil
	}
	c, _ := x.Clauses[0].(*parse.PartitionClause)
	return c
}

// RotationOf reports whether a statement is a rotation.
func RotationOf(x *parse.DDLStmt) (r Rotation, ok bool) {
	if x.Verb == "TRUNCATE" {
		return Rotation{Kind: Truncation}, true
	}
	c := PartitionClauseOf(x)
	if c == nil {
		return Rotation{}, false
	}
	r.IfExists = c.IfExists
	for _, name := range c.Names {
		r.Named = append(r.Named, strings.ToLower(name.Name))
	}
	for _, p := range c.Partitions {
		r.Created = append(r.Created, strings.ToLower(p.Name.Name))
	}
	switch c.Verb {
	case "TRUNCATE":
		r.Kind = Truncation
	case "DROP":
		r.Kind = Removal
	case "ADD", "REORGANIZE":
		// Only names show whether a target has the result. ADD PARTITION PARTITIONS 2 has none.
		r.Kind = Layout
		return r, len(r.Created) > 0
	case "ANALYZE", "CHECK", "OPTIMIZE", "REBUILD":
		return Rotation{Kind: Maintenance}, true
	default:
		return Rotation{}, false
	}
	return r, true
}
