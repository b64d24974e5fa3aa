package privilege

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const changesRows = grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter

// GatewayTarget describes something in db that a user with these grants may use, and that is right
// only through a gateway. It returns "" if there is nothing.
func GatewayTarget(grants grant.Set, db *vschema.Database) string {
	return findTarget(grants, db, changesRows|grant.Execute|grant.Select, func(string) bool { return false })
}

// UnsafeTarget is like GatewayTarget, but only for what the user could damage on a single shard,
// and could not damage otherwise. The server account of such a user must run no dynamic SQL.
func UnsafeTarget(grants grant.Set, db *vschema.Database) string {
	// A user with SHARD_ADMIN may write on a selected shard anyway.
	if grants.Global().Has(grant.ShardAdmin) {
		return ""
	}
	mayReplaceTables := func(database string) bool { return grants.On(database, "").Has(grant.Create | grant.Drop) }
	// A routine can write as its definer.
	return findTarget(grants, db, changesRows|grant.Execute, mayReplaceTables)
}

// findTarget looks for a sharded database on which the user has any of some privileges, and for a
// reference table that the user may write. It skips the databases for which isExempt is true.
func findTarget(grants grant.Set, db *vschema.Database, anyOf grant.Privilege, isExempt func(string) bool) string {
	if db.Sharded && !isExempt(db.Name) {
		for _, privileges := range grants.Within(db.Name) {
			if privileges&anyOf != 0 {
				return "the sharded database " + db.Name
			}
		}
	}
	if !db.HasCopies {
		return ""
	}
	for _, t := range db.Tables() {
		// The account has the same privileges on a copy as on its source.
		source := cmp.Or(t.Source, t)
		mayWrite := grants.OnAnyColumn(source.Database.Name, source.Name)&changesRows != 0
		if len(source.ReferencedBy) > 0 && mayWrite && !isExempt(source.Database.Name) {
			return "the reference table " + source.String()
		}
	}
	return ""
}

// SharesKeyspace reports whether a user with these grants may change something, and a keyspace has
// a database whose tables that user may not drop. It is false for a user with SHARD_ADMIN.
//
// If the keyspace has a merged binlog, such a user must run no dynamic SQL. That SQL could move
// rows into or out of a table with a reserved name, whose changes the log omits. A replica of the
// whole keyspace would then stop, also for the databases that the user cannot otherwise harm.
func SharesKeyspace(grants grant.Set, cluster *vschema.Cluster, keyspace string) bool {
	const changes = changesRows | grant.Create | grant.CreateView
	mayChange := false
	for _, privileges := range grants {
		mayChange = mayChange || privileges&changes != 0
	}
	if !mayChange || grants.Global().Has(grant.ShardAdmin) {
		return false
	}
	return slices.ContainsFunc(cluster.Databases(), func(db *vschema.Database) bool {
		return db.Keyspace == keyspace && !grants.On(db.Name, "").Has(grant.Drop)
	})
}

// DynamicSQLThreat is UnsafeTarget for the dynamic SQL of code in the database own. It returns the
// first result for any of databases that shares its servers.
func DynamicSQLThreat(grants grant.Set, own *vschema.Database, databases []*vschema.Database) string {
	for _, target := range databases {
		// Code runs on the home, so it is complete for a database that has all its rows there.
		isLocal := target == own && own.AllAtHome() && !own.HasCopies
		if isLocal || target.Keyspace != own.Keyspace {
			continue
		}
		if what := UnsafeTarget(grants, target); what != "" {
			return what
		}
	}
	return ""
}

// HasDynamicSQL reports whether stored code can run statements that are not in its text. Besides
// EXECUTE that is true of ALTER EVENT, which makes the code's account the definer of any event.
func HasDynamicSQL(code parse.Cursor) bool { return code.Has("EXECUTE") || AltersEvent(code) }

// LendsDynamicSQL reports whether a statement may leave a procedure that runs dynamic SQL as its
// caller. code has the statement's tokens.
func LendsDynamicSQL(x *parse.DDLStmt, code parse.Cursor) bool {
	if x == nil || x.Object != "PROCEDURE" || x.Stored == nil {
		return false
	}
	isInvoker := strings.EqualFold(x.Stored.Options.Value("SQL SECURITY"), "INVOKER") ||
		len(x.Opaque) > 0 && code.Has("INVOKER")
	// ALTER PROCEDURE applies to whichever body the procedure has by then.
	return isInvoker && (x.Verb == "ALTER" || HasDynamicSQL(code))
}

// AltersEvent reports whether code contains an ALTER EVENT statement.
func AltersEvent(code parse.Cursor) bool {
	for i := range code {
		rest := code[i:]
		if rest.Accept("ALTER", "DEFINER") {
			rest.Until("EVENT", ";")
		} else if !rest.Accept("ALTER") {
			continue
		}
		if rest.Is("EVENT") {
			return true
		}
	}
	return false
}

// DefinitionHasDynamicSQL is HasDynamicSQL for the result of SHOW CREATE on a server of the given
// version. A text that cannot be read counts as dynamic.
func DefinitionHasDynamicSQL(definition, sqlMode, serverVersion string) bool {
	text, mode := []byte(definition), ddl.ModeOf(sqlMode, serverVersion)
	if _, isInert := ddl.WithOriginalEvent(text, mode); isInert && !strings.Contains(sqlMode, "MSSQL") {
		return false // gateways see its statements
	}
	// The lexer does not know the quotes of the mode MSSQL.
	isReadable := len(text) > 0 && !strings.Contains(sqlMode, "MSSQL") && parse.Tokenizes(text, mode)
	return !isReadable || HasDynamicSQL(parse.Lexemes(text, mode))
}
