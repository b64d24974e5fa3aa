package events

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestDisabled fakes the scheduler's overwrite with an ALTER EVENT that is not logged.
// TestDisableWhileEventIsDue in test/e2e/failover provokes the real one.
func TestDisabled(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		defer db.Close()
		exec := func(statements ...string) {
			t.Helper()
			if err := db.Exec(ctx, statements...); err != nil {
				t.Fatal(err)
			}
		}
		exec("SET GLOBAL read_only = 0", "SET GLOBAL event_scheduler = ON", "CREATE DATABASE shop",
			"CREATE DATABASE "+flavor.Sidecar, "CREATE TABLE "+recordTable+" (name VARCHAR(64), value TEXT)")
		want := map[string]bool{"Lost": true, "disabled": true, "resumed": false, "running": false}
		for name := range want {
			exec("CREATE EVENT shop." + name + " ON SCHEDULE EVERY 1 HOUR DO DO 1")
		}
		if err := retry.Poll(ctx, 100*time.Millisecond, func() (bool, error) {
			waiting, err := db.Query(ctx, "SELECT 1 FROM information_schema.EVENTS WHERE LAST_EXECUTED IS NULL")
			return err == nil && len(waiting.Rows) == 0, err
		}); err != nil {
			t.Fatalf("wait for the first executions: %v", err)
		}
		exec("ALTER EVENT shop.disabled DISABLE")
		exec("ALTER EVENT shop.resumed DISABLE", "ALTER EVENT shop.resumed ENABLE")
		exec("ALTER EVENT shop.Lost DISABLE",
			"SET sql_log_bin = 0", "ALTER EVENT shop.Lost ENABLE", "SET sql_log_bin = 1")

		isDisabled, err := New(Config{DB: db}).Disabled(ctx, "shop")
		if err != nil {
			t.Fatal(err)
		}
		for name := range want {
			if got := isDisabled(name); got != want[name] {
				t.Errorf("event %s: disabled is %t, want %t", name, got, want[name])
			}
		}
	})
}
