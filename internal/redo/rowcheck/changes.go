package rowcheck

import (
	"errors"
	"fmt"
)

// maxRows limits the rows of one query that are kept in memory, at about 50 bytes for each.
const maxRows = 100_000

// version is what a view shows under one key. Without a key, a table can have equal rows, and their
// values serve as their key. The zero value means that there is no row.
type version struct{ hash, copies uint64 }

// result is that of a query in one view.
type result struct {
	// byKey is nil if there are more than maxRows.
	byKey   map[uint64]version
	sum     uint64
	hasKeys bool
}

func readAll(read Read, view View) (result, error) {
	r := result{byKey: map[uint64]version{}}
	err := read(view, func(values [][]byte) {
		rowHash := hash(values[len(values)-1])
		r.sum += rowHash
		if r.byKey == nil || len(r.byKey) == maxRows {
			r.byKey = nil
			return
		}
		key := rowHash
		if values[0] != nil {
			key = hash(values[0])
			r.hasKeys = true
		}
		r.byKey[key] = version{rowHash, r.byKey[key].copies + 1}
	})
	return r, err
}

// digestChanges subtracts the old values of the rows that the transaction has changed from their
// new values, or from the number of those unless withNew is true. The query can also return other
// rows.
//
// A row has an uncommitted change if the dirty view differs from the committed one. That change is
// the transaction's own if the transaction sees it too. It would also see a change that another
// has committed meanwhile, so the committed view is read once more.
func digestChanges(read Read, withNew bool) (digest uint64, _ error) {
	before, err := readAll(read, CommittedView)
	if err != nil {
		return 0, err
	}
	after, err := readAll(read, DirtyView)
	if err != nil || after.sum == before.sum {
		return 0, err
	}
	if before.byKey == nil || after.byKey == nil {
		if !withNew {
			return 0, fmt.Errorf("more than %d rows may have been overwritten", maxRows)
		}
		// The unchanged rows cancel out. As with ErrNoOwnView, the changes of others do not.
		return after.sum - before.sum, nil
	}
	own, err := readAll(read, OwnView)
	if err != nil && !errors.Is(err, ErrNoOwnView) {
		return 0, err
	}
	if err != nil || own.byKey == nil {
		own = after
	}
	again, err := readAll(read, CommittedView)
	if err != nil {
		return 0, err
	}
	if again.byKey == nil {
		again = before
	}
	for key := range before.byKey {
		if _, exists := after.byKey[key]; !exists {
			after.byKey[key] = version{}
		}
	}
	for key, latest := range after.byKey {
		old := before.byKey[key]
		if isOwn := latest != old && own.byKey[key].hash == latest.hash && again.byKey[key] == old; !isOwn {
			continue
		}
		digest -= old.hash * old.copies
		switch {
		case !withNew:
			digest += latest.copies
		// The values may omit a generated key. Two existing rows must not swap them unnoticed.
		case old.copies > 0 && before.hasKeys:
			digest += latest.hash * (key | 1)
		default:
			digest += latest.hash * latest.copies
		}
	}
	return digest, nil
}
