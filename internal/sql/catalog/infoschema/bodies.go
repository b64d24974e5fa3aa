package infoschema

import (
	"regexp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// BodiesProcedure names a procedure that reads routines with the administrator's privileges. A
// server shows a routine's body only to its definer and to accounts with global privileges. Given a
// kind and a name, the procedure runs SHOW CREATE. Given empty strings, it lists the bodies of all
// routines. It serves the first database of a keyspace.
const BodiesProcedure = flavor.Sidecar + ".routine_bodies"

// BodiesDefinition returns the parameter list and body of BodiesProcedure for a database.
func BodiesDefinition(database string) string {
	text := func(s string) string { return "_utf8mb4 " + string(value.AppendBytes(nil, []byte(s))) }
	return "(kind varchar(16), wanted varchar(64) CHARSET utf8mb4) READS SQL DATA IF kind = '' THEN " +
		"SELECT ROUTINE_TYPE, ROUTINE_NAME, ROUTINE_DEFINITION FROM information_schema.ROUTINES " +
		"WHERE ROUTINE_SCHEMA = " + text(database) + "; ELSE " +
		"SET @pelorus_show = CONCAT('SHOW CREATE ', IF(kind = 'FUNCTION', 'FUNCTION ', 'PROCEDURE '), " +
		text(value.Ident(database)) + ", '.`', REPLACE(wanted, '`', '``'), '`'); " +
		"PREPARE pelorus_show FROM @pelorus_show; EXECUTE pelorus_show; DEALLOCATE PREPARE pelorus_show; END IF"
}

// SecondaryBodiesProcedure is like BodiesProcedure, with a database as its first argument.
const SecondaryBodiesProcedure = flavor.Sidecar + ".database_routine_bodies"

// SecondaryBodiesDefinition returns the parameter list and body of SecondaryBodiesProcedure. It
// reveals only the databases on which the account app has a grant.
func SecondaryBodiesDefinition(app string) string {
	// A grant has a pattern, in which a backslash precedes _ and %.
	unescaped := func(name string) string { return "CAST(REPLACE(" + name + ", x'5c', '') AS BINARY)" }
	quoted := func(name string) string { return "'`', REPLACE(" + name + ", '`', '``'), '`'" }
	return "(wanted_db varchar(64) CHARSET utf8mb4, kind varchar(16), wanted varchar(64) CHARSET utf8mb4) " +
		"READS SQL DATA IF EXISTS (SELECT 1 FROM mysql.db WHERE User = " + value.String(app) + " AND " +
		unescaped("Db") + " = " + unescaped("wanted_db") + ") THEN IF kind = '' THEN " +
		"SET @pelorus_show = CONCAT('SELECT ROUTINE_TYPE, ROUTINE_NAME, ROUTINE_DEFINITION " +
		"FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = _utf8mb4 x''', HEX(wanted_db), ''''); ELSE " +
		"SET @pelorus_show = CONCAT('SHOW CREATE ', IF(kind = 'FUNCTION', 'FUNCTION ', 'PROCEDURE '), " +
		quoted("wanted_db") + ", '.', " + quoted("wanted") + "); END IF; " +
		"PREPARE pelorus_show FROM @pelorus_show; EXECUTE pelorus_show; DEALLOCATE PREPARE pelorus_show; END IF"
}

// callBodies returns the call of the procedure that serves the database.
func (r Reader) callBodies(kind, name string) string {
	arguments := value.String(kind) + ", " + value.String(name)
	if r.Secondary {
		return "CALL " + SecondaryBodiesProcedure + "(" + value.String(r.DBName) + ", " + arguments + ")"
	}
	return "CALL " + BodiesProcedure + "(" + arguments + ")"
}

// completeBodies reads hidden bodies and restores their string literals. routines is keyed by kind
// and name.
func (r Reader) completeBodies(routines map[[2]string]*catalog.Routine) {
	var hidden map[[2]string]string
	for key, routine := range routines {
		show := r.showCreate(routine.Kind, routine.Name)
		if routine.Body == "" && !r.External {
			if hidden == nil {
				hidden = map[[2]string]string{}
				// The procedure is missing until the agent has set up the server. The bodies then
				// stay empty.
				_ = r.Query(r.callBodies("", ""), func(f []string) {
					if len(f) == 3 {
						hidden[[2]string(f)] = f[2]
					}
				})
			}
			routine.Body = hidden[key]
			show = r.callBodies(routine.Kind, routine.Name)
		}
		routine.Body = r.originalBody(routine.Body, show)
	}
}

func (r Reader) showCreate(kind, name string) string {
	return "SHOW CREATE " + kind + " " + value.Ident(r.DBName) + "." + value.Ident(name)
}

// literalStart matches wherever a literal that can have an introducer may start.
var literalStart = regexp.MustCompile(`(\b[xXbB])?['"]|\b0[xb]`)

// originalBody returns a body as it was written. information_schema removes the escapes and
// introducers from string literals, so such a body is taken from the end of the result of show.
func (r Reader) originalBody(body, show string) string {
	literal := literalStart.FindStringIndex(body)
	if literal == nil {
		return body
	}
	head := strings.TrimSpace(body[:literal[0]])
	original := body
	_ = r.Query(show, func(f []string) { // the object may have been dropped meanwhile
		if len(f) > 0 && strings.HasPrefix(show, "SHOW CREATE "+catalog.Event) {
			f = f[1:] // it has an additional column for the time zone
		}
		if len(f) < 3 || len(f[2]) < len(body) {
			return
		}
		if at := strings.LastIndex(f[2][:len(f[2])-len(body)+len(head)], head); at >= 0 {
			original = f[2][at:]
		}
	})
	return original
}
