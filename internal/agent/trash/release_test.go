package trash

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// steady is a clock that has not jumped.
func steady(now time.Time) func(time.Duration) time.Time {
	return func(time.Duration) time.Time { return now }
}

func TestNextToRelease(t *testing.T) {
	now := time.Unix(1e9, 0)
	record := func(id string, age, period time.Duration) *tabletv1.TrashRecord {
		at := now.Add(-age)
		return &tabletv1.TrashRecord{Id: &id, Time: timestamppb.New(at), Expires: timestamppb.New(at.Add(period))}
	}
	const day = 24 * time.Hour
	old, recent := record("old", 5*time.Hour, day), record("recent", time.Hour, day)
	running, purged := record("running", time.Second, 0), record("purged", time.Second, day)
	purged.Discarded = new(true)
	type records = []*tabletv1.TrashRecord
	for _, tt := range []struct {
		name       string
		records    records
		isShort    bool
		id, reason string
	}{
		{"nothing is due", records{recent, old}, false, "", ""},
		{"expiry", records{old, record("due", time.Hour, time.Hour)}, false, "due", expired},
		{"oldest first", records{recent, old, running}, true, "old", diskShort},
		{"its statement may need it back", records{running}, true, "", ""},
		{"purged", records{old, purged}, true, "purged", discarded},
		{"too many", append(slices.Repeat(records{recent}, maxRecords), old), false, "old", tooMany},
	} {
		if r, reason := nextToRelease(tt.records, steady(now), tt.isShort); r.GetId() != tt.id || reason != tt.reason {
			t.Errorf("%s: got %q because of %q", tt.name, r.GetId(), reason)
		}
	}
}

func TestIsShortOfSpace(t *testing.T) {
	const gib = 1 << 30
	for _, tt := range []struct {
		free, total uint64
		want        bool
	}{
		{3 * gib, 1000 * gib, true}, {5 * gib, 1000 * gib, false},
		{2 * gib, 10 * gib, false}, {gib / 2, 10 * gib, true},
	} {
		status := &tabletv1.ServerStatus{DiskFreeBytes: &tt.free, DiskTotalBytes: &tt.total}
		if got := isShortOfSpace(status); got != tt.want {
			t.Errorf("%d of %d bytes free: got %t", tt.free, tt.total, got)
		}
	}
	if isShortOfSpace(new(tabletv1.ServerStatus)) {
		t.Error("unknown free space counts as none")
	}
}

func TestFastClockKeepsNewEntry(t *testing.T) {
	const period = 24 * time.Hour
	control := time.Unix(1e9, 0)
	agent := control.Add(2 * period)
	r := &tabletv1.TrashRecord{Time: timestamppb.New(control), Expires: timestamppb.New(control.Add(period))}
	adjustExpiry(r, agent)
	for elapsed, want := range map[time.Duration]string{period - time.Second: "", period: expired} {
		if _, got := nextToRelease([]*tabletv1.TrashRecord{r}, steady(agent.Add(elapsed)), false); got != want {
			t.Errorf("after %v, the reason for a release is %q, want %q", elapsed, got, want)
		}
	}
}
