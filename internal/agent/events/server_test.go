package events

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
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

func (s server) manager() *Manager {
	return New(Config{
		DB: s.db, Admin: s.db, Mode: func() (Mode, *flavor.Flavor) { return Run, nil },
		ReaderID: func() uint32 { return 4_200_000_000 },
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

		isDisabled, err := s.manager().Disabled(t.Context(), "shop")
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

// TestSearchAgreesWithServer runs random histories of statements in forms that are easy to misread.
// The search must give each event the status that the server has.
func TestSearchAgreesWithServer(t *testing.T) {
	const every = " ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' "
	// In a step, %[1]s is a name, %[2]s a status and %[3]s another name. | separates statements.
	steps := []string{
		"CREATE EVENT IF NOT EXISTS %[1]s" + every + "%[2]s DO DO 1",
		"CREATE EVENT %[1]s" + every + "DO DO 1",
		"DROP EVENT IF EXISTS %[1]s",
		"DROP DATABASE shop|CREATE DATABASE shop|USE shop|CREATE EVENT IF NOT EXISTS %[1]s" + every + "%[2]s DO DO 1",
		"ALTER EVENT %[1]s %[2]s",
		"ALTER EVENT %[1]s COMMENT 'DISABLE'",
		"ALTER EVENT %[1]s RENAME TO %[3]s",
		`ALTER EVENT %[1]s ON SCHEDULE EVERY 1 DAY STARTS TIMESTAMP "2037-01-01 00:00:00" %[2]s`,
		"SET NAMES latin1|ALTER EVENT `caf\xe9` %[2]s",
		"SET sql_mode = ANSI_QUOTES|ALTER EVENT \"caf\u00e9\" %[2]s",
		`SET sql_mode = NO_BACKSLASH_ESCAPES|ALTER EVENT %[1]s ON SCHEDULE EVERY LENGTH('\') DAY %[2]s`,
		"SET STATEMENT lock_wait_timeout = 5 FOR ALTER EVENT %[1]s %[2]s",
		"/*M! ALTER EVENT %[1]s %[2]s */",
		"FLUSH BINARY LOGS",
		// These come from another tenant, and only seem to be about the event.
		`USE evil|ALTER EVENT m ON SCHEDULE EVERY LENGTH("\") DAY RENAME TO shop.%[1]s %[2]s DO ") DAY DO DO 1`,
		`USE evil|ALTER /*M! TABLE t COMMENT '*/ EVENT shop.%[1]s %[2]s DO ' */`,
		"USE evil|SET NAMES latin1|ALTER EVENT m ON SCHEDULE EVERY 1 --\xa0 DAY RENAME TO shop.e %[2]s\n DAY",
	}
	names, statuses := []string{"e", "E", "cafe", "CAF\u00c9", "caf\u00e9"}, []status{enabled, disabled}
	forEachServer(t, func(t *testing.T, s server) {
		s.exec("CREATE DATABASE evil", "CREATE TABLE evil.t (id INT)", "CREATE EVENT evil.m"+every+"DO DO 1")
		random := rand.New(rand.NewPCG(1, 2))
		var history []string
		for range 600 {
			step := fmt.Sprintf(steps[random.IntN(len(steps))]+"%.0[1]s", names[random.IntN(len(names))],
				statuses[random.IntN(len(statuses))], names[random.IntN(len(names))])
			// Many steps fail, because the event is missing or the flavor lacks the syntax.
			if err := s.db.Session(t.Context(), func(c *dba.Conn) error {
				return c.Exec(t.Context(), strings.Split("USE shop|"+step, "|")...)
			}); err != nil {
				continue
			}
			history = append(history, step)
			events, err := readEvents(t.Context(), s.db, " WHERE EVENT_SCHEMA = 'shop'")
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range events {
				traces, err := s.manager().searchBinlog(t.Context(), []*event{&e})
				if err != nil {
					t.Fatal(err)
				}
				if traces[0].status != e.status {
					t.Fatalf("event %s is %q, but the search gives %q after %q",
						e.quoted, e.status, traces[0].status, history[max(0, len(history)-8):])
				}
			}
		}
		if len(history) < 200 {
			t.Errorf("only %d steps have succeeded", len(history))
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
			if got := s.hasRow(event{name: newName("shop", e.name)}.matchSQL(completedSQL())); got != e.isCompleted {
				t.Errorf("event %s: completed is %t, want %t", e.name, got, e.isCompleted)
			}
		}
	})
}

// TestCompletedAtEndOfMonth covers a last execution that the server moves to an earlier day.
func TestCompletedAtEndOfMonth(t *testing.T) {
	forEachServer(t, func(t *testing.T, s server) {
		s.exec("SET time_zone = '+09:00'", "CREATE EVENT shop.monthly ON SCHEDULE EVERY 1 MONTH"+
			" STARTS '2037-01-31 10:00:00' ENDS '2037-02-28 20:00:00' DO DO 1")
		for now, want := range map[string]bool{"2037-02-28 00:59:00": false, "2037-02-28 01:00:00": true} {
			err := s.db.Session(t.Context(), func(c *dba.Conn) error {
				err := c.Exec(t.Context(), "SET time_zone = '+00:00'", "SET timestamp = UNIX_TIMESTAMP('"+now+"')")
				if err != nil {
					return err
				}
				res, err := c.Query(t.Context(), event{name: newName("shop", "monthly")}.matchSQL(completedSQL()), 1)
				if err == nil && len(res.Rows) > 0 != want {
					t.Errorf("at %s UTC, completed is not %t", now, want)
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

// TestCompletedAgreesWithScheduler compares the query with the scheduler on random schedules. A
// scheduler that starts drops or disables each event in its queue that has no execution left.
func TestCompletedAgreesWithScheduler(t *testing.T) {
	// Each interval is whole hours, and STARTS is half an hour off that. No execution is therefore
	// near enough for the speed of the test to matter.
	intervals := []struct {
		sql   string
		hours int
	}{
		{"7200 SECOND", 2}, {"180 MINUTE", 3}, {"5 HOUR", 5}, {"2 DAY", 48}, {"2 WEEK", 336},
		{"'1 2' DAY_HOUR", 26}, {"'1 2:60' DAY_MINUTE", 27}, {"'1 2:59:60' DAY_SECOND", 27},
		{"'3:60' HOUR_MINUTE", 4}, {"'3:59:60' HOUR_SECOND", 4}, {"'119:60' MINUTE_SECOND", 2},
		{"2 MONTH", 1460}, {"2 QUARTER", 4380}, {"1 YEAR", 8760}, {"'1-2' YEAR_MONTH", 10220},
	}
	forEachServer(t, func(t *testing.T, s server) {
		random := rand.New(rand.NewPCG(1, 2))
		counts := map[bool]int{}
		for round := range 6 * len(intervals) {
			every := intervals[round%len(intervals)]
			schedule := fmt.Sprintf("EVERY %s STARTS NOW() - INTERVAL %d MINUTE ENDS NOW() + INTERVAL %d HOUR",
				every.sql, 30+60*random.IntN(3*every.hours), 1+random.IntN(every.hours-1))
			s.exec("SET GLOBAL event_scheduler = OFF", fmt.Sprintf("SET time_zone = '%+03d:00'", random.IntN(21)-10),
				"DROP EVENT IF EXISTS shop.e", "DROP EVENT IF EXISTS shop.marker",
				"CREATE EVENT shop.e ON SCHEDULE "+schedule+" DISABLE DO DO 1",
				"ALTER EVENT shop.e ENABLE",
				"CREATE EVENT shop.marker ON SCHEDULE AT NOW() ON COMPLETION PRESERVE DO DO 1")
			got := s.hasRow(event{name: newName("shop", "e")}.matchSQL(completedSQL()))
			s.exec("SET GLOBAL event_scheduler = ON")
			s.awaitNone("EVENT_NAME = 'marker' AND LAST_EXECUTED IS NULL")
			want := !s.hasRow(event{name: newName("shop", "e")}.matchSQL("STATUS = 'ENABLED'"))
			if got != want {
				t.Errorf("%s: completed is %t, but the scheduler says %t", schedule, got, want)
			}
			counts[want]++
		}
		if min(counts[true], counts[false]) < len(intervals) {
			t.Errorf("too few schedules of one kind: %v", counts)
		}
	})
}

// TestEventsThatCompleteDuringPause lets events complete while the scheduler is off. Afterwards,
// none of them may run, and another event must go on.
func TestEventsThatCompleteDuringPause(t *testing.T) {
	forEachServer(t, func(t *testing.T, s server) {
		random := rand.New(rand.NewPCG(1, 2))
		for range 8 {
			s.exec("SET GLOBAL event_scheduler = OFF", "DROP DATABASE shop", "CREATE DATABASE shop")
			schedules := []string{"clock ON SCHEDULE EVERY 1 SECOND STARTS NOW() + INTERVAL 4 SECOND"}
			for i := range 20 {
				schedules = append(schedules,
					fmt.Sprintf("later%d ON SCHEDULE AT NOW() + INTERVAL %d HOUR", i, 1+random.IntN(99)))
			}
			for i := range 3 {
				schedules = append(schedules, fmt.Sprintf("last%d ON SCHEDULE EVERY 1 DAY", i)+
					" STARTS NOW() + INTERVAL 1 SECOND ENDS NOW() + INTERVAL 1 HOUR ON COMPLETION PRESERVE")
			}
			for _, i := range random.Perm(len(schedules)) {
				s.exec("SET time_zone = '+00:00'", "CREATE EVENT shop."+schedules[i]+" DO DO 1")
			}
			s.awaitNone("EVENT_NAME LIKE 'last%' AND STARTS >= UTC_TIMESTAMP()")

			if err := s.manager().disableCompleted(t.Context()); err != nil {
				t.Fatal(err)
			}
			s.exec("SET GLOBAL event_scheduler = ON")
			s.awaitNone("EVENT_NAME = 'clock' AND IFNULL(LAST_EXECUTED <= STARTS, TRUE)")
			if s.hasRow("SELECT 1 FROM information_schema.EVENTS WHERE EVENT_NAME <> 'clock' AND LAST_EXECUTED") {
				t.Fatal("an event has run that was not due")
			}
			if s.hasRow("SELECT 1 FROM information_schema.EVENTS WHERE EXECUTE_AT AND STATUS <> 'ENABLED'") {
				t.Fatal("an event with an execution left has been disabled")
			}
		}
	})
}
