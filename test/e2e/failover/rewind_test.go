package failover

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRewind fails a primary that has unacknowledged commits, under load. It must rejoin without a
// clone and match the new primary.
func TestRewind(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) {
		fx.startWorkload()
		fx.step("server killed", func(fx *fixture) { fx.checkRewind(fx.crashServer) })
		fx.step("server and agent killed", func(fx *fixture) {
			fx.checkRewind(func(old string) {
				fx.Kill("tablet-" + old)
				fx.crashServer(old)
				fx.Up()
			})
		})
		if fx.Flavor == servers.MySQL { // fencing a running MariaDB server commits its waiting transactions
			fx.step("host paused", func(fx *fixture) { fx.checkRewind(fx.pauseUntilReplaced) })
		}
		fx.checkHistory()
		fx.Pelorus("verify", keyspace, "--wait")
	})
}

// TestRewindFallsBackToClone crashes a primary that has committed a transaction without an ACK.
func TestRewindFallsBackToClone(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) {
		fx.waitHealthy()
		old, before := fx.primary(), fx.recoveryIDs()
		fx.exec(old, "CREATE TABLE commerce.errant (id INT PRIMARY KEY)")
		fx.setReceivers(false)
		if err := syscall.Kill(fx.Running()["tablet-"+old], syscall.SIGSTOP); err != nil { // it would restore semi-sync
			fx.t.Fatal(err)
		}
		disable := "SET GLOBAL rpl_semi_sync_source_enabled = OFF"
		if fx.Flavor == servers.MariaDB {
			disable = "SET GLOBAL rpl_semi_sync_master_enabled = OFF"
		}
		fx.exec(old, disable, "INSERT INTO commerce.errant VALUES (1)", "FLUSH LOCAL ENGINE LOGS")
		fx.Kill("tablet-" + old)
		fx.crashServer(old)
		fx.waitNewPrimary(old)
		fx.Up()
		fx.checkErrantRowRemoved(old, fx.waitRejoinStarted(before))
		if list := fx.Pelorus("tablet", "errant", old, "--json"); fx.Flavor == servers.MySQL &&
			!strings.Contains(list, "trimmed from the binlog") {
			fx.t.Errorf("no rewind was attempted: %s", list)
		}
		fx.Pelorus("verify", keyspace, "--wait")
	})
}

// TestRejoinTime logs how long a crashed primary takes to rejoin. PELORUS_REJOIN_MB lists the data
// sizes in ascending order. Each server loads its own rows, without the binlog.
func TestRejoinTime(t *testing.T) {
	testenv.Require(t, testenv.Long)
	forEachFlavor(t, options{}, func(fx *fixture) {
		fx.startWorkload()
		fx.exec(fx.primary(), "CREATE TABLE commerce.filler (id INT PRIMARY KEY, v LONGBLOB)")
		loaded := 0
		for text := range strings.SplitSeq(cmp.Or(os.Getenv("PELORUS_REJOIN_MB"), "100,2000"), ",") {
			size, err := strconv.Atoi(text)
			if err != nil {
				fx.t.Fatalf("PELORUS_REJOIN_MB: %v", err)
			}
			for _, alias := range []string{primary, donor, diverged} {
				fx.loadFiller(alias, loaded, size)
			}
			loaded = size
			took := fx.checkRewind(fx.crashServer)
			fx.t.Logf("%d MB: replicating %s after the crash", size, took)
		}
		fx.checkHistory()
	})
}

// loadFiller inserts the rows [from, to), of 1 MB each, on one server.
func (fx *fixture) loadFiller(alias string, from, to int) {
	db, setup := fx.server(alias), []string{"SET sql_log_bin = 0"}
	if fx.Flavor == servers.MySQL && alias != fx.primary() {
		setup = append(setup, "SET GLOBAL super_read_only = OFF")
		defer fx.exec(alias, "SET GLOBAL super_read_only = ON")
	}
	for id := from; id < to; id++ {
		insert := fmt.Sprintf("REPLACE INTO commerce.filler VALUES (%d, REPEAT('x', 1000000))", id)
		fx.WaitFor("a write on "+alias, func() error { // the agent may restore super_read_only first
			return db.Exec(fx.t.Context(), append(setup, insert)...)
		})
	}
}

