package replicas

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func TestBatchWork(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, "-", 1)
			t.Run("lag", func(t *testing.T) { testBatchLag(fixture{fx.For(t), t}) })
			t.Run("counters", func(t *testing.T) { testFullCounters(fixture{fx.For(t), t}) })
		})
	}
}

// testBatchLag recognizes a statement that has waited until its time limit by the warning.
func testBatchLag(fx fixture) {
	const write, warnings = "UPDATE item SET n = n + 1 WHERE id = 1", "SHOW COUNT(*) WARNINGS"
	fx.Pelorus("user", "set", "job", "--no-password")
	fx.Pelorus("queries", "rule", "set", "jobs", "--user=job", "--batch", "--expires-in=1h")
	if list := fx.Pelorus("queries", "rule", "list"); !strings.Contains(list, "batch, expires in") {
		fx.t.Errorf("the rules:\n%s", list)
	}
	job, root := fx.connect("job", "app"), fx.connect("root", "app")
	resume := fx.stall()
	defer resume()

	// The gateway has not measured this shard yet, so the lag is unknown.
	const marked = "UPDATE /*vt+ PRIORITY=100 */ item SET n = 1 WHERE id = ?"
	if _, err := root.ExecContext(fx.t.Context(), marked, 1); err != nil {
		fx.t.Fatal(err)
	}
	root.expect("1", warnings)
	root.exec(write)
	root.expect("0", warnings)
	// A transaction with locks goes on, and the next one waits in its place.
	job.exec("BEGIN", point, write)
	job.expect("0", warnings)
	job.exec("COMMIT", point)
	job.expect("0", warnings)
	job.exec("BEGIN", point)
	job.expect("1", warnings)
	job.exec("COMMIT")

	resume()
	fx.await(fx.connect("writer", "app"), true, point)
	job.exec(write)
	job.expect("0", warnings)
	root.expect("4", "SELECT n FROM item WHERE id = 1")
}

// testFullCounters runs doctor twice, because MySQL caches the counters that it has reported.
func testFullCounters(fx fixture) {
	root := fx.connect("root", "app")
	root.exec("CREATE TABLE narrow (id INT AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE preset (id SMALLINT AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 32000 SHARD BY (id)",
		"CREATE TABLE roomy (id INT UNSIGNED AUTO_INCREMENT PRIMARY KEY) SHARD BY (id)",
		"INSERT INTO narrow VALUES (1)", "INSERT INTO roomy VALUES (2147483000)")
	report := fmt.Sprint(fx.Try("doctor", "--json"))
	if !strings.Contains(report, "preset.id") || strings.Contains(report, "narrow.id") {
		fx.t.Errorf("doctor: %s", report)
	}
	root.exec("INSERT INTO narrow VALUES (2147483000)")
	report = fmt.Sprint(fx.Try("doctor", "--json"))
	// doctor reports the counter's mark, which is ahead by 1/256 of the 647 values that are left.
	if !strings.Contains(report, "narrow.id (2147483002 of 2147483647)") || strings.Contains(report, "roomy.id") {
		fx.t.Errorf("doctor: %s", report)
	}
}
