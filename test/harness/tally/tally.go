// Package tally counts the work that gateways cause on servers: the statements that each server
// receives, the transactions in its binlog, and the servers that are touched. Unlike timings, these
// counts do not depend on the machine, so a test can assert them.
//
//	meter := tally.New(t, tally.Of(a, b)...) // or cluster.Tally()
//	update()                                 // fills the pools and the plan cache
//	meter.Count(t, update).Expect(t, tally.Counts{Statements: 2, Commits: 1, Servers: 2})
//
// Statements come from the general query log, and commits from the binlog. Both flavors work, with
// or without agents. Only one Meter can measure a server at a time.
//
// If the gateways connect through a Network, Meter.Trace also counts the round trips and the
// commits that follow one another.
package tally

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// Server names a server and an administrator's login to it.
type Server struct {
	Name  string
	Login client.Config
}

// Of returns disposable servers under the names "server 0", "server 1" and so on.
func Of(list ...*servers.Server) []Server {
	out := make([]Server, len(list))
	for i, s := range list {
		login := client.Config{Network: "unix", Addr: s.Socket, User: "root"}
		out[i] = Server{Name: fmt.Sprintf("server %d", i), Login: login}
	}
	return out
}

// ErrNeedsRoot means that only the system's root could count the statements of a server.
var ErrNeedsRoot = errors.New("only the system's root can turn on a managed MariaDB server's general query log")

// Managed returns a server that an agent manages, given the login of the agent's DBA account. It
// can return ErrNeedsRoot.
func Managed(ctx context.Context, name string, dba client.Config) (Server, error) {
	conn, err := client.Dial(ctx, dba)
	if err != nil {
		return Server{}, err
	}
	defer conn.Close()
	if !conn.IsMariaDB() {
		return Server{Name: name, Login: dba}, nil
	}
	// MariaDB requires SUPER. Only root has it, and logs in by the owner of the process.
	if os.Geteuid() != 0 {
		return Server{}, ErrNeedsRoot
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT @@socket")
	if err != nil {
		return Server{}, err
	}
	return Server{Name: name, Login: client.Config{Network: "unix", Addr: rows[0][0].String(), User: "root"}}, nil
}

// Meter measures a set of servers, all of which must be running. It keeps one connection to each.
// It is not safe for concurrent use.
type Meter struct {
	// Classify, if set, can change the kind of a statement, which is given in s.Kind.
	Classify func(s Statement) Kind

	logs []*serverLog
}

// Open connects to the servers. The caller must close the Meter.
func Open(ctx context.Context, list ...Server) (*Meter, error) {
	m := &Meter{}
	for _, s := range list {
		log, err := openLog(ctx, s)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("prepare %s for counting: %w", s.Name, err), m.Close())
		}
		m.logs = append(m.logs, log)
	}
	return m, nil
}

// New is like Open, but fails the test on an error and closes the Meter when the test ends.
func New(t testing.TB, list ...Server) *Meter {
	t.Helper()
	m, err := Open(t.Context(), list...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil { // the test may have stopped a server
			t.Logf("restore the general query log: %v", err)
		}
	})
	return m
}

// Close restores the servers' log settings.
func (m *Meter) Close() error {
	// A test's context is already canceled when its cleanups run.
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var errs []error
	for _, log := range m.logs {
		errs = append(errs, log.close(ctx))
	}
	m.logs = nil
	return errors.Join(errs...)
}

