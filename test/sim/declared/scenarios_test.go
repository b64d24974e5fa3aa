package declared

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// file returns a spec with keys for the keyspace shop, and further lines.
func file(keyspace string, lines ...string) string {
	return "retire_after: 2m\nreplace_after: 2m\nkeyspaces: [{name: shop, " + keyspace + "}]\n" +
		strings.Join(lines, "\n")
}

// start returns a cluster that matches the document, with an empty log.
func start(t *testing.T, hosts int, document string) *world {
	w := newWorld(t, testenv.Seed(), hosts)
	w.apply(document)
	w.settle()
	w.log = nil
	return w
}

func (w *world) shard(name string) *reconcile.Shard { return w.truth.Keyspace("shop").Shard(name) }

func (w *world) count(event string) int { return strings.Count(strings.Join(w.log, "\n"), event) }

func (w *world) untilEvent(event string) {
	w.t.Helper()
	w.until(event, func() bool { return w.count(event) > 0 })
}

func (w *world) untilNote(note string) {
	w.t.Helper()
	w.until(note, func() bool { return strings.Contains(w.status(), note) })
}

// staysIdle checks that the reconciler does nothing for longer than all of the spec's periods.
func (w *world) staysIdle(note string) {
	w.t.Helper()
	before := len(w.log)
	w.run(5 * time.Minute)
	w.require(len(w.log) == before, "the reconciler has acted")
	w.require(strings.Contains(w.status(), note), "no note says %q", note)
}

func (w *world) approve() {
	_, err := reconcile.Approve(w.rec, &controlv1.ApproveCutoverRequest{Keyspace: new("shop")}, w.now)
	w.require(err == nil, "approve: %v", err)
}

func TestRevertedReshardKeepsTheOldShards(t *testing.T) {
	for ticks := range 55 { // from before the first shard is created until after the cutover
		w := start(t, 0, file("shards: 1, replicas: 1"))
		w.apply(file("shards: 2, replicas: 1"))
		w.run(time.Duration(ticks) * tick)
		w.apply(file("shards: 1, replicas: 1"))
		w.settle()
		w.require(w.shard("-").Record.GetPrimary() == "zone1-101", "the shard was replaced")
		w.require(ticks < 54 || w.count("traffic back") == 1, "the last round did not reach the cutover")
	}
}

// plans reports whether a step of the dry run contains text.
func (w *world) plans(text string) bool {
	plan, _ := reconcile.Forecast(proto.CloneOf(w.rec), w.observe(), w.now)
	return slices.ContainsFunc(plan, func(e *specv1.Event) bool { return strings.Contains(e.GetMessage(), text) })
}

// revertDuringSwitch applies the previous file while a switch verifies, and returns that operation.
func revertDuringSwitch(t *testing.T) (w *world, op *workflowv1.Operation) {
	w = start(t, 0, file("shards: 1"))
	w.holdsCutovers = true
	w.apply(file("shards: 2"))
	w.until("the switch", func() bool {
		op = w.truth.Workflows[w.rec.GetKeyspaces()["shop"].GetReshard().GetWorkflow()].GetOperation()
		return op.GetName() == movement.Switch
	})
	w.apply(file("shards: 1"))
	return w, op
}

func TestRevertCancelsARunningSwitch(t *testing.T) {
	w, _ := revertDuringSwitch(t)
	w.require(w.plans("cancel the reshard") && !w.plans("traffic back"), "the dry run lets the switch finish")
	w.settle()
	w.require(w.count("cancel the reshard") == 1 && w.count("traffic back") == 0, "the switch was not canceled")
}

func TestCancelLosesTheRaceWithTheSwitch(t *testing.T) {
	for reversals, shards := range []string{"shards: 2", "shards: 1"} {
		w, op := revertDuringSwitch(t)
		w.untilEvent("cancel the reshard") // the request is on its way
		passPointOfNoReturn(op)
		w.apply(file(shards))
		w.until("the cutover", func() bool { return w.rec.GetKeyspaces()["shop"].GetReshard().GetSwitchedAt() != nil })
		w.require(!w.rec.GetKeyspaces()["shop"].GetReshard().GetAbandoned(), "serving shards count as abandoned")
		w.settle()
		w.require(w.count("traffic back") == reversals, "want %d reversals for %s", reversals, shards)
	}
}

