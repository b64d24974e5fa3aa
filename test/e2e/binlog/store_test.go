package binlog

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestOperating takes one log through its life, with a replica and two control nodes.
func TestOperating(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, options{Options: cluster.Options{Flavor: flavor}, controls: 2}).withReplica()
			fx.exec("CREATE TABLE entry (id BIGINT AUTO_INCREMENT PRIMARY KEY, v LONGBLOB) SHARD BY (id)")
			fx.addEntry()
			fx.run("settings", fixture.changeLogSettings)
			fx.run("status", fixture.showLogEverywhere)
			fx.run("death of the writer", fixture.killLogWriter)
			fx.run("pause of the writer", fixture.pauseLogWriter)
			fx.run("outage of etcd", fixture.writeLogWithoutEtcd)
			fx.run("outage of the storage", fixture.unmountLogStorage)
			fx.run("retention", fixture.expireLogByTime)
			fx.run("purged shard", fixture.purgeBeforeLog)
			fx.run("disabling", fixture.disableLog)
		})
	}
}

// addEntry commits a row, and waits until the replica has it.
func (fx fixture) addEntry() {
	fx.t.Helper()
	fx.exec("INSERT INTO entry (v) VALUES ('a'), ('b'), ('c')")
	fx.awaitReplica()
}

func (fx fixture) controlNodes() (nodes []devcluster.Process) {
	for _, p := range fx.Processes() {
		if p.Role == devcluster.RoleControl {
			nodes = append(nodes, p)
		}
	}
	return nodes
}

func addressOf(node devcluster.Process) string { return fmt.Sprint("127.0.0.1:", node.Port) }

// awaitLog waits until a control node reports a status that is as wanted.
func (fx fixture) awaitLog(control, what string, isWanted func(*controlv1.BinlogStatus) bool) *controlv1.BinlogStatus {
	fx.t.Helper()
	var res controlv1.GetBinlogResponse
	fx.WaitFor(what, func() error {
		out, err := fx.Try("changes", "binlog", "status", keyspace, "--json", "--control", control)
		if err == nil {
			err = protojson.Unmarshal([]byte(out), &res)
		}
		if err == nil && !isWanted(res.GetStatus()) {
			return errors.New(out)
		}
		return err
	})
	return res.GetStatus()
}

func isRunning(log *controlv1.BinlogStatus) bool {
	return log.GetState() == controlv1.BinlogState_BINLOG_STATE_RUNNING
}

// logWriter returns the control node that writes the log, and any other.
func (fx fixture) logWriter() (writer, other devcluster.Process) {
	fx.t.Helper()
	name := fx.awaitLog(fx.Control, "a writer", isRunning).GetNode()
	for _, node := range fx.controlNodes() {
		if node.Name == name {
			writer = node
		} else {
			other = node
		}
	}
	return writer, other
}

// wantOutput runs a command, and requires that its output or its error matches a pattern.
func (fx fixture) wantOutput(command, pattern string) {
	fx.t.Helper()
	out, err := fx.Try(strings.Fields(command)...)
	if got := fmt.Sprint(out, err); !regexp.MustCompile(pattern).MatchString(got) {
		fx.t.Errorf("%s does not match %q:\n%s", command, pattern, got)
	}
}

func (fx fixture) changeLogSettings() {
	before := fx.awaitLog(fx.Control, "the log", isRunning).GetSettings()
	fx.wantOutput("changes binlog enable shop --retention 1d --dry-run", "would update .* 1 day or 20 GiB")
	fx.wantOutput("changes binlog disable shop --dry-run", "would disable .* 1 consumer")
	fx.wantOutput("changes binlog enable shop --max-size 5GiB", "updated .* 3 days or 5.0 GiB")
	fx.wantOutput("changes binlog enable shop --storage-url file:///elsewhere", "cannot move")
	fx.wantOutput("changes binlog enable absent", "no keyspace absent")
	fx.Pelorus("keyspace", "set", keyspace, "--trash-period=2d")
	now := fx.awaitLog(fx.Control, "the log", isRunning).GetSettings()
	if now.GetUuid() != before.GetUuid() || now.GetMaxBytes() != 5<<30 || now.EnabledAt == nil {
		fx.t.Errorf("%v has become %v", before, now)
	}
	fx.addEntry()
}

