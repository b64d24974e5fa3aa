package sourcecheck

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
)

// maxNamed limits the names in one message.
const maxNamed = 5

var (
	// databasePrivileges are all that an application can use. Gateways pass them on to the
	// forwarding accounts, and reverse replication applies the application's DDL.
	databasePrivileges = privileges{
		"SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "REFERENCES", "INDEX", "ALTER",
		"CREATE TEMPORARY TABLES", "LOCK TABLES", "EXECUTE", "CREATE VIEW", "SHOW VIEW", "CREATE ROUTINE",
		"ALTER ROUTINE", "EVENT", "TRIGGER", grantOption,
	}
	sidecarPrivileges = privileges{"SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP"}
	systemDatabases   = []string{"information_schema", "mysql", "performance_schema", "sys", flavor.Sidecar}
)

// checkDatabases looks for the databases.
func (c *check) checkDatabases(ctx context.Context) error {
	visible, err := c.column(ctx, "SELECT schema_name FROM information_schema.schemata")
	if err != nil {
		return err
	}
	for _, name := range c.Databases {
		other := slices.IndexFunc(visible, func(v string) bool { return strings.EqualFold(v, name) })
		switch {
		case slices.Contains(systemDatabases, strings.ToLower(name)):
			c.obstacle("database "+name, "it belongs to the server", "leave it out")
		case slices.Contains(visible, name):
		case other >= 0:
			c.obstacle("database "+name, "the server spells it "+visible[other], "name it that way")
		case c.grants.allows(name, "SELECT"): // otherwise the server may only be hiding it
			c.obstacle("database "+name, "the source does not have it", "name one that SHOW DATABASES lists")
		}
	}
	if c.settings.Variables["lower_case_table_names"] != "0" {
		c.warn("the source ignores case in the names of tables (lower_case_table_names); unless the cluster " +
			"was created with that option, applications must spell each name as SHOW TABLES does")
	}
	return nil
}

// checkPrivileges reports one GRANT for each level that lacks a privilege.
func (c *check) checkPrivileges(ctx context.Context) error {
	var global privileges
	status := c.grants.firstKnown("BINLOG MONITOR", "REPLICATION CLIENT")
	for _, name := range []string{"REPLICATION SLAVE", status, "PROCESS", "CREATE USER"} {
		if !c.grants.global.has(name) {
			global = append(global, name)
		}
	}
	// The worker account gets some of the global privileges.
	createsWorker := c.flavor.IsMariaDB() && !c.result.IsReplica
	if createsWorker && !c.grants.global.has(grantOption) {
		global = append(global, grantOption)
	}
	purpose := "to read the binlog, name the clients that write, and give each user an account"
	hidden, err := c.mayHideRoutines(ctx)
	if err != nil {
		return err
	}
	const routines = "to read the stored routines that the databases may have"
	// Only the servers without a data dictionary, which came with ROLE_ADMIN, have mysql.proc.
	hasProcTable := !c.grants.known.has("ROLE_ADMIN")
	if hidden && hasProcTable {
		c.needs("mysql.proc", privileges{"SELECT"}, privileges{"SELECT"}, routines)
	} else if hidden {
		global = append(global, c.grants.firstKnown("SHOW_ROUTINE", "SELECT"))
		purpose += ", and " + routines
	}
	c.needs("*.*", global, global, purpose)
	wanted := databasePrivileges
	// Only an account without EXECUTE can copy from a MariaDB replica, which serves no application.
	if c.flavor.IsMariaDB() && c.result.IsReplica {
		wanted = slices.DeleteFunc(slices.Clone(wanted), func(name string) bool { return name == "EXECUTE" })
	}
	for _, name := range c.Databases {
		c.needsOnDatabase(name, wanted, "to copy it and to run the applications' statements")
	}
	c.needsOnDatabase(flavor.Sidecar, sidecarPrivileges, "for the database that the switch creates")
	_, listsAccounts, err := c.records(ctx, "SELECT user, host FROM mysql.user LIMIT 0")
	if err == nil && !listsAccounts {
		c.needs("mysql.user", privileges{"SELECT"}, privileges{"SELECT"}, "to find the accounts that it creates")
	}
	return err
}

// checkUsers only warns, because the users can also be created by hand.
func (c *check) checkUsers(ctx context.Context) error {
	if !c.CopiesUsers {
		return nil
	}
	_, allowed, err := c.records(ctx, "SELECT 1 FROM mysql.user, mysql.db, mysql.tables_priv LIMIT 0")
	if err == nil && !allowed {
		c.warn("the account cannot read the source's users, so the applications cannot log in to a gateway; create "+
			"their users with `pelorus user set`, or import again after %s",
			c.grantSQL(privileges{"SELECT"}, "mysql.*"))
	}
	return err
}

