package bootstrap

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestInitialSetupResumes verifies that an initial setup interrupted at any step is resumed until
// root is secured.
func TestInitialSetupResumes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx, creds := t.Context(), credentials.Generate()
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: creds.DBA.User, Password: creds.DBA.Password})
		defer db.Close()
		root := dba.Open(db.As("root", ""))
		defer root.Close()
		w := NewProvisioner(db, creds, false)
		fl, err := detect(ctx, root)
		if err != nil {
			t.Fatal(err)
		}
		open := func(when string, want bool) {
			t.Helper()
			if _, open, err := w.Detect(ctx); err != nil || open != want {
				t.Errorf("%s: open %v, %v", when, open, err)
			}
		}
		open("a fresh server", true)
		if err := root.Exec(ctx, fl.CreateAccount(w.accounts()[0])...); err != nil {
			t.Fatal(err)
		}
		open("an administrator without rights", true)
		if err := w.SetUp(ctx, root, fl, "shop"); err != nil {
			t.Fatal(err)
		}
		db.Reset()
		open("a server whose root is not locked", true)
		if _, err := w.InitialSetup(ctx, "shop"); err != nil {
			t.Fatal(err)
		}
		open("one that is set up", false)
		if missing, err := w.Missing(ctx, fl, "shop"); err != nil || missing != "" {
			t.Errorf("missing: %q, %v", missing, err)
		}
		if err := db.Exec(ctx, "REVOKE CREATE TEMPORARY TABLES ON shop.* FROM "+creds.Stream.User); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"the stream account lacks privileges on shop", ""} {
			if _, missing, err := w.Prepare(ctx, "shop"); err != nil || missing != want {
				t.Errorf("missing: %q (%v), want %q", missing, err, want)
			}
		}
		if r, err := db.Query(ctx, rootsWithoutPassword); err != nil || len(r.Rows) > 0 {
			t.Errorf("roots without a password: %v, %v", r, err)
		}
	})
}

// TestNewServerIsDetected logs in to a new MySQL 8.4 server under many missing names. The server
// imitates a random plugin for each, and so refuses them with different errors.
func TestNewServerIsDetected(t *testing.T) {
	s := servers.StartWith(t, servers.MySQL, servers.Options{Binary: servers.BinaryOf(t, "mysql-8.4")})
	refusals := map[uint16]int{}
	for i := range 60 {
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: fmt.Sprint("dba", i), Password: "secret"})
		_, err := detect(t.Context(), db)
		refusals[errno.Of(err)]++
		p := NewProvisioner(db, credentials.Generate(), false)
		if _, fresh, err := p.Detect(t.Context()); err != nil || !fresh {
			t.Errorf("dba%d: fresh %v, %v", i, fresh, err)
		}
		db.Close()
	}
	if len(refusals) < 2 {
		t.Errorf("all logins got the same error, so the test is inconclusive: %v", refusals)
	}
}

// TestNoPasswordIsLogged verifies that setup on a writable adopted server replicates the sidecar
// DDL but not the accounts, whose passwords MariaDB would log in plain text.
func TestNoPasswordIsLogged(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx, creds := t.Context(), credentials.Generate()
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		defer db.Close()
		fl, err := detect(ctx, db)
		if err != nil {
			t.Fatal(err)
		}
		if err := NewProvisioner(db, creds, true).SetUp(ctx, db, fl, "shop"); err != nil {
			t.Fatal(err)
		}
		r, err := db.Query(ctx, "SHOW BINLOG EVENTS")
		if err != nil {
			t.Fatal(err)
		}
		sidecar := false
		for i := range r.Rows {
			info := r.Map(i)["Info"]
			sidecar = sidecar || strings.Contains(info, "CREATE TABLE")
			if strings.Contains(info, creds.App.Password) || strings.Contains(info, "USER") {
				t.Errorf("in the binary log: %s", info)
			}
		}
		if !sidecar {
			t.Error("the sidecar's tables are not in the binary log")
		}
	})
}
