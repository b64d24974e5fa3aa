package nemesis

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// KeepEvidence saves the logs and a report in a new directory, and returns both. The report has the
// schedule, the cluster's state and the output of the given pelorus commands. Only the first call
// does anything, because it is the closest to the failure. It is safe for concurrent use.
func (n *Nemesis) KeepEvidence(commands ...string) (dir, report string) {
	n.evidence.Do(func() {
		report = n.report(commands)
		var err error
		if dir, err = n.keepLogs(report); err != nil {
			n.t.Logf("some evidence is missing: %v", err)
		}
	})
	return dir, report
}

func (n *Nemesis) report(commands []string) string {
	var b strings.Builder
	section := func(title, text string, err error) {
		fmt.Fprintf(&b, "==== %s\n%s\n", title, text)
		if err != nil {
			fmt.Fprintln(&b, err)
		}
	}
	section(fmt.Sprintf("schedule (PELORUS_SEED=%d)", testenv.Seed()), n.Schedule(), nil)
	commands = append([]string{"status", "doctor", "orchestrator recovery list", "orchestrator analyse " + n.keyspace},
		commands...)
	processes, shards := n.list()
	for _, shard := range shards {
		commands = append(commands, "queries transaction list "+n.keyspace+"/"+shard)
	}
	for _, command := range commands {
		out, err := n.cluster.Try(strings.Fields(command)...)
		section(command, out, err)
	}
	for _, p := range processes {
		if p.Role == devcluster.RoleMysqld {
			out, err := n.cluster.Try("tablet", "status", p.Tablet, "--json")
			section("tablet status "+p.Tablet, strings.Join(strings.Fields(out), " "), err)
			out, err = n.cluster.QueryServer(p, "SHOW PROCESSLIST")
			section("processlist of "+p.Tablet, out, err)
		}
	}
	return b.String()
}

// keepLogs copies the report and the logs to a new directory, and returns its path. It avoids
// TMPDIR, which a test run removes when it ends.
func (n *Nemesis) keepLogs(report string) (string, error) {
	dir, err := os.MkdirTemp("/var/tmp", "pelorus-"+strings.ReplaceAll(n.testName, "/", "-")+"-")
	if err != nil {
		return "", err
	}
	errs := []error{
		os.WriteFile(filepath.Join(dir, "report.txt"), []byte(report), 0o600),
		os.CopyFS(dir, os.DirFS(filepath.Join(n.cluster.Dir, "logs"))),
	}
	keep := func(from, name string) {
		b, err := os.ReadFile(from)
		errs = append(errs, err, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	processes, _ := n.list()
	for _, p := range processes {
		if p.Role == devcluster.RoleMysqld {
			tablet := filepath.Join(n.cluster.Dir, "tablets", p.Tablet)
			keep(filepath.Join(tablet, "server", "error.log"), p.Name+".log")
			keep(filepath.Join(tablet, "agent.json"), "tablet-"+p.Tablet+".json")
		}
	}
	return dir, errors.Join(errs...)
}
