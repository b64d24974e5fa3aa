package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// folders is the state of the client Folders.
type folders struct {
	// pools has a pool for each gateway. The first deletes, and the second inserts pages.
	pools []*sql.DB
	told  *ledger

	mu sync.Mutex
	// current is the folder that gets the pages. It is 0 before the first.
	current int
	// deleting is the last folder whose deletion has begun.
	deleting int
	// pages has the acknowledged pages of the current folder.
	pages []string
}

// Folders inserts pages into the folder that it is about to delete. Their foreign key cascades, and
// is usually remote. No page may outlive its folder, or be lost before it.
func (clients) Folders(s *soak) client {
	f := &folders{pools: bank.GatewaysFor(s.t, s.Cluster, depot), told: newLedger()}
	parents := s.repeat("folders", 1, 2*time.Second, f.replace)
	children := s.repeat("pages", 2, 500*time.Millisecond, f.addPage)
	return client{
		progress: func(s *soak) {
			parents.progress(s)
			children.progress(s)
		},
		check: func(s *soak) {
			parents.check(s)
			children.check(s)
			f.verify(s, time.Now(), time.Now())
		},
		checkRestored: f.verify,
	}
}

// replace creates the next folder, and deletes the current one.
func (f *folders) replace(ctx context.Context, _ *rand.Rand, _, n int) error {
	db, next := f.pools[0], n+1
	f.mu.Lock()
	old, acknowledged := f.current, slices.Clone(f.pages)
	f.mu.Unlock()
	pagesOfOld := fmt.Sprint("SELECT id FROM page WHERE folder_id = ", old)
	stored, err := queryRows(ctx, db, pagesOfOld)
	if err != nil {
		return err
	}
	for _, page := range acknowledged {
		if !slices.Contains(stored, page) {
			return fmt.Errorf("%w: folder %d has lost page %s", errWrong, old, page)
		}
	}
	if err := f.told.insert(ctx, db, fmt.Sprint(next), "INSERT INTO folder VALUES (?)", next); err != nil {
		return err
	}

	f.mu.Lock()
	f.deleting = old
	f.mu.Unlock()
	err = f.told.delete(ctx, db, fmt.Sprint(old), "DELETE FROM folder WHERE id = ?", old)
	f.mu.Lock()
	f.current = next
	f.pages = nil
	f.mu.Unlock()
	if err != nil {
		return err
	}
	// A page that is committed later than this query is left to verify.
	orphans, err := queryRows(ctx, db, pagesOfOld)
	if err == nil && len(orphans) > 0 {
		return fmt.Errorf("%w: pages %v have outlived folder %d", errWrong, orphans, old)
	}
	return err
}

// addPage inserts a page into the current folder.
func (f *folders) addPage(ctx context.Context, rng *rand.Rand, worker, n int) error {
	f.mu.Lock()
	folder := f.current
	f.mu.Unlock()
	if folder == 0 {
		return errors.New("there is no folder yet")
	}
	page := 2*n + worker
	insert := fmt.Sprintf("INSERT INTO page VALUES (%d, %d)", page, folder)
	var err error
	if worker == 0 {
		_, err = f.pools[1].ExecContext(ctx, insert)
	} else {
		// A deletion or a fault then often meets the lock on the parent before the commit.
		err = commitLater(ctx, f.pools[1], insert, between(rng, 0, time.Second))
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && f.current == folder {
		f.pages = append(f.pages, fmt.Sprint(page))
	}
	if hasNumber(err, errno.NoParentRow) && f.deleting < folder {
		return fmt.Errorf("%w: folder %d exists: %w", errWrong, folder, err)
	}
	return err
}

func commitLater(ctx context.Context, db *sql.DB, statement string, delay time.Duration) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	if _, err := tx.ExecContext(ctx, statement); err != nil {
		return err
	}
	if err := retry.Sleep(ctx, delay); err != nil {
		return err
	}
	return tx.Commit()
}

// verify looks for orphans and compares the folders with the ledger. See client.checkRestored.
func (f *folders) verify(s *soak, point, limit time.Time) {
	db := s.DB(depot)
	stored := s.rows(db, "SELECT id FROM folder")
	violations := f.told.violations(stored, point, limit)
	for _, folder := range s.rows(db, "SELECT DISTINCT folder_id FROM page") {
		// A restore can have a page and lack its folder if both were inserted after its point. They
		// are separate transactions on different shards.
		if !slices.Contains(stored, folder) && f.told.wasInserted(folder, point) {
			violations = append(violations, fmt.Errorf("folder %s is gone, but has pages", folder))
		}
	}
	s.report("folders", violations)
}
