package repl_test

import (
	"log/slog"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestNewPassword verifies that a replica picks up a changed replication password.
func TestNewPassword(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, false)
		r := newTestServer(t, flavorKind, 2, p.creds)
		ctx := t.Context()
		if _, err := r.rp.ReplicateFrom(ctx, p.source()); err != nil {
			t.Fatal(err)
		}
		status := func() flavor.ReplicaStatus {
			res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
			if err != nil {
				t.Fatal(err)
			}
			return r.fl.ParseReplicaStatus(res.Map(0))
		}
		waitFor(t, "the receiver to be connected", func() bool { return *status().Receiver == "Yes" })
		if err := p.db.Exec(ctx, "ALTER USER "+p.creds.Repl.User+" IDENTIFIED BY 'next'"); err != nil {
			t.Fatal(err)
		}
		restart := []string{"STOP REPLICA IO_THREAD", "START REPLICA IO_THREAD"}
		if flavorKind == servers.MariaDB {
			restart = []string{"STOP SLAVE IO_THREAD", "START SLAVE IO_THREAD"}
		}
		if err := r.db.Exec(ctx, restart...); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the source to refuse it", func() bool { return *status().LastIOErrno == 1045 })
		creds := p.creds
		creds.Repl.Password = "next"
		rp := repl.New(r.db, r.fl, creds, slog.New(slog.DiscardHandler))
		waitFor(t, "the receiver to be connected again", func() bool {
			_, err := rp.ReplicateFrom(ctx, p.source())
			return err == nil && *status().Receiver == "Yes"
		})
	})
}
