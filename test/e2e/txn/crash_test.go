package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
)

// TestGatewayCrash commits a transaction across two shards and then kills a gateway at each step of
// the commit. The resolvers must commit exactly the transactions that were decided.
func TestGatewayCrash(t *testing.T) {
	forEachFlavor(t, func(t *testing.T, flavor string) {
		fx := newFixture(t, flavor, defaultTimings())
		fx.noFault()
		fx.gatewayDies()
		fx.checkBalance()
	})
}

// TestGatewayPause checks that the resolvers finish the transactions of a paused gateway.
func TestGatewayPause(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		fx := newFixture(t, flavor, takeoverTimings())
		fx.gatewayPauses()
		fx.checkBalance()
	})
}

// TestCrashAtEachCommitStep kills connections and servers at each step of a commit. It also covers
// redo records that the resolver cannot replay.
func TestCrashAtEachCommitStep(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		fx := newFixture(t, flavor, defaultTimings())
		t.Run("connection", func(t *testing.T) { fx.forSubtest(t).connectionDies() })
		t.Run("server", func(t *testing.T) { fx.forSubtest(t).serverDies() })
		t.Run("all", func(t *testing.T) { fx.forSubtest(t).allProcessesDie() })
		t.Run("coordinator unreachable", func(t *testing.T) { fx.forSubtest(t).coordinatorUnreachable() })
		t.Run("replay fails", func(t *testing.T) { fx.forSubtest(t).replayFails() })
		t.Run("discarded", func(t *testing.T) { fx.forSubtest(t).discardAndApplyManually() })
		t.Run("orphan discarded", func(t *testing.T) { fx.forSubtest(t).discardOrphan() })
		t.Run("signal lost", func(t *testing.T) { fx.forSubtest(t).signalConnectionDies() })
		t.Run("changed", func(t *testing.T) { fx.forSubtest(t).replayOnChangedRows() })
		t.Run("in use", func(t *testing.T) { fx.forSubtest(t).discardWhileCommitting() })
		fx.forSubtest(t).checkBalance()
	})
}

// forSubtest binds the fixture to a subtest.
func (fx *fixture) forSubtest(t *testing.T) *fixture {
	fx.t = t
	for _, n := range fx.nodes {
		n.t = t
	}
	return fx
}

func (fx *fixture) noFault() {
	g := fx.newGateway()
	var mu sync.Mutex
	var steps []string
	err := g.run(fx.t.Context(), transfer{ID: "no-fault", From: 1, To: 2, Amount: 5}, txn.Hooks{At: func(s string) {
		mu.Lock()
		defer mu.Unlock()
		steps = append(steps, s)
	}})
	if err != nil || !slices.Equal(steps, txn.Steps()) {
		fx.t.Fatalf("%v; steps %v, want %v", err, steps, txn.Steps())
	}
	fx.waitResolved()
	if !fx.checkAtomic("no-fault") {
		fx.t.Error("transaction is missing although no fault was injected")
	}
}

// decidedAt reports whether a transaction that is interrupted at step must commit.
func decidedAt(step string) bool {
	return slices.Index(txn.Steps(), step) >= slices.Index(txn.Steps(), "decided")
}

func (fx *fixture) gatewayDies() {
	for i, step := range txn.Steps() {
		id := "gateway-" + step
		fx.crashGatewayAt(transfer{ID: id, From: i, To: i, Amount: 7, First: i % 2}, step)
		fx.waitResolved()
		if got := fx.checkAtomic(id); got != decidedAt(step) {
			fx.t.Errorf("the gateway died at %s: committed %v", step, got)
		}
	}
}

// gatewayPauses pauses a gateway for longer than the resolver waits, and then resumes it.
func (fx *fixture) gatewayPauses() {
	g := fx.newGateway()
	for i, step := range txn.Steps()[1:4] {
		id := "paused-" + step
		reached, resume, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		go func() {
			done <- g.run(fx.t.Context(), transfer{ID: id, From: i, To: i, Amount: 3, First: i % 2},
				txn.Hooks{At: func(s string) {
					if s == step {
						close(reached)
						<-resume
					}
				}})
		}()
		select {
		case <-reached:
		case err := <-done:
			fx.t.Fatalf("the commit returned before step %s: %v", step, err)
		}
		fx.waitFor("the resolver finishes the transaction paused at "+step, func() bool {
			for _, n := range fx.nodes {
				if v, err := n.queryValue("SELECT COUNT(*) FROM _pelorus.redo"); err != nil || v != "0" {
					return false
				}
			}
			return true
		})
		close(resume)
		err := <-done
		fx.waitResolved()
		if got := fx.checkAtomic(id); got != decidedAt(step) || got != (err == nil) {
			fx.t.Errorf("paused at %s: committed %v, the gateway got %v", step, got, err)
		}
	}
}

