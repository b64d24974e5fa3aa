package gateway

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/testenv"
)

// TestWriteCompatibility compares upserts that become updates, staged timestamps, LOAD DATA and
// table maintenance with a single server.
func TestWriteCompatibility(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		p := newInsertPair(t, newFixture(t, flavor))
		addSummerTime(t, p.singleAddr)
		for _, server := range p.servers {
			addSummerTime(t, server.Addr)
		}
		p.runScript(t, "testdata/compatibility.sql")
	})
}

// addSummerTime gives a server the zone Test/Summer, which repeats the hour after 2:00 on
// 2024-10-27. The second one starts at 1729990800.
func addSummerTime(t *testing.T, addr string) {
	mustExec(t, connect(t, addr, "mysql"), `SET sql_log_bin = 0;
		REPLACE INTO time_zone VALUES (9901, 'N');
		REPLACE INTO time_zone_name VALUES ('Test/Summer', 9901);
		REPLACE INTO time_zone_transition_type VALUES (9901, 0, 3600, 0, 'W'), (9901, 1, 7200, 1, 'S');
		REPLACE INTO time_zone_transition VALUES (9901, 1711846800, 1), (9901, 1729990800, 0)`)
}
