package tailer

import (
	"slices"
	"sync"
	"testing"
)

// TestTakeCommitted checks that the first part of a large transaction starts a new result, so that
// earlier transactions can commit without it. It also checks that the queue releases delivered
// transactions.
func TestTakeCommitted(t *testing.T) {
	whole, first, next, last := Txn[int]{Rows: 1}, Txn[int]{Rows: 2, More: true}, Txn[int]{
		Rows: 3, More: true, continued: true,
	}, Txn[int]{Rows: 4, continued: true}
	queue := []Txn[int]{whole, whole, first, next, last, whole, first, last, first}
	f := &Tailer[int]{queue: queue}
	f.changed = sync.NewCond(&f.mu)
	var got [][]int
	for len(f.queue) > 0 {
		var rows []int
		for _, txn := range f.takeCommitted() {
			rows = append(rows, txn.Rows)
		}
		got = append(got, rows)
	}
	if want := [][]int{{1, 1}, {2, 3, 4, 1}, {2, 4}, {2}}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("got %v, want %v", got, want)
	}
	for i, txn := range queue {
		if txn.Rows != 0 {
			t.Errorf("the queue still has transaction %d", i)
		}
	}
}
