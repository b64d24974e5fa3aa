// Package grant models the privileges of a gateway account. As in MySQL, a privilege is granted on
// all databases (*.*), on one database (database.*), or on one table, column or routine, and the
// levels add up.
//
// *.* covers databases only. It never includes a server's system schemas or the sidecar database.
package grant

import "strings"

// Privilege is a set of privileges. Records store names, so the bit values may change.
type Privilege uint32

// The privileges, in the order in which SHOW GRANTS lists them.
const (
	Select Privilege = 1 << iota
	Insert
	Update
	Delete
	Create
	Drop
	Process // see the connections and statements of other users
	References
	Index
	Alter
	CreateTemporaryTables
	LockTables
	Execute
	CreateView
	ShowView
	CreateRoutine
	AlterRoutine
	CreateUser // create, change and drop accounts
	Event
	Trigger
	ConnectionAdmin   // end the connections of other users
	VSchemaAdmin      // run ALTER VSCHEMA
	ShardAdmin        // select a single shard, as in USE `ks:-80`
	ReplicationSlave  // read a keyspace's merged binlog
	ReplicationClient // see its position and files
	Reload            // run FLUSH TABLES WITH READ LOCK on a keyspace with a merged binlog
	PasswordAdmin     // retain and discard the old password of one's own account
	GrantOption       // pass on the other privileges that the account holds on the object
)

// Groups of privileges. None of them includes GrantOption.
const (
	// ColumnLevel has the privileges that can be granted on a column.
	ColumnLevel = Select | Insert | Update | References
	// RoutineLevel is ALL PRIVILEGES on a procedure or a function.
	RoutineLevel = Execute | AlterRoutine
	// TableLevel is ALL PRIVILEGES on a table.
	TableLevel = Select | Insert | Update | Delete | Create | Drop | References | Index | Alter | CreateView |
		ShowView | Trigger
	// DatabaseLevel is ALL PRIVILEGES on a database. These are the privileges that servers enforce.
	// The others exist only in the gateway and must never be granted on a server.
	DatabaseLevel = TableLevel | CreateTemporaryTables | LockTables | Execute | CreateRoutine | AlterRoutine | Event
	// Replication has the privileges that show a merged binlog.
	Replication = ReplicationSlave | ReplicationClient
	// KeyspaceLevel can be granted on *.*, or on the database that has a keyspace's name. It then
	// covers all databases of that keyspace, so ALL PRIVILEGES on the database does not include it.
	KeyspaceLevel = Replication | Reload
	// GlobalLevel is ALL PRIVILEGES on *.*.
	GlobalLevel = DatabaseLevel | Process | CreateUser | ConnectionAdmin | VSchemaAdmin | ShardAdmin | KeyspaceLevel |
		PasswordAdmin
	// Reading is what a read-only user holds. It lacks Execute because a routine can write.
	Reading = Select | ShowView
)

var privilegeNames = []string{
	"SELECT", "INSERT", "UPDATE", "DELETE", "CREATE", "DROP", "PROCESS", "REFERENCES", "INDEX", "ALTER",
	"CREATE TEMPORARY TABLES", "LOCK TABLES", "EXECUTE", "CREATE VIEW", "SHOW VIEW", "CREATE ROUTINE",
	"ALTER ROUTINE", "CREATE USER", "EVENT", "TRIGGER", "CONNECTION_ADMIN", "VSCHEMA_ADMIN", "SHARD_ADMIN",
	"REPLICATION SLAVE", "REPLICATION CLIENT", "RELOAD", "APPLICATION_PASSWORD_ADMIN", "GRANT OPTION",
}

// Named returns the privilege with an upper-case SQL name, or 0 if there is none.
func Named(name string) Privilege {
	switch name { // MariaDB's spellings
	case "CONNECTION ADMIN":
		return ConnectionAdmin
	case "REPLICATION REPLICA":
		return ReplicationSlave
	case "BINLOG MONITOR":
		return ReplicationClient
	}
	for i, n := range privilegeNames {
		if n == name {
			return 1 << i
		}
	}
	return 0
}

// Has reports whether p includes all of q.
func (p Privilege) Has(q Privilege) bool { return p&q == q }

// Names returns the SQL names of the privileges.
func (p Privilege) Names() []string {
	var names []string
	for i, n := range privilegeNames {
		if p&(1<<i) != 0 {
			names = append(names, n)
		}
	}
	return names
}

// String returns the privilege list of a GRANT statement, which is USAGE for the empty set.
func (p Privilege) String() string {
	if p == 0 {
		return "USAGE"
	}
	return strings.Join(p.Names(), ", ")
}
