package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

const (
	batchRows = 16
	// With largePayload bytes in each statement, the statements of a shard add up to about 32 MiB.
	largePayload = 4 << 20
	selectBatch  = "SELECT id, version, token, checksum FROM batch ORDER BY id"
)

// Batches commits transactions that cannot be replayed from their text, because every shard runs
// statements with UUID() and LIMIT. A few of them are large.
func (clients) Batches(s *soak) client {
	// A large transaction adds its size to the binlogs and the backups.
	const largeInterval = 10 * time.Minute
	s.createSharded("batch", "id int PRIMARY KEY, version bigint NOT NULL, token char(36) NOT NULL, "+
		"checksum bigint NOT NULL")
	for id := range batchRows {
		s.setUp(s.gateways[0], fmt.Sprintf("INSERT INTO batch VALUES (%d, 0, '', 0)", id))
	}
	var lastLarge time.Time
	l := s.repeat("batches", 1, 2*time.Second, func(ctx context.Context, _ *rand.Rand, _, n int) error {
		payload := "small"
		isLarge := time.Since(lastLarge) > largeInterval
		if isLarge {
			payload = strings.Repeat("x", largePayload)
		}
		seen, err := writeBatch(ctx, s.gateways[n%len(s.gateways)], n+1, payload)
		if isUnsupportedCommit(err) {
			return fmt.Errorf("%w: %w", errWrong, err)
		}
		if err != nil {
			return err
		}
		if isLarge {
			lastLarge = time.Now()
		}
		stored, err := queryRows(ctx, s.gateways[(n+1)%len(s.gateways)], selectBatch)
		if err == nil && !slices.Equal(stored, seen) {
			return fmt.Errorf("%w: the transaction saw %q, but %q is stored", errWrong, seen, stored)
		}
		return err
	})
	verify := func(s *soak, _, _ time.Time) {
		if versions := s.rows(s.DB(bank.Keyspace), "SELECT DISTINCT version FROM batch"); len(versions) > 1 {
			s.t.Fatalf("a batch is stored in part: the rows have the versions %v", versions)
		}
	}
	return client{progress: l.progress, checkRestored: verify, check: func(s *soak) {
		l.check(s)
		verify(s, time.Now(), time.Now())
	}}
}

// writeBatch gives all rows a version and new tokens. It returns what the transaction has read
// back.
func writeBatch(ctx context.Context, db *sql.DB, version int, payload string) (seen []string, _ error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	for id := range batchRows {
		const unsafe = "UPDATE batch SET version = ?, token = UUID() WHERE id = ? LIMIT 1"
		if _, err := tx.ExecContext(ctx, unsafe, version, id); err != nil {
			return nil, err
		}
		// The payload has a statement of its own. A gateway may evaluate the one above in advance,
		// and then saves only the results.
		if _, err := tx.ExecContext(ctx, "UPDATE batch SET checksum = CRC32(?) WHERE id = ?", payload, id); err != nil {
			return nil, err
		}
	}
	if seen, err = queryRows(ctx, tx, selectBatch); err != nil {
		return nil, err
	}
	return seen, tx.Commit()
}

// isUnsupportedCommit reports whether a gateway has refused a transaction for its size or for its
// statements. No fault explains that.
func isUnsupportedCommit(err error) bool {
	answer, answered := errors.AsType[*mysql.MySQLError](err)
	return answered && slices.Contains([]string{"PLR1211", "PLR1215"}, codeInMessage.FindString(answer.Message))
}
