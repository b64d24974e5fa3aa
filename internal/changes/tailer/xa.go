package tailer

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxPendingXA limits the number of tracked prepared transactions. The oldest is dropped first,
// because MariaDB loses some in a crash and never logs their outcome.
const maxPendingXA = 1000

// ErrPrepared indicates that the binlog contains a prepared XA transaction with relevant changes.
// Its outcome is decided later, possibly after this reader has crashed. The error is also returned
// for the commit of a transaction prepared before the stream started, whose changes are unknown.
var ErrPrepared = errors.New("cannot replicate a prepared XA transaction")

// PendingXA lists prepared XA transactions that have no relevant changes, so that their outcome can
// be ignored. It holds digests of their XIDs, oldest first, and is never modified in place.
//
// Stale entries are harmless. An XID belongs to one prepared transaction at a time, and no tailer
// gets past a relevant one.
type PendingXA []string

// Union returns the entries of both lists.
func (u PendingXA) Union(other PendingXA) PendingXA {
	for _, name := range other {
		u = u.with(name)
	}
	return u
}

func (u PendingXA) with(name string) PendingXA {
	if slices.Contains(u, name) {
		return u
	}
	return append(slices.Clip(u[max(0, len(u)+1-maxPendingXA):]), name)
}

func (u PendingXA) without(name string) PendingXA {
	return slices.DeleteFunc(slices.Clone(u), func(other string) bool { return other == name })
}

// handleXA processes the text after the XA keyword and reports whether it ends the transaction.
// Both flavors log an XID in the same form in every statement: X'67',X'62',1.
func (t *Txn[T]) handleXA(statement string) (end bool, err error) {
	verb, name, _ := strings.Cut(statement, " ")
	digest := fmt.Sprintf("%.8x", sha256.Sum256([]byte(name)))
	switch strings.ToUpper(verb) {
	case "START":
		t.open = true
	case "END":
		t.xid = digest
	case "COMMIT":
		if !slices.Contains(t.PendingXA, digest) {
			return false, fmt.Errorf("%w: %.300s was committed and its changes are unknown", ErrPrepared, name)
		}
		t.PendingXA = t.PendingXA.without(digest)
		return true, nil
	case "ROLLBACK": // MySQL also logs this for unprepared transactions with lasting effects
		t.PendingXA = t.PendingXA.without(digest)
		return t.rollback("")
	}
	return false, nil
}

// prepare handles XA PREPARE.
func (t *Txn[T]) prepare() error {
	if t.relevance != "" {
		return fmt.Errorf("%w: %s", ErrPrepared, t.relevance)
	}
	t.PendingXA = t.PendingXA.with(t.xid)
	return nil
}
