package users

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// KeyspaceWarnings returns a warning if some privileges of a grant on a database have no effect,
// because they count only under the name of its keyspace. They are not widened to the keyspace,
// whose binlog also has the rows of other databases.
func KeyspaceWarnings(granted grant.Privilege, database, keyspace string) []error {
	ineffective := granted & grant.KeyspaceLevel
	if ineffective == 0 || database == keyspace {
		return nil
	}
	return []error{errcode.Refused("%s on database %s gives no access, because a binlog belongs to a whole keyspace; "+
		"grant it ON %s.*, which covers all databases of that keyspace", ineffective, database, keyspace)}
}
