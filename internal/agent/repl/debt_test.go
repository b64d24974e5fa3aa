package repl_test

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/servers"
)

func TestOwed(t *testing.T) {
	at := func(received, applied string) repl.Progress {
		p := repl.Progress{Applied: &applied}
		if received != "" {
			p.Received = &received
		}
		return p
	}
	for _, tt := range []struct {
		name, had string
		has       repl.Progress
		want      string // - is unknown
	}{
		{"never restarted", "", at("0-1-9", "0-1-5"), ""},
		{"restarted, and not heard of its source since", "", at("", "0-1-5"), "-"},
		{"restarted with the receiver stopped, and it had applied all", "0-1-9", at("", "0-1-9"), ""},
		{"restarted with the receiver stopped, and it had not", "0-1-9", at("", "0-1-5"), "0-1-9"},
		{"both threads were stopped, and one started", "0-1-9", at("0-1-5", "0-1-5"), "0-1-9"},
		{"nobody knows what it had", "?", at("0-1-9", "0-1-9"), "-"},
		{"it fetches again", "?0-1-9", at("0-1-7", "0-1-5"), "0-1-9"},
		{"it has fetched all again", "?0-1-9", at("0-1-9", "0-1-5"), ""},
		{"restarted once more", "?0-1-9", at("", "0-1-9"), "-"},
		{"another history", "0-1-9", at("0-2-9", "0-2-9"), "0-1-9"},
	} {
		got := "-"
		if owed := repl.Owed(tt.had, tt.has); owed != nil {
			got = *owed
		}
		if got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

// notebook remembers what a server had received, in term 1.
type notebook struct {
	had, start string
	emptied    bool
}

func (n *notebook) Owed() (string, uint64)  { return n.had, 1 }
func (n *notebook) Owe(had string) error    { n.had = had; return nil }
func (n *notebook) Emptied() bool           { return n.emptied }
func (n *notebook) Start() string           { return n.start }
func (n *notebook) Started(at string) error { n.start = at; return nil }

// TestReceivedIsKept: a MariaDB replica both of whose threads were stopped keeps what it has received while its receiver is held, and afterwards owes it until it has it
// again.
func TestReceivedIsKept(t *testing.T) {
	p, r := replicated(t, servers.MariaDB)
	ctx, book := t.Context(), new(notebook)
	r.rp.Remember(book)
	until(t, "the replica to have all", func() bool {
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
	until(t, "the row to be received", func() bool { return received() == has })
	if err := r.db.Exec(ctx, "STOP SLAVE"); err != nil {
		t.Fatal(err)
	}
	held := p.source()
	held.HoldReceiver = true
	for range 2 {
		if got, err := r.rp.StopReceiver(ctx); err != nil || got.Received == nil || *got.Received != has {
			t.Fatalf("it says %+v, %v; it has received %s", got, err, has)
		}
		if _, err := r.rp.Follow(ctx, held); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.db.Exec(ctx, r.fl.StartApplier()); err != nil { // as a person may, who does not know
		t.Fatal(err)
	}
	if got, err := r.rp.StopReceiver(ctx); err != nil || got.Received != nil || got.Owed == nil || *got.Owed != has {
		t.Errorf("it says %+v, %v; it had received %s and has lost it", got, err, has)
	}
	if _, err := r.rp.Follow(ctx, p.source()); err != nil {
		t.Fatal(err)
	}
	until(t, "the row to be received again", func() bool { return received() == has })
	book.emptied = true
	if err := r.rp.Settle(ctx, p.source()); err != nil || book.had == "" {
		t.Errorf("one that had lost all its data owes nothing before it has applied them (%v)", err)
	}
	book.emptied = false
	until(t, "it to have all again", func() bool {
		if err := r.rp.Settle(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		return book.had == ""
	})
	if got := received(); got != has {
		t.Errorf("it has received %s, and the primary has %s", got, has)
	}
	// Once its receiver runs again it gets more than what was remembered, which must not count as all then.
	if _, err := r.rp.StopReceiver(ctx); err != nil || book.had != has {
		t.Fatalf("it remembers %q, %v; it has received %s", book.had, err, has)
	}
	if err := r.rp.StartReceiver(ctx); err != nil || book.had != "" {
		t.Errorf("its receiver runs, and it remembers %q: %v", book.had, err)
	}
	// Restarted, it asks its source how much that may have been, once that sends something.
	book.had = "?"
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		t.Fatal(err)
	}
	if err := r.rp.Settle(ctx, p.source()); err != nil || book.had != "?" {
		t.Errorf("it receives nothing, and owes %q: %v", book.had, err)
	}
	if err := r.db.Exec(ctx, r.fl.StartReceiver(), "SET SESSION gtid_domain_id = 9", "CREATE DATABASE own", "SET SESSION gtid_domain_id = 0"); err != nil {
		t.Fatal(err)
	}
	until(t, "it to receive", func() bool { ok, err := r.rp.Replicates(ctx); return err == nil && ok })
	if err := r.rp.Settle(ctx, r.source()); err != nil || book.had != "?"+r.text(t, "SELECT @@GLOBAL.gtid_binlog_pos") {
		t.Errorf("its source has more, and it owes %q: %v", book.had, err)
	}
	// What its primary had before it had a binary log never comes.
	book.had = "?"
	if err := p.db.Exec(ctx, "SET GLOBAL gtid_slave_pos = CONCAT(@@GLOBAL.gtid_binlog_pos, ',7-7-7')"); err != nil {
		t.Fatal(err)
	}
	until(t, "it to have all that it can get", func() bool {
		if err := r.rp.Settle(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		return book.had == ""
	})
	// One that somebody else has started may have begun to receive by itself.
	r.rp.Adopted(true)
	for _, want := range []string{"?", "?", ""} {
		if want == "" {
			book.had = ""
		}
		if got, err := r.rp.StopReceiver(ctx); err != nil || (got.Received == nil) != (want == "?") || want == "?" && book.had != want {
			t.Errorf("it says %+v, %v, and remembers %q", got, err, book.had)
		}
	}
}

// TestReignWithoutTheRest: a server that has lost what it had received reigns where commits need no acknowledgement, since nobody else may ever have the rest.
// One that has nothing at all does not.
func TestReignWithoutTheRest(t *testing.T) {
	s := newSite(t, servers.MariaDB, 1, credentials.Generate())
	s.rp.Remember(&notebook{had: "?0-9-99"})
	reign := repl.Reign{Term: 2, Alias: "zone1-1", Database: "shop"}
	if _, err := s.rp.Promote(t.Context(), reign); !errors.Is(err, repl.ErrRefused) {
		t.Errorf("it is empty: %v", err)
	}
	if err := s.db.Exec(t.Context(), "CREATE DATABASE earlier"); err != nil {
		t.Fatal(err)
	}
	reign.SemiSync = true
	if _, err := s.rp.Promote(t.Context(), reign); !errors.Is(err, repl.ErrRefused) {
		t.Errorf("others may have what it lacks: %v", err)
	}
	reign.SemiSync = false
	if _, err := s.rp.Promote(t.Context(), reign); err != nil {
		t.Errorf("nobody else needs to have what it lacks: %v", err)
	}
}

// TestAcksWithdrawn: a MariaDB replica whose applier has stopped acknowledges nothing any more once that does not count, and goes on receiving.
func TestAcksWithdrawn(t *testing.T) {
	p := promoted(t, servers.MariaDB, true)
	r := newSite(t, servers.MariaDB, 2, p.creds)
	ctx, src, book := t.Context(), p.source(), new(notebook)
	r.rp.Remember(book)
	if _, err := r.rp.Follow(ctx, src); err != nil {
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
	until(t, "the replica to acknowledge and to have the table", func() bool {
		return acknowledges() && r.text(t, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop'") == "1"
	})
	if err := r.db.Exec(ctx, "SET SESSION sql_log_bin = 0", "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	if err := p.db.Exec(ctx, "INSERT INTO shop.t VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	until(t, "the applier to stop", func() bool { return status("Slave_SQL_Running") == "No" })
	has := status("Gtid_IO_Pos")
	src.Acks = false
	if _, err := r.rp.Follow(ctx, src); err == nil || acknowledges() {
		t.Errorf("its acknowledgement does not count, and it gives one: %v, %v", acknowledges(), err)
	}
	if got := status("Gtid_IO_Pos"); got != has {
		t.Errorf("it has received %s, and had %s", got, has)
	}
	until(t, "it to receive again", func() bool {
		_, _ = r.rp.Follow(ctx, src) // it says that the applier has stopped
		return status("Slave_IO_Running") == "Yes" && status("Gtid_IO_Pos") == has
	})
	if acknowledges() || book.had == "" {
		t.Errorf("it acknowledges again: %v; it remembers %q", acknowledges(), book.had)
	}
}
