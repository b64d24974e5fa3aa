// Package unstopped finds the code on a server that may write a table while gateways stop its
// writes. They cannot stop a scheduled event, and do not follow code into another database.
package unstopped

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// QualifiedName names a table or another object as its server does.
type QualifiedName struct{ Database, Name string }

// String returns "database.name", without quotes.
func (n QualifiedName) String() string { return n.Database + "." + n.Name }

// Code is an event, a routine, a view or a trigger, as information_schema shows it.
type Code struct {
	// QualifiedName is the name by which a statement runs the code. A trigger has its table's.
	QualifiedName
	IsEvent, IsDisabled bool
	// IsUpdatableView is false for a view through which no row can be changed.
	IsUpdatableView bool
	Body            string
	isProcedure     bool
	// needsCaller is true if the code can use the tables only with the privileges of its caller.
	needsCaller bool
	// words has the words of the body. It is empty if the body is unknown.
	words []string
}

// RowReader runs a query on one server, as an account that sees all code and privileges.
type RowReader func(ctx context.Context, sql string, row func([]string)) error

// Access selects the code in the databases of some tables, and the code elsewhere whose definer has
// a privilege on one of those databases. Another tenant thus cannot obstruct an operation by naming
// a table. Even SELECT counts, because a view can call a function that writes.
type Access struct {
	eachRow RowReader
	// These are lists of SQL strings. users has the definers without their hosts.
	databases, definers, users string
}

// ReadAccess reads which accounts can use the databases of one or more tables.
func ReadAccess(ctx context.Context, eachRow RowReader, tables []QualifiedName) (Access, error) {
	var databases []string
	for _, t := range tables {
		if name := value.String(t.Database); !slices.Contains(databases, name) {
			databases = append(databases, name)
		}
	}
	a := Access{eachRow: eachRow, databases: strings.Join(databases, ", ")}
	definers, users := []string{"''"}, []string{"''"}
	queries := append(granteeQueries(databases, "TRUE"),
		grantees+"USER_PRIVILEGES WHERE PRIVILEGE_TYPE <> 'USAGE'",
		grantees+"TABLE_PRIVILEGES WHERE TABLE_SCHEMA IN ("+a.databases+")",
		grantees+"COLUMN_PRIVILEGES WHERE TABLE_SCHEMA IN ("+a.databases+")")
	for {
		for _, query := range queries {
			if err := eachRow(ctx, query, func(row []string) {
				account := strings.ReplaceAll(row[0], "'", "")
				definers = append(definers, value.String(account))
				users = append(users, value.String(account[:max(0, strings.LastIndex(account, "@"))]))
			}); err != nil {
				return Access{}, err
			}
		}
		a.definers, a.users = strings.Join(definers, ", "), strings.Join(users, ", ")

		// A procedure that may lead to dynamic SQL lends its definer's privileges to its callers.
		var lenders []string
		err := eachRow(ctx, "SELECT DISTINCT ROUTINE_SCHEMA FROM information_schema.ROUTINES "+
			"WHERE ROUTINE_TYPE <> 'FUNCTION' AND SECURITY_TYPE = 'DEFINER' AND DEFINER IN ("+a.definers+") "+
			"AND (LOWER(ROUTINE_DEFINITION) REGEXP 'execute|call|alter' OR SQL_MODE LIKE '%ORACLE%')",
			func(row []string) {
				if name := value.String(row[0]); row[0] != flavor.Sidecar && !slices.Contains(databases, name) {
					lenders = append(lenders, name)
				}
			})
		if err != nil || len(lenders) == 0 {
			return a, err
		}
		databases = append(databases, lenders...)
		queries = granteeQueries(lenders, "PRIVILEGE_TYPE = 'EXECUTE'")
	}
}

const grantees = "SELECT DISTINCT GRANTEE FROM information_schema."

