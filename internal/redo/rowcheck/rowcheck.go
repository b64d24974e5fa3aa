// Package rowcheck computes the digests by which a replay is compared with its original.
//
// The rows of an open transaction are read on another connection. A dirty read shows them as the
// transaction has written them, and a committed read as it has found them. Neither takes a lock,
// and neither depends on the transaction's snapshot, settings or privileges. See
// docs/design/replay.md.
package rowcheck

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// settings limits the wait for a table, because DDL in the queue may wait for the transaction.
const settings = "SET " + exact.StoreSettings + ", autocommit = 1, lock_wait_timeout = 1, " +
	"SESSION /*!80000 transaction_isolation */ /*M! tx_isolation */ = "

// The statements that prepare a connection for a committed read and for a dirty read.
const (
	Committed   = settings + "'READ-COMMITTED'"
	Uncommitted = settings + "'READ-UNCOMMITTED'"
)

// View is a way to read the rows of an open transaction.
type View uint8

// The views.
const (
	CommittedView View = iota // another connection, with the settings Committed
	DirtyView                 // another connection, with the settings Uncommitted
	OwnView                   // the transaction's connection
)

// Read runs the query of a check in a view, and calls row for each row of its result. A NULL is
// nil. It may return ErrNoOwnView for OwnView.
type Read func(view View, row func(values [][]byte)) error

// ErrNoOwnView means that a transaction cannot run a query, for example for lack of a privilege.
// The uncommitted changes of others then count as its own, which can only make a replay differ.
var ErrNoOwnView = errors.New("the transaction cannot read these rows itself")

// Scan runs a query for a Read.
func Scan(ctx context.Context, c *client.Conn, query string, row func(values [][]byte)) error {
	rows, err := c.Query(ctx, query)
	if err != nil {
		return err
	}
	for rows.Next() {
		row(rows.Values())
	}
	return cmp.Or(rows.Close(), rows.Err())
}

// Digest returns the result of a check. It is a sum of the first 8 bytes of the SHA-256 of rows, so
// it ignores their order.
//
// For redo.CheckChanges and redo.CheckOverwritten, the query must return two columns that are the
// same in each view: the row's key, or NULL if the table has none, and all of its values.
func Digest(kind redo.Kind, read Read) (digest uint64, err error) {
	add := func(values [][]byte) { digest += hash(values...) }
	switch kind {
	case redo.CheckBefore:
		err = read(CommittedView, add)
	case redo.CheckAfter:
		err = read(DirtyView, add)
	default:
		return digestChanges(read, kind == redo.CheckChanges)
	}
	return digest, err
}

func hash(values ...[]byte) uint64 {
	encoded := make([]byte, 0, 256)
	for _, v := range values {
		if v == nil {
			encoded = append(encoded, 0)
		} else {
			encoded = append(binary.AppendUvarint(encoded, uint64(len(v))+1), v...)
		}
	}
	sum := sha256.Sum256(encoded)
	return binary.BigEndian.Uint64(sum[:])
}
