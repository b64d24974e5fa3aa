package diff

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// Between two passes, up to maxWatchedRows rows are read every watchInterval for at most
// maxWatchDuration. That is at most 500,000 digests.
const maxWatchedRows, watchInterval, maxWatchDuration = 100, time.Millisecond, 5 * time.Second

// rowDigests maps row keys to digests. A missing row has the digest "".
type rowDigests map[string]string

// suspect is a row that has not matched in any pass so far.
type suspect struct {
	// confirmations counts the consecutive passes in which the row was unchanged on the source.
	// kind is how it differed in the last one.
	confirmations int
	kind          Kind
}

// rowComparison compares the rows of a chunk individually.
type rowComparison struct {
	*Pair
	table    *move.Table
	keys     map[string]move.Key
	suspects map[string]suspect
	// lag is how long the target last took to catch up.
	lag time.Duration
}

// compareRows compares the rows of a chunk until each has matched once or is confirmed to differ.
func (p *Pair) compareRows(ctx context.Context, t *move.Table, r move.Range) (out Progress, err error) {
	q := &rowComparison{Pair: p, table: t, keys: map[string]move.Key{}, suspects: map[string]suspect{}}
	for n := 0; n < maxPasses && (n == 0 || q.hasUndecided()); n++ {
		if n > 0 {
			if err := retry.Sleep(ctx, recheckDelay); err != nil {
				return Progress{}, err
			}
		}
		if out.Rows, err = q.runPass(ctx, r, n == 0); err != nil {
			return Progress{}, err
		}
		if err := q.watchHotRows(ctx); err != nil {
			return Progress{}, err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(q.suspects)) {
		if s := q.suspects[key]; s.confirmations < requiredConfirmations {
			out.Unverified++
			out.UnverifiedRows = append(out.UnverifiedRows, Difference{Table: t, Row: q.keys[key]})
		} else {
			out.Differences = append(out.Differences, Difference{Table: t, Row: q.keys[key], Kind: s.kind})
		}
	}
	return out, nil
}

// hasUndecided reports whether any suspect is still unconfirmed.
func (q *rowComparison) hasUndecided() bool {
	for _, s := range q.suspects {
		if s.confirmations < requiredConfirmations {
			return true
		}
	}
	return false
}

// runPass reads all rows and returns the source's row count. It reads the source before and after
// the target. If a row is the same in both reads, the caught-up target must match it. A row that
// changed and changed back can cause one false result, but is unlikely to do so twice.
func (q *rowComparison) runPass(ctx context.Context, r move.Range, first bool) (rows uint64, err error) {
	before, err := q.read(ctx, q.Source, q.table.RowDigestsSQL(r))
	if err != nil {
		return 0, err
	}
	start := time.Now()
	if err := q.WaitCaughtUp(ctx); err != nil {
		return 0, err
	}
	q.lag = time.Since(start)
	target, err := q.read(ctx, q.Target, q.targetTable(q.table).RowDigestsSQL(r))
	if err != nil {
		return 0, targetError(err)
	}
	after, err := q.read(ctx, q.Source, q.table.RowDigestsSQL(r))
	if err != nil {
		return 0, err
	}
	for key := range q.keys {
		s, suspected := q.suspects[key]
		switch {
		case target[key] == before[key], target[key] == after[key]:
			delete(q.suspects, key)
		case !first && !suspected: // matched in an earlier pass, or inserted since the first
		case before[key] == after[key]:
			q.suspects[key] = suspect{confirmations: s.confirmations + 1, kind: kindOf(before[key], target[key])}
		default: // the row has changed on the source, so this pass proves nothing
			q.suspects[key] = suspect{}
		}
	}
	return uint64(len(after)), nil
}

// watchHotRows clears suspects that change faster than their chunk can be read, such as counters.
// It polls only those rows, for longer than the target's lag. A row is correct once the target
// shows a version that the source showed during that time. Absence on both sides proves nothing,
// because the row may be moving between source shards.
func (q *rowComparison) watchHotRows(ctx context.Context) error {
	seen := map[string]map[string]bool{}
	for key, s := range q.suspects {
		if s.confirmations == 0 && len(seen) < maxWatchedRows {
			seen[key] = map[string]bool{}
		}
	}
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for end := time.Now().Add(min(maxWatchDuration, recheckDelay+2*q.lag)); len(seen) > 0 && time.Now().Before(end); {
		at := make([]move.Key, 0, len(seen))
		for key := range seen {
			at = append(at, q.keys[key])
		}
		source, err := q.read(ctx, q.Source, q.table.RowDigestsAtSQL(at...))
		if err != nil {
			return err
		}
		target, err := q.read(ctx, q.Target, q.targetTable(q.table).RowDigestsAtSQL(at...))
		if err != nil {
			return targetError(err)
		}
		for key, states := range seen {
			states[source[key]] = true
			if states[target[key]] && target[key] != "" {
				delete(seen, key)
				delete(q.suspects, key)
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// read runs a query for keys and digests (see move.Table.RowDigestsSQL) on every server of one
// side.
func (q *rowComparison) read(ctx context.Context, side []Session, query string) (rowDigests, error) {
	out := rowDigests{}
	for _, s := range side {
		_, rows, err := s.QueryAll(ctx, query)
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			at := q.table.KeyOf(client.Raw(row))
			key := at.String()
			if _, known := q.keys[key]; !known {
				q.keys[key] = at
			}
			// If two servers have the same key, concatenate the digests so that no single row can
			// match.
			out[key] += row[len(row)-1].String()
		}
	}
	return out, nil
}

func kindOf(source, target string) Kind {
	switch "" {
	case source:
		return Extra
	case target:
		return Missing
	}
	return Changed
}