// granteeQueries select the accounts that have a privilege on a routine of some databases, or one
// that satisfies condition on such a database as a whole. The databases are SQL strings.
func granteeQueries(databases []string, condition string) []string {
	const matches = " LIKE TABLE_SCHEMA" // a grant on a database is a pattern
	isOnDatabase := strings.Join(databases, matches+" OR ") + matches
	return []string{
		grantees + "SCHEMA_PRIVILEGES WHERE " + condition + " AND (" + isOnDatabase + ")",
		"SELECT DISTINCT CONCAT(User, '@', Host) FROM mysql.procs_priv WHERE Db IN (" +
			strings.Join(databases, ", ") + ")",
	}
}

// ReadCode returns the selected code, and all code that runs with the privileges of its caller.
func (a Access) ReadCode(ctx context.Context) (code []Code, _ error) {
	const invoker = "SECURITY_TYPE = 'INVOKER'"
	for _, source := range []struct{ view, database, columns, runsAsCaller string }{
		{"EVENTS", "EVENT_SCHEMA", "EVENT_NAME, EVENT_DEFINITION, STATUS", "FALSE"},
		{"VIEWS", "TABLE_SCHEMA", "TABLE_NAME, VIEW_DEFINITION, IS_UPDATABLE", invoker},
		{"ROUTINES", "ROUTINE_SCHEMA", "ROUTINE_NAME, ROUTINE_DEFINITION, ROUTINE_TYPE", invoker},
		{"TRIGGERS", "EVENT_OBJECT_SCHEMA", "EVENT_OBJECT_TABLE, ACTION_STATEMENT, ''", "FALSE"},
	} {
		selected := source.database + " IN (" + a.databases + ") OR DEFINER IN (" + a.definers + ")"
		query := "SELECT " + source.database + ", " + source.columns + ", " + selected +
			" FROM information_schema." + source.view + " WHERE " + selected + " OR " + source.runsAsCaller
		if err := a.eachRow(ctx, query, func(row []string) {
			code = append(code, Code{
				QualifiedName: QualifiedName{row[0], row[1]}, words: wordsOf(row[2]),
				IsEvent: source.view == "EVENTS", IsDisabled: row[3] == "DISABLED",
				IsUpdatableView: row[3] == "YES", isProcedure: row[3] == "PROCEDURE", Body: row[2],
				// The server's own code has the names of an application only by chance.
				needsCaller: row[4] == "0" || row[0] == "sys",
			})
		}); err != nil {
			return nil, err
		}
	}
	return code, nil
}

// RunningEventsSQL selects the IDs of the threads that run events. Their command stays Connect.
const RunningEventsSQL = "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' " +
	"AND USER NOT IN ('system user', 'unauthenticated user') AND DB IS NOT NULL"

func (a Access) runningEventsSQL() string {
	return RunningEventsSQL + " AND (DB IN (" + a.databases + ") OR USER IN (" + a.users + "))"
}

// KillRunningEvents kills the executions for which AwaitRunningEvents would wait.
func (a Access) KillRunningEvents(ctx context.Context) error {
	var ids []string
	if err := a.eachRow(ctx, a.runningEventsSQL(), func(row []string) { ids = append(ids, row[0]) }); err != nil {
		return err
	}
	for _, id := range ids {
		if err := a.eachRow(ctx, "KILL "+id, func([]string) {}); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return err
		}
	}
	return nil
}

// AwaitRunningEvents waits for the executions of the selected events that have begun, because they
// go on after an event has been disabled or dropped. It reports whether they have ended in time.
func (a Access) AwaitRunningEvents(ctx context.Context, timeout time.Duration) (haveEnded bool, _ error) {
	const pollInterval = 100 * time.Millisecond
	running := a.runningEventsSQL()
	for query, giveUp := running, time.Now().Add(timeout); ; {
		var ids []string
		if err := a.eachRow(ctx, query, func(row []string) { ids = append(ids, row[0]) }); err != nil {
			return false, err
		}
		if len(ids) == 0 || time.Now().After(giveUp) {
			return len(ids) == 0, nil
		}
		query = running + " AND ID IN (" + strings.Join(ids, ", ") + ")"
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return false, err
		}
	}
}

