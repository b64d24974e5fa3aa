package soak

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// threads is the state of the client Threads. The ID of a thread is a multiple of 10. Its remark i
// has that ID plus i, and is by author i.
type threads struct {
	pools []*sql.DB
	told  *ledger
	// complete has the threads whose requests have all succeeded, and that are yet to be deleted.
	complete []int
}

// Threads builds trees of remarks, each of which also refers to its thread and its author. It
// deletes branches and whole threads, and joins what is left with the authors.
func (clients) Threads(s *soak) client {
	s.execute(depot, "INSERT IGNORE INTO author VALUES (1, 'a1'), (2, 'a2'), (3, 'a3'), (4, 'a4'), (5, 'a5')")
	th := &threads{pools: bank.GatewaysFor(s.t, s.Cluster, depot), told: newLedger()}
	l := s.repeat("threads", 1, 2*time.Second, th.replace)
	return client{progress: l.progress, checkRestored: th.verify, check: func(s *soak) {
		l.check(s)
		th.verify(s, time.Now(), time.Now())
	}}
}

// replace builds a thread and deletes an earlier one. After a failure, a thread stays as it is.
func (th *threads) replace(ctx context.Context, _ *rand.Rand, _, n int) error {
	const kept = 3
	writer, reader, id := th.pools[n%2], th.pools[(n+1)%2], 10*n
	if err := th.told.insert(ctx, writer, fmt.Sprint(id), "INSERT INTO thread VALUES (?)", id); err != nil {
		return err
	}
	for i, up := range []any{nil, id + 1, id + 2, id + 1, id + 4} {
		remark := id + i + 1
		err := th.told.insert(ctx, writer, fmt.Sprint(remark), "INSERT INTO remark VALUES (?, ?, ?, ?)",
			remark, id, i+1, up)
		if hasNumber(err, errno.NoParentRow) {
			return fmt.Errorf("%w: the parents of remark %d exist: %w", errWrong, remark, err)
		}
		if err != nil {
			return err
		}
	}
	// The cascade of the first remark deletes the second, which therefore does not count.
	branch := fmt.Sprintf("DELETE FROM remark WHERE id IN (%d, %d)", id+4, id+5)
	if err := th.deleteOne(ctx, writer, branch, id+4, id+5); err != nil {
		return err
	}
	if err := wantAuthors(ctx, reader, id, "a1", "a2", "a3"); err != nil {
		return err
	}

	th.complete = append(th.complete, id)
	if len(th.complete) <= kept {
		return nil
	}
	old := th.complete[0]
	th.complete = th.complete[1:]
	whole := fmt.Sprint("DELETE FROM thread WHERE id = ", old)
	if err := th.deleteOne(ctx, writer, whole, old, old+1, old+2, old+3); err != nil {
		return err
	}
	return wantAuthors(ctx, reader, old)
}

// deleteOne runs a statement that must affect one row, and that removes all rows with the IDs.
func (th *threads) deleteOne(ctx context.Context, db *sql.DB, statement string, ids ...int) error {
	var keys []string
	for _, id := range ids {
		keys = append(keys, fmt.Sprint(id))
	}
	result, err := th.told.exec(ctx, db, th.told.deletes, keys, statement, nil)
	if err != nil {
		return err
	}
	if affected, _ := result.RowsAffected(); affected != 1 {
		return fmt.Errorf("%w: %s has affected %d rows", errWrong, statement, affected)
	}
	return nil
}

// wantAuthors checks the authors of a thread with a sorted and a grouped join.
func wantAuthors(ctx context.Context, db *sql.DB, thread int, want ...string) error {
	for _, clauses := range []string{"ORDER BY r.id", "GROUP BY a.name HAVING COUNT(*) = 1 ORDER BY a.name"} {
		query := fmt.Sprintf("SELECT a.name FROM remark r JOIN author a ON a.id = r.author_id "+
			"WHERE r.thread_id = %d %s", thread, clauses)
		got, err := queryRows(ctx, db, query)
		if err != nil {
			return err
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("%w: %s returns %v, want %v", errWrong, query, got, want)
		}
	}
	return nil
}

// verify compares the rows with the ledger, and looks for orphans as folders.verify does.
func (th *threads) verify(s *soak, point, limit time.Time) {
	db := s.DB(depot)
	stored := append(s.rows(db, "SELECT id FROM thread"), s.rows(db, "SELECT id FROM remark")...)
	violations := th.told.violations(stored, point, limit)
	for _, parents := range s.rows(db, "SELECT thread_id, IFNULL(up, thread_id) FROM remark") {
		for parent := range strings.SplitSeq(parents, "\t") {
			if !slices.Contains(stored, parent) && th.told.wasInserted(parent, point) {
				violations = append(violations, fmt.Errorf("row %s is gone, but has remarks", parent))
			}
		}
	}
	s.report("threads", violations)
}
