package fault

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/lan"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"
)

// TestPowerLoss cuts the power of hosts during cross-shard transfers. Each host loses what it has
// not flushed (see lan.Disk), and returns with a new boot ID. The cluster must then recover without
// an operator, with every acknowledged transfer and with equal replicas.
func TestPowerLoss(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runBankScenarios(t, site.Options{PowerLoss: true, KeepBlockers: true}, []bankScenario{
		{"primary", bankFixture.cutPrimary},
		{"replica then primary", bankFixture.cutReplicaThenPrimary},
		{"all hosts", bankFixture.cutAllHosts},
		{"after a clone", bankFixture.cutAfterClone},
		{"without flushes", bankFixture.cutWithoutFlushes}, // this ruins the cluster
	})
}

// transferInterval paces each client, so that the servers of a small machine keep up.
const transferInterval = 20 * time.Millisecond

// bankFixture is a cluster of two shards on which transfers are running.
type bankFixture struct {
	*siteFixture
	transfers *bank.Load
}

type bankScenario struct {
	name string
	run  func(bankFixture)
}

// runBankScenarios runs the scenarios on one cluster per flavor, until one of them fails.
func runBankScenarios(t *testing.T, o site.Options, scenarios []bankScenario) {
	lan.SkipIfUnsupported(t)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o.Flavor, o.Shards = flavor, bank.Shards()
			s := newSiteFixture(t, o)
			if err := bank.Create(t.Context(), s.db); err != nil {
				t.Fatal(err)
			}
			transfers := bank.StartPacedLoad(t, transferInterval, s.DB(0, site.Keyspace))
			for _, scenario := range scenarios {
				if !t.Run(scenario.name, func(t *testing.T) {
					b := bankFixture{s.forSubtest(t), transfers}
					b.waitTransfers()
					scenario.run(b)
				}) {
					return
				}
			}
		})
	}
}

// waitTransfers waits until more transfers have committed.
func (b bankFixture) waitTransfers() {
	b.t.Helper()
	goal := b.transfers.Commits() + 2*progressRows
	b.WaitFor("transfers to commit", func() error {
		if n := b.transfers.Commits(); n < goal {
			return fmt.Errorf("%d commits, want %d", n, goal)
		}
		return nil
	})
}

func (b bankFixture) exec(alias string, statements ...string) {
	b.t.Helper()
	db := b.Server(alias)
	for _, statement := range statements {
		if _, err := db.Exec(statement); err != nil {
			b.t.Fatalf("%s on %s: %v", statement, alias, err)
		}
	}
}

// waitCount waits until a query on a server returns the given number.
func (b bankFixture) waitCount(alias, query string, want int) {
	b.t.Helper()
	db := b.Server(alias)
	b.WaitFor(query+" on "+alias, func() error {
		var got int
		if err := db.QueryRow(query).Scan(&got); err != nil || got == want {
			return err
		}
		return fmt.Errorf("it returns %d, want %d", got, want)
	})
}

// replicas returns the tablets of the first shard other than its primary.
func (b bankFixture) replicas() []string {
	primary := b.Primary(b.shard())
	return slices.DeleteFunc(slices.Clone(b.Tablets(b.shard())), func(alias string) bool { return alias == primary })
}

// violations compares the data of the primaries with what the clients were told.
func (b bankFixture) violations(primaries []string) (found []string) {
	b.t.Helper()
	var pools []*sql.DB
	for _, alias := range primaries {
		pools = append(pools, b.Server(alias))
	}
	b.WaitFor("the bank's tables to be read", func() (err error) {
		found, err = b.transfers.Violations(b.t.Context(), site.Keyspace, pools...)
		return err
	})
	return found
}

func (b bankFixture) primaries() (aliases []string) {
	for _, shard := range b.Shards() {
		aliases = append(aliases, b.Primary(shard))
	}
	return aliases
}

// audit waits until all tablets are healthy and transfers commit. It then checks the transfers, and
// that the servers of each shard have the same rows.
func (b bankFixture) audit() {
	b.t.Helper()
	b.waitHealthy()
	b.waitTransfers()
	defer b.transfers.Pause()()
	primaries := b.primaries()
	for _, alias := range primaries {
		b.waitCount(alias, "SELECT COUNT(*) FROM _pelorus.redo", 0)
	}
	if found := b.violations(primaries); len(found) > 0 {
		b.t.Errorf("%d violations:\n%s", len(found), strings.Join(found[:min(len(found), 10)], "\n"))
	}
	b.waitHealthy() // the replicas have now applied every transfer
	for i, shard := range b.Shards() {
		want := b.checksums(primaries[i])
		for _, alias := range b.Tablets(shard) {
			if got := b.checksums(alias); got != want {
				b.t.Errorf("%s has the checksums %v, but its primary has %v", alias, got, want)
			}
		}
	}
	b.t.Logf("%d transfers are acknowledged; the primaries are %v", b.transfers.Commits(), primaries)
}

