package soak

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/nemesis"
)

// BlockingReaders leaves transactions open on the replicas, alters the table that they have read,
// and kills a primary. Writes must resume although the readers stay.
func (operations) BlockingReaders() operation {
	return operation{lane: "schema", claims: ddl, run: func(s *soak) {
		// Gateways choose a replica for each transaction, so several reach all of them.
		const readers = 6
		db := bank.GatewaysFor(s.t, s.Cluster, "bank@replica")[1]
		for range readers {
			s.insist(func() error {
				tx, err := db.BeginTx(s.t.Context(), nil) // it ends with the subtest
				if err != nil {
					return err
				}
				var accounts int
				if err = tx.QueryRow("SELECT COUNT(*) FROM account").Scan(&accounts); err != nil {
					_ = tx.Rollback()
				}
				return err
			})
		}
		s.alterDirectly("account")
		s.disturb(func() {
			s.faults.Run([]nemesis.Fault{{
				Delay: between(s.rng, 0, 2*time.Second), Roles: []string{devcluster.RoleMysqld},
				Target: nemesis.Primary, Shard: s.rng.IntN(60),
			}})
			s.clients["Status"].progress(s)
		})
	}}
}
