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

	"github.com/pelorusdb/pelorus/internal/mysql/client"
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

// Digest runs the query of a check. The result is the sum of the first 8 bytes of each row's
// SHA-256, so it ignores the order of the rows.
func Digest(ctx context.Context, c *client.Conn, query string) (digest uint64, _ error) {
	rows, err := c.Query(ctx, query)
	if err != nil {
		return 0, err
	}
	for rows.Next() {
		sum := sha256.Sum256(rows.Raw())
		digest += binary.BigEndian.Uint64(sum[:])
	}
	return digest, cmp.Or(rows.Close(), rows.Err())
}
