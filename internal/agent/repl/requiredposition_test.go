package repl_test

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestUnmetPosition(t *testing.T) {
	at := func(received, applied string) repl.Progress {
		p := repl.Progress{Applied: &applied}
		if received != "" {
			p.Received = &received
		}
		return p
	}
	for _, tt := range []struct {
		name, stored string
		has          repl.Progress
		want         string // - is unknown
	}{
		{"never restarted", "", at("0-1-9", "0-1-5"), ""},
		{"restarted, nothing received since", "", at("", "0-1-5"), "-"},
		{"restarted with the receiver stopped, and it had applied all", "0-1-9", at("", "0-1-9"), ""},
		{"restarted with the receiver stopped, and it had not", "0-1-9", at("", "0-1-5"), "0-1-9"},
		{"both threads were stopped, and one started", "0-1-9", at("0-1-5", "0-1-5"), "0-1-9"},
		{"received position unknown", "?", at("0-1-9", "0-1-9"), "-"},
		{"refetching", "?0-1-9", at("0-1-7", "0-1-5"), "0-1-9"},
		{"refetch complete", "?0-1-9", at("0-1-9", "0-1-5"), ""},
		{"restarted once more", "?0-1-9", at("", "0-1-9"), "-"},
		{"diverged history", "0-1-9", at("0-2-9", "0-2-9"), "0-1-9"},
	} {
		got := "-"
		if unmet := repl.UnmetPosition(tt.stored, tt.has); unmet != nil {
			got = *unmet
		}
		if got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// fakePositionStore keeps a required position for term 1 in memory.
type fakePositionStore struct {
	required, start string
	dataLost        bool
}

func (n *fakePositionStore) RequiredPosition() (string, uint64)      { return n.required, 1 }
func (n *fakePositionStore) SetRequiredPosition(stored string) error { n.required = stored; return nil }
func (n *fakePositionStore) DataLost() bool                          { return n.dataLost }
func (n *fakePositionStore) ServerStartTime() string                 { return n.start }
func (n *fakePositionStore) SetServerStartTime(at string) error      { n.start = at; return nil }

// TestRequiredPositionLifecycle verifies that a MariaDB replica with both threads stopped keeps its
// relay log while the receiver is held. After the relay log is lost, the required position must
// remain until the replica reaches it again.
func TestRequiredPositionLifecycle(t *testing.T) {
	p, r := newPrimaryAndReplica(t, servers.MariaDB)
	ctx, store := t.Context(), new(fakePositionStore)
	r.rp.WithPositionStore(store)
	waitFor(t, "the replica to have all", func() bool {
		return r.text(t, "SELECT @@GLOBAL.gtid_current_pos") == p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	})
	if err := r.db.Exec(ctx, "STOP SLAVE", "CHANGE MASTER TO MASTER_DELAY=3600", "START SLAVE"); err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	has := p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	received := func() string {
		res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
		if err != nil {
			t.Fatal(err)
		}
		return res.Map(0)["Gtid_IO_Pos"]
	}
	waitFor(t, "the row to be received", func() bool { return received() == has })
	if err := r.db.Exec(ctx, "STOP SLAVE"); err != nil {
		t.Fatal(err)
	}
	held := p.source()
	held.KeepReceiverStopped = true
	for range 2 {
		if got, err := r.rp.StopReceiver(ctx); err != nil || got.Received == nil || *got.Received != has {
			t.Fatalf("StopReceiver returned %+v, %v; want received %s", got, err, has)
		}
		if _, err := r.rp.ReplicateFrom(ctx, held); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.db.Exec(ctx, r.fl.StartApplier()); err != nil { // as an operator might by mistake
		t.Fatal(err)
	}
	if got, err := r.rp.StopReceiver(ctx); err != nil || got.Received != nil || got.Required == nil ||
		*got.Required != has {
		t.Errorf("StopReceiver returned %+v, %v; want required %s", got, err, has)
	}
	if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the row to be received again", func() bool { return received() == has })
	store.dataLost = true
	if err := r.rp.UpdateRequiredPosition(ctx, p.source()); err != nil || store.required == "" {
		t.Errorf("after a data loss the required position was cleared before it was applied (%v)", err)
	}
	store.dataLost = false
	waitFor(t, "the required position to be cleared", func() bool {
		if err := r.rp.UpdateRequiredPosition(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		return store.required == ""
	})
	if got := received(); got != has {
		t.Errorf("it has received %s, and the primary has %s", got, has)
	}
	// A running receiver advances beyond the stored position, which must then not be treated as
	// exact.
	if _, err := r.rp.StopReceiver(ctx); err != nil || store.required != has {
		t.Fatalf("stored position %q, %v; want %s", store.required, err, has)
	}
	if err := r.rp.StartReceiver(ctx); err != nil || store.required != "" {
		t.Errorf("the receiver is running but the stored position is %q: %v", store.required, err)
	}
	// After a restart the source's position becomes the upper bound, once the receiver is
	// connected.
	store.required = "?"
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		t.Fatal(err)
	}
	if err := r.rp.UpdateRequiredPosition(ctx, p.source()); err != nil || store.required != "?" {
		t.Errorf("with the receiver stopped the required position is %q: %v", store.required, err)
	}
	if err := r.db.Exec(ctx, r.fl.StartReceiver(), "SET SESSION gtid_domain_id = 9", "CREATE DATABASE own",
		"SET SESSION gtid_domain_id = 0"); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "it to receive", func() bool { ok, err := r.rp.IsReplicating(ctx); return err == nil && ok })
	if err := r.rp.UpdateRequiredPosition(ctx, r.source()); err != nil ||
		store.required != "?"+r.text(t, "SELECT @@GLOBAL.gtid_binlog_pos") {
		t.Errorf("with the source ahead the required position is %q: %v", store.required, err)
	}
	// Transactions that predate the primary's binlog never replicate.
	store.required = "?"
	if err := p.db.Exec(ctx, "SET GLOBAL gtid_slave_pos = CONCAT(@@GLOBAL.gtid_binlog_pos, ',7-7-7')"); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the required position to be cleared", func() bool {
		if err := r.rp.UpdateRequiredPosition(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		return store.required == ""
	})
	// An adopted server may have resumed replication by itself after a restart.
	r.rp.WithAdopted(true)
	for _, want := range []string{"?", "?", ""} {
		if want == "" {
			store.required = ""
		}
		if got, err := r.rp.StopReceiver(ctx); err != nil || (got.Received == nil) != (want == "?") ||
			want == "?" && store.required != want {
			t.Errorf("StopReceiver returned %+v, %v; stored position %q", got, err, store.required)
		}
	}
}

// TestPromoteWithUnmetPosition verifies that a server that lost relay log transactions can be
// promoted only without semi-sync, where no other server need have them. An empty server is never
// promoted.
func TestPromoteWithUnmetPosition(t *testing.T) {
	testenv.Require(t, testenv.Full)
	s := newTestServer(t, servers.MariaDB, 1, credentials.Generate())
	s.rp.WithPositionStore(&fakePositionStore{required: "?0-9-99"})
	promotion := repl.Promotion{Term: 2, Alias: "zone1-1", Database: "shop"}
	if _, err := s.rp.Promote(t.Context(), promotion); !errors.Is(err, repl.ErrRefused) {
		t.Errorf("empty server: %v", err)
	}
	if err := s.db.Exec(t.Context(), "CREATE DATABASE earlier"); err != nil {
		t.Fatal(err)
	}
	promotion.SemiSync = true
	if _, err := s.rp.Promote(t.Context(), promotion); !errors.Is(err, repl.ErrRefused) {
		t.Errorf("with semi-sync: %v", err)
	}
	promotion.SemiSync = false
	if _, err := s.rp.Promote(t.Context(), promotion); err != nil {
		t.Errorf("without semi-sync: %v", err)
	}
}

// TestDisableAcksWithStoppedApplier verifies that a MariaDB replica with a stopped applier stops
// sending ACKs on request and then resumes receiving.
func TestDisableAcksWithStoppedApplier(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := newPrimary(t, servers.MariaDB, true)
	r := newTestServer(t, servers.MariaDB, 2, p.creds)
	ctx, src, store := t.Context(), p.source(), new(fakePositionStore)
	r.rp.WithPositionStore(store)
	if _, err := r.rp.ReplicateFrom(ctx, src); err != nil {
		t.Fatal(err)
	}
	status := func(name string) string {
		res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
		if err != nil {
			t.Fatal(err)
		}
		return res.Map(0)[name]
	}
	acknowledges := func() bool {
		res, err := r.db.Query(ctx, r.fl.SemiSyncStatusQuery())
		if err != nil {
			t.Fatal(err)
		}
		return res.Pairs()["Rpl_semi_sync_slave_status"] == "ON"
	}
	waitFor(t, "the replica to acknowledge and to have the table", func() bool {
		return acknowledges() &&
			r.text(t, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop'") == "1"
	})
	if err := r.db.Exec(ctx, "SET SESSION sql_log_bin = 0", "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the applier to stop", func() bool { return status("Slave_SQL_Running") == "No" })
	has := status("Gtid_IO_Pos")
	src.Acks = false
	if _, err := r.rp.ReplicateFrom(ctx, src); err == nil || acknowledges() {
		t.Errorf("after disabling ACKs: active %v, error %v", acknowledges(), err)
	}
	if got := status("Gtid_IO_Pos"); got != has {
		t.Errorf("it has received %s, and had %s", got, has)
	}
	waitFor(t, "it to receive again", func() bool {
		_, _ = r.rp.ReplicateFrom(ctx, src) // reports the stopped applier
		return status("Slave_IO_Running") == "Yes" && status("Gtid_IO_Pos") == has
	})
	if acknowledges() || store.required == "" {
		t.Errorf("ACKs active: %v; stored position %q", acknowledges(), store.required)
	}
}