func (fx fixture) showLogEverywhere() {
	writer, other := fx.logWriter()
	for _, node := range fx.controlNodes() {
		fx.awaitLog(addressOf(node), "the replica among the consumers", func(log *controlv1.BinlogStatus) bool {
			list := log.GetConsumers()
			return len(list) == 1 && list[0].GetUser() == consumer && list[0].GetOffset() == log.GetStored().GetOffset()
		})
		at := " --control " + addressOf(node)
		fx.wantOutput("status"+at, `shop +running +\S+ +binlog\.000001:\d+ +\S+ KiB +1 `)
		fx.wantOutput("changes binlog status shop"+at, `(?s)Writer: +`+writer.Name+`.*\nrepl +127\.0\.0\.1:\d+ +\S+`)
	}
	for address, series := range map[string][]string{
		addressOf(writer): {"running 1", "lag_seconds ", "consumers 1", "consumer_lag_seconds 0", "size_bytes "},
		addressOf(other):  {"running 0"},
	} {
		res, err := http.Get("http://" + address + "/metrics")
		fx.must(err)
		text, err := io.ReadAll(res.Body)
		fx.must(errors.Join(err, res.Body.Close()))
		for _, s := range series {
			want := "pelorus_binlog_" + strings.Replace(s, " ", `{keyspace="shop"} `, 1)
			if !strings.Contains(string(text), want) {
				fx.t.Errorf("the metrics of %s lack %s", address, want)
			}
		}
	}
}

// awaitLogWriter waits until another node also sees that a node writes the log.
func (fx fixture) awaitLogWriter(writer, witness devcluster.Process) {
	fx.t.Helper()
	fx.awaitLog(addressOf(witness), writer.Name+" as the writer", func(log *controlv1.BinlogStatus) bool {
		return isRunning(log) && log.GetNode() == writer.Name
	})
}

func (fx fixture) killLogWriter() {
	writer, other := fx.logWriter()
	const firstEvents = "SHOW BINLOG EVENTS IN 'binlog.000001' LIMIT 8"
	before := fx.Pelorus("sql", "-e", firstEvents)
	load := fx.startEntries()
	fx.Kill(writer.Name)
	fx.awaitLogWriter(other, other)
	fx.Pelorus("local", "restart", "--dir", fx.Dir, writer.Name)
	fx.awaitLogWriter(writer, other)
	load()
	fx.addEntry()
	if now := fx.Pelorus("sql", "-e", firstEvents); now != before {
		fx.t.Errorf("the log started with\n%s\nand now with\n%s", before, now)
	}
}

// startEntries inserts rows until the result is called. A replica stops at a repeated one.
func (fx fixture) startEntries() (stop func()) {
	stopping, done := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			_, err := fx.db.ExecContext(fx.t.Context(), "INSERT INTO entry (v) VALUES ('a'), ('b')")
			select {
			case <-stopping:
			case <-retry.NextTick(20 * time.Millisecond):
				if err == nil {
					continue
				}
			}
			done <- err
			return
		}
	}()
	return func() {
		close(stopping)
		fx.must(<-done)
	}
}

// pauseProcess stops a process until the result is called, or the test ends.
func (fx fixture) pauseProcess(name string) (resume func()) {
	pid := fx.Running()[name]
	if pid == 0 {
		fx.t.Fatalf("%s is not running", name)
	}
	fx.must(syscall.Kill(pid, syscall.SIGSTOP))
	resume = func() { _ = syscall.Kill(pid, syscall.SIGCONT) } // it may have ended
	fx.t.Cleanup(resume)
	return resume
}

func (fx fixture) pauseLogWriter() {
	writer, other := fx.logWriter()
	load := fx.startEntries()
	resume := fx.pauseProcess(writer.Name)
	fx.awaitLogWriter(other, other)
	resume()
	fx.awaitLogWriter(writer, other)
	load()
	fx.addEntry()
}

func (fx fixture) writeLogWithoutEtcd() {
	writer, other := fx.logWriter()
	resume := fx.pauseProcess("topo")
	// This returns only after a timeout of etcd, which exceeds the registration of the writer.
	fx.awaitLogWriter(writer, other)
	fx.addEntry()
	resume()
	fx.addEntry()
}

func (fx fixture) logDirectory() string { return filepath.Join(fx.Dir, "binlogs") }

