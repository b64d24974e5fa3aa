package privilege

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const changesRows = grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter

// UnsafeTarget describes something in db that the server account of a user with these grants may
// write, and that only gateways can keep consistent. No gateway sees dynamic SQL, so such an
// account must run none. The result is "" if there is nothing, or if an administrator has accepted
// writes to single shards.
func UnsafeTarget(grants grant.Set, db *vschema.Database) string {
	// A user with SHARD_ADMIN may write on a selected shard anyway.
	if grants.Global().Has(grant.ShardAdmin) || db.ShardLocal(vschema.Routines) {
		return ""
	}
	if db.Sharded {
		for _, privileges := range grants.Within(db.Name) {
			if privileges&changesRows != 0 {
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
		if len(source.ReferencedBy) > 0 && grants.On(source.Database.Name, source.Name)&changesRows != 0 {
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
