package keycheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

const (
	// lookupValues limits the values in one query. With many more terms, a server runs out of
	// range_optimizer_max_mem_size and scans the table.
	lookupValues = 500
	// confirmRows limits the rows that are locked together, for which writers may have to wait.
	confirmRows = 100
	// lockAttempts is the number of waits of a second after which rows count as undecided. With the
	// pauses, that is about InnoDB's default timeout.
	lockAttempts = 45
	// lockPause lets the writers go on that have waited for the locks of the failed attempt.
	lockPause = 100 * time.Millisecond

	shareLock = " LOCK IN SHARE MODE"
)

// checkBatch completes result with the orphans among some rows, and records it.
func (s *scan) checkBatch(ctx context.Context, rows []row, result Result) (err error) {
	for shard := 0; shard < len(s.parents) && s.parent != nil; shard++ {
		if rows, err = s.withoutIdenticalParent(ctx, shard, rows); err != nil {
			return err
		}
	}
	if s.tablesLocked {
		if result.Orphans, err = s.firstOrphan(ctx, rows); err != nil {
			return err
		}
		return s.record(result)
	}
	for suspects := range slices.Chunk(rows, confirmRows) {
		orphans, isDecided, err := s.confirm(ctx, suspects)
		if err != nil {
			return err
		}
		if !isDecided {
			result.Undecided += len(suspects)
		}
		result.Orphans = append(result.Orphans, orphans...)
	}
	return s.record(result)
}

// distinctValues returns the values of some rows, each once and in a fixed order.
func distinctValues(rows []row) (values []move.Key) {
	byText := map[string]move.Key{}
	for _, r := range rows {
		byText[r.Value.String()] = r.Value
	}
	for _, text := range slices.Sorted(maps.Keys(byText)) {
		values = append(values, byText[text])
	}
	return values
}

// withoutIdenticalParent removes the rows for which a shard has a parent with the same bytes. That
// leaves few rows for confirm, which lets the server compare by the collation.
func (s *scan) withoutIdenticalParent(ctx context.Context, shard int, rows []row) ([]row, error) {
	isElsewhere := func(r row) bool { return r.parentShard != anyShard && r.parentShard != shard }
	found := map[string]bool{}
	for values := range slices.Chunk(distinctValues(slices.DeleteFunc(slices.Clone(rows), isElsewhere)), lookupValues) {
		conn, err := s.parentSession(ctx, shard)
		if err != nil {
			return nil, err
		}
		// The parent's columns need not be unique.
		_, parents, err := conn.QueryAll(ctx, "SELECT DISTINCT "+s.parentColumns.Select()+" FROM "+
			conn.qualify(s.parent)+move.NoView+" WHERE "+s.parentColumns.In(values...))
		if err != nil {
			return nil, err
		}
		for _, parent := range parents {
			found[s.parentColumns.FromText(client.Raw(parent)).String()] = true
		}
	}
	return slices.DeleteFunc(rows, func(r row) bool { return found[r.Value.String()] }), nil
}

// confirm returns the orphans among some rows. isDecided is false if it could not get the locks.
func (s *scan) confirm(ctx context.Context, suspects []row) (_ []Orphan, isDecided bool, _ error) {
	for range lockAttempts {
		orphans, err := s.confirmOnce(ctx, suspects)
		isContended := errno.Is(err, errno.LockWaitTimeout) || errno.Is(err, errno.Deadlock)
		if err != nil && !isContended {
			return nil, false, errors.Join(err, s.unlock(ctx))
		}
		if err := s.unlock(ctx); err != nil {
			return nil, false, err
		}
		if !isContended {
			return orphans, true, nil
		}
		if err := retry.Sleep(ctx, lockPause); err != nil {
			return nil, false, err
		}
	}
	return nil, false, nil
}

// confirmOnce leaves transactions open.
//
// A transaction commits on its shards one after the other, so plain reads can see a child before
// its new parent, or after a cascade has deleted its parent. Locking reads wait for the rest of
// such a commit. The gap locks on all shards of the parent are held to the end, because a parent
// could otherwise move to a shard that has been asked from one that has not.
func (s *scan) confirmOnce(ctx context.Context, suspects []row) (orphans []Orphan, err error) {
	missing := distinctValues(suspects)
	for shard := 0; shard < len(s.parents) && s.parent != nil; shard++ {
		if missing, err = s.lockParents(ctx, shard, missing); err != nil || len(missing) == 0 {
			return nil, err
		}
	}
	if s.locker == nil {
		if s.locker, err = s.connect(ctx, s.key.Database, s.shard); err != nil {
			return nil, err
		}
	}
	sql := "SELECT DISTINCT " + s.columns.Select() + " FROM " + s.child.String() + move.NoView +
		" WHERE " + s.columns.In(missing...)
	if s.child.HasKey() {
		identity, err := s.child.ColumnSet(s.child.KeyColumns()...)
		if err != nil {
			return nil, err
		}
		keys := make([]move.Key, len(suspects))
		for i, r := range suspects {
			keys[i] = r.Row
		}
		sql = s.child.ScanSQL(move.Range{}, []string{s.columns.Select()}) + " WHERE " + identity.In(keys...) +
			" AND " + s.columns.In(missing...)
	}
	rows, err := s.locker.lock(ctx, sql+shareLock)
	for _, values := range rows {
		orphans = append(orphans, s.orphanOf(client.Raw(values)))
	}
	return orphans, err
}

// lockParents locks the parents with some values on a shard, or their places. It returns the values
// that have none.
func (s *scan) lockParents(ctx context.Context, shard int, values []move.Key) (missing []move.Key, _ error) {
	conn, err := s.parentSession(ctx, shard)
	if err != nil {
		return nil, err
	}
	queries := make([]string, len(values))
	for i, v := range values {
		queries[i] = fmt.Sprintf("(SELECT %d FROM %s WHERE %s LIMIT 1%s)",
			i, conn.qualify(s.parent)+move.NoView, s.parentColumns.In(v), shareLock)
	}
	rows, err := conn.lock(ctx, strings.Join(queries, " UNION ALL "))
	if err != nil {
		return nil, err
	}
	for i, v := range values {
		isFound := func(row []client.Value) bool { return row[0].String() == strconv.Itoa(i) }
		if !slices.ContainsFunc(rows, isFound) {
			missing = append(missing, v)
		}
	}
	return missing, nil
}

// lock runs a locking read in a new transaction, which it leaves open.
func (s *session) lock(ctx context.Context, sql string) ([][]client.Value, error) {
	if _, err := s.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	s.hasLocks = true
	_, rows, err := s.QueryAll(ctx, sql)
	return rows, err
}

// unlock ends the transactions of confirmOnce. A session that fails to answer may have lost its
// locks early, so an error voids the result.
func (s *scan) unlock(ctx context.Context) error {
	var errs []error
	for _, conn := range append(slices.Clip(s.parents), s.locker) {
		if conn != nil && conn.hasLocks {
			conn.hasLocks = false
			_, err := conn.Exec(ctx, "ROLLBACK")
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