func (fx fixture) unmountLogStorage() {
	fx.must(os.Rename(fx.logDirectory(), fx.logDirectory()+".away"))
	fx.exec("INSERT INTO entry (v) VALUES ('during the outage')")
	fx.awaitLog(fx.Control, "the interruption", func(log *controlv1.BinlogStatus) bool {
		return log.GetState() == controlv1.BinlogState_BINLOG_STATE_INTERRUPTED &&
			strings.Contains(log.GetProblem(), "not mounted")
	})
	fx.must(os.Rename(fx.logDirectory()+".away", fx.logDirectory()))
	fx.awaitReplica()
}

// logObjects returns the segments of all logs.
func (fx fixture) logObjects() []string {
	paths, err := filepath.Glob(filepath.Join(fx.logDirectory(), "merged-binlogs/*/segments/*/*"))
	fx.must(err)
	return paths
}

func (fx fixture) expireLogByTime() {
	awaitExpiry := func() {
		fx.WaitFor("the expiry of all transactions", func() error {
			oldest, err := fx.Try("sql", "-e", "SHOW BINLOG EVENTS LIMIT 3")
			if regexp.MustCompile(`\sGtid\s`).MatchString(oldest) {
				return errors.New(oldest)
			}
			return err
		})
	}
	fx.Pelorus("changes", "binlog", "enable", keyspace, "--retention=3s")
	defer fx.Pelorus("changes", "binlog", "enable", keyspace, "--retention=1h")
	fx.addEntry()
	fx.replica.Exec("STOP REPLICA")
	awaitExpiry()
	fx.WaitFor("the deletion of the segments", func() error {
		if left := fx.logObjects(); len(left) > 5 {
			return fmt.Errorf("%d are left", len(left))
		}
		return nil
	})
	// A replica that has missed nothing continues.
	fx.replica.Exec("START REPLICA")
	fx.addEntry()

	fx.replica.Exec("STOP REPLICA")
	seen := fx.awaitLog(fx.Control, "the log", isRunning).GetStored().GetTransactions()
	fx.exec("INSERT INTO entry (v) VALUES ('missed')")
	fx.awaitLog(fx.Control, "the commit", func(log *controlv1.BinlogStatus) bool {
		return log.GetStored().GetTransactions() > seen
	})
	awaitExpiry()
	fx.replica.Exec("START REPLICA")
	fx.WaitFor("error 1236", func() error {
		status, err := fx.replica.Status(fx.t.Context())
		if reason := status["Last_IO_Error"]; !strings.Contains(reason, "1236") {
			return errors.Join(err, fmt.Errorf("the receiver reports %q", reason))
		}
		return nil
	})
}

// purgeBeforeLog has the shards purge a commit while no control node runs.
func (fx fixture) purgeBeforeLog() {
	nodes := fx.controlNodes()
	for _, node := range nodes {
		fx.Kill(node.Name)
	}
	fx.exec("UPDATE entry SET v = 'purged'")
	for _, p := range fx.Processes() {
		if p.Role != devcluster.RoleMysqld {
			continue
		}
		// A server keeps the files that it is still sending, or needs for a crash recovery.
		fx.WaitFor("the purge", func() error {
			_, flushErr := fx.QueryServer(p, "FLUSH LOCAL BINARY LOGS")
			before, listErr := fx.QueryServer(p, "SHOW BINARY LOGS")
			names := append([]string{""}, regexp.MustCompile(`binlog\.\d+`).FindAllString(before, -1)...)
			_, purgeErr := fx.QueryServer(p, "PURGE BINARY LOGS TO '"+names[len(names)-1]+"'")
			left, err := fx.QueryServer(p, "SHOW BINARY LOGS")
			if len(names) < 2 || strings.Contains(left, "binlog.000001") || strings.Count(left, "binlog.") > 2 {
				err = fmt.Errorf("the server has %s", left)
			}
			return errors.Join(flushErr, listErr, purgeErr, err)
		})
	}
	for _, node := range nodes {
		fx.Pelorus("local", "restart", "--dir", fx.Dir, node.Name)
	}
	log := fx.awaitLog(fx.Control, "the failure", func(log *controlv1.BinlogStatus) bool {
		return log.GetState() == controlv1.BinlogState_BINLOG_STATE_FAILED && log.Stored != nil
	})
	fx.t.Log(log.GetProblem())
	if !strings.Contains(log.GetProblem(), "pelorus changes binlog disable shop") {
		fx.t.Error("the problem lacks the remedy")
	}
}

