package upgrade

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// hiddenFields are the fields of FullStatus from which failures are detected: primary_term,
// replication, semi_sync, lag, host, lease and peers. Read as zero, they describe a broken shard.
const hiddenFields = "11,13,14,18,21,22,23"

// TestUpgrade takes a cluster under load from the last release to this tree, as the guide does.
func TestUpgrade(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			const o, n = older, newer
			fx := newFixture(t, flavor, 2)
			before := fx.shard().GetShard()
			if before.GetPrimary() != fx.tablets[0] {
				t.Fatalf("the first primary is %s", before.GetPrimary())
			}
			primary, replica := "tablet-"+fx.tablets[0], "tablet-"+fx.tablets[1]

			// The last release may happen to report all that this tree needs, so its agents are
			// made to report less. New control nodes must not take the missing facts for failures.
			fx.Env = []string{"PELORUS_TABLET_HIDE_STATUS_FIELDS=" + hiddenFields}
			fx.restartWith(fx.process(replica), o)
			fx.restartWith(fx.process(primary), o)
			fx.Env = nil
			fx.roll(versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{o, o, n}})
			<-time.After(observeDuration())
			fx.wantUndisturbed(before)
			fx.wantFinalizeRefused("agent "+fx.tablets[0]+" runs", "agent "+fx.tablets[1]+" runs", "topo ")
			fx.wantFeedRoleRefused()
			fx.wantLargeWorkflowRefused()
			fx.createClerk()
			fx.wantClerkServed(true)
			fx.wantRefused(errcode.NotFinalized, "user", "grant", "clerk", "shard_admin", "*.*")

			// Each role can go back. The first control node, which answers, is then old itself.
			fx.roll(versionMix{[2]binaryVersion{o, n}, o, [3]binaryVersion{o, o, o}})
			fx.wantFinalizeRefused("agent ", "agent ", "agent ", "gateway ", "gateway ", "control ")

			fx.roll(versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{n, n, n}})
			// The access rules of the last release keep gateways from recording databases and DDL.
			fx.wantFinalizeRefused("topo ")
			fx.waitForOutput("whose access rules refuse", "doctor", "--json")
			fx.restartWith(fx.process("topo"), n)
			fx.waitHealthy()
			fx.Kill(replica)
			fx.wantFinalizeRefused("agent " + fx.tablets[1] + " has not reported")
			fx.restartWith(fx.process(replica), n)
			fx.waitHealthy()
			fx.waitForOutput("upgrade_not_finalized", "doctor", "--json")
			fx.Pelorus("upgrade", "finalize", "--dry-run")
			if status := fx.upgradeStatus(); !status.GetReady() {
				t.Fatalf("after a dry run: %v", status)
			}
			fx.wantFeedTokenIgnored()
			fx.wantDatabasesRefused()
			fx.wantPlacementRefused()

			fx.Pelorus("upgrade", "finalize")
			status := fx.upgradeStatus()
			if !status.GetFinalized() || status.GetClusterVersion() != upgrade.Own().String() {
				t.Fatalf("after finalizing: %v", status)
			}
			fx.waitForOutput("FinalizeUpgrade", "audit", "list", "--json")
			fx.wantFeedRole()
			fx.wantClerkServed(false)
			fx.wantDatabases()
			fx.wantAdopted()

			server := fx.Running()["mysqld-"+fx.tablets[1]]
			fx.load.SwitchDB(fx.gateways[0].db)
			for _, name := range []string{fx.gateways[1].name, fx.controls[1], replica} {
				fx.wantOldBinaryRefused(name)
				fx.restartWith(fx.process(name), n)
			}
			if now := fx.Running()["mysqld-"+fx.tablets[1]]; now != server {
				t.Errorf("the server of %s had PID %d and now has %d", replica, server, now)
			}
			fx.waitHealthy()
			fx.wantUndisturbed(before)
			fx.wantPlacement() // after wantUndisturbed, because it starts workflows
			fx.checkHistory()

			if testenv.AtLeast(testenv.Full) {
				fx.Kill("topo")
				fx.wantOldBinaryRefused(replica) // by its own copy of the topology
			}
		})
	}
}

