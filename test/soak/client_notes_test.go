package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Notes appends wide rows, which make the data and the binlogs grow. MoveTable moves their table,
// and tells the client its new database, as an operator would reconfigure an application.
func (clients) Notes(s *soak) client {
	s.createSharded("note", "id bigint PRIMARY KEY, body text NOT NULL")
	s.noteDatabase.Store(bank.Keyspace)
	told := newLedger()
	l := s.repeat("notes", 1, 200*time.Millisecond, func(ctx context.Context, _ *rand.Rand, _, n int) error {
		return told.insert(ctx, s.gateways[n%len(s.gateways)], fmt.Sprint(n),
			fmt.Sprintf("INSERT INTO %s.note (id, body) VALUES (%d, REPEAT('note', 1000))", s.noteDatabase.Load(), n))
	})
	verify := func(s *soak, database string, point, limit time.Time) {
		s.report("notes", told.violations(s.rows(s.DB(database), "SELECT id FROM note"), point, limit))
	}
	return client{
		progress: l.progress,
		check:    func(s *soak) { verify(s, bank.Keyspace, time.Now(), time.Now()) },
		checkRestored: func(s *soak, point, limit time.Time) {
			// The routing rules of an open move make the table available under both names.
			database := sideKeyspace
			inBank := len(s.rows(s.DB(bank.Keyspace), "SHOW TABLES LIKE 'note'")) > 0
			if inBank || len(s.ruleTargets()) > 0 {
				database = bank.Keyspace
			}
			verify(s, database, point, limit)
		},
	}
}
