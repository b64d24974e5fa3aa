package copier

import (
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestDivideIntoGroups checks that a backlog is divided among sessions at transaction boundaries,
// unless it is small or contains statements or partial transactions.
func TestDivideIntoGroups(t *testing.T) {
	for name, c := range map[string]struct {
		changes    []int
		extraConns int
		change     func(c *copier, last *tailer.Txn[[]Change])
		want       string
	}{
		"even": {
			changes: []int{300, 300, 300, 300, 300, 300}, extraConns: 2, want: "[2 2 2]",
		},
		"one session":                      {changes: []int{900, 900}, want: "[2]"},
		"too few changes for all sessions": {changes: []int{300, 300, 300, 300}, extraConns: 7, want: "[2 2]"},
		"a large one first":                {changes: []int{5000, 400, 400}, extraConns: 2, want: "[1 1 1]"},
		"a large one last":                 {changes: []int{1, 1, 5000}, extraConns: 2, want: "[3]"},
		"a statement": {
			changes: []int{900, 900}, extraConns: 1, want: "[2]", change: func(_ *copier, last *tailer.Txn[[]Change]) {
				last.Statements = make([]tailer.Statement, 1)
			},
		},
		"ends inside a transaction": {
			changes: []int{900, 900}, extraConns: 1, want: "[2]", change: func(_ *copier, last *tailer.Txn[[]Change]) {
				last.More = true
			},
		},
		"starts inside a transaction": {
			changes: []int{900, 900}, extraConns: 1, want: "[2]", change: func(c *copier, _ *tailer.Txn[[]Change]) {
				c.inTxn = true
			},
		},
	} {
		txns := make([]tailer.Txn[[]Change], len(c.changes))
		for i, n := range c.changes {
			txns[i].Rows = make([]Change, n)
		}
		cp := &copier{
			Config: Config{
				Targets: []Target{
					{ExtraConns: make([]*client.Conn, c.extraConns)}, {ExtraConns: make([]*client.Conn, 7)},
				},
			},
		}
		if c.change != nil {
			c.change(cp, &txns[len(txns)-1])
		}
		var got []int
		for _, group := range cp.divideIntoGroups(txns) {
			got = append(got, len(group))
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: groups of %v transactions, want %s", name, got, c.want)
		}
	}
}
