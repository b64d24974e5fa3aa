package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// Jobs is a queue whose workers claim jobs with a join and SKIP LOCKED. Only the lock keeps two
// workers from running the same job.
func (clients) Jobs(s *soak) client {
	const workers, queues = 3, 8
	s.createSharded("job_queue", "id bigint PRIMARY KEY, active bool NOT NULL")
	s.createSharded("job", "id bigint PRIMARY KEY, queue_id bigint NOT NULL, runs int NOT NULL, KEY (runs, id)")
	for id := range queues {
		s.setUp(s.gateways[0], fmt.Sprintf("INSERT INTO job_queue VALUES (%d, TRUE)", id))
	}

	told := newLedger()
	enqueue := func(ctx context.Context, _ *rand.Rand, _, n int) error {
		db := s.gateways[n%len(s.gateways)]
		return told.insert(ctx, db, strconv.Itoa(n), "INSERT INTO job VALUES (?, ?, 0)", n, n%queues)
	}
	var done sync.Map // the IDs of the jobs whose run was acknowledged
	work := func(ctx context.Context, _ *rand.Rand, worker, _ int) error {
		id, err := runJob(ctx, s.gateways[worker%len(s.gateways)])
		if err != nil {
			return err
		}
		if _, repeated := done.LoadOrStore(id, true); repeated {
			return fmt.Errorf("%w: job %s has run twice", errWrong, id)
		}
		return nil
	}
	producer := s.repeat("job producer", 1, 500*time.Millisecond, enqueue)
	consumers := s.repeat("job workers", workers, time.Second, work)

	verify := func(s *soak, point, limit time.Time) {
		db := s.DB(bank.Keyspace)
		violations := told.violations(s.rows(db, "SELECT id FROM job"), point, limit)
		for _, id := range s.rows(db, "SELECT id FROM job WHERE runs > 1") {
			violations = append(violations, fmt.Errorf("job %s has run more than once", id))
		}
		s.report("jobs", violations)
	}
	return client{
		progress: func(s *soak) {
			producer.progress(s)
			consumers.progress(s)
		},
		check: func(s *soak) {
			consumers.check(s)
			verify(s, time.Now(), time.Now())
			pending := s.rows(s.DB(bank.Keyspace), "SELECT id FROM job WHERE runs = 0")
			lost := slices.DeleteFunc(pending, func(id string) bool {
				_, acknowledged := done.Load(id)
				return !acknowledged
			})
			if len(lost) > 0 {
				s.t.Fatalf("the acknowledged runs of the jobs %v are not stored", lost)
			}
		},
		checkRestored: verify,
	}
}

// runJob claims the oldest free job, and counts its run. An empty queue is an error, so that it is
// not taken for progress.
func runJob(ctx context.Context, db *sql.DB) (id string, err error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return "", err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	err = tx.QueryRowContext(ctx, "SELECT j.id FROM job j STRAIGHT_JOIN job_queue q ON q.id = j.queue_id "+
		"WHERE j.runs = 0 AND q.active ORDER BY j.id LIMIT ? FOR UPDATE SKIP LOCKED", "1").Scan(&id)
	if errors.Is(err, sql.ErrNoRows) {
		return "", errors.New("no job is free")
	}
	if err != nil {
		return "", err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE job SET runs = runs + 1 WHERE id = ?", id); err != nil {
		return "", err
	}
	return id, tx.Commit()
}
