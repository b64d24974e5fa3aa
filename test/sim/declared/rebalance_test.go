package declared

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
)

func (w *world) primaries() (aliases []string) {
	for _, name := range w.serving() {
		aliases = append(aliases, w.shard(name).Record.GetPrimary())
	}
	return aliases
}

// load counts by host.
func (w *world) load() (tablets, primaries map[string]int) {
	tablets, primaries = map[string]int{}, map[string]int{}
	for _, s := range w.shards() {
		for alias := range s.Tablets {
			tablets[w.processes[alias].provider]++
		}
		primaries[w.processes[s.Record.GetPrimary()].provider]++
	}
	return tablets, primaries
}

// startInCells is start for hosts with room for 20 tablets each, in a number of cells.
func startInCells(w *world, cells int, document string) *world {
	for i, name := range sorted(w.truth.Reports) {
		w.truth.Reports[name].Cell = new(fmt.Sprint("zone", i%cells+1))
		w.truth.Reports[name].MaxTablets = new(uint32(20))
	}
	w.apply(document)
	w.converge()
	w.log = nil
	return w
}

func (w *world) join(cell string, room uint32) string {
	host := w.addHost(cell)
	host.MaxTablets = &room
	host.Roles = []specv1.Role{specv1.Role_ROLE_TABLET}
	return host.GetProvider()
}

// healthyReplicas counts the tablets that can be primaries or send ACKs, and their cells.
func healthyReplicas(s *reconcile.Shard) (tablets, cells int) {
	seen := map[string]bool{}
	for _, t := range s.Tablets {
		if t.Healthy && t.Record.GetType() == replica {
			tablets++
			seen[t.Record.GetCell()] = true
		}
	}
	return tablets, len(seen)
}

func TestNewHostGetsItsShare(t *testing.T) {
	forSeeds(t, 4, func(t *testing.T, seed uint64) {
		hosts := 3 + int(seed%3)
		w := newWorld(t, seed, hosts)
		shards, replicas := 2+w.rand.IntN(15), w.rand.IntN(3)
		startInCells(w, 1, file(fmt.Sprintf("shards: %d, replicas: %d", shards, replicas)))
		added := []string{w.join("zone1", 20)}
		if pick(w, false, true) {
			added = append(added, w.join("zone1", 20))
		}
		w.settle()
		tablets, primaries := w.load()
		hosts += len(added)
		received := 0
		for _, host := range added {
			w.require(tablets[host] >= slices.Max(slices.Collect(maps.Values(tablets)))-1, "tablets: %v", tablets)
			w.require(primaries[host] >= shards/hosts, "primaries: %v", primaries)
			received += tablets[host]
		}
		w.require(w.count("add replica") == received, "%d clones for %v", w.count("add replica"), tablets)
	})
}

func TestShareFollowsRoom(t *testing.T) {
	w := startInCells(newWorld(t, testenv.Seed(), 2), 1, withShards(10))
	small := w.join("zone1", 10)
	w.settle()
	tablets, _ := w.load()
	w.require(tablets[small] == 2, "tablets: %v", tablets)
}

// TestRebalanceIsSafe adds hosts while calls fail, statuses are missing and an operator reparents.
func TestRebalanceIsSafe(t *testing.T) {
	moves := 0
	forSeeds(t, 4, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed, 4+int(seed%2))
		spreads := pick(w, false, true)
		keyspace := fmt.Sprintf("shards: %d, rdonly: %d, %s", 3+w.rand.IntN(6), pick(w, 0, 1),
			pick(w, "replicas: 2", "replicas: 1, durability: semi_sync", "durability: cross_cell"))
		startInCells(w, pick(w, 1, 2, 3), file(keyspace, fmt.Sprint("spread_primaries: ", spreads)))
		before := w.observe().Keyspace("shop").Shards
		ruled := map[string]bool{}
		isFinal := map[string]bool{} // the shard has had its one reparent
		w.flaky = true
		for range 2 {
			w.join(pick(w, "zone1", "zone1", "zone2", "zone4"), pick[uint32](w, 4, 20, 40))
		}
		for i := 0; i == 0 || !w.rec.GetStatus().GetConverged(); i++ {
			w.require(i < 3000, "the rebalance does not end")
			former := w.primaries()
			w.step()
			changing := 0
			for j, name := range w.serving() {
				s := w.shard(name)
				tablets, cells := healthyReplicas(s)
				hadTablets, hadCells := healthyReplicas(before[name])
				w.require(tablets >= hadTablets && cells >= hadCells && w.semiSync(s), "%s has become less safe", name)
				if primary := s.Record.GetPrimary(); primary != former[j] {
					isSameCell := w.processes[primary].GetCell() == w.processes[former[j]].GetCell()
					w.require(isSameCell || spreads, "the primary of %s has left its cell", name)
					w.require(!isFinal[name] && !ruled[primary], "%s was promoted", primary)
					isFinal[name] = true
				}
				inUse := slices.DeleteFunc(sorted(s.Tablets), func(alias string) bool {
					return s.Tablets[alias].Record.GetType() == topov1.TabletType_TABLET_TYPE_DRAINED
				})
				if extra := len(inUse) - len(before[name].Tablets); extra > 0 || w.truth.Calls["shop/"+name].Running {
					changing += max(1, extra)
				}
			}
			w.require(changing <= 1, "%d things move at once", changing)

			name := pick(w, w.serving()...)
			alias := pick(w, sorted(w.shard(name).Tablets)...)
			tablet := w.shard(name).Tablets[alias]
			isUndecided := !w.truth.Calls["shop/"+name].Running && !w.isLeaving(alias)
			switch event := w.rand.IntN(30); {
			case event == 0:
				w.crashControl()
			case event == 1:
				w.distort = hideStatus
				w.soon(5, func() { w.distort = nil })
			case event < 5 && isUndecided:
				w.logf("RULE %s", alias)
				tablet.Record.Promotion = topov1.Promotion_PROMOTION_PREFER_NOT.Enum()
				ruled[alias] = true
			case event == 5 && isUndecided && tablet.Record.GetType() == replica:
				w.promote(name, alias)
				isFinal[name] = true
			}
		}
		w.settle()
		w.staysIdle("")
		moves += w.count("its share")
	})
	if moves == 0 {
		t.Error("no seed has moved anything")
	}
}