func (b bankFixture) checksums(alias string) (sums [2]uint64) {
	b.t.Helper()
	db := b.Server(alias)
	for i, table := range []string{"account", "log"} {
		if err := db.QueryRow("CHECKSUM TABLE "+site.Keyspace+"."+table).Scan(new(string), &sums[i]); err != nil {
			b.t.Fatalf("checksum of %s on %s: %v", table, alias, err)
		}
	}
	return sums
}

// logged returns how often the log of a host's role contains a text.
func (b bankFixture) logged(host, text string) int {
	b.t.Helper()
	log, err := os.ReadFile(b.LogFile(host))
	if err != nil {
		b.t.Fatal(err)
	}
	return bytes.Count(log, []byte(text))
}

// cutPrimary expects a failover while the host is off, and a rejoin when it returns.
func (b bankFixture) cutPrimary() {
	old := b.Primary(b.shard())
	b.CutPower(old)
	b.waitReplaced(old)
	b.waitTransfers()
	b.RestorePower(old)
	b.audit()
}

// cutReplicaThenPrimary destroys the only replicated copy of some acknowledged commits. A failover
// would lose them, so the shard must wait for its primary although both replicas run.
func (b bankFixture) cutReplicaThenPrimary() {
	primary, replicas := b.Primary(b.shard()), b.replicas()
	acknowledging, behind := replicas[0], replicas[1]
	b.Lan.Between([]*lan.Host{b.Host(primary)}, []*lan.Host{b.Host(behind)}, lan.Link{Down: true})
	// The lock stops the applier, so the commits stay in the relay log, which is not flushed.
	lock, err := b.Server(acknowledging).Conn(b.t.Context())
	if err == nil {
		defer lock.Close()
		_, err = lock.ExecContext(b.t.Context(), "LOCK TABLES "+site.Keyspace+".account READ")
	}
	if err != nil {
		b.t.Fatal(err)
	}
	b.waitTransfers()

	const noticed = "the host restarted before the server had flushed its relay log"
	before := b.logged(acknowledging, noticed)
	b.CutPower(acknowledging)
	b.CutPower(primary)
	b.RestorePower(acknowledging)
	b.WaitFor("the agent to notice the restart of its host", func() error {
		if b.logged(acknowledging, noticed) == before {
			return errors.New("it trusts the relay log")
		}
		return nil
	})
	b.waitCount(acknowledging, "SELECT 1", 1)
	_ = retry.Sleep(b.t.Context(), b.Lease()) // the orchestrator gets its chance to fail over
	// This may also be refused because the orchestrator's attempt is running.
	_, refusal := b.Try("reparent", "emergency", site.Keyspace+"/"+b.shard())
	if now := b.Primary(b.shard()); refusal == nil || now != primary {
		b.t.Errorf("%s was promoted without the commits that %s had acknowledged", now, acknowledging)
	}
	b.t.Log(refusal)
	b.RestorePower(primary)
	b.audit()
}

// cutAllHosts includes etcd, the control node and the gateway.
func (b bankFixture) cutAllHosts() {
	b.CutPower(b.HostNames()...)
	b.RestorePower(b.HostNames()...)
	b.audit()
}

// cutAfterClone checks that a finished clone is on the disk.
func (b bankFixture) cutAfterClone() {
	replica := b.replicas()[0]
	b.Pelorus("tablet", "clone", replica, "--wait")
	b.CutPower(replica)
	clones := b.logged(replica, "clone_installed")
	b.RestorePower(replica)
	b.audit()
	if now := b.logged(replica, "clone_installed"); clones == 0 || now != clones {
		b.t.Errorf("%d clones were installed before the power failed and %d afterward", clones, now-clones)
	}
}

// cutWithoutFlushes shows that the other scenarios can fail: servers that do not flush their
// commits lose some, and the audit reports that.
func (b bankFixture) cutWithoutFlushes() {
	primaries := b.primaries()
	for _, shard := range b.Shards() {
		for _, alias := range b.Tablets(shard) {
			b.SetGlobals(alias, "GLOBAL sync_binlog = 0, GLOBAL innodb_flush_log_at_trx_commit = 0, "+
				"GLOBAL innodb_flush_log_at_timeout = 2700")
		}
	}
	b.waitTransfers()
	b.CutPower(b.HostNames()...)
	b.transfers.Stop()
	b.RestorePower(append([]string{site.Topo}, primaries...)...)
	found := b.violations(primaries)
	lost := slices.DeleteFunc(slices.Clone(found), func(violation string) bool {
		return !strings.Contains(violation, "was acknowledged but is missing")
	})
	if len(lost) == 0 {
		b.t.Errorf("the audit found no lost transfer, only %q", found)
	}
	b.t.Logf("%d acknowledged transfers are lost", len(lost))
}
