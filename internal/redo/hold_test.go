package redo_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// installSteps creates the commit procedure, and returns its key.
func (s *session) installSteps() []byte {
	key := redo.Key("secret")
	for _, sql := range []string{
		"CREATE TABLE _pelorus.meta (name varbinary(64) PRIMARY KEY, value varbinary(1024))",
		fmt.Sprintf("INSERT INTO _pelorus.meta VALUES ('%s', x'%x')", redo.KeysRow, key),
		"CREATE USER definer", "GRANT SELECT, INSERT, DELETE, EXECUTE ON _pelorus.* TO definer",
		"CREATE DEFINER = definer PROCEDURE " + redo.ProofProcedure + redo.ProofDefinition(s.IsMariaDB()),
		"CREATE DEFINER = definer PROCEDURE " + redo.CommitProcedure + redo.StepDefinition(),
	} {
		s.exec(sql)
	}
	return key
}

// hold prepares a transaction whose record is saved.
func (s *session) hold(key []byte, id string, ticket redo.Ticket) *client.Rows {
	s.t.Helper()
	steps := redo.Steps{Procedure: redo.CommitProcedure, Key: key, ConnID: s.ConnectionID()}
	call, err := s.Query(s.t.Context(), steps.Hold(id, ticket))
	if err != nil {
		s.t.Fatal(err)
	}
	for call.Next() {
	}
	return call
}

func (s *session) awaitHold(id, state string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
		return s.rows(redo.SelectHolds([]string{id}))[0][0].String() == state, nil
	}); err != nil {
		s.t.Fatalf("the hold step has not reached the state %q: %v", state, err)
	}
}

// testHold checks that the hold step outlasts its client and the session's limits, and that it
// obeys only genuine signals.
func testHold(t *testing.T, srv *servers.Server) {
	agent, gateway, user, p := connect(t, srv), connect(t, srv), connect(t, srv), connect(t, srv)
	key, ticket := agent.installSteps(), redo.NewTicket(gateway.ConnectionID(), "x")
	const id = "held"
	agent.exec("CREATE TABLE k.held (id int PRIMARY KEY)")
	agent.exec(string(redo.InsertRecord(&redo.Record{TxnID: id})))
	gateway.exec(redo.ChangeLocks([]string{ticket.Lock()}, nil))
	p.exec("BEGIN")
	p.exec("INSERT INTO k.held VALUES (1)")
	p.exec("SET sql_select_limit = 0, wait_timeout = 1 /*M! , max_statement_time = 0.5 */ " +
		"/*!80000 , max_execution_time = 500 */")
	p.hold(key, id, ticket)
	_ = p.Kill() // the client dies
	agent.awaitHold(id, redo.HoldWaiting)
	// Cutovers spare the step by its account.
	if got := agent.rows(fmt.Sprint("SELECT USER FROM information_schema.PROCESSLIST WHERE ID = ",
		p.ConnectionID())); fmt.Sprint(got) != "[[definer]]" {
		t.Errorf("the process list shows the account %v", got)
	}

	user.exec(redo.ChangeLocks([]string{ticket.Outcome(redo.Commit)}, nil))
	user.exec(redo.Signal(id, redo.Commit, redo.Key("guess")))
	_ = gateway.Kill() // so does the signal connection
	agent.awaitHold(id, redo.HoldOrphaned)
	if got := agent.rows(redo.AwaitHold(id, 1))[0][0].String(); got != "0" {
		t.Fatal("the step has obeyed a forged signal")
	}
	agent.exec(redo.Signal(id, redo.Commit, redo.Key("old"), key))
	agent.awaitHold(id, "")
	if got := agent.rows("SELECT COUNT(*), (" + redo.CountRecord(id) + ") FROM k.held"); fmt.Sprint(got) != "[[1 0]]" {
		t.Errorf("rows and records: %v, want 1 and 0", got)
	}
}

// testStepsAfterRead runs the steps in a transaction whose snapshot is older than its record and
// than a resolver's decision. testHold has installed the steps.
func testStepsAfterRead(t *testing.T, srv *servers.Server) {
	other, p := connect(t, srv), connect(t, srv)
	steps := redo.Steps{
		Procedure: redo.CommitProcedure, Key: redo.Key("secret"), ConnID: p.ConnectionID(),
		SnapshotIsolation: p.Has(flavor.SnapshotIsolation),
	}
	if steps.SnapshotIsolation {
		p.exec("SET SESSION innodb_snapshot_isolation = ON")
	}
	const id = "late"
	p.exec("START TRANSACTION WITH CONSISTENT SNAPSHOT")
	other.exec(string(redo.InsertRecord(&redo.Record{TxnID: id})))
	other.exec(redo.InsertDecision(id, redo.Abort, nil))
	p.exec(steps.Lock(id))
	p.exec(steps.Delete(id))
	if got := p.fails(steps.Commit(id, nil)); got != errno.DuplicateEntry {
		t.Errorf("the commit of an aborted transaction fails with %d, want a duplicate entry", got)
	}
	p.exec("ROLLBACK")
	other.exec(redo.DeleteRecord(id))
	other.exec(redo.DeleteDecision(id))
}
