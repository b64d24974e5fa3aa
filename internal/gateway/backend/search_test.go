package backend

import (
	"cmp"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

func describeAccess(a exec.IndexAccess) string {
	if !a.Usable {
		return "scatter"
	}
	out := "current"
	if a.Read == globalindex.Recent {
		out = "recent"
	}
	if a.Optional {
		out += ", optional"
	}
	if a.Locks {
		out += ", locks"
	}
	if a.LocksGaps {
		out += " gaps"
	}
	return out
}

// TestIndexAccess checks that a statement uses an index only if every row that it can see still has
// an entry.
func TestIndexAccess(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	transaction := func(level string, age time.Duration) indexReader {
		return indexReader{level: level, inTransaction: true, began: ago(age)}
	}
	locking := func(r indexReader) indexReader {
		r.lock = true
		return r
	}
	replicasAt := func(watermark time.Time, r indexReader) indexReader {
		r.onReplicas = true
		r.watermark = func(time.Time) time.Time { return watermark }
		return r
	}
	const (
		committed = "READ-COMMITTED"
		justUnder = maxDataAge - time.Second
	)
	old := ago(24 * time.Hour)
	young := ago(time.Minute)
	var never time.Time
	var plain indexReader

	for _, test := range []struct {
		name     string
		reader   indexReader
		readable time.Time
		want     string
	}{
		{"autocommit", plain, young, "current"},
		{"stale plan", plain, never, "scatter"},
		{"first read of a transaction", indexReader{inTransaction: true}, young, "current"},
		{"snapshot within the limit", transaction(levelRepeatable, justUnder), old, "recent"},
		{"snapshot at the limit", transaction(levelRepeatable, maxDataAge), old, "scatter"},
		{"snapshot after the index", transaction(levelRepeatable, time.Second), young, "recent"},
		{"snapshot before the index", transaction(levelRepeatable, 2*time.Minute), young, "scatter"},
		{"old transaction without a snapshot", transaction(committed, time.Hour), young, "current"},

		{"write", locking(plain), young, "current, locks"},
		{"write with an old snapshot", locking(transaction(levelRepeatable, time.Hour)), young, "current, locks gaps"},
		{"write without gap locks", locking(transaction(committed, time.Hour)), young, "current, locks"},
		{"serializable read", transaction(levelSerializable, time.Hour), young, "current, locks gaps"},

		{"split read", indexReader{onReplicas: true, hasRecentReplicas: true}, young, "recent, optional"},
		{"replica within the limit", replicasAt(ago(justUnder), plain), old, "recent, optional"},
		{"replica at the limit", replicasAt(ago(maxDataAge), plain), old, "scatter"},
		{"replica after the index", replicasAt(ago(time.Second), plain), young, "recent, optional"},
		{"replica before the index", replicasAt(ago(2*time.Minute), plain), young, "scatter"},
		{"replica with unknown lag", replicasAt(never, plain), old, "scatter"},
		{"old snapshot of a replica", replicasAt(now, transaction(levelRepeatable, time.Hour)), old, "scatter"},
		{"serializable on an old replica", replicasAt(old, transaction(levelSerializable, 0)), young, "scatter"},
	} {
		test.reader.level = cmp.Or(test.reader.level, levelRepeatable)
		if got := describeAccess(test.reader.access(now, test.readable)); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}
