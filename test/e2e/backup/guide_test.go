package backup

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// prelude makes `pelorus up` use free ports and the test's flavor, and points the other commands at
// the new cluster.
const prelude = `set -euxo pipefail
pelorus() {
  [ "$1" = up ] || { "$BIN" "$@"; return; }
  local dir=pelorus-data
  [[ $* != *"--dir restored"* ]] || dir=restored
  "$BIN" "$@" --gateway-port 0 --control-port 0 --mysqld "$MYSQLD"
  eval "$("$BIN" local env --dir $dir)"
}
`

// hosts stands in for the deployment guide. It runs the roles on loopback.
const hosts = `
unset PELORUS_CA PELORUS_TOKEN
export PELORUS_CONTROL=127.0.0.1:%[1]d
"$BIN" security credentials init credentials.yaml
role() { "$BIN" run "$@" --etcd http://127.0.0.1:%[2]d --credentials credentials.yaml \
  --backup-url "$URL" --backup-key-file "$KEY" >>roles.log 2>&1 & pids="$pids $!"; }
"$BIN" run topo --data-dir etcd --client-port %[2]d --peer-port %[3]d >>roles.log 2>&1 & pids=$!
trap 'kill -9 $pids $(cat tablet/server/mysqld.pid); wait' EXIT
role control --listen $PELORUS_CONTROL
for _ in $(seq 600); do "$BIN" backup list && break; sleep 0.2; done
`

const tablet = `
role tablet --alias zone1-101 --keyspace commerce --shard=- --dir "$PWD/tablet" --server-binary "$MYSQLD" \
  --port %d --server-port %d
`

func shellBlocks(t *testing.T, path string) (blocks []string) {
	text, err := os.ReadFile("../../../" + path)
	must(t, err)
	for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, m[1])
	}
	return blocks
}

// TestDocuments runs the commands of the guide, destroys its cluster, and runs those of the
// runbook.
func TestDocuments(t *testing.T) {
	testenv.Require(t, testenv.Full)
	guide, runbook := shellBlocks(t, "docs/guides/backups.md"), shellBlocks(t, "docs/runbooks/restore-cluster.md")
	if len(runbook) != 4 {
		t.Fatalf("the runbook has %d blocks of commands, want 4", len(runbook))
	}
	eachFlavor(t, func(t *testing.T, flavor string) {
		dir, bin := servers.TempDir(t), cluster.Binary(t)
		t.Cleanup(func() {
			for _, name := range []string{"pelorus-data", "restored"} {
				_ = exec.Command(bin, "down", "--dir",
					dir+"/"+name).Run() // the script has stopped them unless it failed
			}
		})
		port := func() int { return servers.FreePort(t) }
		cmd := exec.CommandContext(t.Context(), "bash", "-c", prelude+strings.Join(guide, "")+`
pelorus keyspace delete commerce_old --recursive --force
pelorus sql --database commerce -e "CREATE TABLE survivor (id INT PRIMARY KEY)"
pelorus backup find commerce survivor # waits for the archive
pelorus down --purge
URL=file://$PWD/backups KEY=$PWD/backup.key
`+runbook[0]+runbook[1]+fmt.Sprintf(hosts, port(), port(), port())+runbook[2]+fmt.Sprintf(tablet, port(), port())+
			runbook[3]+"pelorus schema show commerce\n")
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "BIN="+bin, "MYSQLD="+servers.Binary(t, flavor),
			"PELORUS_TABLET_LEASE="+cluster.LongLease.String())
		out, err := cmd.CombinedOutput()
		_, schema, _ := strings.Cut(string(out), "+ pelorus schema show")
		if err != nil || !regexp.MustCompile(`(?m)^\W*42\W*$`).Match(out) || !strings.Contains(schema, "survivor") {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