func (fx fixture) disableLog() {
	awaitNoObjects := func() {
		fx.WaitFor("the deletion of the log", func() error {
			left, err := filepath.Glob(filepath.Join(fx.logDirectory(), "merged-binlogs/*"))
			if len(left) > 0 {
				return fmt.Errorf("%q are left", left)
			}
			return err
		})
	}
	old := fx.awaitLog(fx.Control, "the log", func(log *controlv1.BinlogStatus) bool { return log != nil })
	fx.wantOutput("changes binlog disable shop", "disabled the merged binlog")
	awaitNoObjects()
	fx.wantOutput("changes binlog disable shop", "has no merged binlog")
	fx.wantOutput("changes binlog enable shop --dry-run", "would enable")
	fx.wantOutput("changes binlog status shop", "has no merged binlog")

	fx.wantOutput("changes binlog enable shop", "enabled the merged binlog")
	if fx.awaitLog(fx.Control, "the new log", isRunning).GetSettings().GetUuid() == old.GetSettings().GetUuid() {
		fx.t.Error("the new log has the identity of the old one")
	}
	fx.Pelorus("keyspace", "delete", keyspace, "--recursive", "--force")
	awaitNoObjects()
}

// TestLargeTransaction has a replica apply two cross-shard transactions, of which the second is
// four times as large. The processes in between must not need memory in proportion.
func TestLargeTransaction(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const fewRows, manyRows = 100, 400 // an update logs each row of 1 MiB twice
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			o := cluster.Options{Flavor: flavor, Env: []string{"GOGC=100"}}
			fx := start(t, options{Options: o}).withReplica()
			fx.exec("CREATE TABLE wide (id INT PRIMARY KEY, n INT NOT NULL, v LONGBLOB) SHARD BY (id)")
			for id := range manyRows {
				fx.exec(fmt.Sprintf("INSERT INTO wide VALUES (%d, 0, REPEAT('x', 1 << 20))", id))
			}
			fx.awaitWideRows()

			processes := []string{"control-1", "gateway-1"}
			smallSize := fx.updateWideRows(fewRows)
			smallPeaks := map[string]int{}
			for _, name := range processes {
				smallPeaks[name] = fx.peakMemory(name)
			}
			largeSize := fx.updateWideRows(manyRows)
			for _, name := range processes {
				peak := fx.peakMemory(name)
				t.Logf("%s needed %d MiB for a transaction of %d MiB, and %d MiB for one of %d MiB",
					name, smallPeaks[name]>>20, smallSize>>20, peak>>20, largeSize>>20)
				// A process that held even one shard's part would grow by half of the difference.
				if peak-smallPeaks[name] > (largeSize-smallSize)/4 {
					t.Errorf("the memory of %s grows with the size of a transaction", name)
				}
			}
		})
	}
}

func (fx fixture) awaitWideRows() {
	fx.WaitFor("the replica", func() error {
		fx.must(fx.replica.Check(fx.t.Context()))
		return fx.replica.CompareQuery(fx.t.Context(), fx.db, "SELECT COUNT(*), SUM(n) FROM shop.wide")
	})
}

// updateWideRows changes n rows in one transaction, and returns its size in the log, in bytes.
func (fx fixture) updateWideRows(n int) int {
	before := fx.awaitLog(fx.Control, "the log", isRunning).GetStored()
	fx.exec(fmt.Sprint("UPDATE wide SET n = n + 1 WHERE id < ", n))
	fx.awaitWideRows()
	after := fx.awaitLog(fx.Control, "the log", isRunning).GetStored()
	size := int(after.GetBytes() - before.GetBytes())
	if after.GetTransactions() != before.GetTransactions()+1 || size < 2*n<<20 {
		fx.t.Errorf("the log has gone from %v to %v", before, after)
	}
	return size
}

// peakMemory returns the largest resident size that a process has had, in bytes.
func (fx fixture) peakMemory(name string) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", fx.Running()[name]))
	fx.must(err)
	kilobytes, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))
	fx.must(err)
	return kilobytes << 10
}
