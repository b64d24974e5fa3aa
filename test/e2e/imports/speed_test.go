package imports

import (
	"fmt"
	"net"
	osexec "os/exec"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestSpeed reports the time of a copy beside that of mydumper and myloader, which load into the
// same server with as many threads as the agent uses on a small machine. No time decides the
// result.
func TestSpeed(t *testing.T) {
	testenv.Require(t, testenv.Long)
	if _, err := osexec.LookPath("mydumper"); err != nil {
		t.Skip("install the package mydumper")
	}
	const threads, tables, rowsPerTable = "2", 4, 500_000
	// Debian's mydumper predates the authentication of MySQL 9.
	binary := servers.Binary(t, servers.MariaDB)
	s := startSource(t, binary)
	exec(t, s.root, "CREATE DATABASE bulk", "USE bulk")
	for i := range tables {
		exec(t, s.root,
			fmt.Sprintf("CREATE TABLE t%d (id int PRIMARY KEY, k int NOT NULL, c char(120), pad char(60), KEY (k))", i),
			fmt.Sprintf("INSERT INTO t%d SELECT seq, CRC32(seq) %% 1000000, LEFT(SHA2(seq, 512), 120), SHA1(seq) "+
				"FROM seq_1_to_%d", i, rowsPerTable))
	}
	fx := startCluster(t, binary, withoutReplicas)

	began := time.Now()
	fx.PelorusWithin(time.Hour, append([]string{"import", "create", "legacy", "--keyspace", keyspace, "--wait",
		"--no-throttle"}, s.loginFlags("bulk")...)...)
	importTime := time.Since(began)
	fx.do("verify")
	fx.do("cancel")

	host, port, err := net.SplitHostPort(s.Addr)
	must(t, err)
	var socket string
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleMysqld {
			socket, err = fx.QueryServer(p, "SELECT @@socket")
			must(t, err)
		}
	}
	dir := servers.TempDir(t)
	began = time.Now()
	for _, command := range [][]string{
		{"mydumper", "-h", host, "-P", port, "-u", "root", "-B", "bulk", "-t", threads, "-r", "100000", "-o", dir},
		// A stream's rows are logged too, for the target's replicas.
		{"myloader", "-S", socket, "-u", "root", "-B", "loaded", "-t", threads, "--enable-binlog", "-d", dir},
	} {
		if out, err := osexec.CommandContext(t.Context(), command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", command[0], err, out)
		}
	}
	peerTime := time.Since(began)
	t.Logf("%d rows: import %.1f s, mydumper and myloader %.1f s (%.2f times as long)", tables*rowsPerTable,
		importTime.Seconds(), peerTime.Seconds(), peerTime.Seconds()/importTime.Seconds())
}