func TestOldShardsRunForUndo(t *testing.T) {
	keeping := func(keyspace string) string {
		return strings.Replace(file(keyspace), "retire_after: 2m", "revert_within: 0s", 1)
	}
	w := start(t, 0, keeping("shards: 1"))
	w.apply(keeping("shards: 2"))
	w.untilNote("the old shard runs until")
	w.converge()
	w.staysIdle("the old shard runs until")
	w.apply(keeping("shards: 4")) // it needs no name of an old shard
	w.until("the second reshard", func() bool { return strings.Count(w.status(), "the old shard runs until") == 3 })
	w.apply(keeping("shards: 1"))
	w.untilNote("which is kept for undo")
	w.staysIdle("which is kept for undo")
	w.require(w.plans("`retire_after: 0s`"), "the dry run does not say how to end the wait")
	w.require(w.count("delete the shard") == 0 && w.isUp("zone1-101"), "an old shard was given up")
	w.apply(file("shards: 1"))
	w.settle()
}

func TestFastClockKeepsOldShards(t *testing.T) {
	keeping := func(keyspace string) string {
		return strings.Replace(file(keyspace), "retire_after: 2m", "revert_within: 0s", 1)
	}
	w := start(t, 0, keeping("shards: 1"))
	w.apply(keeping("shards: 2"))
	w.untilNote("the old shard runs until")
	w.converge()
	w.truth.ClockLead = 30 * 24 * time.Hour
	w.now = w.now.Add(w.truth.ClockLead)
	w.run(time.Minute)
	w.require(w.count("delete the shard") == 0 && w.isUp("zone1-101"), "an old shard was given up")
	w.truth.ClockLead = 0 // the other clocks agree, so the period is over
	w.until("the end of the old shard", func() bool { return !w.isUp("zone1-101") })
}

func TestOnlyAPassingFailureRepeatsTheReshard(t *testing.T) {
	permanent := workflowv1.ErrorClass_ERROR_CLASS_PERMANENT.Enum()
	w := start(t, 0, file("shards: 1"))
	w.failedStarts = []*workflowv1.Operation{
		{ErrorClass: workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE.Enum()},
		{ErrorClass: permanent, Steps: []*workflowv1.Step{{Name: new(movement.RegisterStep), Failed: new(true)}}},
		{ErrorClass: permanent, Steps: []*workflowv1.Step{{Name: new("check"), Failed: new(true)}}},
	}
	w.apply(file("shards: 2"))
	w.until("the obstacle", func() bool { return strings.Contains(w.rec.GetStatus().String(), "cannot start") })
	w.settle()
	w.require(w.count("repeat the reshard") == 3, "the reshard was not repeated three times")

	w.failedStarts = []*workflowv1.Operation{{ErrorClass: permanent}}
	w.apply(file("shards: 4"))
	w.until("the failure", func() bool { return strings.Contains(w.rec.GetStatus().String(), "remove the cause") })
	w.staysIdle("remove the cause")
}

func TestCutoverWaitsForTheCopy(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	w.distort = func(c *reconcile.Cluster) {
		for id := range c.Workflows {
			c.Backlogs[id] = "copying"
		}
	}
	w.apply(file("shards: 2"))
	w.until("the copy", func() bool { return strings.Contains(w.rec.GetStatus().String(), "copying") })
	w.staysIdle("copying")
	w.distort = nil
	w.settle()
}

func TestBackupDelaysRestartsExceptForANewStorage(t *testing.T) {
	w := start(t, 0, file("shards: 1", "backups: {url: 'file:///old'}"))
	w.distort = func(c *reconcile.Cluster) { c.Keyspace("shop").RestartBlocker = "shop.backup" }
	w.apply(file("shards: 1", "backups: {url: 'file:///new'}"))
	w.converge()
	w.apply(file("shards: 1", "backups: {url: 'file:///new'}", "server_options: [wait_timeout = 1]"))
	w.staysIdle("shop.backup is running")
}

