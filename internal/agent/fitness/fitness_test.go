package fitness

import (
	"strings"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

func TestAssess(t *testing.T) {
	fl, _, err := flavor.Detect("10.11.14-MariaDB")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		column, value     string
		setting, diverged bool
	}{
		{"slave_skip_errors", "OFF", false, false},
		{"slave_skip_errors", "1062", true, true},
		{"slave_type_conversions", "ALL_NON_LOSSY", false, false},
		{"slave_type_conversions", "ALL_LOSSY,ALL_NON_LOSSY", true, true},
		{"log_slave_updates", "0", true, false},
		{"Binlog_Ignore_DB", "app", true, false},
		{"Skip_Counter", "0", false, false},
		{"Skip_Counter", "2", true, true},
		{"Last_SQL_Errno", "1032", false, true},
		{"Last_SQL_Errno", "1205", false, false},
	} {
		row := map[string]string{tt.column: tt.value}
		settings, divergence := observation{row, row, []map[string]string{row}}.assess(fl)
		if strings.HasSuffix(settings, "="+tt.value) != tt.setting || (divergence != "") != tt.diverged {
			t.Errorf("%+v: settings %q, divergence %q", tt, settings, divergence)
		}
		if _, divergence := (observation{variables: row, binlog: row}).assess(fl); divergence != "" {
			t.Errorf("%+v on a server without a source: %s", tt, divergence)
		}
	}
}

func TestClearNeedsLaterEvidence(t *testing.T) {
	m := New(nil, t.TempDir())
	m.Mark("a filter")
	if err := m.Load(); err != nil || m.Clear(time.Now().Add(-time.Hour)) {
		t.Errorf("the record was lost to a reload or an earlier comparison: %v", err)
	}
	if !m.Clear(time.Now().Add(time.Hour)) {
		t.Error("a later comparison did not clear the record")
	}
}

func TestWithholdAcks(t *testing.T) {
	type status = tabletv1.FullStatus
	replica := func(settings string) *status {
		return &status{
			Server:      &tabletv1.ServerStatus{Responding: new(true)},
			Fitness:     &tabletv1.FitnessStatus{Settings: &settings},
			Replication: &tabletv1.ReplicationStatus{Receiver: new("Yes"), Applier: new("Yes")},
			SemiSync:    &tabletv1.SemiSyncStatus{ReplicaActive: new(true)},
		}
	}
	primary := func(clients uint32, waiting bool) *status {
		return &status{
			SemiSync: &tabletv1.SemiSyncStatus{SourceEnabled: new(true), Clients: &clients, WaitingForAck: &waiting},
		}
	}
	for name, tt := range map[string]struct {
		primary, other *status
		start, keep    bool
	}{
		"fit acker":       {primary(2, false), replica(""), true, true},
		"one client":      {primary(1, false), replica(""), false, true},
		"no client":       {primary(0, false), replica(""), false, false},
		"blocked commits": {primary(2, true), replica(""), false, false},
		"unfit acker":     {primary(2, false), replica("a=b"), false, false},
		"dead acker":      {primary(2, false), nil, false, false},
		"dead primary":    {nil, replica(""), false, true},
	} {
		for withholding, want := range map[bool]bool{false: tt.start, true: tt.keep} {
			if got := WithholdAcks(withholding, replica("a=b"), tt.primary, []*status{tt.other}); got != want {
				t.Errorf("%s, withholding %v: got %v", name, withholding, got)
			}
		}
	}
}
