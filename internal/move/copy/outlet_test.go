package copy

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// TestAhead: a target that is further than the stream keeps its position, and the XA transactions that are undecided there.
func TestAhead(t *testing.T) {
	at := func(text string) gtid.Position {
		p, err := gtid.Parse(gtid.MariaDB, text)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	c := &copier{
		Config: Config{Targets: make([]Target, 2)}, writers: make([]*apply.Writer, 2), alterations: make([]Alterations, 2),
		have: []gtid.Position{at("0-1-1"), at("0-1-5")}, undecided: feed.Undecided{"x"}, tally: feed.NewTally(at("0-1-2")),
	}
	l := c.newLoad()
	if err := c.add(l, c.batches(), Progress{}); err != nil {
		t.Fatal(err)
	}
	for i, want := range []struct {
		position  string
		undecided feed.Undecided
	}{{"0-1-2", nil}, {"0-1-5", feed.Undecided{"x"}}} {
		run := l.runs[i][0]
		if p, err := parseProgress("s", run.Position, run.Progress); err != nil || run.Position != want.position || !slices.Equal(p.Undecided, want.undecided) {
			t.Errorf("target %d gets %s, %s (%v)", i, run.Position, run.Progress, err)
		}
	}
}
