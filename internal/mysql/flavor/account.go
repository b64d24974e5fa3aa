package flavor

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Role is the purpose of an account that Pelorus manages.
type Role uint8

// Every server has one account for each role.
const (
	RoleApp    Role = iota // gateways: the keyspace database and the redo and decision tables
	RoleDBA                // agents and control nodes: server administration
	RoleRepl               // replication connections
	RoleStream             // change streams and copies between shards
)

// Sidecar is the name of the internal Pelorus database on each server.
const Sidecar = "_pelorus"

// Account is the desired state of a server account.
type Account struct {
	User     string
	Host     string // "%" if empty
	Password string
	Role     Role
}

// name returns 'user'@'host'.
func (a Account) name() string {
	host := a.Host
	if host == "" {
		host = "%"
	}
	return value.String(a.User) + "@" + value.String(host)
}

// AuthPlugin returns the authentication plugin for Pelorus accounts, the strongest that both client
// and server support.
func (f *Flavor) AuthPlugin() string {
	if f.mysqlAtLeast(8, 0, 4) {
		return "caching_sha2_password"
	}
	return "mysql_native_password"
}

// CreateAccount returns the statements that create an account or reset its password, without
// grants. Run them with sql_log_bin=0, because each agent creates the accounts on its own server.
func (f *Flavor) CreateAccount(a Account) []string {
	auth := " IDENTIFIED WITH " + f.AuthPlugin() + " BY " + value.String(a.Password)
	if f.IsMariaDB() {
		auth = " IDENTIFIED VIA " + f.AuthPlugin() + " USING PASSWORD(" + value.String(a.Password) + ")"
	}
	return []string{"CREATE USER IF NOT EXISTS " + a.name() + auth, "ALTER USER " + a.name() + auth}
}

// DropAccount returns the statement that drops an account if it exists.
func (f *Flavor) DropAccount(a Account) string { return "DROP USER IF EXISTS " + a.name() }

// Grants returns idempotent statements that grant an account the privileges of its role for the
// given keyspace database. The sidecar tables redo and decision must exist. If database is "",
// the privileges on it are left out.
func (f *Flavor) Grants(a Account, database string) []string {
	to := " TO " + a.name()
	onDatabase := func(grant string) []string {
		if database == "" {
			return nil
		}
		return []string{grant + " ON `" + GrantPattern(database) + "`.*" + to}
	}
	sidecar := "`" + Sidecar + "`"
	switch a.Role {
	case RoleApp:
		// SESSION_VARIABLES_ADMIN is withheld because it would let an application bypass the binlog
		// (sql_log_bin=0). Gateways need PROCESS to detect blocked commits.
		out := []string{
			"GRANT SELECT, INSERT, UPDATE, DELETE ON " + sidecar + ".`redo`" + to,
			"GRANT SELECT, INSERT, UPDATE, DELETE ON " + sidecar + ".`decision`" + to,
			"GRANT SELECT, INSERT, UPDATE ON " + sidecar + ".`arrival`" + to,
			"GRANT SELECT, DELETE ON " + sidecar + ".`receipt`" + to,
			"GRANT PROCESS ON *.*" + to,
		}
		return append(onDatabase("GRANT "+appPrivileges), out...)
	case RoleDBA:
		return []string{"GRANT " + strings.Join(f.dbaPrivileges(), ", ") + " ON *.*" + to + " WITH GRANT OPTION"}
	case RoleRepl:
		// offline_mode kills the dump threads of accounts without CONNECTION_ADMIN, which would
		// keep replicas from reaching the final position.
		if f.mysqlAtLeast(8, 0, 0) {
			return []string{"GRANT REPLICATION SLAVE, CONNECTION_ADMIN ON *.*" + to}
		}
		return []string{"GRANT REPLICATION SLAVE ON *.*" + to}
	case RoleStream:
		// MariaDB has called the latter BINLOG MONITOR since 10.5.
		reads := "GRANT REPLICATION SLAVE, REPLICATION CLIENT"
		if f.mysqlAtLeast(8, 0, 0) {
			reads += ", CONNECTION_ADMIN"
		}
		writes := "GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, INDEX, ALTER, REFERENCES, " +
			"CREATE TEMPORARY TABLES, LOCK TABLES, SHOW VIEW, TRIGGER"
		// DDL on a table makes MySQL resolve its views again, with the session's privileges. A view
		// that calls a function would be marked as invalid, and lose its columns in
		// information_schema.
		if f.mysqlAtLeast(8, 0, 0) {
			writes += ", EXECUTE"
		}
		out := append([]string{reads + " ON *.*" + to}, onDatabase(writes)...)
		return append(out, "GRANT SELECT, INSERT, UPDATE, DELETE ON "+sidecar+".*"+to)
	}
	return nil
}