func TestSeparateRangesAreReshardedInTurn(t *testing.T) {
	w := start(t, 0, file("shards: 4, replicas: 0"))
	w.apply(file("shards: [-20, 20-40, 40-80, 80-], replicas: 0"))
	w.settle()
	w.require(w.count("reshard from") == 2 && w.count("shop/40-80") == 0, "expected two reshards around 40-80")
}

func TestCutoverPolicies(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	w.apply(file("shards: 2", "cutover: approval"))
	w.untilNote("APPROVAL")
	w.staysIdle("cluster spec approve shop")
	w.approve()
	w.untilNote("can be reverted")
	w.apply(file("shards: 1", "cutover: approval"))
	w.staysIdle("cluster spec approve shop") // the first approval does not cover the reversal
	w.approve()
	w.settle()

	w = start(t, 0, file("shards: 1"))
	w.apply(file("shards: 2", "cutover_window: Mon 12:20-12:30"))
	w.untilNote("waits for the window")
	w.untilEvent("switch the traffic")
	w.require(w.now.Format("15:04") == "12:20" && w.count("verify the rows") == 1, "the cutover is at %v", w.now)
	w.settle()
}

func TestFailingCutoverNeedsAnOperator(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	w.failCutovers = true
	w.apply(file("shards: 2"))
	w.untilNote("FAILED")
	w.staysIdle("has failed 3 times")
	w.failCutovers = false
	w.approve()
	w.settle()
}

func TestCutoverOutlastsBlockedDDL(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	w.failCutovers = true
	w.cutoverError = errcode.New(errcode.WorkflowConflict, "keyspace shop", "a workflow is running DDL")
	w.apply(file("shards: 2"))
	w.until("five attempts", func() bool { return w.count("switch the traffic") >= 5 })
	w.failCutovers = false
	w.settle()
}

func TestMistakesDeleteNoData(t *testing.T) {
	w := start(t, 0, file("shards: 1, durability: semi_sync", "backups: {url: 'file:///b', schedule: '@daily'}"))
	w.apply(file("shards: 1"))
	w.staysIdle("")
	typo := strings.Replace(file("shards: 1"), "shop", "shpo", 1)
	w.apply(typo)
	w.converge()
	w.staysIdle("--delete-keyspace shop")
	w.require(w.count("stop it") == 0, "a tablet was stopped")

	err := w.tryApply(&controlv1.ApplySpecRequest{Document: &typo, DeleteKeyspaces: []string{"shpo"}})
	w.require(err != nil, "a declared keyspace was deleted")
	err = w.tryApply(&controlv1.ApplySpecRequest{Document: new(file("shards: 1")), DeleteKeyspaces: []string{"shpo"}})
	w.require(err == nil, "apply: %v", err)
	w.untilEvent("stop it")
	stopped := w.now
	w.untilEvent("delete its files")
	w.require(w.now.Sub(stopped) == 2*time.Minute, "files were kept for %v", w.now.Sub(stopped))
	w.settle()
}

func TestTooManyShardsCanBeCorrected(t *testing.T) {
	w := newWorld(t, testenv.Seed(), 3)
	for _, r := range w.truth.Reports {
		r.MaxTablets = new(uint32(2))
	}
	w.apply(file("shards: 20"))
	w.run(time.Minute)
	w.staysIdle("has room")
	w.apply(file("shards: 2"))
	w.settle()
}

func TestUnknownIsNotAbsent(t *testing.T) {
	for name, distort := range map[string]func(*reconcile.Cluster){
		"no agent reports":    hideStatus,
		"no provider reports": func(c *reconcile.Cluster) { clear(c.Reports) },
		"providers list nothing": func(c *reconcile.Cluster) {
			for _, r := range c.Reports {
				r.Instances = nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := start(t, 6, file("shards: 2"))
			w.distort = distort
			w.staysIdle("")
			w.apply(file("shards: 2", "server_options: [wait_timeout = 1]"))
			w.staysIdle("cannot restart")
			w.distort = nil
			w.settle()
		})
	}
}

