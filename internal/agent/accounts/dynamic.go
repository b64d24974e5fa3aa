package accounts

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file keeps dynamic SQL from running under an account that may write single shards. Gateways
// refuse to create such code, but it can be older than the grants or the sharding. The server
// checks EXECUTE and EVENT of the account whenever code runs, so the agent withholds those. See
// docs/design/privileges.md.

const eventBlocked obs.EventName = "dynamic_sql_blocked"

// program is a routine or an event on the server.
type program struct {
	// kind is a ROUTINE_TYPE of information_schema, or stored.Event.
	kind, dbName, name string
	// definer has the form USER@HOST. It is empty for a routine with SQL SECURITY INVOKER.
	definer string
	// version changes with the text.
	version string
}

func (p program) sql() string {
	return p.kind + " " + value.Ident(p.dbName) + "." + value.Ident(p.name)
}

// object returns the name of a routine as SHOW GRANTS prints it.
func (p program) object() string { return grant.OnRoutine(p.kind, p.dbName, p.name).String() }

// restriction is what keeps one account from running the dynamic SQL of one database.
type restriction struct {
	// blocked has the programs that the account must not run.
	blocked []program
	// allowed has the database's other routines if a routine is blocked, as SHOW GRANTS names them.
	allowed []string
}

// restrictions has those of one account, by the name of the database on the server.
type restrictions map[string]restriction

func (r restriction) equal(other restriction) bool {
	return slices.Equal(r.blocked, other.blocked) && slices.Equal(r.allowed, other.allowed)
}

// withheld returns the privileges on the whole database that the account loses.
func (r restriction) withheld() (p grant.Privilege) {
	for _, blocked := range r.blocked {
		if blocked.kind == stored.Event {
			p |= grant.Event
		} else {
			p |= grant.Execute
		}
	}
	return p
}

// apply changes the grants that an account would otherwise get. It does not modify their lists.
func (rs restrictions) apply(g grants) {
	for dbName, r := range rs {
		whole := wholeDatabase(dbName)
		// A server cannot exclude one routine from a grant on its database.
		if slices.Contains(g[whole], "EXECUTE") {
			for _, routine := range r.allowed {
				g.add("EXECUTE", routine)
			}
		}
		for _, object := range r.objects(dbName) {
			g[object] = slices.DeleteFunc(slices.Clone(g[object]), r.withholds)
		}
	}
}

// objects returns those on which the account loses the withheld privileges.
func (r restriction) objects(dbName string) []string {
	list := []string{wholeDatabase(dbName)}
	for _, p := range r.blocked {
		if p.kind != stored.Event {
			list = append(list, p.object())
		}
	}
	return list
}

func (r restriction) withholds(name string) bool { return r.withheld()&grant.Named(name) != 0 }

// areNew reports whether an account with the grants has can still run blocked code.
func (rs restrictions) areNew(has grants) bool {
	for dbName, r := range rs {
		for _, object := range r.objects(dbName) {
			if slices.ContainsFunc(has[object], r.withholds) {
				return true
			}
		}
	}
	return false
}

// exposure says what dynamic SQL could damage under a user's account.
type exposure struct {
	*account
	// targets has up to two databases for which privilege.UnsafeTarget finds something. One of them
	// is thus another database than that of a given program, if the account has any such.
	targets []*vschema.Database
	// sharesBinlog is true if the account could stop the replicas of other tenants.
	sharesBinlog bool
}

// exposedAccounts returns the users' accounts that must run no dynamic SQL.
func (m *Manager) exposedAccounts() (list []exposure) {
	if m.desired.VSchemas == nil {
		return nil
	}
	var candidates []*vschema.Database
	for _, db := range m.desired.VSchemas.Databases() {
		if _, isHere := m.desired.Databases[db.Keyspace]; isHere && (db.Sharded || db.HasCopies) {
			candidates = append(candidates, db)
		}
	}
	for _, a := range m.users {
		e := exposure{account: a}
		for _, db := range candidates {
			if len(e.targets) < 2 && db.Keyspace == a.keyspace && privilege.UnsafeTarget(a.userGrants, db) != "" {
				e.targets = append(e.targets, db)
			}
		}
		e.sharesBinlog = a.keyspace == m.desired.LoggedKeyspace &&
			privilege.SharesKeyspace(a.userGrants, m.desired.VSchemas, a.keyspace)
		if len(e.targets) > 0 || e.sharesBinlog {
			list = append(list, e)
		}
	}
	return list
}

