package gateway

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// readLeases reads a value when its new shard has committed and its old shard has not, while other
// reads keep asking for the old shard's lease.
func (b locationFixture) readLeases(t *testing.T, c, _ *client.Conn) {
	// The first write makes the new shard the coordinator, which commits first.
	const begin = "BEGIN; UPDATE parcel SET v = v + 1 WHERE owner = 3; "
	moves := []string{
		"UPDATE parcel SET owner = 3 WHERE id = 10",
		"DELETE FROM parcel WHERE owner = 1 AND id = 10; INSERT INTO parcel VALUES (10, 3, NULL, 0)",
		"REPLACE INTO parcel VALUES (10, 3, '10', 0)",
		"UPDATE parcel SET id = 11 WHERE id = 10; UPDATE parcel SET id = 10 WHERE id = 30",
	}
	// Otherwise a read that consults the index would wait for the commit, which waits for the read.
	mustExec(t, c, "SET read_atomicity = 'off'")
	halfCommitted := make(chan string, 1)
	hooks := txn.Hooks{
		At: func(step string) {
			if step == "decided" {
				b.plant(t, 10, 0)
				halfCommitted <- runLine(c, "SELECT CONCAT('owner', owner) AS o FROM parcel WHERE id = 10")
			}
		},
	}
	mover := b.peerWith(t, func(c *Config) { c.CommitHooks = &hooks }).dial(t, "post")
	missesNewRow := func(move string) bool {
		mustExec(t, c, "DELETE FROM parcel WHERE id < 99; INSERT INTO parcel VALUES (10, 1, '10', 0), (30, 3, '30', 0)")
		mustExec(t, mover, begin+move+"; COMMIT")
		return !strings.Contains(<-halfCommitted, "owner3")
	}

	b.leaseBesideHoldStep(t)
	mustExec(t, c, "INSERT INTO parcel VALUES (99, 1, '99', 0)")
	reading, stop := context.WithCancel(t.Context())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer stop()
	for range 4 {
		reader := b.dial(t, "post")
		readers.Go(func() {
			for reading.Err() == nil && !t.Failed() {
				expect(t, reader, "SELECT owner FROM parcel WHERE id = 99", "1")
			}
		})
	}
	for _, move := range slices.Repeat(moves, 15) {
		if missesNewRow(move) {
			t.Errorf("%s: a read has missed the committed row", move)
		}
	}
	// This also shows that reads do skip the index. It would not do to omit the commit's wait,
	// because a commit on a busy machine outlasts a lease anyway.
	leases := &b.gw.shared.Backend.Leases
	leases.Overrun(time.Hour)
	defer leases.Overrun(0)
	for _, move := range moves {
		b.await(t, "a stale read under a lease that outlasts the wait", func() bool { return missesNewRow(move) })
	}
}

// leaseBesideHoldStep asks for a lease while a move has deleted its record but has not committed.
// A gateway asks at the server's default isolation level.
func (b locationFixture) leaseBesideHoldStep(t *testing.T) {
	mover, reader := connect(t, b.servers[0].Addr, ""), connect(t, b.servers[0].Addr, "")
	record := &redo.Record{TxnID: "0" + string(redo.MovesRows)}
	for _, level := range []string{"READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ"} {
		mustExec(t, reader, "SET SESSION TRANSACTION ISOLATION LEVEL "+level)
		mustExec(t, mover, string(redo.InsertRecord(record)))
		expectAll(t, mover, "BEGIN", redo.DeleteRecord(record.TxnID))
		expect(t, reader, redo.SelectLease(), "")
		mustExec(t, mover, "COMMIT")
	}
}