func TestStoppedGatewayIsReported(t *testing.T) {
	w := start(t, 3, file("shards: 1"))
	w.distort = func(c *reconcile.Cluster) {
		for _, r := range c.Reports {
			for _, entry := range r.GetInstances() {
				if entry.GetInstance().GetName() == "gateway-1" {
					entry.Ready = new(false)
				}
			}
		}
	}
	w.staysIdle("it does not serve")
}

func TestRestoredRecordIsNotActedOn(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	snapshot := proto.CloneOf(w.rec)
	current := file("shards: 2", "server_options: [wait_timeout = 1]")
	w.apply(current)
	w.settle()
	w.rec = snapshot
	w.truth.Epoch++
	w.staysIdle("topology was rebuilt")
	w.apply(current)
	w.staysIdle("")
	w.settle()
}

func TestRolloutRestartsOneTabletAtATime(t *testing.T) {
	for _, keyspace := range []string{
		"replicas: 2", "replicas: 0", "replicas: 1, durability: semi_sync", "durability: cross_cell, rdonly: 1",
	} {
		w := start(t, 0, file("shards: 2, "+keyspace, "cells: [a, b]"))
		s := w.shard("-80")
		old := sorted(s.Tablets)
		hadSemiSync := w.semiSync(s)
		w.apply(file("shards: 2, "+keyspace, "cells: [a, b]", "server_version: 8.4", "release: 0.4.1"))
		w.until("the end of the rollout", func() bool {
			down := slices.DeleteFunc(slices.Clone(old), w.isUp)
			w.require(len(down) <= 1, "%v are down", down)
			w.require(w.semiSync(s) || !hadSemiSync, "semi-sync is off")
			w.require(w.count("a-101: restart") == 0 || !slices.ContainsFunc(old, func(alias string) bool {
				return w.count(alias+": restart") == 0
			}), "the primary is not last")
			return w.rec.GetStatus().GetConverged()
		})
		w.settle()
		w.require(slices.Equal(sorted(s.Tablets), old) && w.count("FAILOVER") == 0, "tablets were replaced")
	}
}

func TestLastSourceOfACKsIsNotRestarted(t *testing.T) {
	w := start(t, 2, file("shards: 1, replicas: 1, durability: semi_sync"))
	w.apply(file("shards: 1, replicas: 1, durability: semi_sync", "server_options: [wait_timeout = 1]"))
	w.staysIdle("no other replica would acknowledge commits")
}

func TestFailedStepStopsTheRollout(t *testing.T) {
	w := start(t, 0, file("shards: 2"))
	w.apply(file("shards: 2", "server_options: ["+badOption+"]"))
	w.untilNote("FAILED")
	w.staysIdle("unknown variable")
	w.apply(file("shards: 2"))
	w.settle()
	w.require(w.count("restart it") == 2, "more than one tablet was restarted")
}

func TestServerUpgrade(t *testing.T) {
	const backups = "backups: {url: 'file:///b'}"
	w := start(t, 0, file("shards: 1", backups))
	refuses := func(line, reason string) {
		err := w.tryApply(&controlv1.ApplySpecRequest{Document: new(file("shards: 1", line))})
		text := fmt.Sprint(err)
		w.require(strings.HasPrefix(text, "line 4: ") && strings.Contains(text, reason), "%s: %v", line, err)
	}
	refuses("server_version: 9.7", "upgraded to 8.4 before")
	refuses("flavor: mariadb", "cannot read")

	w.apply(file("shards: 1", "server_version: 8.4"))
	w.untilEvent("put it into service")
	w.apply(file("shards: 1", "server_version: 8.0"))
	w.settle()
	w.require(w.count("cannot be downgraded") == 1, "the upgraded replica was not replaced")

	w.log = nil
	w.apply(file("shards: 1, replicas: 3", "server_version: 8.4")) // the new replica needs a clone
	w.settle()
	w.require(w.count("take a backup") == 1, "no backup follows the upgrade")
	refuses("server_version: 8.0", "cannot be downgraded")
}

