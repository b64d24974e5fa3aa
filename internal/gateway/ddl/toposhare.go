package ddl

import (
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
)

// AdmitDefinition waits until the user's share of etcd allows a statement that changes a definition
// in a database. mayGrow is false if the statement cannot make the database's vschema longer.
// For deposit, see toposhare.Ledger.Admit.
func (r *Runner) AdmitDefinition(snap *discovery.Snapshot, database string, deposit int, mayGrow bool) error {
	if db := snap.Databases[database]; mayGrow && db != nil && db.Record.GetChargedTo() != "" {
		owner := db.Record.GetChargedTo()
		if err := r.meta.TopoShares.CheckStored(owner, storedBytes(snap, owner)); err != nil {
			return err
		}
	}
	return r.meta.TopoShares.Admit(r.back.WaitContext(), r.meta.User.Login().User, deposit)
}

// storedBytes returns what the databases that are charged to a user keep in etcd.
func storedBytes(snap *discovery.Snapshot, user string) (bytes int) {
	for name, db := range snap.Databases {
		if db.Record.GetChargedTo() != user {
			continue
		}
		bytes += toposhare.DatabaseBytes
		if compiled := snap.VSchema.Database(name); compiled != nil {
			bytes += len(compiled.Input().JSON)
		}
	}
	return bytes
}
