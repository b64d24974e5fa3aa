package soak

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"time"
)

// Keyspaces increments a row of the bank and a total in the side keyspace in one transaction. A
// snapshot that starts in the bank must find that they agree.
func (clients) Keyspaces(s *soak) client {
	const rows = 8
	s.createSharded("visit", "id bigint PRIMARY KEY, label bigint NOT NULL, n bigint NOT NULL")
	s.setUp(s.gateways[0], "CREATE TABLE side.visit_total (id bigint PRIMARY KEY, n bigint NOT NULL)",
		"INSERT INTO side.visit_total VALUES (0, 0)")
	for id := range rows {
		s.setUp(s.gateways[0], fmt.Sprintf("INSERT INTO visit VALUES (%d, %[1]d, 0)", id))
	}
	l := s.repeat("keyspaces", 2, time.Second, func(ctx context.Context, rng *rand.Rand, worker, n int) error {
		db := s.gateways[n%len(s.gateways)]
		if worker == 0 {
			return countVisit(ctx, db, rng.IntN(rows))
		}
		return compareVisits(ctx, db)
	})
	return client{progress: l.progress, check: l.check}
}

func countVisit(ctx context.Context, db *sql.DB, label int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	// This runs on every shard, and changes a row on one.
	if _, err := tx.ExecContext(ctx, fmt.Sprint("UPDATE visit SET n = n + 1 WHERE label = ", label)); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE side.visit_total SET n = n + 1"); err != nil {
		return err
	}
	return tx.Commit()
}

func compareVisits(ctx context.Context, db *sql.DB) error {
	c, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.ExecContext(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT"); err != nil {
		return err
	}
	defer c.ExecContext(ctx, "ROLLBACK") //nolint:errcheck // the driver then discards the connection
	var sum, total int
	if err := c.QueryRowContext(ctx, "SELECT SUM(n) FROM visit").Scan(&sum); err != nil {
		return err
	}
	if err := c.QueryRowContext(ctx, "SELECT n FROM side.visit_total").Scan(&total); err != nil {
		return err
	}
	if sum != total {
		return fmt.Errorf("%w: a snapshot has %d visits, but a total of %d", errWrong, sum, total)
	}
	return nil
}