func TestUpgradeWaitsForRetiredTablet(t *testing.T) {
	w := start(t, 6, file("shards: 1, rdonly: 1", "server_version: 8.0"))
	w.apply(file("shards: 1, rdonly: 1", "server_version: 8.4"))
	w.until("the upgrade of both replicas", func() bool { return w.count("restart it with") == 2 })
	w.apply(file("shards: 1", "server_version: 8.4"))
	w.untilEvent("zone1-104: stop it")
	w.silent[w.processes["zone1-104"].provider] = true // so its old server keeps replicating
	w.run(10 * tick)
	w.require(w.count("reparent") == 0, "the primary has handed over")
	clear(w.silent)
	w.settle()
}

func TestNoTabletIsAddedDuringElection(t *testing.T) {
	w := newWorld(t, testenv.Seed(), 0)
	w.apply(file("shards: 1", "server_version: 8.0"))
	w.untilEvent("as the first primary")
	// One pass sees the next spec before the request takes effect.
	for i := range w.timers {
		w.timers[i].at = w.now.Add(2 * tick)
	}
	w.apply(file("shards: 1, rdonly: 1", "server_version: 8.4"))
	w.step()
	w.require(w.count("add rdonly") == 0, "a tablet was added during the election")
	w.settle()
}

func TestHostsLeave(t *testing.T) {
	w := start(t, 6, file("shards: 1"))
	s := w.shard("-")
	w.setMode("db1", specv1.ProviderMode_PROVIDER_MODE_DRAINED)
	w.settle()
	w.require(s.Record.GetPrimary() != "zone1-101" && s.Tablets["zone1-101"] != nil, "db1 is not drained")
	w.setMode("db1", specv1.ProviderMode_PROVIDER_MODE_EVACUATED)
	w.settle()
	w.require(s.Tablets["zone1-101"] == nil && w.count("FAILOVER") == 0, "db1 is not evacuated")

	dead := w.processes[s.Record.GetPrimary()].provider
	w.lost[dead] = true
	lostAt := w.now
	w.untilEvent("because it is dead")
	w.require(w.now.Sub(lostAt) >= 2*time.Minute, "replaced after %v", w.now.Sub(lostAt))
	w.untilNote("when " + dead + " reports again")
	w.setMode(dead, specv1.ProviderMode_PROVIDER_MODE_REMOVED)
	w.settle()
}

func TestPrimariesAreSpread(t *testing.T) {
	w := start(t, 0, file("shards: 3", "cells: [a]"))
	w.apply(file("shards: 3", "cells: [a, b, c]", "spread_primaries: true"))
	w.settle()
	cells := map[string]bool{}
	for _, s := range w.shards() {
		cells[s.Tablets[s.Record.GetPrimary()].Record.GetCell()] = true
	}
	w.require(len(cells) == 3, "the primaries are in %v", cells)
}

// primariesByCell counts the primaries in each cell.
func (w *world) primariesByCell() map[string]int {
	counts := map[string]int{}
	for _, s := range w.shards() {
		counts[s.Tablets[s.Record.GetPrimary()].Record.GetCell()]++
	}
	return counts
}

func TestPrimariesStayInPrimaryCells(t *testing.T) {
	lines := []string{"cells: [a, b, c, d]", "primary_cells: [c, d]"}
	w := start(t, 0, file("shards: 1, replicas: 1", lines...))
	w.require(w.primariesByCell()["c"] == 1, "the first primary is in %v", w.primariesByCell())
	w.apply(file("shards: 4, replicas: 3", append(lines, "spread_primaries: true")...))
	w.settle()
	got := w.primariesByCell()
	w.require(got["c"] == 2 && got["d"] == 2, "after a reshard, the primaries are in %v", got)
	w.apply(file("shards: 4, replicas: 3", append(lines, "server_options: [wait_timeout = 1]")...))
	w.settle()
	got = w.primariesByCell()
	w.require(got["c"]+got["d"] == 4, "after a rollout, the primaries are in %v", got)
}

