package timezones_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/timezones"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestLoad loads a read-only server, and then finds it in each state that an agent can meet.
func TestLoad(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx := t.Context()
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		defer db.Close()
		text := func(query string) string {
			t.Helper()
			r, err := db.Query(ctx, query)
			if err != nil {
				t.Fatalf("%s: %v", query, err)
			}
			return r.Text(0, 0)
		}
		fl, _, err := flavor.Detect(text("SELECT VERSION()"))
		if err != nil {
			t.Fatal(err)
		}
		load := func(state string, want bool) {
			t.Helper()
			if loaded, err := timezones.Load(ctx, db, fl); err != nil || loaded != want {
				t.Fatalf("%s: loaded %t, %v", state, loaded, err)
			}
		}
		const checksums = "SELECT CONCAT(COUNT(*), ' ', SUM(CRC32(CONCAT_WS(' ', Name, Transition_time, `Offset`)))) " +
			"FROM mysql.time_zone_name JOIN mysql.time_zone_transition USING (Time_zone_id) " +
			"JOIN mysql.time_zone_transition_type USING (Time_zone_id, Transition_type_id)"
		load("new", false)
		initialized := text(checksums)
		text("DELETE FROM mysql.time_zone_name")

		position, readOnly := "SELECT @@gtid_binlog_pos", "read_only"
		if !fl.IsMariaDB() {
			position, readOnly = "SELECT @@GLOBAL.gtid_executed", "super_read_only"
		}
		text("SET GLOBAL " + readOnly + " = ON")
		before := text(position)
		load("empty", true)
		load("complete", false)
		if loaded := text(checksums); loaded != initialized {
			t.Errorf("the loaded rules have the checksum %s, and those of a new server %s", loaded, initialized)
		}
		if after := text(position); after != before {
			t.Errorf("the position has changed from %q to %q", before, after)
		}
		if got := text("SELECT @@" + readOnly + " + 0"); got != "1" {
			t.Errorf("%s is %s", readOnly, got)
		}
		for arguments, want := range map[string]string{
			"'2024-03-31 00:59:59', 'UTC', 'Europe/Berlin'":    "2024-03-31 01:59:59",
			"'2024-03-31 01:00:00', 'UTC', 'Europe/Berlin'":    "2024-03-31 03:00:00",
			"'2037-07-01 12:00:00', 'UTC', 'US/Eastern'":       "2037-07-01 08:00:00",
			"'1970-01-02 00:00:00', 'UTC', 'Asia/Kolkata'":     "1970-01-02 05:30:00",
			"'2029-01-01 11:00:00', 'Australia/Sydney', 'UTC'": "2029-01-01 00:00:00",
		} {
			if got := text("SELECT CONVERT_TZ(" + arguments + ")"); got != want {
				t.Errorf("%s: got %q, want %q", arguments, got, want)
			}
		}

		text("SET GLOBAL read_only = OFF")
		rename := func(name string) {
			t.Helper()
			text("UPDATE mysql.time_zone_name SET Name = '" + name + "' WHERE Name LIKE 'Pelorus/%'")
		}
		text("DELETE FROM mysql.time_zone_name WHERE Name LIKE 'US/%'")
		load("interrupted", true)
		rename("Pelorus/2001a")
		load("older", true)
		rename("Pelorus/2999a")
		load("newer", false)
		rename("Company/Office")
		load("an administrator's", false)
	})
}
