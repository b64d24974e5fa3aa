package soak

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// taskCount is the number of tasks. It is small, so that a write often meets a row that is moving.
const taskCount = 3

// Tasks keeps moving a few rows between shards, by changing their sharding key. Another worker
// updates them by their primary key under READ COMMITTED, and must find its row every time. So must
// a third in autocommit mode. Their gateway keeps remembering shards that the rows have left.
func (clients) Tasks(s *soak) client {
	pools := bank.GatewaysFor(s.t, s.Cluster, depot)
	for id := range taskCount {
		s.execute(depot, fmt.Sprintf("REPLACE INTO task (id, owner, visits) VALUES (%d, %d, 0)", id, id))
	}
	move := func(ctx context.Context, rng *rand.Rand, _, _ int) error {
		_, err := pools[0].ExecContext(ctx, "UPDATE task SET owner = ? WHERE id = ?", rng.Int32(), rng.IntN(taskCount))
		return err
	}
	var acknowledged, inDoubt atomic.Int64
	count := func(outcome error) error {
		switch {
		case outcome == nil:
			acknowledged.Add(1)
		case !bank.Refused(outcome):
			inDoubt.Add(1)
		}
		return outcome
	}
	visit := func(ctx context.Context, rng *rand.Rand, _, _ int) error {
		tx, err := pools[1].BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
		if err != nil {
			return err
		}
		defer tx.Rollback() //nolint:errcheck // it fails after a commit
		id := rng.IntN(taskCount)
		// The second form uses no index, and so searches all shards.
		key := []string{"id", "id + 0"}[rng.IntN(2)]
		result, err := tx.ExecContext(ctx, "UPDATE task SET visits = visits + 1 WHERE "+key+" = ?", id)
		if err != nil {
			return err
		}
		if changed, _ := result.RowsAffected(); changed != 1 {
			return fmt.Errorf("%w: the update of task %d has changed %d rows", errWrong, id, changed)
		}
		return count(tx.Commit())
	}
	revisit := func(ctx context.Context, rng *rand.Rand, _, n int) error {
		id := strconv.Itoa(rng.IntN(taskCount))
		// A read corrects what the gateway remembers, so no update follows it at once.
		if n%2 == 0 {
			query := "SELECT id FROM task WHERE id = " + id + pick(rng, "", " FOR UPDATE")
			found, err := queryRows(ctx, pools[1], query)
			if err == nil && !slices.Equal(found, []string{id}) {
				return fmt.Errorf("%w: %s returns %v", errWrong, query, found)
			}
			return err
		}
		result, err := pools[1].ExecContext(ctx, "UPDATE task SET visits = visits + 1 WHERE id = "+id)
		if count(err) != nil {
			return err
		}
		if changed, _ := result.RowsAffected(); changed != 1 {
			return fmt.Errorf("%w: the update of task %s has changed %d rows", errWrong, id, changed)
		}
		return nil
	}
	revisitor := s.repeat("task revisitor", 1, 400*time.Millisecond, revisit)
	mover := s.repeat("task mover", 1, 300*time.Millisecond, move)
	visitor := s.repeat("task visitor", 1, 300*time.Millisecond, visit)
	return client{
		progress: func(s *soak) {
			mover.progress(s)
			visitor.progress(s)
			revisitor.progress(s)
		},
		check: func(s *soak) {
			visitor.check(s)
			revisitor.check(s)
			s.wantEveryTask("TRUE")
			stored, err := strconv.ParseInt(s.rows(pools[0], "SELECT SUM(visits) FROM task")[0], 10, 64)
			least, most := acknowledged.Load(), acknowledged.Load()+inDoubt.Load()
			if err != nil || stored < least || stored > most {
				s.t.Fatalf("the tasks have %d visits (%v), want %d to %d", stored, err, least, most)
			}
		},
	}
}

// WidenTasks adds a column to the tasks while they move, and gives it a value. A move that was
// planned before the ALTER would lose that value.
func (operations) WidenTasks() operation {
	return operation{lane: "scratch", claims: ddl, run: func(s *soak) {
		// The error of a repeated statement shows that an earlier attempt has taken effect.
		alter := func(clause string, repeated uint16) {
			s.moment(func() {
				s.executeUntil(depot, "ALTER TABLE task "+clause,
					func(err error) bool { return err == nil || hasNumber(err, repeated) })
			})
		}
		alter("ADD extra int NOT NULL DEFAULT 0", errno.DuplicateColumn)
		s.execute(depot, "UPDATE task SET extra = 42")
		s.sleep(between(s.rng, 0, 5*time.Second))
		s.wantEveryTask("extra = 42")
		alter("DROP extra", errno.DropMissingColumnOrKey)
	}}
}

// wantEveryTask checks that each task is stored once and meets a condition.
func (s *soak) wantEveryTask(condition string) {
	s.t.Helper()
	var want []string
	for id := range taskCount {
		want = append(want, strconv.Itoa(id))
	}
	// Only a locking read is sure to see a moving row exactly once.
	query := fmt.Sprintf("SELECT id FROM %s.task WHERE %s ORDER BY id FOR UPDATE", depot, condition)
	if got := s.rows(s.gateways[1], query); !slices.Equal(got, want) {
		s.t.Fatalf("%s returns %v, want %v", query, got, want)
	}
}