func TestNewPrimaryCellGetsAReplica(t *testing.T) {
	for _, keyspace := range []string{"shards: 1, replicas: 0", "shards: 1, replicas: 1"} {
		w := start(t, 0, file(keyspace, "cells: [a, b, c]"))
		w.apply(file(keyspace, "cells: [a, b, c]", "primary_cells: [c]"))
		w.settle()
		record, tablets := w.truth.Keyspace("shop").Record, sorted(w.shard("-").Tablets)
		w.require(slices.Equal(record.GetPrimaryCells().GetNames(), []string{"c"}), "the record is %v", record)
		w.require(strings.HasPrefix(tablets[len(tablets)-1], "c-"), "the tablets are %v", tablets)
		w.apply(file(keyspace, "cells: [a, b, c]"))
		w.settle()
		remaining := w.truth.Keyspace("shop").Record.GetPrimaryCells().GetNames()
		w.require(len(remaining) == 0, "the primary cells have stayed")
	}
}

func TestDrainedHostGetsNoPrimaryBack(t *testing.T) {
	w := start(t, 3, file("shards: 1", "cells: [zone1, zone2, zone3]", "primary_cells: [zone2]"))
	first := w.shard("-").Record.GetPrimary()
	vacating := func() []string { return w.truth.Keyspace("shop").Record.GetVacatingTablets().GetNames() }
	w.setMode("db2", specv1.ProviderMode_PROVIDER_MODE_DRAINED)
	w.settle()
	w.require(w.primariesByCell()["zone2"] == 0 && slices.Equal(vacating(), []string{first}), "vacating %v", vacating())
	w.setMode("db2", specv1.ProviderMode_PROVIDER_MODE_ACTIVE)
	w.until("the tablet may take over again", func() bool { return len(vacating()) == 0 })
}

func TestManualChangesAreDrift(t *testing.T) {
	document := file("shards: 1, durability: semi_sync")
	w := start(t, 0, document)
	w.truth.Keyspace("shop").Record.Durability = topov1.Durability_DURABILITY_NONE.Enum()
	w.staysIdle("DRIFT shop: its durability")
	w.shard("-").Tablets["zone1-102"].Record.Type = topov1.TabletType_TABLET_TYPE_SPARE.Enum()
	delete(w.shard("-").Tablets, "zone1-103")
	w.apply(document + "# another edit")
	w.staysIdle("DRIFT zone1-102")
	err := w.tryApply(&controlv1.ApplySpecRequest{Document: &document, CorrectDrift: new(true)})
	w.require(err == nil, "apply: %v", err)
	w.settle()
	w.require(w.status() == "", "drift remains")

	w.apply(file("shards: 2", "cutover: approval"))
	w.untilNote("APPROVAL")
	w.truth.AssumeCalled(&controlv1.CancelReshardRequest{Id: new(w.shard("-").Movement)}, w.now)
	w.converge()
	w.staysIdle("DRIFT shop/-80: the shard does not serve")
}

func TestMaintenanceWindowHolds(t *testing.T) {
	for _, edit := range []string{
		file("shards: 2"), file("shards: 1, replicas: 1"), file("shards: 1, replicas: 3"),
		file("shards: 1", "release: 0.4.1"), file("shards: 1, durability: none"),
	} {
		w := start(t, 0, file("shards: 1"))
		w.shard("-").Maintenance = "m1"
		w.apply(edit)
		w.staysIdle("maintenance window m1")
		w.shard("-").Maintenance = ""
		w.settle()
	}
}

func TestPlanListsWhatHappens(t *testing.T) {
	w := start(t, 6, file("shards: 2"))
	w.apply(file("shards: 4", "server_options: [wait_timeout = 1]"))
	plan, notes := reconcile.Forecast(proto.CloneOf(w.rec), w.observe(), w.now)
	w.log = nil
	w.settle()
	var planned, done []string
	for _, step := range plan {
		if verb := strings.Fields(step.GetMessage())[0]; verb != "wait" {
			planned = append(planned, step.GetScope()+": "+verb)
		}
	}
	for _, line := range w.log {
		done = append(done, strings.Join(strings.Fields(line)[1:3], " "))
	}
	slices.Sort(planned)
	slices.Sort(done)
	w.require(slices.Equal(planned, done) && len(notes) == 0, "planned %q\ndone %q\n%v", planned, done, notes)
}