// connectionDies kills each connection of the transaction at each step.
func (fx *fixture) connectionDies() {
	g := fx.newGateway()
	for _, step := range txn.Steps()[:4] {
		for victim, n := range fx.nodes {
			id := fmt.Sprintf("connection-%s-%d", step, victim)
			err := g.run(fx.t.Context(), transfer{ID: id, From: 4, To: 5, Amount: 2}, txn.Hooks{At: func(s string) {
				if s != step {
					return
				}
				if err := n.killSessions(); err != nil {
					fx.t.Error(err)
				}
			}})
			fx.waitResolved()
			fx.checkReportedOutcome(id, err)
		}
	}
}

// ignoreNotApplied treats a transaction that is reported as committed like an acknowledged one. A
// testGateway does not wait for recovery.
func ignoreNotApplied(err error) error {
	if errors.Is(err, txn.ErrNotApplied) {
		return nil
	}
	return err
}

// checkReportedOutcome checks that the gateway's result matches the actual outcome.
func (fx *fixture) checkReportedOutcome(id string, err error) {
	fx.t.Helper()
	got, err := fx.checkAtomic(id), ignoreNotApplied(err)
	if err == nil && !got {
		fx.t.Errorf("%s was acknowledged but is missing", id)
	}
	if err != nil && got && !errors.Is(err, txn.ErrInDoubt) {
		fx.t.Errorf("%s was committed although the gateway returned an error: %v", id, err)
	}
}

// serverDies kills each server, and both, at each step.
func (fx *fixture) serverDies() {
	for _, step := range txn.Steps() {
		for victims := 1; victims <= 3; victims++ {
			id := fmt.Sprintf("server-%s-%d", step, victims)
			g := fx.newGateway()
			err := g.run(fx.t.Context(), transfer{ID: id, From: 6, To: 7, Amount: 4}, txn.Hooks{At: func(s string) {
				if s == step {
					fx.forEachNode(victims, (*node).kill)
				}
			}})
			g.close()
			fx.forEachNode(victims, (*node).restart)
			fx.waitResolved()
			fx.checkReportedOutcome(id, err)
		}
	}
}

// allProcessesDie kills the gateway at each step and then both servers. It kills the participant
// again during its recovery.
func (fx *fixture) allProcessesDie() {
	for i, step := range txn.Steps() {
		id := "all-" + step
		fx.crashGatewayAt(transfer{ID: id, From: i, To: i, Amount: 9}, step)
		fx.forEachNode(3, (*node).kill)
		fx.nodes[1].restart() // finds its redo record while the coordinator is down
		fx.nodes[1].kill()
		fx.forEachNode(3, (*node).restart)
		fx.waitResolved()
		if got := fx.checkAtomic(id); got != decidedAt(step) {
			fx.t.Errorf("all processes died at %s: committed %v", step, got)
		}
	}
}

// forEachNode calls f concurrently for the nodes selected by a bit mask.
func (fx *fixture) forEachNode(mask int, f func(*node)) {
	var wg sync.WaitGroup
	for i, n := range fx.nodes {
		if mask&(1<<i) != 0 {
			wg.Go(func() { f(n) })
		}
	}
	wg.Wait()
}

// coordinatorUnreachable restarts a participant of a decided transaction while the coordinator is
// unreachable. The participant accepts writes, but keeps the transaction's rows locked until the
// coordinator responds.
func (fx *fixture) coordinatorUnreachable() {
	coordinator, participant := fx.nodes[0], fx.nodes[1]
	fx.setUnreachable(coordinator.name, true)
	defer fx.setUnreachable(coordinator.name, false)
	fx.crashGatewayAt(transfer{ID: "held", From: 8, To: 8, Amount: 6}, "decided")
	participant.kill()
	participant.restart()
	const row = "UPDATE bank.account SET balance = balance WHERE id = "
	ctx, cancel := context.WithTimeout(fx.t.Context(), waitTimeout)
	defer cancel()
	if err := participant.db.Exec(ctx, "SET innodb_lock_wait_timeout = 1", row+"9"); err != nil {
		fx.t.Errorf("the server rejects writes to unrelated rows: %v", err)
	}
	if err := participant.db.Exec(ctx, "SET innodb_lock_wait_timeout = 1", row+"8"); err == nil ||
		!strings.Contains(err.Error(), "1205") {
		fx.t.Errorf("a row of an undecided transaction is not locked: %v", err)
	}
	if s := participant.resolver.State(); s.Working != 1 {
		fx.t.Errorf("state %+v, want one transaction that waits", s)
	}
	participant.resolver.Stop() // this closes its connections, as the death of the agent would
	fx.waitFor("the jobs end", func() bool { return participant.resolver.State().Working == 0 })
	if err := participant.db.Exec(ctx, "SET innodb_lock_wait_timeout = 2", row+"8"); err == nil {
		fx.t.Error("the row of a replay is not locked without the resolver")
	}
	if err := participant.resolver.ReleaseLocks(ctx, participant.db); err != nil {
		fx.t.Error(err)
	}
	participant.exec("SET innodb_lock_wait_timeout = 60", row+"8") // as a replica's applier would
	participant.resolver.Start()
	fx.setUnreachable(coordinator.name, false)
	fx.waitResolved()
	if !fx.checkAtomic("held") {
		fx.t.Error("the decided transaction is missing")
	}
}

