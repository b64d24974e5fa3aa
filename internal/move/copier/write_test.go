package copier

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// TestTargetAheadKeepsPosition checks that a target that is ahead of the stream keeps its position
// and its pending XA transactions.
func TestTargetAheadKeepsPosition(t *testing.T) {
	at := func(text string) gtid.Position {
		p, err := gtid.Parse(gtid.MariaDB, text)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	c := &copier{
		Config: Config{Targets: make([]Target, 2)}, writers: make([]*applier.Writer, 2), ddlStates: make([]DDLState, 2),
		startPositions: []gtid.Position{at("0-1-1"), at("0-1-5")}, startPendingXA: tailer.PendingXA{"x"},
		tracker: tailer.NewTracker(at("0-1-2")),
	}
	job := c.newJob()
	if err := c.addGroup(job, c.newBatches(), Progress{}); err != nil {
		t.Fatal(err)
	}
	for i, want := range []struct {
		position  string
		pendingXA tailer.PendingXA
	}{{"0-1-2", nil}, {"0-1-5", tailer.PendingXA{"x"}}} {
		group := job.groups[i][0]
		if p, err := ParseProgress("s", group.Position, group.Progress); err != nil ||
			group.Position != want.position || !slices.Equal(p.PendingXA, want.pendingXA) {
			t.Errorf("target %d gets %s, %s (%v)", i, group.Position, group.Progress, err)
		}
	}
}