func TestRolloutRepairsErrantTablet(t *testing.T) {
	w := start(t, 0, file("shards: 1"))
	w.apply(file("shards: 1", "server_options: [wait_timeout = 1]"))
	w.until("a restart", func() bool {
		for alias := range w.shard("-").Tablets {
			if p := w.processes[alias]; len(p.GetSettings().GetServerOptions()) > 0 {
				p.isErrant = true
				return true
			}
		}
		return false
	})
	w.settle()
	w.require(w.count("let the orchestrator repair it") == 1, "the tablet has needed no repair")
}

func TestReshardWaitsForClaims(t *testing.T) {
	w := start(t, 0, file("shards: 1, replicas: 1"))
	k := w.truth.Keyspace("shop")
	moveTable := func(table string) {
		path := claim.Path{Keyspace: "shop", Database: "shop", Tables: []string{table}}
		k.Holders = append(k.Holders, &workflowv1.Holder{
			Id: new("shop." + table), Stage: new("switched"), Claims: []*claim.Claim{claim.MovesTables.On(path)},
		})
	}
	moveTable("a")
	moveTable("b")
	w.apply(file("shards: 2, replicas: 1"))
	w.untilNote("`pelorus workflow complete shop.a`")
	w.staysIdle("`pelorus workflow complete shop.b`")
	w.require(len(k.Shards) == 1, "the targets were created")

	k.Holders = nil
	w.untilEvent("reshard from")
	moveTable("late")
	w.untilNote("`pelorus workflow complete shop.late`")
	w.require(w.count("copy the rows") == 0, "the reshard was requested")
	k.Holders = nil
	w.settle()
}

// A switch keeps new migrations from starting, so it must not wait for a gap between them.
func TestMigrationsDoNotStarveTheCutover(t *testing.T) {
	for _, policy := range []string{"", "cutover_window: Mon 12:20-12:30"} {
		w := start(t, 0, file("shards: 1"))
		path := claim.Path{Keyspace: "shop", Database: "shop", Tables: []string{"t"}}
		w.truth.Keyspace("shop").Holders = []*workflowv1.Holder{
			{Id: new("shop.t"), Claims: claim.Migration(path, false)},
		}
		w.distort = func(c *reconcile.Cluster) {
			for id := range c.Workflows {
				c.Backlogs[id] = reconcile.RecopyBacklog
			}
		}
		w.apply(file("shards: 2", policy))
		w.untilEvent("verify the rows and switch the traffic")
		w.require(policy == "" || w.now.Format("15:04") == "12:20", "the cutover is at %v", w.now)
	}
}

func TestCutoverWaitsForPostponedMigration(t *testing.T) {
	w := start(t, 0, file("shards: 1, replicas: 1"))
	path := claim.Path{Keyspace: "shop", Database: "shop", Tables: []string{"t"}}
	migration := &workflowv1.Holder{
		Id: new("shop.t"), Claims: claim.Migration(path, false),
		Stage: new(onlineddl.Ready), IdleSince: timestamppb.New(w.now),
	}
	w.truth.Keyspace("shop").Holders = []*workflowv1.Holder{migration}
	w.apply(file("shards: 2, replicas: 1"))
	w.untilNote("the cutover waits, because workflow shop.t is altering")
	w.untilNote("finish it with `pelorus workflow switch-traffic shop.t`")
	w.require(w.count("copy the rows") > 0, "the copy has waited")
	w.require(w.count("the traffic to") == 0, "the cutover was requested")

	migration.Claims = []*claim.Claim{claim.MayRevert.On(path)}
	w.untilEvent("end the revert window of shop.t")
	w.settle()
}
