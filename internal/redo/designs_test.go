package redo_test

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCompareDesigns reports what the ways to protect a participant's rows cost its server. The
// figures are in docs/design/atomic-commit.md.
func TestCompareDesigns(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			compareDesigns(t, servers.StartWith(t, flavor, servers.Options{Durable: true}))
		})
	}
}

func compareDesigns(t *testing.T, srv *servers.Server) {
	p, other := connect(t, srv), connect(t, srv)
	for _, sql := range append(tables(), "CREATE TABLE k.n (id int PRIMARY KEY, n int)",
		"INSERT INTO k.n VALUES (1, 0)") {
		p.exec(sql)
	}
	key := p.installSteps()
	steps := redo.Steps{Procedure: redo.CommitProcedure, Key: key, ConnID: p.ConnectionID()}
	other.exec("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
	const write = "UPDATE k.n SET n = n + 1 WHERE id = 1"
	run := func(s *session, statements ...string) {
		for _, sql := range statements {
			s.exec(sql)
		}
	}
	prepare := func(begin, id string) {
		run(p, begin, write)
		run(other,
			string(redo.InsertRecord(&redo.Record{TxnID: id, Statements: []redo.Statement{{SQL: []byte(write)}}})))
	}
	ticket := redo.NewTicket(other.ConnectionID(), "first")
	other.exec(redo.ChangeLocks([]string{ticket.Lock()}, nil))
	designs := []struct {
		name string
		txn  func(id string)
	}{
		{"participant, unprotected", func(id string) { prepare("BEGIN", id); run(p, steps.Delete(id), "COMMIT") }},
		{"participant, XA", func(id string) {
			prepare("XA START 'x'", id)
			run(p, steps.Delete(id), "XA END 'x'", "XA PREPARE 'x'", "XA COMMIT 'x'")
		}},
		{"participant, hold", func(id string) {
			prepare("BEGIN", id)
			call, next := p.hold(key, id, ticket), redo.NewTicket(other.ConnectionID(), id)
			other.exec(redo.ChangeLocks([]string{ticket.Outcome(redo.Commit), next.Lock()}, []string{ticket.Lock()}))
			if err := call.Close(); err != nil {
				t.Fatal(err)
			}
			other.Prepend(redo.ChangeLocks(nil, []string{ticket.Outcome(redo.Commit)}))
			ticket = next
		}},
		{"single-shard write", func(string) { run(p, write) }},
		// The guard looks for unlocked records after the write has its locks.
		{"single-shard write, guard", func(string) {
			run(p, "BEGIN", write)
			run(other, "SELECT 1 FROM _pelorus.redo LIMIT 1")
			run(p, "COMMIT")
		}},
	}
	const rounds, perRound = 5, 1000
	cpu, commits := make([][]time.Duration, len(designs)), make([]int, len(designs))
	for round := range rounds {
		for i, d := range designs {
			before, logged := serverCPU(t, srv), p.binlogCommits()
			for n := range perRound {
				d.txn(fmt.Sprint(round, "x", i, "x", n))
			}
			cpu[i] = append(cpu[i], (serverCPU(t, srv)-before)/perRound)
			commits[i] = (p.binlogCommits() - logged) / perRound
		}
	}
	for i, d := range designs {
		t.Logf("%-26s %v of server CPU, %d binlog commits", d.name,
			slices.Sorted(slices.Values(cpu[i]))[rounds/2].Round(time.Microsecond), commits[i])
	}
}

// binlogCommits returns the number of transactions in the binlog.
func (s *session) binlogCommits() int {
	query := "SELECT SUBSTRING_INDEX(@@gtid_executed, '-', -1)"
	if s.IsMariaDB() {
		query = "SELECT SUBSTRING_INDEX(@@gtid_binlog_pos, '-', -1)"
	}
	n, err := strconv.Atoi(s.rows(query)[0][0].String())
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

// serverCPU returns utime plus stime of proc_pid_stat(5).
func serverCPU(t *testing.T, srv *servers.Server) (total time.Duration) {
	pid, err := os.ReadFile(strings.TrimSpace(connect(t, srv).rows("SELECT @@pid_file")[0][0].String()))
	if err != nil {
		t.Fatal(err)
	}
	stat, err := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/stat")
	if err != nil {
		t.Fatal(err)
	}
	for _, field := range strings.Fields(string(stat))[13:15] {
		ticks, _ := strconv.Atoi(field) // the kernel writes numbers
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}
