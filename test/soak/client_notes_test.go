package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Notes appends wide rows, which make the data and the binlogs grow. It names no keyspace, so it
// follows its table when MoveTable moves it.
func (clients) Notes(s *soak) client {
	s.createSharded("note", "id bigint PRIMARY KEY, body text NOT NULL")
	pools := bank.GatewaysFor(s.t, s.Cluster, "")
	told := newLedger()
	l := s.repeat("notes", 1, 200*time.Millisecond, func(ctx context.Context, _ *rand.Rand, _, n int) error {
		return told.insert(ctx, pools[n%len(pools)], fmt.Sprint(n),
			fmt.Sprintf("INSERT INTO note (id, body) VALUES (%d, REPEAT('note', 1000))", n))
	})
	verify := func(s *soak, keyspace string, point, limit time.Time) {
		s.report("notes", told.violations(s.rows(s.DB(keyspace), "SELECT id FROM note"), point, limit))
	}
	return client{
		progress: l.progress,
		check:    func(s *soak) { verify(s, "", time.Now(), time.Now()) },
		checkRestored: func(s *soak, point, limit time.Time) {
			// The vschema of the side keyspace does not declare the table. While it is there and no
			// move has routing rules for it, only a session of that keyspace finds it.
			keyspace := sideKeyspace
			inBank := len(s.rows(s.DB(bank.Keyspace), "SHOW TABLES LIKE 'note'")) > 0
			if inBank || len(s.ruleTargets()) > 0 {
				keyspace = ""
			}
			verify(s, keyspace, point, limit)
		},
	}
}
