package discovery

import "github.com/pelorusdb/pelorus/internal/topo"

// A swap is exposed if stored code may have given its copy any name in any database of the
// keyspace. See docs/design/schema-changes.md.

// countSwaps continues the counts of the keyspaces of before. Unlike the records from which they
// come, the counts outlast a database that is dropped after its copy has been renamed into another.
func countSwaps(before, snap *Snapshot) {
	for name, db := range snap.Databases {
		var known uint64
		if old := before.Databases[name]; old != nil {
			known = topo.LastSwap(old.Redefinitions)
		}
		ks := db.Keyspace
		if topo.LastSwap(db.Redefinitions) > known {
			ks.swaps++
		}
		ks.HasRenamingCode = ks.HasRenamingCode || topo.HasRenamingCode(db.Redefinitions.GetSwaps())
	}
	for name, ks := range snap.Keyspaces {
		if old := before.Keyspaces[name]; old != nil {
			ks.swaps += old.swaps
			ks.exposedSwaps = old.exposedSwaps
		}
		if ks.HasRenamingCode {
			ks.exposedSwaps = ks.swaps
		}
	}
}

// HasExposedSwaps reports whether ExposesSwapTo can be true for any snapshot.
func (ks *Keyspace) HasExposedSwaps() bool { return ks.exposedSwaps > 0 }

// ExposesSwapTo reports whether ks, which may be nil, has an exposed swap that an earlier snapshot
// lacks. No table of ks is then known to be safe for a transaction that began with that snapshot.
func (ks *Keyspace) ExposesSwapTo(earlier *Snapshot) bool {
	if ks == nil {
		return false
	}
	then := earlier.Keyspaces[ks.Name]
	return then != nil && then.swaps < ks.exposedSwaps
}
