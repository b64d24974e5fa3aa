package flavor

import (
	"cmp"
	"crypto/sha1"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// The accounts that agents derive from the topology and the credentials file. See
// docs/design/privileges.md.
const (
	// AccountPrefix starts the name of every such account that application statements run under.
	// The process list shows the definer while a session runs stored code.
	AccountPrefix     = "plr_"
	UserAccountPrefix = AccountPrefix + "u_"
	SequenceAccount   = AccountPrefix + "sequence"
	OwnerAccount      = AccountPrefix + "owner"
	CommitAccount     = AccountPrefix + "commit"
	LookupAccount     = AccountPrefix + "lookup"
	RoutineAccount    = AccountPrefix + "routine"
	// Agents use these two on the servers of other shards. Neither can read a table of a client.
	ClusterPeerAccount  = AccountPrefix + "cluster_peer"
	KeyspacePeerAccount = AccountPrefix + "keyspace_peer"
	// RecoveryAccount lacks the prefix, because its sessions must survive a fence.
	RecoveryAccount = "pelorus_recovery"
	// ProxyAccountPrefix starts the names of the accounts for replays that call routines. It lacks
	// AccountPrefix for the same reason.
	ProxyAccountPrefix = "pelorus_r_"
)

// KillProcedure lets the application account kill a session of any user. Its arguments are the
// connection ID, and true to kill the connection or false to kill its statement.
const KillProcedure = Sidecar + ".kill_session"

// KillProcedureDefinition returns the parameter list and body of KillProcedure.
func (f *Flavor) KillProcedureDefinition(app string) string {
	kill := f.pick("KILL", "KILL SOFT")
	return "(victim bigint unsigned, whole bool) IF EXISTS (" + f.SessionsQuery([]string{app}) +
		" AND ID = victim) THEN IF whole THEN " + kill + " CONNECTION victim; ELSE " + kill +
		" QUERY victim; END IF; END IF"
}

// HasPrefixSQL returns a condition that an expression starts with an ASCII prefix. It compares
// bytes, because under a collation a user's name with accents could pass for one of Pelorus's own.
func HasPrefixSQL(expr, prefix string) string {
	return fmt.Sprintf("CAST(LEFT(%s, %d) AS BINARY) = %s", expr, len(prefix), value.String(prefix))
}

// definerPrivileges returns the MySQL privileges for reading stored code, naming its definer, and
// creating or dropping an account that is a definer.
func (f *Flavor) definerPrivileges() []string {
	switch {
	case f.mysqlAtLeast(8, 2, 0):
		return []string{"SHOW_ROUTINE", "SET_ANY_DEFINER", "ALLOW_NONEXISTENT_DEFINER"}
	case f.mysqlAtLeast(8, 0, 20):
		return []string{"SHOW_ROUTINE", "SET_USER_ID"}
	}
	return nil
}

// RoutineReader returns the privilege that shows the bodies of other definers' routines, and the
// object that it is granted on. Both are empty if there is none.
func (f *Flavor) RoutineReader() (privilege, object string) {
	switch {
	case f.mysqlAtLeast(8, 0, 20):
		return "SHOW_ROUTINE", "*.*"
	case f.mysqlAtLeast(8, 0, 0):
		return "", ""
	}
	return "SELECT", "`mysql`.`proc`"
}

// TableFunctionReader returns the privilege that an account without global SELECT needs to create
// or define a view over JSON_TABLE, and the object that it is granted on. Both are empty if it
// needs none. MariaDB checks such a view as if the function were a table in the database *any*.
func (f *Flavor) TableFunctionReader() (privilege, object string) {
	if !f.IsMariaDB() {
		return "", ""
	}
	return "SELECT", "`*any*`.*"
}

// ReadOnlyBypass returns the global privilege for writing despite read_only, or "" if only SUPER
// allows that.
func (f *Flavor) ReadOnlyBypass() string {
	switch {
	case f.mysqlAtLeast(8, 0, 0):
		return "CONNECTION_ADMIN"
	case f.mariaDBAtLeast(10, 5, 2):
		return "READ_ONLY ADMIN"
	}
	return ""
}

// MaxPasswords returns how many passwords SetPasswords can give an account.
func (f *Flavor) MaxPasswords() int {
	if f.IsMariaDB() || f.mysqlAtLeast(8, 0, 14) {
		return 2
	}
	return 1
}

// AuthenticationQuery returns a query for the accounts of a host. The columns are the name, text
// that changes with the account's login requirements, the number of passwords, and 1 if the account
// has MariaDB's guard method or 0 otherwise. If there are names, it selects only those accounts.
func (f *Flavor) AuthenticationQuery(host string, names ...string) string {
	where := " WHERE Host = " + value.String(host)
	if len(names) > 0 {
		quoted := make([]string, len(names))
		for i, name := range names {
			quoted[i] = value.String(name)
		}
		where += " AND User IN (" + strings.Join(quoted, ", ") + ")"
	}
	if f.IsMariaDB() {
		const guard = "(JSON_VALUE(Priv, '$.auth_or[0].plugin') <=> '" + guardPlugin + "')"
		return "SELECT User, CONCAT_WS(',', JSON_EXTRACT(Priv, '$.plugin', '$.authentication_string', '$.auth_or', " +
			"'$.ssl_type'), JSON_VALUE(Priv, '$.password_last_changed') = 0), " +
			"GREATEST(IFNULL(JSON_LENGTH(Priv, '$.auth_or'), 1), 1) - " + guard + ", " + guard +
			" FROM mysql.global_priv" + where
	}
	count := "1"
	if f.MaxPasswords() > 1 {
		count = "1 + IFNULL(JSON_CONTAINS_PATH(User_attributes, 'one', '$.additional_password'), 0)"
	}
	return "SELECT User, CONCAT_WS(',', plugin, HEX(authentication_string), password_expired, ssl_type), " + count +
		", 0 FROM mysql.user" + where
}

// guardPlugin names the first authentication method of a protected account on MariaDB. No such
// plugin exists. A login goes on to the next method, but SET PASSWORD fails at this one.
const guardPlugin = "pelorus_forbids_set_password"

// ReloadAccounts is the statement that makes MariaDB read its grant tables again.
const ReloadAccounts = "FLUSH LOCAL PRIVILEGES"

// PasswordOptions modifies SetPasswords.
type PasswordOptions struct {
	// Protect keeps the account's own sessions from replacing the passwords. On MariaDB the
	// statements then take effect only with ReloadAccounts.
	Protect bool
	// Plain sends passwords to MariaDB instead of hashes, as its validation plugins require. The
	// process list shows them. A protected account does not need it.
	Plain bool
}

// SetPasswords returns the statements that make an account accept exactly the given passwords, of
// which there are one to MaxPasswords. A password that is kept works throughout.
func (f *Flavor) SetPasswords(a Account, passwords []string, o PasswordOptions) []string {
	alter := "ALTER USER " + a.name()
	if f.IsMariaDB() && o.Protect {
		return []string{f.setGuardedPasswords(a, passwords)}
	}
	if f.IsMariaDB() {
		var methods []string
		for _, p := range passwords {
			using := nativeHash(p)
			if o.Plain || p == "" {
				using = "PASSWORD(" + value.String(p) + ")"
			}
			methods = append(methods, f.AuthPlugin()+" USING "+using)
		}
		return []string{alter + " IDENTIFIED VIA " + strings.Join(methods, " OR ") + " PASSWORD EXPIRE NEVER"}
	}
	options := " PASSWORD EXPIRE NEVER"
	if f.mysqlAtLeast(8, 0, 14) {
		options += " PASSWORD HISTORY 0 PASSWORD REUSE INTERVAL 0 DAY"
		if o.Protect {
			options += " PASSWORD REQUIRE CURRENT"
		}
	}
	out := []string{alter + " IDENTIFIED WITH " + f.AuthPlugin() + " BY " + value.String(passwords[0]) + options}
	if len(passwords) > 1 {
		return append(out, alter+" IDENTIFIED BY "+value.String(passwords[1])+" RETAIN CURRENT PASSWORD")
	}
	if f.MaxPasswords() > 1 {
		out = append(out, alter+" DISCARD OLD PASSWORD")
	}
	return out
}

// setGuardedPasswords writes to the grant table, because ALTER USER refuses a missing plugin. The
// layout is the server's own: in auth_or, an empty object stands for the method at the top level.
func (f *Flavor) setGuardedPasswords(a Account, passwords []string) string {
	method := func(password string) string {
		return "'plugin', '" + f.AuthPlugin() + "', 'authentication_string', " + nativeHash(password)
	}
	methods := "JSON_OBJECT('plugin', '" + guardPlugin + "'), JSON_OBJECT()"
	for _, p := range passwords[1:] {
		methods += ", JSON_OBJECT(" + method(p) + ")"
	}
	return "UPDATE mysql.global_priv SET Priv = JSON_MERGE_PATCH(Priv, JSON_OBJECT(" + method(passwords[0]) +
		", 'auth_or', JSON_ARRAY(" + methods + "), 'password_last_changed', UNIX_TIMESTAMP(), " +
		"'password_lifetime', 0)) WHERE Host = " + value.String(cmp.Or(a.Host, "%")) +
		" AND User = " + value.String(a.User)
}

// nativeHash returns the hash of mysql_native_password as a literal.
func nativeHash(password string) string {
	once := sha1.Sum([]byte(password))
	return fmt.Sprintf("'*%X'", sha1.Sum(once[:]))
}
