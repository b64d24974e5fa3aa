package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Members registers and removes members whose generated IDs are the sharding key. Its workers
// compete for few emails, which a lookup vindex keeps unique, and for few handles, which have only
// a unique key.
func (clients) Members(s *soak) client {
	const workers, names, keptPerWorker = 2, 60, 8
	s.createSharded("member", "id bigint AUTO_INCREMENT PRIMARY KEY, token varchar(20) NOT NULL, "+
		"email bigint NOT NULL, handle varchar(20) NOT NULL, UNIQUE (email), UNIQUE (handle), KEY (token)")
	s.createSharded("member_email", "id bigint PRIMARY KEY, keyspace_id varbinary(8) NOT NULL")
	s.setUp(s.gateways[0], "ALTER VSCHEMA ON member ADD VINDEX by_email (email) USING consistent_lookup_unique "+
		"WITH `table` = 'bank.member_email', `from` = 'id', `to` = 'keyspace_id', owner = member")
	// The other gateway must not insert members before it maintains the lookup table.
	s.WaitFor("the second gateway to learn of the vindex", func() error {
		plan, err := queryRows(s.ctx, s.gateways[1], "EXPLAIN FORMAT=PELORUS SELECT id FROM member WHERE email = 1")
		if err == nil && !strings.Contains(strings.Join(plan, "\n"), "by_email") {
			return fmt.Errorf("its plan is %q", plan)
		}
		return err
	})

	told := newLedger()
	var kept [workers][]string
	l := s.repeat("members", workers, 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand, w, n int) error {
		db := s.gateways[w%len(s.gateways)]
		if len(kept[w]) >= keptPerWorker {
			token := kept[w][0]
			err := told.delete(ctx, db, token, "DELETE FROM member WHERE token = ?", token)
			if !bank.Refused(err) {
				kept[w] = kept[w][1:]
			}
			return err
		}
		token := fmt.Sprint(w, "-", n)
		// Rows whose outcome is unknown keep their names, so the range moves on.
		name := func() int { return int(time.Since(s.began).Seconds())/4 + rng.IntN(names) }
		err := told.insert(ctx, db, token, "INSERT INTO member (token, email, handle) VALUES (?, ?, ?)",
			token, name(), fmt.Sprint("h", name()))
		if err == nil {
			kept[w] = append(kept[w], token)
		}
		return err
	})
	verify := func(s *soak, point, limit time.Time) {
		db := s.DB(bank.Keyspace)
		violations := told.violations(s.rows(db, "SELECT token FROM member"), point, limit)
		for _, column := range []string{"id", "email", "handle"} {
			values := s.rows(db, "SELECT "+column+" FROM member")
			slices.Sort(values)
			if len(slices.Compact(slices.Clone(values))) != len(values) {
				violations = append(violations, fmt.Errorf("%s has duplicates: %v", column, values))
			}
		}
		emails := s.rows(db, "SELECT email FROM member ORDER BY email")
		if indexed := s.rows(db, "SELECT id FROM member_email ORDER BY id"); !slices.Equal(indexed, emails) {
			violations = append(violations, fmt.Errorf("the lookup table has %v, and its owner %v", indexed, emails))
		}
		for _, email := range emails {
			if len(s.rows(db, "SELECT id FROM member WHERE email = "+email)) != 1 {
				violations = append(violations, fmt.Errorf("the lookup does not find email %s", email))
			}
		}
		for _, handle := range s.rows(db, "SELECT handle FROM member") {
			if len(s.rows(db, "SELECT id FROM member WHERE handle = '"+handle+"'")) != 1 {
				violations = append(violations, fmt.Errorf("the global index does not find handle %s", handle))
			}
		}
		s.report("members", violations)
	}
	return client{progress: l.progress, check: func(s *soak) { verify(s, time.Now(), time.Now()) },
		checkRestored: verify}
}
