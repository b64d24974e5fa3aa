package soak

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// AddUniqueKey adds a unique key while a transaction writes a duplicate on another shard. Either of
// them may fail, but they must not both succeed.
func (operations) AddUniqueKey() operation {
	return operation{lane: "scratch", claims: ddl, run: func(s *soak) {
		table := s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+table+" (id int PRIMARY KEY, n int) SHARD BY (id)")
		})
		// The hash vindex puts the keys 1 and 4 into different halves of the key range.
		s.execute(depot, "REPLACE INTO "+table+" VALUES (1, 7)")

		var writer sync.WaitGroup
		delay, hold := between(s.rng, 0, time.Second), between(s.rng, 0, 2*time.Second)
		writer.Go(func() {
			err := s.writeSlowly(fmt.Sprintf("INSERT INTO %s.%s VALUES (4, 7)", depot, table), delay, hold)
			s.logf("the insert of a duplicate has ended with %v", err)
		})
		defer writer.Wait()
		s.sleep(500 * time.Millisecond)
		s.moment(func() {
			s.executeUntil(depot, "ALTER TABLE "+table+" ADD UNIQUE single (n)", func(err error) bool {
				return err == nil || hasNumber(err, errno.DuplicateEntry, errno.DuplicateIndex)
			})
		})
		writer.Wait()

		definition := s.rows(s.gateways[0], fmt.Sprintf("SHOW CREATE TABLE %s.%s", depot, table))[0]
		rows := s.rows(s.gateways[0], fmt.Sprintf("SELECT id, n FROM %s.%s", depot, table))
		if strings.Contains(definition, "`single`") && len(rows) > 1 {
			s.t.Fatalf("the rows %q violate the key of %s", rows, definition)
		}
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
		s.wantNoTable(depot + "." + table)
	}}
}

// writeSlowly runs a statement after delay, in a transaction that stays open for hold.
func (s *soak) writeSlowly(statement string, delay, hold time.Duration) error {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	if err := retry.Sleep(ctx, delay); err != nil {
		return err
	}
	tx, err := s.gateways[1].BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	if _, err := tx.ExecContext(ctx, statement); err != nil {
		return err
	}
	if err := retry.Sleep(ctx, hold); err != nil {
		return err
	}
	return tx.Commit()
}
