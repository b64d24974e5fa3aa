package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestServerCannotStart keeps servers from starting in several ways. Each must come back, and lose
// its data only if the data is the cause.
func TestServerCannotStart(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		fx.waitHealthy()
		fx.step("crash during DDL without a failover", (*fixture).crashDuringDDLInPlace)
		fx.step("crash during DDL", (*fixture).crashDuringDDL)
		fx.startWorkload()
		fx.step("port in use", (*fixture).takePort)
		fx.step("primary with a damaged tablespace and binlog index", func(fx *fixture) {
			old := fx.primary()
			fx.checkRebuilt(old, func() { fx.corrupt(old, "ibdata1", "binlog.index") })
			if kept := fx.dataFiles(old, "../data.kept-*"); len(kept) > 0 {
				fx.t.Errorf("the old data remains although its binlogs were readable: %v", kept)
			}
		})
		fx.step("replica with damaged redo log and binlogs", func(fx *fixture) {
			alias := fx.replica()
			fx.checkRebuilt(alias, func() { fx.corrupt(alias, "ib_logfile0", "#innodb_redo/#ib_redo*", "binlog.0*") })
			if kept := fx.dataFiles(alias, "../data.kept-*"); len(kept) != 1 {
				fx.t.Errorf("data with unreadable binlogs was not set aside: %v", kept)
			}
		})
		fx.checkHistory()
		fx.Pelorus("verify", keyspace, "--wait")
	})
}

// TestServerKeepsCrashing covers damage that does not prevent the startup itself.
func TestServerKeepsCrashing(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		fx.waitHealthy()
		fx.startWorkload()
		fx.step("abort after each start", func(fx *fixture) {
			alias := fx.replica()
			fx.WaitFor("a clone", func() error {
				status := fx.status(alias)
				if status.GetClone() != nil {
					return nil
				}
				if server := status.GetServer(); server.GetResponding() && server.GetPid() != 0 {
					_ = syscall.Kill(int(server.GetPid()), syscall.SIGABRT) // it may be exiting already
				}
				return fmt.Errorf("status: %v", status.GetServer())
			})
			fx.waitHealthy()
		})
		// Whether a server starts with such a relay log depends on its flavor and version.
		for _, files := range []string{"relay.0*", "relay.index"} {
			fx.step("damaged "+files, func(fx *fixture) {
				alias := fx.replica()
				fx.whileDown(alias, func() { fx.corrupt(alias, files) })
				fx.waitReplicating(alias)
			})
		}
		fx.checkHistory()
		fx.Pelorus("verify", keyspace, "--wait")
	})
}

// dataFiles returns the paths that match a pattern relative to a tablet's data directory.
func (fx *fixture) dataFiles(alias, pattern string) []string {
	fx.t.Helper()
	paths, err := filepath.Glob(filepath.Join(fx.Dir, "tablets", alias, "server", "data", pattern))
	if err != nil {
		fx.t.Fatal(err)
	}
	return paths
}

// corrupt overwrites the first megabyte of the data files that match the patterns.
func (fx *fixture) corrupt(alias string, patterns ...string) {
	fx.t.Helper()
	var paths []string
	for _, pattern := range patterns {
		paths = append(paths, fx.dataFiles(alias, pattern)...)
	}
	if len(paths) == 0 {
		fx.t.Fatalf("%s has no file that matches %v", alias, patterns)
	}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			fx.t.Fatal(err)
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			fx.t.Fatal(err)
		}
		_, err = f.Write(bytes.Repeat([]byte("x"), int(min(info.Size(), 1<<20))))
		if err := errors.Join(err, f.Close()); err != nil {
			fx.t.Fatal(err)
		}
	}
}

// whileDown kills a tablet's agent and server, calls change, and starts the agent again.
func (fx *fixture) whileDown(alias string, change func()) {
	fx.t.Helper()
	fx.Kill("tablet-" + alias)
	fx.Kill("mysqld-" + alias)
	change()
	// The command starts the agent, and then gives up waiting for a server that cannot start.
	_, _ = fx.Try("local", "restart", "tablet-"+alias, "--dir", fx.Dir, "--timeout", "2s")
}

func (fx *fixture) waitReplicating(alias string) *tabletv1.FullStatus {
	fx.t.Helper()
	var status *tabletv1.FullStatus
	fx.WaitFor(alias+" to replicate", func() error {
		status = fx.status(alias)
		if r := status.GetReplication(); r.GetReceiver() != "Yes" || r.GetApplier() != "Yes" {
			return fmt.Errorf("status: %v", status)
		}
		return nil
	})
	fx.waitHealthy()
	return status
}

// waitProblem waits until the agent's description of a failing server contains text. `status` must
// show it without the error log, which only `tablet status` has.
func (fx *fixture) waitProblem(alias, text string) {
	fx.t.Helper()
	fx.WaitFor(fmt.Sprintf("%q in the status", text), func() error {
		server := fx.status(alias).GetServer()
		out, _ := fx.Try("status") // it fails for an unhealthy cluster
		if !strings.Contains(server.GetLastError(), text) || !strings.Contains(out, text) {
			return fmt.Errorf("%v\n%s", server, out)
		}
		if strings.Contains(server.GetLastError(), "\n") || !strings.Contains(server.GetErrorLogTail(), "\n") {
			fx.t.Errorf("want one line and a separate error log: %v", server)
		}
		fx.t.Logf("pelorus status:\n%s", out)
		return nil
	})
}

