package backups

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
)

func TestDueWork(t *testing.T) {
	taken := time.Date(2027, 1, 5, 3, 0, 0, 0, time.UTC)
	with := func(v *backupv1.Verification, withoutBase ...string) *keyspaceState {
		at := timestamppb.New(taken)
		return &keyspaceState{withoutBase: withoutBase, backups: []backup.Backup{
			{Manifest: &backupv1.Manifest{Id: new("k.1"), StartedAt: at, FinishedAt: at}, Verification: v},
		}}
	}
	daily := &topov1.BackupSchedule{When: new("0 3 * * *")}
	careful := &topov1.BackupSchedule{When: daily.When, Keep: new(uint32(1)), Verify: new(true)}
	for name, tt := range map[string]struct {
		schedule *topov1.BackupSchedule
		state    *keyspaceState
		hours    time.Duration
		want     string
		stale    bool
	}{
		"never backed up":   {nil, &keyspaceState{withoutBase: []string{"-"}}, 0, "", true},
		"first on schedule": {daily, &keyspaceState{}, 0, KindBackup, true},
		"not due":           {daily, with(nil), 23, "", false},
		"due":               {daily, with(nil), 24, KindBackup, false},
		"overdue":           {daily, with(nil), 31, KindBackup, true},
		"old, no schedule":  {nil, with(nil), 200, "", true},
		"after a reshard":   {nil, with(nil, "-40"), 1, KindBackup, false},
		"verify first":      {careful, with(nil), 1, KindVerify, false},
		"then prune":        {careful, with(&backupv1.Verification{}), 1, KindPrune, false},
		"failed: no prune":  {careful, with(&backupv1.Verification{Error: new("no")}), 1, "", false},
	} {
		rec, now := &topov1.Keyspace{Name: new("k"), BackupSchedule: tt.schedule}, taken.Add(tt.hours*time.Hour)
		if req, _ := dueWork(rec, tt.state, "", now); req.Kind != tt.want ||
			(stale(rec, tt.state, now) != "") != tt.stale {
			t.Errorf("%s: starts %q, want %q; stale: %q", name, req.Kind, tt.want, stale(rec, tt.state, now))
		}
	}
}

func FuzzParseSchedule(f *testing.F) {
	for _, seed := range []string{"0 3 * * *", "@every 1h", "TZ=", "0 0 30 2 *", ""} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, when string) {
		if s, err := ParseSchedule(when); err == nil && s.Next(time.Unix(0, 0)).IsZero() {
			t.Errorf("%q was accepted but is never due", when)
		}
	})
}