// threatOf describes what the account could damage if p, a program of the database own, had dynamic
// SQL. It returns "" if p cannot run under the account.
func (e exposure) threatOf(p program, own *vschema.Database) string {
	routine := grant.OnRoutine(p.kind, own.Name, p.name)
	isCallable := p.definer == "" && e.userGrants.OnObject(routine).Has(grant.Execute)
	runsAsAccount := isCallable || p.definer == e.User+"@"+e.Host
	if !runsAsAccount {
		return ""
	}
	threat := privilege.DynamicSQLThreat(e.userGrants, own, e.targets)
	if threat == "" && e.sharesBinlog {
		return "the merged binlog of keyspace " + e.keyspace
	}
	return threat
}

// maxReported limits the lines of BlockedCode.
const maxReported = 10

// BlockedCode returns the value of FullStatus.blocked_code, or nil if the Manager has not looked
// for dynamic SQL yet.
func (m *Manager) BlockedCode() *string {
	if m.restricted == nil {
		return nil
	}
	var lines []string
	for account, ofAccount := range m.restricted {
		for dbName, r := range ofAccount {
			for _, p := range r.blocked {
				line := fmt.Sprintf("%s %q cannot run as %s", p.kind, dbName+"."+p.name, account)
				if p.kind == stored.Event {
					line += ", nor can that account's other events in the database"
				}
				lines = append(lines, line)
			}
		}
	}
	slices.Sort(lines) // events come first, because no client sees them fail
	lines = slices.Compact(lines)
	return new(strings.Join(lines[:min(len(lines), maxReported)], "\n"))
}

// expectation is a procedure that a running statement is about to define.
type expectation struct {
	program
	statement context.Context
}

// Expect makes the following passes treat a procedure as if it had dynamic SQL and SQL SECURITY
// INVOKER, until statement is done. A caller can thus have it blocked before creating it.
func (m *Manager) Expect(statement context.Context, dbName, name string) {
	p := program{kind: stored.Procedure, dbName: dbName, name: name}
	m.expected = append(m.expected, expectation{p, statement})
	m.restrictedFor = nil
	m.isClean = false
}

// syncRestrictions finds the restrictions of all accounts, and schedules the comparison of those
// accounts whose restrictions have changed.
func (m *Manager) syncRestrictions(ctx context.Context) error {
	if m.restrictedFor != m.desired {
		m.exposed = m.exposedAccounts()
	}
	// This precedes the search, which then finds what the ended statements have created.
	m.expected = slices.DeleteFunc(m.expected, func(e expectation) bool { return e.statement.Err() != nil })
	found := map[string]restrictions{}
	if len(m.exposed) > 0 {
		err := m.session(ctx, m.cfg.DB, func(c *dba.Conn) error { return m.findRestrictions(ctx, c, found) })
		if err != nil {
			return fmt.Errorf("find the stored code with dynamic SQL: %w", err)
		}
	}
	if m.desired.VSchemas != nil {
		if err := m.endRunningCode(ctx, found); err != nil {
			return err
		}
	}
	for name, a := range m.users {
		r := m.records[a.Account]
		if r != nil && !maps.EqualFunc(found[name], m.restricted[name], restriction.equal) {
			r.audit = true
		}
	}
	m.restricted = found
	m.restrictedFor = m.desired
	return nil
}