// Find returns an event that may reach one of the tables, or code that reaches one from
// another database. It returns nil if there is none.
func Find(code []Code, tables []QualifiedName) *Code {
	// Any tenant can create code that needs a caller, so the search visits only what is called.
	unvisited := codeIndex{}
	for _, c := range code {
		if !c.IsEvent {
			unvisited[indexKey(c.Database)] = append(unvisited[indexKey(c.Database)], c)
		}
	}
	var called []Code
	for _, c := range code {
		if !c.IsEvent || c.IsDisabled {
			continue
		}
		used := unvisited.takeUsedBy(c)
		// Dynamic SQL can compute the name of the database too.
		if slices.ContainsFunc(used, Code.mayUseAnyName) {
			return &c
		}
		called = append(called, used...)
	}
	for _, c := range code {
		if !c.needsCaller {
			called = append(called, unvisited.takeUsedBy(c)...)
		}
	}
	return findByName(called, tables)
}

// FindHarmful returns code with access to a database for which isHarmful is true, or else an event
// or a procedure of another database that may lead to dynamic SQL. Disabled events count, because
// they can be enabled. It returns nil if there is none.
func FindHarmful(code []Code, database string, isHarmful func(Code) bool) *Code {
	unvisited := codeIndex{}
	for _, c := range code {
		if c.isProcedure {
			unvisited[indexKey(c.Database)] = append(unvisited[indexKey(c.Database)], c)
		}
	}
	for _, c := range code {
		if c.needsCaller || c.Database == flavor.Sidecar || c.Database == "mysql" {
			continue
		}
		isUnseen := c.IsEvent || c.isProcedure && c.Database != database
		if isHarmful(c) || isUnseen && slices.ContainsFunc(unvisited.takeUsedBy(c), Code.mayUseAnyName) {
			return &c
		}
	}
	return nil
}

// codeIndex has code by the indexKey of its database.
type codeIndex map[string][]Code

// indexKey returns a word that all code has which names the database, or "" if there is none.
func indexKey(database string) string { return cmp.Or(wordsOf(database)...) }

// takeUsedBy returns start and the code that it may use, directly or through other code. It removes
// the latter from the index.
func (x codeIndex) takeUsedBy(start Code) []Code {
	used := []Code{start}
	for i := 0; i < len(used); i++ {
		user := used[i]
		for _, key := range append([]string{"", indexKey(user.Database)}, user.words...) {
			x[key] = slices.DeleteFunc(x[key], func(c Code) bool {
				isUsed := user.mayUse(c.QualifiedName)
				if isUsed {
					used = append(used, c)
				}
				return isUsed
			})
		}
	}
	return used
}

// findByName is Find for the code that names the databases that it uses.
func findByName(code []Code, tables []QualifiedName) *Code {
	reached, isReached := slices.Clone(tables), map[QualifiedName]bool{}
	for i := 0; i < len(reached); i++ {
		for _, c := range code {
			if !c.mayUse(reached[i]) {
				continue
			}
			isOutside := !slices.ContainsFunc(tables, func(t QualifiedName) bool { return t.Database == c.Database })
			crossesDatabases := isOutside || c.Database != reached[i].Database
			if c.IsEvent || crossesDatabases && !c.needsCaller {
				return &c
			}
			if !isReached[c.QualifiedName] {
				isReached[c.QualifiedName] = true
				reached = append(reached, c.QualifiedName)
			}
		}
	}
	return nil
}

// mayUse reports whether the code has all words of an object's name. Servers show a body with its
// strings unescaped, so it cannot be parsed, and dynamic SQL has names inside those strings.
func (c Code) mayUse(object QualifiedName) bool {
	hasName := func(name string) bool {
		return !slices.ContainsFunc(wordsOf(name), func(word string) bool { return !slices.Contains(c.words, word) })
	}
	reachesDatabase := c.Database == object.Database || hasName(object.Database)
	return reachesDatabase && (c.mayUseAnyName() || hasName(object.Name))
}

func (c Code) mayUseAnyName() bool {
	mayEnableEvent := slices.Contains(c.words, "alter") && slices.Contains(c.words, "event")
	return len(c.words) == 0 || slices.Contains(c.words, "execute") || mayEnableEvent
}

func wordsOf(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_'
	})
}