// Measure runs f and returns what the servers did meanwhile. An error of f is returned as it is.
func (m *Meter) Measure(ctx context.Context, f func() error) (Result, error) {
	err := fanout.All(len(m.logs), m.logs, func(_ int, log *serverLog) error {
		if err := log.start(ctx); err != nil {
			return fmt.Errorf("start counting on %s: %w", log.name, err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	failure := f()
	result := make(Result, len(m.logs))
	err = fanout.All(len(m.logs), m.logs, func(i int, log *serverLog) (err error) {
		if result[i], err = log.stop(ctx); err != nil {
			return fmt.Errorf("read the logs of %s: %w", log.name, err)
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(failure, err)
	}
	for _, work := range result {
		if m.Classify != nil {
			for i, s := range work.Statements {
				work.Statements[i].Kind = m.Classify(s)
			}
		}
	}
	return result, failure
}

// Count is like Measure, but fails the test on an error.
func (m *Meter) Count(t testing.TB, f func()) Result {
	t.Helper()
	result, err := m.Measure(t.Context(), func() error {
		f()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return result
}

// Kind says why a gateway sent a statement, or why a server committed.
type Kind uint8

// The kinds. Only Foreground is in the Counts.
const (
	// Foreground is the work that a client's operation needs each time.
	Foreground Kind = iota
	// Setup prepares a server connection, and depends on the state of the pool.
	Setup
	// Background does not belong to one operation: polls of the schema, probes of the stall and
	// deadlock detectors, and the batched deletion of commit decisions.
	Background
	// Probe asks a server for the cross-shard commits in progress. Statements share and reuse
	// probes, so their number varies. A statement waits for them, so they are in its Path.
	Probe
)

func (k Kind) String() string { return [...]string{"foreground", "setup", "background", "probe"}[k] }

// Statement is a text statement or an execution of a prepared one, from a gateway's account.
type Statement struct {
	Kind       Kind
	Connection uint64 // the server's connection ID
	Account    string
	// SQL has the values in place of a prepared statement's parameters.
	SQL string
}

// Commit is a transaction in the binlog that the server did not receive by replication.
type Commit struct {
	Kind Kind
	// Tables lists the changed tables as DATABASE.TABLE. It is empty for DDL.
	Tables []string
}

// Work is what one server did, in order.
type Work struct {
	Server     string
	Statements []Statement
	Commits    []Commit
	// Logins counts the new connections and the changes of user by gateways.
	Logins int
}

// Counts returns the server's foreground work. Servers is 1 if there is any.
func (w Work) Counts() (c Counts) {
	for _, s := range w.Statements {
		if s.Kind == Foreground {
			c.Statements++
		}
	}
	for _, commit := range w.Commits {
		if commit.Kind == Foreground {
			c.Commits++
		}
	}
	if c.Statements+c.Commits > 0 {
		c.Servers = 1
	}
	return c
}

// Result has the work of each server, in the order in which the servers were given.
type Result []Work

// Counts is the cost of an operation.
type Counts struct {
	Statements, Commits int
	// Servers is the number of servers that received a statement or committed.
	Servers int
}

func (c Counts) String() string {
	return fmt.Sprintf("statements %d, commits %d, servers %d", c.Statements, c.Commits, c.Servers)
}

// Counts sums the foreground work of all servers.
func (r Result) Counts() (sum Counts) {
	for _, w := range r {
		c := w.Counts()
		sum.Statements += c.Statements
		sum.Commits += c.Commits
		sum.Servers += c.Servers
	}
	return sum
}

// Statements returns the statements of the given kinds, server by server.
func (r Result) Statements(kinds ...Kind) (list []Statement) {
	for _, w := range r {
		for _, s := range w.Statements {
			if slices.Contains(kinds, s.Kind) {
				list = append(list, s)
			}
		}
	}
	return list
}

// Expect fails the test, and prints the statements and commits, unless the counts equal want.
func (r Result) Expect(t testing.TB, want Counts) {
	t.Helper()
	if got := r.Counts(); got != want {
		t.Errorf("got %v; want %v\n%v", got, want, r)
	}
}

// ExpectAtMost is like Expect, but accepts lower counts. It suits an operation whose rows and index
// entries may happen to share a server.
func (r Result) ExpectAtMost(t testing.TB, limit Counts) {
	t.Helper()
	got := r.Counts()
	if got.Statements > limit.Statements || got.Commits > limit.Commits || got.Servers > limit.Servers {
		t.Errorf("got %v; want at most %v\n%v", got, limit, r)
	}
}

// String lists the statements and commits of each server, including those that do not count.
func (r Result) String() string {
	var b strings.Builder
	for _, w := range r {
		if len(w.Statements)+len(w.Commits) > 0 {
			fmt.Fprintf(&b, "%s:\n", w.Server)
		}
		for _, s := range w.Statements {
			fmt.Fprintf(&b, "  %-10s connection %d of %s: %.400q\n", s.Kind, s.Connection, s.Account, s.SQL)
		}
		for _, c := range w.Commits {
			fmt.Fprintf(&b, "  %-10s commit of %v\n", c.Kind, c.Tables)
		}
	}
	return b.String()
}
