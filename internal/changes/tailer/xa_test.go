package tailer

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// buildTxn builds a transaction with one decoded row after its first statement.
func buildTxn(t *testing.T, statements ...string) (txn Txn[[]int], end bool) {
	t.Helper()
	for i, text := range statements {
		var err error
		if end, err = txn.addStatement(&event.Query{Text: []byte(text)}, marker.Keys{}, nil); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if i == 0 {
			txn.Rows = []int{1}
		}
	}
	return txn, end
}

// TestRolledBackUnprepared checks that rows followed by XA ROLLBACK in the same binlog transaction
// are discarded.
func TestRolledBackUnprepared(t *testing.T) {
	if txn, end := buildTxn(t, "XA START X'61',X'',1", "XA END X'61',X'',1", "XA ROLLBACK X'61',X'',1"); !end ||
		len(txn.Rows) > 0 {
		t.Errorf("ended: %v, with the rows %v", end, txn.Rows)
	}
}

// TestPreparedStatements checks that a logged statement makes an XA transaction relevant, even if
// it was in an earlier part, because its effects are unknown.
func TestPreparedStatements(t *testing.T) {
	first, _ := buildTxn(t, "XA START X'61',X'',1", "DELETE FROM item")
	if rest := first.nextPart(); !errors.Is(rest.prepare(), ErrPrepared) {
		t.Error("the prepared transaction was ignored")
	}
}

// TestPendingXA checks that the oldest entries are dropped and that existing lists are never
// modified.
func TestPendingXA(t *testing.T) {
	var u PendingXA
	for i := range maxPendingXA + 2 {
		u = u.with(strconv.Itoa(i))
	}
	if len(u) != maxPendingXA || u[0] != "2" {
		t.Errorf("got %d entries, starting at %s", len(u), u[0])
	}
	u = append(make(PendingXA, 0, 8), "a", "b")
	more, other, less := u.Union(PendingXA{"b", "c"}), u.with("d"), u.without("a")
	if got := slices.Concat(u, more, other, less); !slices.Equal(got,
		PendingXA{"a", "b", "a", "b", "c", "a", "b", "d", "b"}) {
		t.Errorf("got %v", got)
	}
}