const appPrivileges = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, REFERENCES, INDEX, ALTER, CREATE TEMPORARY " +
	"TABLES, LOCK TABLES, EXECUTE, " +
	"CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, EVENT, TRIGGER"

// dbaPrivileges returns the privileges that agents and control nodes need. They include neither
// FILE nor SUPER.
func (f *Flavor) dbaPrivileges() []string {
	common := []string{
		"SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "RELOAD", "SHUTDOWN", "PROCESS", "REFERENCES",
		"INDEX", "ALTER",
		"SHOW DATABASES", "CREATE TEMPORARY TABLES", "LOCK TABLES", "EXECUTE", "REPLICATION SLAVE",
		"CREATE VIEW", "SHOW VIEW", "CREATE ROUTINE", "ALTER ROUTINE", "CREATE USER", "EVENT", "TRIGGER",
	}
	if f.IsMariaDB() {
		return append(common, "BINLOG MONITOR", "BINLOG ADMIN", "BINLOG REPLAY", "REPLICATION MASTER ADMIN",
			"REPLICATION SLAVE ADMIN",
			"SLAVE MONITOR", "CONNECTION ADMIN", "READ_ONLY ADMIN", "SET USER")
	}
	common = append(common, f.definerPrivileges()...)
	return append(common, "REPLICATION CLIENT", "BACKUP_ADMIN", "BINLOG_ADMIN", "CLONE_ADMIN", "CONNECTION_ADMIN",
		"SERVICE_CONNECTION_ADMIN",
		"REPLICATION_APPLIER", "REPLICATION_SLAVE_ADMIN", "SESSION_VARIABLES_ADMIN", "SYSTEM_VARIABLES_ADMIN",
		"XA_RECOVER_ADMIN")
}

// GrantPattern escapes a database name for GRANT, which treats _ and % as wildcards.
func GrantPattern(name string) string {
	return strings.NewReplacer("`", "``", `\`, `\\`, "_", `\_`, "%", `\%`).Replace(name)
}

// GatewayAccounts returns a query for the name of each account that gateways log in to, and 1 if it
// is locked or 0 otherwise. app is the application account.
func (f *Flavor) GatewayAccounts(app string) string {
	return "SELECT User, " + f.pick("account_locked = 'Y' FROM mysql.user",
		"IFNULL(JSON_VALUE(Priv, '$.account_locked'), 0) = 1 FROM mysql.global_priv") +
		" WHERE Host = '%' AND (User IN (" + value.String(app) + ", '" + SequenceAccount + "') OR " +
		HasPrefixSQL("User", UserAccountPrefix) + ")"
}

// LockAccounts returns the statement that locks or unlocks one or more accounts. Existing sessions
// are not affected.
func (f *Flavor) LockAccounts(lock bool, users ...string) string {
	names := make([]string, len(users))
	for i, user := range users {
		names[i] = Account{User: user}.name()
	}
	if lock {
		return "ALTER USER " + strings.Join(names, ", ") + " ACCOUNT LOCK"
	}
	return "ALTER USER " + strings.Join(names, ", ") + " ACCOUNT UNLOCK"
}

// LockWaitsTable returns the table of the Performance Schema that lists row lock waits. It returns
// "" for servers that list them in information_schema.
func (f *Flavor) LockWaitsTable() string {
	if f.mysqlAtLeast(8, 0, 0) {
		return "data_lock_waits"
	}
	return ""
}
