package soak

import (
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Backup takes a full backup, and sometimes verifies it.
func (operations) Backup() operation {
	return operation{lane: "backups", claims: modes{claim.BacksUp}, run: func(s *soak) {
		keyspace := pick(s.rng, bank.Keyspace, bank.Keyspace, sideKeyspace)
		// The second form is that of a MySQL shard that fills most of its disk.
		create := pick(s.rng, "backup create --wait ", "backup create --wait --no-local-copy ")
		s.moment(func() { s.run(create + keyspace) })
		if s.rng.IntN(3) == 0 {
			s.run("backup verify --wait " + keyspace)
		}
	}}
}

// VerifyRows compares the replicas with their primaries under load, and checks the rows' placement.
func (operations) VerifyRows() operation {
	return operation{lane: "backups", claims: modes{claim.Uses},
		run: func(s *soak) { s.run("verify --wait " + bank.Keyspace) }}
}