// replayFails removes a table that a decided transaction needs. The resolver must keep the redo
// record and report the failure.
func (fx *fixture) replayFails() {
	participant := fx.nodes[1]
	fx.createUnreplayable("lost")
	if v, err := participant.queryValue("SELECT COUNT(*) FROM _pelorus.redo"); err != nil || v != "1" {
		fx.t.Fatalf("%s records are left (%v), want the one that failed", v, err)
	}
	participant.exec("RENAME TABLE bank.gone TO bank.log")
	t := fx.onlyUnresolved()
	if err := participant.resolver.Retry(fx.t.Context(), t.TxnID, false); err != nil {
		fx.t.Error(err)
	}
	fx.waitResolved()
	if !fx.checkAtomic("lost") {
		fx.t.Error("the transaction was not replayed after the table was restored")
	}
}

// createUnreplayable creates a transaction that is committed on the coordinator and cannot be
// replayed on the participant.
func (fx *fixture) createUnreplayable(id string) {
	participant := fx.nodes[1]
	fx.setUnreachable(fx.nodes[0].name, true)
	fx.crashGatewayAt(transfer{ID: id, From: 0, To: 0, Amount: 1}, "decided")
	// A running replay locks the table. Restart the server and remove the table, as an incorrect
	// restore would.
	participant.exec("SET GLOBAL innodb_lock_wait_timeout = 1")
	participant.kill()
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	participant.resolver.Stop()
	participant.startWritable(ctx)
	participant.exec("RENAME TABLE bank.log TO bank.gone")
	participant.resolver.Start()
	fx.setUnreachable(fx.nodes[0].name, false)
	fx.waitFor("the failure is reported", func() bool {
		return participant.resolver.State().Failing == 1
	})
}

// onlyUnresolved returns the participant's only unresolved transaction, as shown to an operator.
func (fx *fixture) onlyUnresolved() txresolver.Transaction {
	fx.t.Helper()
	list, err := fx.nodes[1].resolver.List(fx.t.Context())
	if err != nil || len(list) != 1 || !list[0].ReplayFailed || list[0].Attempts == 0 ||
		!strings.Contains(list[0].Err.Error(), "1146") {
		fx.t.Fatalf("%+v (%v), want one transaction lost because of a missing table", list, err)
	}
	t, err := fx.nodes[1].resolver.Find(fx.t.Context(), list[0].TxnID)
	if err != nil || t.Database != "bank" || len(t.Statements) != 2 || t.Participant != fx.nodes[1].name {
		fx.t.Fatalf("%+v: %v", t, err)
	}
	return t
}

// discardAndApplyManually discards a transaction that cannot be replayed and then runs its
// statements manually, as an operator would.
func (fx *fixture) discardAndApplyManually() {
	participant := fx.nodes[1]
	fx.createUnreplayable("discarded")
	t := fx.onlyUnresolved()
	if err := participant.resolver.Discard(fx.t.Context(), t.TxnID); err != nil {
		fx.t.Fatal(err)
	}
	if err := participant.resolver.Discard(fx.t.Context(), t.TxnID); !errors.Is(err, txresolver.ErrNoTransaction) {
		fx.t.Errorf("discarded twice: %v", err)
	}
	participant.exec("RENAME TABLE bank.gone TO bank.log")
	err := participant.db.Session(fx.t.Context(), func(c *dba.Conn) error {
		statements := []string{"USE bank"}
		for i := range t.Statements {
			statements = append(append(statements, t.Statements[i].SetupSQL()...), string(t.Statements[i].SQL))
		}
		return c.Exec(fx.t.Context(), statements...)
	})
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.waitResolved()
	if !fx.checkAtomic("discarded") {
		fx.t.Error("the redo record does not contain the whole transaction")
	}
}