func (c *check) needsOnDatabase(database string, wanted privileges, purpose string) {
	var missing, granted privileges
	for _, name := range wanted {
		if !c.grants.allows(database, name) {
			missing = append(missing, name)
		}
		// The new grant hides one on a pattern, so it must repeat the privileges of that.
		if !c.grants.inherits(database, name) {
			granted = append(granted, name)
		}
	}
	c.needs(value.Ident(c.grants.patternOf(database))+".*", missing, granted, purpose)
}

// needs reports the missing privileges on an object, if any, with a GRANT of the granted ones.
func (c *check) needs(object string, missing, granted privileges, purpose string) {
	if len(missing) > 0 {
		c.obstacle("the account "+c.account,
			"it lacks "+strings.Join(missing, ", ")+" on "+object+", which the import needs "+purpose,
			c.grantSQL(granted, object))
	}
}

func (c *check) grantSQL(names privileges, object string) string {
	return "GRANT " + strings.Join(names, ", ") + " ON " + object + " TO " + c.grantee() + ";"
}

// seesAll reports whether the account has a privilege on every database. Without it, the account
// cannot tell whether they have objects of some kind, and the report assumes that they do.
func (c *check) seesAll(privilege string) bool {
	return !slices.ContainsFunc(c.Databases, func(name string) bool { return !c.grants.allows(name, privilege) })
}

// mayHideRoutines reports whether the databases may have a routine whose body the account cannot
// read.
func (c *check) mayHideRoutines(ctx context.Context) (bool, error) {
	// On MariaDB the worker account reads the routines, and it is the definer of none.
	if !c.seesAll("EXECUTE") || c.flavor.IsMariaDB() {
		readsProcTable := c.grants.tables["mysql.proc"].has("SELECT")
		return !readsProcTable && !c.grants.global.has("SELECT") && !c.grants.global.has("SHOW_ROUTINE"), nil
	}
	hidden, err := c.column(ctx, "SELECT routine_name FROM information_schema.routines WHERE "+
		c.inDatabases("routine_schema")+" AND routine_definition IS NULL LIMIT 1")
	return len(hidden) > 0, err
}

// checkDefiners checks that the account can drop and restore the triggers and events of others.
func (c *check) checkDefiners(ctx context.Context) error {
	definers, err := c.column(ctx, "SELECT definer FROM information_schema.triggers WHERE "+
		c.inDatabases("trigger_schema")+" UNION SELECT definer FROM information_schema.events WHERE "+
		c.inDatabases("event_schema")+" ORDER BY 1")
	if err != nil {
		return err
	}
	definers = slices.DeleteFunc(definers, func(definer string) bool { return definer == c.account })
	whose := "the triggers and events of " + prose.List(definers, maxNamed)
	if len(definers) == 0 {
		if c.seesAll("TRIGGER") && c.seesAll("EVENT") {
			return nil
		}
		whose = "the triggers and events of other definers, if the databases have any"
	}
	needed := c.grants.firstKnown("SET_ANY_DEFINER", "SET_USER_ID", "SET USER", "SUPER")
	maySetDefiner := c.grants.global.has(needed) || !c.flavor.IsMariaDB() && c.grants.global.has("SUPER")
	if !maySetDefiner && !c.ReplaceDefiners {
		// This GRANT stands apart, because a hosted service may refuse it.
		c.obstacle("the account "+c.account, "it lacks "+needed+" on *.*, which going back needs to restore "+whose,
			c.grantSQL(privileges{needed}, "*.*")+" or pass --replace-definers to give them substitute accounts")
	}
	return c.checkSystemDefiners(ctx, definers)
}

// checkSystemDefiners checks for definers whose objects MySQL protects from ordinary accounts.
func (c *check) checkSystemDefiners(ctx context.Context, definers []string) error {
	const name = "SYSTEM_USER"
	if len(definers) == 0 || !c.grants.known.has(name) || c.grants.global.has(name) {
		return nil
	}
	protected, err := c.column(ctx, "SELECT CONCAT(user, '@', host) FROM mysql.global_grants WHERE priv = '"+name+"'")
	if isDenied(err) {
		c.warn("the account cannot see whether %s has %s; if so, the switch cannot drop or disable its triggers "+
			"and events without %s", prose.List(definers, maxNamed), name, c.grantSQL(privileges{name}, "*.*"))
		return nil
	}
	protected = slices.DeleteFunc(protected, func(account string) bool { return !slices.Contains(definers, account) })
	if len(protected) == 0 {
		return err
	}
	fix := c.grantSQL(privileges{name}, "*.*")
	if c.settings.Service != preflight.UnknownService {
		fix += " or create those objects again with another definer"
	}
	c.obstacle("the account "+c.account, "it lacks "+name+" on *.*, which the switch needs to drop the triggers "+
		"and disable the events of "+prose.List(protected, maxNamed), fix)
	return err
}