// checkRebuilt damages a server. It must be cloned, but not while the orchestrator only observes.
func (fx *fixture) checkRebuilt(alias string, damage func()) {
	fx.t.Helper()
	fx.waitHealthy()
	wasPrimary := fx.primary() == alias
	before := fx.status(alias).GetClone().GetId()
	fx.whileDown(alias, func() {
		damage()
		if wasPrimary {
			fx.waitNewPrimary(alias)
		}
		fx.Pelorus("orchestrator", "mode", "observe")
	})
	fx.waitProblem(alias, "its data is damaged")
	fx.WaitFor("the rebuild to be declined", func() error {
		out, _ := fx.Try("orchestrator", "analyse", keyspace+"/"+shard)
		if !strings.Contains(out, "replica_data_damaged") || !strings.Contains(out, "observe mode") {
			return errors.New(out)
		}
		return nil
	})
	fx.Pelorus("orchestrator", "mode", "act")
	if id := fx.waitReplicating(alias).GetClone().GetId(); id == before {
		fx.t.Errorf("%s replicates without a new clone", alias)
	}
	if left := fx.dataFiles(alias, "../empty-*"); len(left) > 0 {
		fx.t.Errorf("temporary servers remain: %v", left)
	}
}

// takePort keeps a replica from listening. It must return with its own data.
func (fx *fixture) takePort() {
	alias := fx.replica()
	before := fx.status(alias).GetClone().GetId()
	port, err := fx.queryValue(alias, "SELECT @@port")
	if err != nil {
		fx.t.Fatal(err)
	}
	var listener net.Listener
	fx.whileDown(alias, func() {
		fx.WaitFor("the port", func() (err error) {
			listener, err = net.Listen("tcp", "127.0.0.1:"+port)
			return err
		})
	})
	defer listener.Close()
	fx.waitProblem(alias, "free its port")
	listener.Close()
	if id := fx.waitReplicating(alias).GetClone().GetId(); id != before {
		fx.t.Errorf("%s was cloned by %s", alias, id)
	}
}

// blockDDL leaves a transaction that waits for an ACK at the end of the primary's binlog. On
// MariaDB the creation of a table follows it, which a truncation cannot undo. MySQL has the DDL
// queued.
func (fx *fixture) blockDDL(primary, table string) {
	fx.t.Helper()
	waitCount := func(what, condition string) {
		fx.WaitFor(what, func() error {
			n, err := fx.queryValue(primary, "SELECT COUNT(*) FROM information_schema.processlist WHERE "+condition)
			if err == nil && n == "0" {
				return errors.New("no such session")
			}
			return err
		})
	}
	fx.setReceivers(false)
	waitCount("a blocked heartbeat", "state LIKE 'Waiting for semi-sync ACK%'")
	db := fx.server(primary)
	go func() { _ = db.Exec(context.Background(), "CREATE TABLE commerce."+table+" (id INT PRIMARY KEY)") }()
	waitCount("the DDL", "info LIKE 'CREATE TABLE%'")
	if fx.Flavor != servers.MariaDB {
		return
	}
	fx.WaitFor("the DDL in the binlog", func() error {
		binlogs := fx.dataFiles(primary, "binlog.0*")
		b, err := os.ReadFile(binlogs[len(binlogs)-1])
		if err == nil && !bytes.Contains(b, []byte(table)) {
			return errors.New("it is not there")
		}
		return err
	})
}

func (fx *fixture) crashDuringDDL() {
	old := fx.primary()
	fx.blockDDL(old, "unacknowledged")
	fx.crashServer(old)
	fx.waitNewPrimary(old)
	fx.waitReplicating(old)
	if fx.Flavor == servers.MariaDB && fx.status(old).GetErrant().GetFiles() == 0 {
		fx.t.Error("the DDL was not saved")
	}
	const query = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'unacknowledged'"
	here, errHere := fx.queryValue(old, query)
	there, errThere := fx.queryValue(fx.primary(), query)
	if err := errors.Join(errHere, errThere); err != nil || here != there {
		fx.t.Errorf("the table exists %s times on %s and %s times on the primary: %v", here, old, there, err)
	}
}

// crashDuringDDLInPlace crashes a primary that nothing replaces. It must come back as the primary.
func (fx *fixture) crashDuringDDLInPlace() {
	old := fx.primary()
	fx.Pelorus("orchestrator", "mode", "observe")
	fx.blockDDL(old, "in_place")
	fx.crashServer(old)
	fx.WaitFor("a write", func() error {
		_, err := fx.db.ExecContext(fx.t.Context(), "CREATE TABLE IF NOT EXISTS after_restart (id INT PRIMARY KEY)")
		return err
	})
	fx.waitHealthy()
	fx.Pelorus("orchestrator", "mode", "act")
	if now := fx.primary(); now != old || fx.status(old).GetClone() != nil {
		fx.t.Errorf("the primary is %s, and %s has the clone %v", now, old, fx.status(old).GetClone())
	}
}