// replayOnChangedRows changes a row after an administrator has killed a decided transaction and
// before it is replayed.
// The replay then affects different rows, and must not commit until the row is back.
func (fx *fixture) replayOnChangedRows() {
	participant := fx.nodes[1]
	participant.resolver.Stop()
	fx.crashGatewayAt(transfer{ID: "changed", From: 1, To: 1, Amount: 2}, "decided")
	if err := participant.killSessions(); err != nil {
		fx.t.Fatal(err)
	}
	fx.waitFor("the transaction's rows are unlocked", func() bool {
		// innodb_trx is unsuitable here: its cache is never refreshed while it is polled more than
		// ten times per second.
		_, err := participant.queryValue("SELECT id FROM bank.account WHERE id = 1 FOR UPDATE NOWAIT")
		return err == nil
	})
	if got := participant.counter("pelorus_redo_changed_rows_total"); got != 0 {
		fx.t.Errorf("changed-rows counter is %v before the replay, want 0", got)
	}
	participant.exec("UPDATE bank.account SET id = 100 WHERE id = 1")
	participant.resolver.Start()
	fx.waitFor("the replay is refused", func() bool {
		return participant.counter("pelorus_redo_changed_rows_total") > 0
	})
	if list, err := participant.resolver.List(fx.t.Context()); err != nil || len(list) != 1 || !list[0].ReplayFailed {
		fx.t.Errorf("the unresolved transactions are %+v: %v", list, err)
	}
	participant.exec("UPDATE bank.account SET id = 1 WHERE id = 100")
	fx.waitResolved()
	if !fx.checkAtomic("changed") {
		fx.t.Error("the transaction is not committed everywhere")
	}
}

// discardOrphan discards a transaction that holds its locks and cannot learn its decision.
func (fx *fixture) discardOrphan() {
	participant := fx.nodes[1]
	fx.setUnreachable(fx.nodes[0].name, true)
	defer fx.setUnreachable(fx.nodes[0].name, false)
	fx.crashGatewayAt(transfer{ID: "orphan", From: 2, To: 2, Amount: 1}, "prepared")
	fx.waitFor("the resolver waits", func() bool { return participant.resolver.State().Working == 1 })
	list, err := participant.resolver.List(fx.t.Context())
	if err != nil || len(list) != 1 {
		fx.t.Fatalf("%+v: %v", list, err)
	}
	if err := participant.resolver.Discard(fx.t.Context(), list[0].TxnID); err != nil {
		fx.t.Fatal(err)
	}
	fx.waitResolved()
	if fx.checkAtomic("orphan") {
		fx.t.Error("the discarded transaction is committed")
	}
}

// signalConnectionDies kills the gateway's own connections to the participant after the decision.
// The commit must not need the agent.
func (fx *fixture) signalConnectionDies() {
	participant := fx.nodes[1]
	participant.resolver.Stop()
	defer participant.resolver.Start()
	err := fx.newGateway().run(fx.t.Context(), transfer{ID: "signal", Amount: 1}, txn.Hooks{At: func(step string) {
		if step == "decided" {
			if err := participant.killSessionsWhere("USER = '" + app.User + "'"); err != nil {
				fx.t.Error(err)
			}
		}
	}})
	if err != nil || !fx.checkAtomic("signal") {
		fx.t.Errorf("the transaction is not committed: %v", err)
	}
}

// counter returns the value of a counter of the node's resolver.
func (n *node) counter(name string) float64 {
	n.t.Helper()
	metrics, err := n.metrics.Gather()
	if err != nil {
		n.t.Fatal(err)
	}
	for _, f := range metrics {
		if f.GetName() == name {
			return f.GetMetric()[0].GetCounter().GetValue()
		}
	}
	n.t.Fatalf("there is no metric %s", name)
	return 0
}

// discardWhileCommitting checks that a transaction cannot be discarded while a gateway is
// committing it. The resolver loop is stopped so that it cannot abort the transaction in a slow
// run.
func (fx *fixture) discardWhileCommitting() {
	fx.nodes[1].stopResolver()
	<-fx.nodes[1].done
	defer fx.nodes[1].runResolver()
	g := fx.newGateway()
	var err error
	commitErr := g.run(fx.t.Context(), transfer{ID: "in use", From: 3, To: 3, Amount: 1}, txn.Hooks{At: func(s string) {
		if s != "prepared" {
			return
		}
		list, lerr := fx.nodes[1].resolver.List(fx.t.Context())
		if lerr != nil || len(list) != 1 {
			fx.t.Errorf("%+v: %v", list, lerr)
			return
		}
		err = fx.nodes[1].resolver.Discard(fx.t.Context(), list[0].TxnID)
	}})
	if !errors.Is(err, txresolver.ErrInUse) {
		fx.t.Errorf("discard: %v, want ErrInUse", err)
	}
	fx.waitResolved()
	if !fx.checkAtomic("in use") || commitErr != nil {
		fx.t.Errorf("the transaction is not committed: %v", commitErr)
	}
}
