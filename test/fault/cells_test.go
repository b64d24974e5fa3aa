package fault

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// cellRoundTrip is the round-trip time between any two cells.
const cellRoundTrip = 40 * time.Millisecond

// The tablets of TestCellOutage, one in each cell.
const tablet1, tablet2, tablet3 = "zone1-101", "zone2-102", "zone3-103"

// TestCellOutage cuts whole cells off from a cluster of three distant ones. Each cell has a tablet,
// an etcd member and a control node. The gateways and the test's commands run in zone1, which is
// never cut off. The stages depend on each other.
func TestCellOutage(t *testing.T) {
	testenv.Require(t, testenv.Full)
	lan.SkipIfUnsupported(t)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := cellFixture{newSiteFixture(t, site.Options{
				Flavor: flavor, Cells: []string{"zone1", "zone2", "zone3"}, PrimaryCells: []string{"zone2", "zone3"},
				Durability: "cross_cell", TopoMembers: 3, Controls: 3, Gateways: 2, ProductionTimeouts: long(),
			})}
			s.wantPrimary(tablet2)
			s.connectCells()
			s.startWorkload()
			s.waitWrites()

			began := time.Now()
			s.cutOff(tablet3)
			s.waitFindings(analysis.TabletAgentGone)
			// A lease that was being renewed through the lost etcd member must not expire.
			s.sustainWrites(2 * s.Lease())
			s.endStage("a cell without the primary is cut off", began, 0)
			s.wantPrimary(tablet2)
			s.heal()

			// Only the replica outside the primary cells receives the last acknowledged writes.
			s.Lan.Set(s.Host(tablet2), s.Host(tablet3), lan.Link{Down: true})
			s.waitWrites()
			s.failOver("the primary's cell is cut off, and another primary cell catches up", tablet2)
			s.wantPrimary(tablet3)
			s.heal()

			s.Pelorus("keyspace", "set", site.Keyspace, "--primary-cells", "zone3")
			s.failOver("the only primary cell is cut off", tablet3)
			s.WaitFor("the doctor to report the misplaced primary", func() error {
				out, err := s.Try("doctor")
				if !strings.Contains(out, "outside the keyspace's primary cells") {
					return fmt.Errorf("it says: %s (%v)", out, err)
				}
				return nil
			})
			outside := s.Primary(s.shard())
			s.heal()
			began = time.Now()
			s.waitReplaced(outside)
			s.endStage("the primary returns", began, 0)
			s.wantPrimary(tablet3)
			s.waitHealthy()
		})
	}
}

// cellFixture is a siteFixture with one tablet in each cell.
type cellFixture struct{ *siteFixture }

// cellOf returns all hosts in a tablet's cell.
func (s cellFixture) cellOf(alias string) []*lan.Host {
	i := slices.Index(s.Tablets(s.shard()), alias)
	hosts := []*lan.Host{s.Host(alias), s.Host(site.TopoMember(i)), s.Host(fmt.Sprintf("control-%d", i+1))}
	if alias == tablet1 {
		hosts = append(hosts, s.Host(site.Gateway(0)), s.Host(site.Gateway(1)))
	}
	return hosts
}

// connectCells makes every link between two cells a working one with a delay.
func (s cellFixture) connectCells() {
	for _, alias := range s.Tablets(s.shard()) {
		cell := s.cellOf(alias)
		s.Lan.Between(cell, s.Lan.Others(cell...), lan.Link{Delay: cellRoundTrip / 2})
	}
}

// cutOff drops all packets between a tablet's cell and the others.
func (s cellFixture) cutOff(alias string) {
	cell := s.cellOf(alias)
	s.Lan.Between(cell, s.Lan.Others(cell...), lan.Link{Down: true})
}

// failOver cuts off the cell of the primary, in which a client keeps writing to that server.
func (s cellFixture) failOver(stage, primary string) {
	s.t.Helper()
	direct := s.startDirectWriter(primary)
	before, began := s.recoveries(), time.Now()
	s.cutOff(primary)
	s.waitReplaced(primary)
	s.endStage(stage, began, 1)
	direct.check()
	s.t.Log(s.describeRecoveries(began, before, s.recoveries()))
}

// heal reconnects the cells and waits until every tablet replicates.
func (s cellFixture) heal() {
	s.t.Helper()
	began := time.Now()
	s.connectCells()
	s.waitHealthy()
	// The next stage needs all members of etcd, and a control node answers only if it reaches one.
	for i := range s.Tablets(s.shard()) {
		s.WaitFor("every control node to answer", func() error { _, err := s.TryAt(i, "keyspace", "list"); return err })
	}
	s.endStage("the cell is back", began, 0)
}

// sustainWrites requires writes to keep succeeding for a period.
func (s cellFixture) sustainWrites(period time.Duration) {
	s.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); {
		s.waitWrites()
	}
}

// endStage waits for writes, logs the longest outage since began, and checks the workload's ledger.
// maxUnknown limits each connection's writes with an unknown outcome.
func (s cellFixture) endStage(stage string, began time.Time, maxUnknown int) {
	s.t.Helper()
	s.waitWrites()
	stats := s.load.StatsSince(began)
	lost := s.checkRound(fault{maxUnknown: maxUnknown}, stats)
	s.t.Logf("%s: no write for %.2f s, %d rows acknowledged in %.0f s, %d lost, load average %.1f",
		stage, stats.Gap.Seconds(), stats.Acknowledged, time.Since(began).Seconds(), lost, loadAverage(s.t))
}

func (s cellFixture) wantPrimary(alias string) {
	s.t.Helper()
	if primary := s.Primary(s.shard()); primary != alias {
		s.t.Fatalf("the primary is %s, want %s\n%s", primary, alias,
			s.describeRecoveries(time.Now(), nil, s.recoveries()))
	}
}