// findRestrictions adds the restrictions of the exposed accounts to found, by the account's name.
func (m *Manager) findRestrictions(ctx context.Context, c *dba.Conn, found map[string]restrictions) error {
	suspects, err := readSuspects(ctx, c)
	if err != nil {
		return err
	}
	for _, e := range m.expected {
		suspects = append(suspects, e.program)
		m.isDynamic[e.program] = true
	}
	examined := map[program]bool{}
	for _, p := range suspects {
		own := m.desired.VSchemas.Database(m.desired.DatabaseNamed(p.dbName))
		for _, e := range m.exposed {
			if own == nil || own.Keyspace != e.keyspace {
				continue
			}
			threat := e.threatOf(p, own)
			if threat == "" {
				continue
			}
			isDynamic, isKnown := m.isDynamic[p]
			if !isKnown {
				if isDynamic, err = hasDynamicSQL(ctx, c, p); err != nil {
					return err
				}
				m.isDynamic[p] = isDynamic
			}
			examined[p] = isDynamic
			if !isDynamic {
				break
			}
			if !slices.Contains(m.restricted[e.User][p.dbName].blocked, p) {
				const hint = "drop the object, give it a definer without those grants, or grant SHARD_ADMIN"
				obs.Warn(ctx, m.cfg.Log, eventBlocked, slog.String("object", p.sql()), slog.String("account", e.User),
					slog.String("may_write", threat), slog.String("hint", hint))
			}
			if found[e.User] == nil {
				found[e.User] = restrictions{}
			}
			found[e.User][p.dbName] = restriction{blocked: append(found[e.User][p.dbName].blocked, p)}
		}
	}
	m.isDynamic = examined
	return addAllowedRoutines(ctx, c, found)
}

// addAllowedRoutines sets restriction.allowed.
func addAllowedRoutines(ctx context.Context, c *dba.Conn, found map[string]restrictions) error {
	routines := map[string][]program{} // by database
	for _, ofAccount := range found {
		for dbName, r := range ofAccount {
			if !r.withheld().Has(grant.Execute) {
				continue
			}
			if routines[dbName] == nil {
				err := c.EachRow(ctx, "SELECT ROUTINE_TYPE, ROUTINE_NAME FROM information_schema.ROUTINES "+
					"WHERE ROUTINE_SCHEMA = "+value.String(dbName)+" ORDER BY 1, 2", func(f []string) {
					routines[dbName] = append(routines[dbName], program{kind: f[0], dbName: dbName, name: f[1]})
				})
				if err != nil {
					return err
				}
			}
			for _, p := range routines[dbName] {
				isSame := func(blocked program) bool { return blocked.kind == p.kind && blocked.name == p.name }
				if !slices.ContainsFunc(r.blocked, isSame) {
					r.allowed = append(r.allowed, p.object())
				}
			}
			ofAccount[dbName] = r
		}
	}
	return nil
}

// readSuspects lists the programs whose text has the words that privilege.HasDynamicSQL looks for.
// Functions and triggers are left out, because servers run no dynamic SQL in them, nor in the
// procedures that they call.
func readSuspects(ctx context.Context, c *dba.Conn) (list []program, _ error) {
	for _, query := range []string{
		"SELECT ROUTINE_TYPE, ROUTINE_SCHEMA, ROUTINE_NAME, IF(SECURITY_TYPE = 'INVOKER', '', DEFINER), " +
			"LAST_ALTERED, SHA2(ROUTINE_DEFINITION, 256) FROM information_schema.ROUTINES " +
			"WHERE ROUTINE_TYPE <> 'FUNCTION' AND ROUTINE_SCHEMA <> '" + flavor.Sidecar + "' AND " +
			"ROUTINE_SCHEMA <> 'sys' AND UPPER(IFNULL(ROUTINE_DEFINITION, 'EXECUTE'))",
		"SELECT 'EVENT', EVENT_SCHEMA, EVENT_NAME, DEFINER, LAST_ALTERED, SHA2(EVENT_DEFINITION, 256) " +
			"FROM information_schema.EVENTS WHERE UPPER(EVENT_DEFINITION)",
	} {
		err := c.EachRow(ctx, query+" REGEXP '(?s)EXECUTE|ALTER.*EVENT' ORDER BY 1, 2, 3", func(f []string) {
			list = append(list, program{kind: f[0], dbName: f[1], name: f[2], definer: f[3], version: f[4] + f[5]})
		})
		if err != nil {
			return nil, err
		}
	}
	return list, nil
}

// hasDynamicSQL reads a program's original text, because information_schema removes the escapes in
// its strings. A text that the server does not show counts as dynamic.
func hasDynamicSQL(ctx context.Context, c *dba.Conn, p program) (bool, error) {
	r, err := c.Query(ctx, "SHOW CREATE "+p.sql(), 1)
	if err != nil && errno.Of(err) == 0 {
		return false, err
	}
	if err != nil || len(r.Rows) == 0 {
		return true, nil
	}
	row := r.Map(0)
	text := cmp.Or(row["Create Event"], r.Text(0, 2))
	return privilege.DefinitionHasDynamicSQL(text, row["sql_mode"], c.Version()), nil
}
