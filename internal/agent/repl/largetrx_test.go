package repl_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// insertMany inserts the IDs 1000 to 40999 in order.
const insertMany = "INSERT INTO shop.t " +
	"WITH RECURSIVE s AS (SELECT 0 AS n UNION ALL SELECT n + 1 FROM s WHERE n < 199) " +
	"SELECT 1000 + a.n * 200 + b.n FROM s a, s b ORDER BY 1"

// largeTransactionID waits for a transaction that has inserted nearly all rows of insertMany and is
// two seconds old, and returns its ID.
func largeTransactionID(t *testing.T, s *testServer) (id string) {
	t.Helper()
	waitFor(t, "the large transaction", func() bool {
		_ = retry.Sleep(t.Context(), 150*time.Millisecond) // more frequent reads would never refresh the table
		id = s.text(t, "SELECT trx_id FROM information_schema.INNODB_TRX WHERE trx_rows_modified >= 39999 "+
			"AND trx_started <= CONVERT_TZ(NOW(), @@time_zone, 'SYSTEM') - INTERVAL 2 SECOND")
		return id != ""
	})
	return id
}

// TestEndLargeTransactions verifies that a large transaction is rolled back while the server is
// still writable, and that a small one of the same age can commit.
func TestEndLargeTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, false)
		ctx := t.Context()
		small := p.app(t)
		large := p.app(t)
		_, err1 := small.Exec(ctx, "BEGIN")
		_, err2 := small.Exec(ctx, "INSERT INTO shop.t VALUES (1)")
		_, err3 := large.Exec(ctx, "BEGIN")
		_, err4 := large.Exec(ctx, "USE shop")
		_, err5 := large.Exec(ctx, insertMany)
		if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
			t.Fatal(err)
		}
		largeTransactionID(t, p)
		if ended, err := p.rp.EndLargeTransactions(ctx); ended != 1 || err != nil {
			t.Fatalf("%d transactions were ended: %v", ended, err)
		}
		if n := p.text(t, "SELECT COUNT(*) FROM information_schema.INNODB_TRX WHERE trx_rows_modified > 1"); n != "0" {
			t.Errorf("%s transactions are still being rolled back", n)
		}
		if _, err := small.Exec(ctx, "COMMIT"); err != nil {
			t.Errorf("the small transaction: %v", err)
		}
		if n := p.text(t, "SELECT COUNT(*) FROM shop.t"); n != "1" {
			t.Errorf("%s rows, want that of the small transaction", n)
		}
	})
}

// TestChangeSourceInLargeTransaction verifies that a MariaDB replica, which must stop its applier
// to change its source, finishes a large transaction first.
func TestChangeSourceInLargeTransaction(t *testing.T) {
	testenv.Require(t, testenv.Full)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p := newPrimary(t, servers.MariaDB, false)
	r := newTestServer(t, servers.MariaDB, 2, p.creds)
	ctx := t.Context()
	_, err := r.rp.ReplicateFrom(ctx, p.source())
	must(err)
	waitFor(t, "the table", func() bool { return r.db.Exec(ctx, "DO (SELECT COUNT(*) FROM shop.t)") == nil })
	other := p.source() // the same server by another name
	other.Host = "localhost"
	must(r.db.Session(ctx, func(blocker *dba.Conn) error {
		// The applier gets no further than the last row.
		must(blocker.Exec(ctx, r.fl.NoBinlog(), "BEGIN", "INSERT INTO shop.t VALUES (40999)"))
		must(p.db.Exec(ctx, "USE shop", insertMany))
		before := largeTransactionID(t, r)
		bounded, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		if _, err := r.rp.ReplicateFrom(bounded, other); err == nil {
			t.Error("the source was changed in the middle of the transaction")
		}
		if now := largeTransactionID(t, r); now != before {
			t.Errorf("transaction %s was rolled back and begun again as %s", before, now)
		}
		return blocker.Exec(ctx, "ROLLBACK")
	}))
	// A STOP SLAVE that the first attempt had left behind would stop the applier now.
	position := p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	if reached, at, err := r.rp.WaitPosition(ctx, position, time.Minute); err != nil || !reached {
		t.Fatalf("the replica is at %s: %v", at, err)
	}
	status, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
	must(err)
	if applier := status.Map(0)["Slave_SQL_Running"]; applier != "Yes" {
		t.Errorf("Slave_SQL_Running is %s", applier)
	}
	if changed, err := r.rp.ReplicateFrom(ctx, repl.Source{Host: other.Host, Port: other.Port}); !changed ||
		err != nil {
		t.Errorf("after the transaction: changed %v, %v", changed, err)
	}
}
