package feed

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// mostUndecided is how many prepared transactions are remembered. The oldest is forgotten first: MariaDB loses some in a crash, and these are never decided.
const mostUndecided = 1000

// ErrPrepared says that the stream has a prepared XA transaction with changes that are wanted: whether it is committed is decided later, perhaps after this reader has died.
// It is also what the commit of one gives that was prepared before the stream began, since nobody knows what that has changed.
var ErrPrepared = errors.New("the stream has a prepared XA transaction, which can't be followed")

// Undecided are the XA transactions that were prepared and have changed nothing that is wanted, so that it does not matter how they end. It has digests of their names, the
// oldest first, and is never changed in place.
//
// It does no harm if it has some that are decided by now: a server gives a name to one prepared transaction at a time, and no feed gets past one that matters.
type Undecided []string

// Union has those of both.
func (u Undecided) Union(other Undecided) Undecided {
	for _, name := range other {
		u = u.with(name)
	}
	return u
}

func (u Undecided) with(name string) Undecided {
	if slices.Contains(u, name) {
		return u
	}
	return append(slices.Clip(u[max(0, len(u)+1-mostUndecided):]), name)
}

func (u Undecided) without(name string) Undecided {
	return slices.DeleteFunc(slices.Clone(u), func(other string) bool { return other == name })
}

// xa notes what stands behind XA in a statement, and says whether the transaction ends with it. Both families write a name in the same way in each statement: X'67',X'62',1.
func (t *Txn[T]) xa(statement string) (end bool, err error) {
	verb, name, _ := strings.Cut(statement, " ")
	digest := fmt.Sprintf("%.8x", sha256.Sum256([]byte(name)))
	switch strings.ToUpper(verb) {
	case "START":
		t.open = true
	case "END":
		t.name = digest
	case "COMMIT":
		if !slices.Contains(t.Undecided, digest) {
			return false, fmt.Errorf("%w: %.300s is committed, and what it has changed is not known", ErrPrepared, name)
		}
		t.Undecided = t.Undecided.without(digest)
		return true, nil
	case "ROLLBACK": // MySQL logs it behind the rows of one that was never prepared, if that did something else too that stays
		t.Undecided = t.Undecided.without(digest)
		return t.back("")
	}
	return false, nil
}

// prepare ends the first half of an XA transaction.
func (t *Txn[T]) prepare() error {
	if t.matters != "" {
		return fmt.Errorf("%w: %s", ErrPrepared, t.matters)
	}
	t.Undecided = t.Undecided.with(t.name)
	return nil
}
