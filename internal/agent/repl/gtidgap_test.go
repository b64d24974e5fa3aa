package repl_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestGTIDGapIsRefetched verifies that a MySQL replica refetches the transactions it skipped while
// it had its source's server_id.
func TestGTIDGapIsRefetched(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := newPrimary(t, servers.MySQL, false)
	r := newTestServer(t, servers.MySQL, 2, p.creds)
	ctx := t.Context()
	waitCaughtUp := func() {
		t.Helper()
		if reached, at, err := r.rp.WaitPosition(ctx, p.text(t, "SELECT @@GLOBAL.gtid_executed"),
			20*time.Second); err != nil || !reached {
			t.Fatalf("the replica did not catch up: at %s, %v", at, err)
		}
	}
	replicate := func() {
		t.Helper()
		if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
	}
	write := func(id int) {
		t.Helper()
		if err := p.db.Exec(ctx, fmt.Sprintf("INSERT INTO shop.t VALUES (%d)", id)); err != nil {
			t.Fatal(err)
		}
	}
	replicate()
	write(1)
	waitCaughtUp()
	if err := r.db.Exec(ctx, "STOP REPLICA SQL_THREAD"); err != nil {
		t.Fatal(err)
	}
	write(2)
	has := p.text(t, "SELECT @@GLOBAL.gtid_executed")
	for r.text(t,
		fmt.Sprintf("SELECT GTID_SUBSET('%s', received_transaction_set) FROM "+
			"performance_schema.replication_connection_status", has)) != "1" {
		if ctx.Err() != nil {
			t.Fatal(ctx.Err())
		}
	}
	serverID := r.text(t, "SELECT @@GLOBAL.server_id")
	if err := r.db.Exec(ctx, "SET GLOBAL server_id = "+p.text(t, "SELECT @@GLOBAL.server_id"),
		"START REPLICA SQL_THREAD"); err != nil {
		t.Fatal(err)
	}
	for r.text(t,
		"SELECT COUNT(*) FROM performance_schema.replication_applier_status_by_coordinator WHERE "+
			"service_state = 'ON'") != "1" {
		if ctx.Err() != nil {
			t.Fatal(ctx.Err())
		}
	}
	for r.text(t,
		"SELECT COUNT(*) FROM information_schema.processlist WHERE state LIKE 'Replica has read all relay log%'") !=
		"1" {
		if ctx.Err() != nil {
			t.Fatal(ctx.Err())
		}
	}
	if err := r.db.Exec(ctx, "SET GLOBAL server_id = "+serverID); err != nil {
		t.Fatal(err)
	}
	write(3)
	for r.text(t, "SELECT COUNT(*) FROM shop.t WHERE id = 3") != "1" {
		if ctx.Err() != nil {
			t.Fatal(ctx.Err())
		}
	}
	if n := r.text(t, "SELECT COUNT(*) FROM shop.t"); n != "2" {
		t.Fatalf("the replica has %s rows, want one skipped", n)
	}
	replicate()
	replicate()
	waitCaughtUp()
	if n := r.text(t, "SELECT COUNT(*) FROM shop.t"); n != "3" {
		t.Errorf("the replica has %s rows", n)
	}
}