func (fx *fixture) upgradeStatus() *controlv1.GetUpgradeStatusResponse {
	fx.t.Helper()
	res := new(controlv1.GetUpgradeStatusResponse)
	if err := protojson.Unmarshal([]byte(fx.Pelorus("upgrade", "status", "--json")), res); err != nil {
		fx.t.Fatalf("upgrade status --json: %v", err)
	}
	return res
}

// wantRefused runs a command that the cluster's state must refuse, and returns its message.
func (fx *fixture) wantRefused(code errcode.Code, args ...string) string {
	fx.t.Helper()
	out, err := fx.Try(args...)
	exit, exited := errors.AsType[*exec.ExitError](err)
	if !exited || exit.ExitCode() != 3 || !strings.Contains(err.Error(), code.String()) {
		fx.t.Fatalf("%v: %q gives %q and %v, want exit code 3 and %v", fx.mix, args, out, err, code)
	}
	return err.Error()
}

// wantFinalizeRefused checks that the refusal has one line for each prefix, in order.
func (fx *fixture) wantFinalizeRefused(prefixes ...string) {
	fx.t.Helper()
	message := fx.wantRefused(errcode.FinalizeRefused, "upgrade", "finalize")
	fx.t.Log(message)
	lines := strings.Split(message, "\n  ")[1:]
	if len(lines) != len(prefixes) {
		fx.t.Fatalf("%v: the refusal names %d processes, want %d", fx.mix, len(lines), len(prefixes))
	}
	for i, prefix := range prefixes {
		if !strings.HasPrefix(lines[i], prefix) {
			fx.t.Errorf("%v: the refusal has %q, want %q", fx.mix, lines[i], prefix)
		}
	}
}

// wantOldBinaryRefused restarts a process with the last release, which must exit at once.
func (fx *fixture) wantOldBinaryRefused(name string) {
	fx.t.Helper()
	text := fmt.Sprint(fx.tryRestart(name, older))
	if !strings.Contains(text, "has exited") || !strings.Contains(text, errcode.BinaryTooOld.String()) {
		fx.t.Fatalf("%s with the old binary: %s", name, text)
	}
}

// waitForOutput waits until a command prints want, whatever its exit code.
func (fx *fixture) waitForOutput(want string, args ...string) {
	fx.t.Helper()
	fx.WaitFor(want, func() error {
		if out, err := fx.Try(args...); !strings.Contains(out, want) {
			return fmt.Errorf("%q prints %s (%v)", args, out, err)
		}
		return nil
	})
}

// wantLargeWorkflowRefused checks that no workflow can have more shards than release 0.3 can read.
// The journal refuses it before any step looks for the keyspace.
func (fx *fixture) wantLargeWorkflowRefused() {
	fx.t.Helper()
	ranges, err := vindex.SplitEven(128)
	if err != nil {
		fx.t.Fatal(err)
	}
	var shards []string
	for _, r := range ranges {
		shards = append(shards, r.Name())
	}
	_, err = fx.Try("reshard", "create", "large.split", "--dry-run", "--source-shards=-",
		"--target-shards="+strings.Join(shards, ","))
	if err == nil || !strings.Contains(err.Error(), upgrade.LargeClusters.Name) {
		fx.t.Fatalf("%v: a reshard to %d shards gives %v", fx.mix, len(shards), err)
	}
}

// wantAdopted applies the file from which the old release has created the cluster, with one more
// gateway. No other process may start or stop.
func (fx *fixture) wantAdopted() {
	fx.t.Helper()
	file := filepath.Join(fx.t.TempDir(), "cluster.yaml")
	before := fx.Running()
	for _, gateways := range []int{3, 2} {
		text := strings.Replace(fmt.Sprintf(config, len(fx.tablets)-1), "gateways: 2",
			fmt.Sprint("gateways: ", gateways), 1)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			fx.t.Fatal(err)
		}
		fx.Pelorus("apply", "--file", file, "--wait")
		after := fx.Running()
		_, hasThird := after["gateway-3"]
		delete(after, "gateway-3")
		if hasThird != (gateways == 3) || !maps.Equal(before, after) {
			fx.t.Fatalf("with %d gateways, the processes %v have become %v", gateways, before, fx.Running())
		}
	}
}
