package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Crates writes a table that takes every placement.
func (clients) Crates(s *soak) client { return s.keepItems(depot, "crate") }

// FirstTenant writes a compact database, which `database move` and reshards take to other shards.
func (clients) FirstTenant(s *soak) client { return s.keepItems("tenant1", "item") }

// SecondTenant has the same table as FirstTenant, and no row may reach the wrong one.
func (clients) SecondTenant(s *soak) client { return s.keepItems("tenant2", "item") }

// keepItems inserts rows with itemColumns, finds them through the other gateway, and deletes the
// oldest.
func (s *soak) keepItems(database, table string) client {
	const keptItems = 20
	name := database + "." + table
	pools := bank.GatewaysFor(s.t, s.Cluster, database)
	told := newLedger()
	var kept []string
	l := s.repeat(name, 1, 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand, _, n int) error {
		at := rng.IntN(len(pools))
		if len(kept) >= keptItems {
			err := told.delete(ctx, pools[at], kept[0], fmt.Sprintf("DELETE FROM %s WHERE code = '%s'", table, kept[0]))
			if !bank.Refused(err) {
				kept = kept[1:]
			}
			return err
		}
		code := fmt.Sprint(database, "-", n)
		insert := fmt.Sprintf("INSERT INTO %s (owner, code) VALUES (?, ?)", table)
		if err := told.insert(ctx, pools[at], code, insert, rng.Int32(), code); err != nil {
			return err
		}
		kept = append(kept, code)
		query := fmt.Sprintf("SELECT number FROM %s WHERE code = '%s'", table, pick(rng, code, pick(rng, kept...)))
		found, err := queryRows(ctx, pools[(at+1)%len(pools)], query)
		if err == nil && len(found) != 1 {
			return fmt.Errorf("%w: %s returns %v", errWrong, query, found)
		}
		return err
	})
	verify := func(s *soak, point, limit time.Time) {
		db := s.DB(database)
		violations := told.violations(s.rows(db, "SELECT code FROM "+table), point, limit)
		// Whichever column is the sharding key, these conditions select the shard by it.
		conditions := "SELECT CONCAT('number = ', number) FROM %[1]s UNION " +
			"SELECT CONCAT('owner = ', owner, ' AND code = ', QUOTE(code)) FROM %[1]s"
		for _, condition := range s.rows(db, fmt.Sprintf(conditions, table)) {
			query := fmt.Sprintf("SELECT code FROM %s WHERE %s", table, condition)
			if found := s.rows(db, query); len(found) != 1 {
				violations = append(violations, fmt.Errorf("%s returns %v", query, found))
			}
		}
		s.report(name, violations)
	}
	return client{progress: l.progress, checkRestored: verify, check: func(s *soak) {
		l.check(s)
		verify(s, time.Now(), time.Now())
	}}
}
