package upgrade

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestUpgrade takes a cluster under load from the last release to this tree, as the guide does.
func TestUpgrade(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) {
			const o, n = older, newer
			fx := newFixture(t, flavor, 2)
			before := fx.shard().GetShard()
			if before.GetPrimary() != fx.tablets[0] {
				t.Fatalf("the first primary is %s", before.GetPrimary())
			}
			replica := "tablet-" + fx.tablets[1]

			// The last release may happen to report all that this tree needs, so its agents are
			// made to report less. New control nodes must not take the missing facts for failures.
			hidden := fx.omittableFields()
			fx.restartWithout(hidden, fx.tablets[1], fx.tablets[0])
			fx.roll(versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{o, o, n}})
			fx.awaitReportsWithout(hidden, fx.tablets[1], fx.tablets[0])
			<-time.After(observeDuration())
			fx.wantUndisturbed(before)
			fx.wantFinalizeRefused("agent "+fx.tablets[0]+" runs", "agent "+fx.tablets[1]+" runs", "topo ")

			// The third agent does not even report whether its server is up.
			hidden = append(hidden, serverField())
			fx.restartWithout(hidden, fx.tablets[2])
			fx.awaitReportsWithout(hidden, fx.tablets[2])

			// Each role can go back. The first control node, which answers, is then old itself.
			fx.roll(versionMix{[2]binaryVersion{o, n}, o, [3]binaryVersion{o, o, o}})
			fx.wantFinalizeRefused("agent ", "agent ", "agent ", "topo ", "gateway ", "gateway ", "control ")

			fx.roll(versionMix{[2]binaryVersion{n, n}, n, [3]binaryVersion{n, n, n}})
			fx.wantFinalizeRefused("topo ")
			fx.waitForOutput("whose access rules may refuse", "doctor", "--json")
			fx.restartWith(fx.process("topo"), n)
			fx.waitHealthy()
			fx.Kill(replica)
			fx.wantFinalizeRefused("agent " + fx.tablets[1] + " has not reported")
			fx.restartWith(fx.process(replica), n)
			fx.waitHealthy()
			fx.waitForOutput("upgrade_not_finalized", "doctor", "--json")
			fx.Pelorus("cluster", "upgrade", "finalize", "--dry-run")
			if status := fx.upgradeStatus(); !status.GetReady() {
				t.Fatalf("after a dry run: %v", status)
			}

			fx.Pelorus("cluster", "upgrade", "finalize")
			status := fx.upgradeStatus()
			if !status.GetFinalized() || status.GetClusterVersion() != upgrade.Own().String() {
				t.Fatalf("after finalizing: %v", status)
			}
			fx.waitForOutput("FinalizeUpgrade", "security", "audit", "list", "--json")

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
	if err := protojson.Unmarshal([]byte(fx.Pelorus("cluster", "upgrade", "status", "--json")), res); err != nil {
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
	message := fx.wantRefused(errcode.FinalizeRefused, "cluster", "upgrade", "finalize")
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