// isLeaving reports whether the reconciler has finally decided to remove a tablet.
func (w *world) isLeaving(alias string) bool {
	for _, m := range w.rec.GetMembers() {
		if m.GetInstance().GetName() == alias {
			canStay := alias == w.rec.GetRebalance().GetMoving() && m.GetPhase() == reconcilev1.Phase_PHASE_SERVING
			return m.GetReplaced() && !canStay
		}
	}
	return false
}

// promote reparents as an operator or a failover does.
func (w *world) promote(shard, alias string) {
	w.logf("PROMOTE %s", alias)
	req := &controlv1.ReparentPlannedRequest{Keyspace: new("shop"), Name: &shard, NewPrimary: &alias}
	w.truth.AssumeCalled(req, w.now)
}

func TestMoveIsGivenUp(t *testing.T) {
	for name, interfere := range map[string]func(w *world, moving string){
		"the tablet is promoted": func(w *world, moving string) { w.promote(w.processes[moving].GetShard(), moving) },
		"the tablet gets a rule": func(w *world, moving string) {
			w.truth.ShardOf(moving).Tablets[moving].Record.Promotion = topov1.Promotion_PROMOTION_PREFER.Enum()
		},
		"the host is drained": func(w *world, _ string) { w.setMode("db4", specv1.ProviderMode_PROVIDER_MODE_DRAINED) },
		"the host is removed": func(w *world, _ string) {
			w.lost["db4"] = true
			w.setMode("db4", specv1.ProviderMode_PROVIDER_MODE_REMOVED)
		},
		"the host is lost": func(w *world, _ string) { w.lost["db4"] = true },
	} {
		t.Run(name, func(t *testing.T) {
			for ticks := range 3 {
				w := startInCells(newWorld(t, testenv.Seed(), 3), 1, file("shards: 4"))
				w.join("zone1", 20)
				w.untilEvent("its share")
				w.run(time.Duration(ticks) * tick)
				moving := w.rec.GetRebalance().GetMoving()
				interfere(w, moving)
				w.converge()
				s := w.truth.ShardOf(moving)
				w.require(s != nil && len(s.Tablets) == 3, "%s has not stayed, or its successor has", moving)
			}
		})
	}
}

func TestRebalanceWaitsAndHappensOnce(t *testing.T) {
	w := startInCells(newWorld(t, testenv.Seed(), 1), 1, withShards(2))
	w.join("zone1", 20)
	w.distort = hideStatus
	w.staysIdle("the move to the new host db2 waits")
	w.distort = func(c *reconcile.Cluster) {
		for _, s := range c.Keyspace("shop").Shards {
			s.Maintenance = "m1"
		}
	}
	w.staysIdle("maintenance window m1")
	w.distort = nil
	w.settle()
	w.require(w.count("reparent from") == 1 && w.rec.Rebalance == nil, "want one move")
}

// startStuckMove begins a move whose successor never gets healthy, and distorts its shard further.
func startStuckMove(t *testing.T, distort func(primary, successor *reconcile.Tablet)) (_ *world, successor string) {
	w := startInCells(newWorld(t, testenv.Seed(), 3), 1, file("shards: 4"))
	w.join("zone1", 20)
	w.untilEvent("its share")
	successor = w.rec.GetRebalance().GetSuccessor()
	w.distort = func(c *reconcile.Cluster) {
		for _, s := range c.Keyspace("shop").Shards {
			if tablet := s.Tablets[successor]; tablet != nil {
				tablet.Healthy = false
				distort(s.Tablets[s.Record.GetPrimary()], tablet)
			}
		}
	}
	return w, successor
}

func TestFailingSuccessorIsGivenUp(t *testing.T) {
	w, _ := startStuckMove(t, func(_, successor *reconcile.Tablet) { successor.Failing = true })
	w.untilEvent("move nothing more to db4")
	w.converge()
	tablets, _ := w.load()
	w.require(tablets["db4"] == 0, "tablets: %v", tablets)
}

func TestSuccessorStaysWithoutPrimary(t *testing.T) {
	w, successor := startStuckMove(t, func(primary, _ *reconcile.Tablet) { primary.Responding = false })
	w.run(2 * time.Minute)
	w.setMode("db4", specv1.ProviderMode_PROVIDER_MODE_DRAINED)
	w.run(time.Minute)
	w.require(w.truth.ShardOf(successor) != nil && !w.isLeaving(successor), "%s may be the last copy", successor)
}
