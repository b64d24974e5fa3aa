package privilege

import (
	"cmp"

	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// UnsafeTarget describes something in db that the server account of a user with these grants may
// write, and that only gateways can keep consistent. No gateway sees dynamic SQL, so such an
// account must run none. The result is "" if there is nothing, or if an administrator has accepted
// writes to single shards.
func UnsafeTarget(grants grant.Set, db *vschema.Database) string {
	// A user with SHARD_ADMIN may write on a selected shard anyway.
	if grants.Global().Has(grant.ShardAdmin) || db.ShardLocal(vschema.Routines) {
		return ""
	}
	const changesRows = grant.Insert | grant.Update | grant.Delete | grant.Drop | grant.Alter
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
