package feed

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// logged is a transaction with one kept row behind the first of its statements.
func logged(t *testing.T, statements ...string) (txn Txn[[]int], end bool) {
	t.Helper()
	for i, text := range statements {
		var err error
		if end, err = txn.statement(&event.Query{Text: []byte(text)}); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if i == 0 {
			txn.Rows = []int{1}
		}
	}
	return txn, end
}

// TestRolledBackUnprepared: rows that stand before XA ROLLBACK in one transaction of the log do not come.
func TestRolledBackUnprepared(t *testing.T) {
	if txn, end := logged(t, "XA START X'61',X'',1", "XA END X'61',X'',1", "XA ROLLBACK X'61',X'',1"); !end || len(txn.Rows) > 0 {
		t.Errorf("ended: %v, with the rows %v", end, txn.Rows)
	}
}

// TestPreparedStatements: nobody knows what a statement changes, also if it came with an earlier part.
func TestPreparedStatements(t *testing.T) {
	first, _ := logged(t, "XA START X'61',X'',1", "DELETE FROM item")
	if rest := first.rest(); !errors.Is(rest.prepare(), ErrPrepared) {
		t.Error("it is passed over")
	}
}

// TestUndecided: the oldest names are forgotten, and what was handed on stays as it is.
func TestUndecided(t *testing.T) {
	var u Undecided
	for i := range mostUndecided + 2 {
		u = u.with(strconv.Itoa(i))
	}
	if len(u) != mostUndecided || u[0] != "2" {
		t.Errorf("%d names from %s on", len(u), u[0])
	}
	u = append(make(Undecided, 0, 8), "a", "b")
	more, other, less := u.Union(Undecided{"b", "c"}), u.with("d"), u.without("a")
	if got := slices.Concat(u, more, other, less); !slices.Equal(got, Undecided{"a", "b", "a", "b", "c", "a", "b", "d", "b"}) {
		t.Errorf("got %v", got)
	}
}
