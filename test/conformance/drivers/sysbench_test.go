package drivers

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const (
	sysbenchRows    = 2000
	sysbenchThreads = 4
	// A run ends after this many transactions or seconds, whichever comes first.
	sysbenchEvents  = 200
	sysbenchSeconds = 30
)

// sysbench runs the tool's own workloads unchanged, on tables sharded by id whose ids come from
// sequences.
func sysbench(t *testing.T, c *cluster.Cluster) {
	program := tool(t, "sysbench")
	host, port := address(c)
	bench := func(t *testing.T, workload, mode, command string, threads int) string {
		t.Helper()
		return run(t, c, nil, program, workload, "--db-driver=mysql", "--mysql-host="+host, "--mysql-port="+port,
			"--mysql-user=root",
			"--mysql-db=app", "--tables=2", fmt.Sprint("--table-size=", sysbenchRows),
			fmt.Sprint("--threads=", threads),
			fmt.Sprint("--events=", sysbenchEvents), fmt.Sprint("--time=", sysbenchSeconds), "--rand-type=uniform",
			fmt.Sprint("--rand-seed=", 1+testenv.Rand(t).IntN(1<<30)), "--db-ps-mode="+mode, command)
	}
	bench(t, "oltp_read_write", "disable", "prepare", 2)
	var n, minID, maxID int
	if err := c.DB("app").QueryRow("SELECT COUNT(*), MIN(id), MAX(id) FROM sbtest2").Scan(&n, &minID,
		&maxID); err != nil {
		t.Fatal(err)
	}
	if n != sysbenchRows || minID != 1 || maxID != sysbenchRows {
		t.Errorf("%d rows from %d to %d, want %d from 1", n, minID, maxID, sysbenchRows)
	}
	// oltp_delete runs last because it removes rows that the other workloads need.
	for _, workload := range []string{
		"oltp_point_select", "oltp_read_only", "oltp_read_write", "oltp_write_only", "oltp_update_index",
		"oltp_update_non_index", "oltp_insert", "select_random_points", "select_random_ranges", "oltp_delete",
	} {
		for _, mode := range []string{"disable", "auto"} {
			t.Run(workload+"-"+mode, func(t *testing.T) {
				if workload != "oltp_read_write" {
					testenv.Require(t, testenv.Full)
				}
				checkQueriesRan(t, bench(t, workload, mode, "run", sysbenchThreads))
			})
		}
	}
	bench(t, "oltp_read_write", "disable", "cleanup", 2)
	t.Run("bulk_insert", func(t *testing.T) {
		testenv.Require(t, testenv.Full)
		bench(t, "bulk_insert", "disable", "prepare", 2)
		checkQueriesRan(t, bench(t, "bulk_insert", "disable", "run", 2))
		bench(t, "bulk_insert", "disable", "cleanup", 2)
	})
}

var sysbenchQueries = regexp.MustCompile(`queries: +([1-9]\d*) +\(([\d.]+) per sec`)

// checkQueriesRan checks that a run executed statements. Failed statements are detected by
// sysbench's exit code.
func checkQueriesRan(t *testing.T, out string) {
	t.Helper()
	m := sysbenchQueries.FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("no statement was run:\n%s", clip(out))
	}
	t.Logf("%s statements, %s per second", m[1], m[2])
}
