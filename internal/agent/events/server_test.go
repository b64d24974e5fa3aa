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

// server is a real server with a running scheduler and the database shop.
type server struct {
	t  *testing.T
	db *dba.DB
}

func forEachServer(t *testing.T, f func(*testing.T, server)) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, started *servers.Server) {
		s := server{t, dba.Open(dba.Config{Network: "unix", Addr: started.Socket, User: "root"})}
		defer s.db.Close()
		s.exec("SET GLOBAL read_only = 0", "SET GLOBAL event_scheduler = ON", "CREATE DATABASE shop")
		f(t, s)
	})
}

// exec runs statements in one session.
func (s server) exec(statements ...string) {
	s.t.Helper()
	if err := s.db.Exec(s.t.Context(), statements...); err != nil {
		s.t.Fatal(err)
	}
}

func (s server) hasRow(query string) bool {
	s.t.Helper()
	res, err := s.db.Query(s.t.Context(), query)
	if err != nil {
		s.t.Fatal(err)
	}
	return len(res.Rows) > 0
}

// awaitNone waits until no event meets a condition.
func (s server) awaitNone(condition string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 100*time.Millisecond, func() (bool, error) {
		return !s.hasRow("SELECT 1 FROM information_schema.EVENTS WHERE " + condition), nil
	}); err != nil {
		s.t.Fatalf("wait for the end of %s: %v", condition, err)
	}
}

// TestDisabled fakes the scheduler's overwrite with an ALTER EVENT that is not logged.
// TestDisableWhileEventIsDue in test/e2e/failover provokes the real one.
func TestDisabled(t *testing.T) {
	forEachServer(t, func(t *testing.T, s server) {
		s.exec("CREATE DATABASE "+flavor.Sidecar, "CREATE TABLE "+recordTable+" (name VARCHAR(64), value TEXT)")
		want := map[string]bool{"Lost": true, "disabled": true, "resumed": false, "running": false}
		for name := range want {
			s.exec("CREATE EVENT shop." + name + " ON SCHEDULE EVERY 1 HOUR DO DO 1")
		}
		s.awaitNone("LAST_EXECUTED IS NULL")
		s.exec("ALTER EVENT shop.disabled DISABLE")
		s.exec("ALTER EVENT shop.resumed DISABLE", "ALTER EVENT shop.resumed ENABLE")
		s.exec("ALTER EVENT shop.Lost DISABLE",
			"SET sql_log_bin = 0", "ALTER EVENT shop.Lost ENABLE", "SET sql_log_bin = 1")

		isDisabled, err := New(Config{DB: s.db}).Disabled(t.Context(), "shop")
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

func TestCompleted(t *testing.T) {
	forEachServer(t, func(t *testing.T, s server) {
		events := []struct {
			name, schedule string
			isCompleted    bool
		}{
			{"ran", "AT NOW() + INTERVAL 2 SECOND", true},
			{"rescheduled", "AT NOW() + INTERVAL 2 SECOND", false},
			{"ended", "EVERY 1 SECOND ENDS NOW() + INTERVAL 2 SECOND", true},
			{"recurring", "EVERY 1 SECOND ENDS NOW() + INTERVAL 1 HOUR", false},
			{"endless", "EVERY 1 SECOND", false},
			{"later", "AT NOW() + INTERVAL 1 HOUR", false},
		}
		for _, e := range events {
			s.exec("SET time_zone = '-08:00'",
				"CREATE EVENT shop."+e.name+" ON SCHEDULE "+e.schedule+" ON COMPLETION PRESERVE DO DO 1")
		}
		s.awaitNone("EVENT_NAME <> 'later' AND LAST_EXECUTED IS NULL OR " +
			"EVENT_NAME = 'ended' AND CONVERT_TZ(ENDS, TIME_ZONE, '+00:00') >= UTC_TIMESTAMP()")
		s.exec("ALTER EVENT shop.rescheduled ON SCHEDULE AT NOW() + INTERVAL 1 HOUR ENABLE")
		for _, e := range events {
			if got := s.hasRow(event{name: newName("shop", e.name)}.completedSQL()); got != e.isCompleted {
				t.Errorf("event %s: completed is %t, want %t", e.name, got, e.isCompleted)
			}
		}
	})
}
