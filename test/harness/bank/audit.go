package bank

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// maxReported bounds the violations that an audit prints.
const maxReported = 30

// snapshot is the stored data.
type snapshot struct {
	// balances and changes are by account. changes is the sum of its ledger rows.
	balances, changes map[string]int
	// sides is the number of ledger rows by transfer.
	sides map[string]int
}

// Audit fails the test if an acknowledged transfer is missing, a refused one is stored, one is half
// applied, or a balance disagrees with the ledger. The load must be paused or stopped. Audit first
// waits for unresolved transactions. It retries failed reads, but never a violation.
func (l *Load) Audit(t testing.TB, c *cluster.Cluster) {
	t.Helper()
	WaitResolved(c)
	s := read(t, c, Keyspace)
	l.mu.Lock()
	defer l.mu.Unlock()
	if found := s.violations(l.results); len(found) > 0 {
		t.Errorf("%d violations:\n%s", len(found), strings.Join(found[:min(len(found), maxReported)], "\n"))
	}
	inDoubt := 0
	for _, r := range l.results {
		if errors.Is(r.err, errInDoubt) {
			inDoubt++
		}
	}
	t.Logf("%d transfers: %d acknowledged, %d in doubt, %d stored", len(l.results), l.Commits(), inDoubt, len(s.sides))
	if l.Commits() == 0 {
		t.Error("no transfer was committed, so the test is inconclusive")
	}
}

// AuditRestored is like Audit for a keyspace that was restored from the bank's backups. It must
// have every transfer that was acknowledged before point, and none that began after limit.
func (l *Load) AuditRestored(t testing.TB, c *cluster.Cluster, keyspace string, point, limit time.Time) {
	t.Helper()
	s := read(t, c, keyspace)
	l.mu.Lock()
	results := slices.Clone(l.results)
	l.mu.Unlock()
	required := 0
	for i, r := range results {
		switch {
		case r.began.After(limit):
			results[i].err = errors.New("it began after the restore point")
		case r.err == nil && !r.at.Before(point):
			results[i].err = errInDoubt
		case r.err == nil:
			required++
		}
	}
	if found := s.violations(results); len(found) > 0 {
		t.Errorf("%d violations:\n%s", len(found), strings.Join(found[:min(len(found), maxReported)], "\n"))
	}
	t.Logf("%d of %d transfers are restored; %d were required", len(s.sides), len(results), required)
	if required == 0 {
		t.Error("no transfer precedes the restore point, so the test is inconclusive")
	}
}

// read returns the stored data of a keyspace. It retries failed reads.
func read(t testing.TB, c *cluster.Cluster, keyspace string) (s snapshot) {
	db := c.DB(keyspace)
	defer db.Close()
	c.WaitFor("the bank's tables to be read", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), transferTimeout)
		defer cancel()
		var err error
		s, err = readFrom(ctx, keyspace, db)
		return err
	})
	return s
}

// Violations returns what Audit would report for the data in a database on the given servers, one
// for each shard. The load must be paused or stopped, and no transaction may be unresolved.
func (l *Load) Violations(ctx context.Context, database string, servers ...*sql.DB) ([]string, error) {
	s, err := readFrom(ctx, database, servers...)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return s.violations(l.results), nil
}

// readFrom combines the data of several sources that have different rows.
func readFrom(ctx context.Context, database string, sources ...*sql.DB) (snapshot, error) {
	s := snapshot{map[string]int{}, map[string]int{}, map[string]int{}}
	account, log := "`"+database+"`.account", "`"+database+"`.log"
	for _, db := range sources {
		if err := errors.Join(sumByKey(ctx, db, "SELECT id, balance FROM "+account, s.balances),
			sumByKey(ctx, db, "SELECT account, amount FROM "+log, s.changes),
			sumByKey(ctx, db, "SELECT txn, 1 FROM "+log, s.sides)); err != nil {
			return s, err
		}
	}
	return s, nil
}

// sumByKey adds the second column of each row to the entry that its first column names.
func sumByKey(ctx context.Context, db *sql.DB, query string, sums map[string]int) error {
	rows, err := db.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		key, n := "", 0
		if err := rows.Scan(&key, &n); err != nil {
			return err
		}
		sums[key] += n
	}
	return rows.Err()
}

func (s snapshot) violations(results []result) []string {
	var out []string
	for _, r := range results {
		problem := ""
		switch n := s.sides[r.id]; {
		case n != 0 && n != 2:
			problem = fmt.Sprintf("has %d of 2 ledger rows", n)
		case r.err == nil && n == 0:
			problem = "was acknowledged but is missing"
		case r.err != nil && !errors.Is(r.err, errInDoubt) && n != 0:
			problem = "was refused but is stored"
		default:
			continue
		}
		out = append(out, fmt.Sprintf("transfer %s %s (ended at %s with error %v)",
			r.id, problem, r.at.Format(time.StampMilli), r.err))
	}
	total := 0
	for account, balance := range s.balances {
		total += balance
		if want := openingBalance + s.changes[account]; balance != want {
			out = append(out, fmt.Sprintf("account %s has %d, but its ledger rows give %d", account, balance, want))
		}
	}
	if total != accounts*openingBalance {
		out = append(out, fmt.Sprintf("the total balance is %d, want %d", total, accounts*openingBalance))
	}
	return out
}
