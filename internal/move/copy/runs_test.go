package copy

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestRuns: a backlog is shared among sessions by whole transactions, unless it is small or has more than rows.
func TestRuns(t *testing.T) {
	for name, c := range map[string]struct {
		changes []int
		lanes   int
		change  func(c *copier, last *feed.Txn[[]Change])
		want    string
	}{
		"even":                   {changes: []int{300, 300, 300, 300, 300, 300}, lanes: 2, want: "[2 2 2]"},
		"one session":            {changes: []int{900, 900}, want: "[2]"},
		"too few for all":        {changes: []int{300, 300, 300, 300}, lanes: 7, want: "[2 2]"},
		"a large one first":      {changes: []int{5000, 400, 400}, lanes: 2, want: "[1 1 1]"},
		"a large one last":       {changes: []int{1, 1, 5000}, lanes: 2, want: "[3]"},
		"a statement":            {changes: []int{900, 900}, lanes: 1, want: "[2]", change: func(_ *copier, last *feed.Txn[[]Change]) { last.Statements = make([]feed.Statement, 1) }},
		"a transaction goes on":  {changes: []int{900, 900}, lanes: 1, want: "[2]", change: func(_ *copier, last *feed.Txn[[]Change]) { last.More = true }},
		"a transaction was open": {changes: []int{900, 900}, lanes: 1, want: "[2]", change: func(c *copier, _ *feed.Txn[[]Change]) { c.within = true }},
	} {
		txns := make([]feed.Txn[[]Change], len(c.changes))
		for i, n := range c.changes {
			txns[i].Rows = make([]Change, n)
		}
		cp := &copier{Config: Config{Targets: []Target{{Lanes: make([]*client.Conn, c.lanes)}, {Lanes: make([]*client.Conn, 7)}}}}
		if c.change != nil {
			c.change(cp, &txns[len(txns)-1])
		}
		var got []int
		for _, run := range cp.runs(txns) {
			got = append(got, len(run))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: runs of %v transactions, want %s", name, got, c.want)
		}
	}
}