// setReceivers stops or starts the replicas' receivers. While they are stopped, commits reach only
// the primary, and the replicas do not notice its failure.
func (fx *fixture) setReceivers(running bool) {
	fx.t.Helper()
	ctx := fx.t.Context()
	record, _, err := fx.topo.Shard(ctx, keyspace, shard)
	if err != nil {
		fx.t.Fatal(err)
	}
	for _, p := range fx.Processes() {
		if alias, ok := strings.CutPrefix(p.Name, "tablet-"); !ok || alias == record.GetPrimary() {
			continue
		}
		agent := tabletv1connect.NewTabletServiceClient(fx.HTTP(certs.Tablet),
			fmt.Sprintf("http://127.0.0.1:%d", p.Port))
		if running { // a failover may overtake this request
			_, _ = agent.StartReceiver(ctx, connect.NewRequest(&tabletv1.StartReceiverRequest{Term: record.Term}))
			continue
		}
		_, err := agent.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: record.Term}))
		if err != nil {
			fx.t.Fatal(err)
		}
	}
}

func (fx *fixture) crashServer(old string) {
	fx.Kill("mysqld-" + old)
	fx.setReceivers(true)
}

func (fx *fixture) waitNewPrimary(old string) {
	fx.t.Helper()
	fx.WaitFor("a new primary", func() error {
		if fx.primary() == old {
			return fmt.Errorf("%s is still primary", old)
		}
		return nil
	})
}

func (fx *fixture) pauseUntilReplaced(old string) {
	running := fx.Running()
	signal := func(sig syscall.Signal) {
		for _, name := range []string{"mysqld-" + old, "tablet-" + old} {
			if err := syscall.Kill(running[name], sig); err != nil {
				fx.t.Errorf("%v for %s: %v", sig, name, err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	fx.waitNewPrimary(old)
}

// checkRewind blocks the primary's commits and injects a fault. The tablet must save those commits
// and replicate without a clone. The result is the time from the fault until then.
func (fx *fixture) checkRewind(fault func(old string)) time.Duration {
	fx.t.Helper()
	fx.waitHealthy()
	old := fx.primary()
	files := fx.status(old).GetErrant().GetFiles()
	fx.setReceivers(false)
	fx.WaitFor("blocked commits", func() error {
		n, err := fx.queryValue(old, "SELECT COUNT(*) > 2 FROM information_schema.processlist WHERE "+
			"state LIKE '%semi-sync ACK%' OR state IN ('waiting for handler commit', 'Commit')")
		if err == nil && n != "1" {
			return fmt.Errorf("too few commits wait on %s", old)
		}
		return err
	})
	begin := time.Now()
	fault(old)
	fx.waitNewPrimary(old)
	fx.WaitFor(old+" to replicate and list the saved transactions", func() error {
		st := fx.status(old)
		if st.GetClone() != nil {
			fx.t.Fatalf("%s was cloned: %v", old, st.GetClone())
		}
		if r := st.GetReplication(); r.GetReceiver() != "Yes" || r.GetApplier() != "Yes" ||
			st.GetErrant().GetFiles() != files+1 {
			return fmt.Errorf("status: %v", st)
		}
		return nil
	})
	took := time.Since(begin).Round(time.Millisecond)
	fx.t.Logf("%s replicates %s after the fault", old, took)
	fx.waitWrites(20)
	fx.waitHealthy()
	if list := fx.workflows("rejoin"); len(list) > 0 {
		fx.t.Errorf("the orchestrator started %s", formatWorkflows(list))
	}
	return took
}
