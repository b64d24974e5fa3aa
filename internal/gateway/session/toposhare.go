package session

import (
	"context"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/toposhare"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file charges a session's use of etcd to its user. See docs/design/topology-space.md.

// chargeWrites returns a context whose writes to etcd are charged to the user that payer names at
// that time. COM_CHANGE_USER changes it while the session's other goroutines may be writing.
func (sh *Shared) chargeWrites(ctx context.Context) (_ context.Context, payer *atomic.Pointer[string]) {
	payer = new(atomic.Pointer[string])
	return topo.CountWrites(ctx, func(bytes int) {
		if user := payer.Load(); user != nil {
			sh.TopoShares.Charge(*user, bytes)
		}
	}), payer
}

// admitDefinition waits until the user's share of etcd allows a statement that changes a definition
// in a database. mayGrow is false if the statement cannot make the database's vschema longer.
// For deposit, see toposhare.Ledger.Admit.
func (s *Session) admitDefinition(snap *discovery.Snapshot, database string, deposit int, mayGrow bool) error {
	if db := snap.Databases[database]; mayGrow && db != nil && db.Record.GetChargedTo() != "" {
		owner := db.Record.GetChargedTo()
		if err := s.shared.TopoShares.CheckStored(owner, storedBytes(snap, owner)); err != nil {
			return err
		}
	}
	return s.shared.TopoShares.Admit(s.back.WaitContext(), s.user.login.User, deposit)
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
