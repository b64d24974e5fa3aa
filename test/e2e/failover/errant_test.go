package failover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// errantTransaction writes a row on a replica. The orchestrator must save the row to a file and
// reclone the replica.
func errantTransaction(fx *fixture) {
	fx.checkErrantRowRemoved(fx.injectErrantRow())
}

// TestRejoinSurvivesServerKill is like errantTransaction, but kills the replica's server during the
// clone.
func TestRejoinSurvivesServerKill(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if flavor == servers.MySQL { // cloning is slow
				testenv.Require(t, testenv.Long)
			}
			fx := newFixture(t, flavor, options{controls: 2})
			fx.startWorkload()
			alias, id := fx.injectErrantRow()
			fx.waitWorkflow(id, func(r *workflowv1.Workflow) bool { return !stepStartTime(r, "clone").IsZero() })
			killed := time.Now()
			fx.Kill("mysqld-" + alias)
			r := fx.checkErrantRowRemoved(alias, id)
			if !stepStartTime(r, "install clone").After(killed) {
				t.Error("the clone finished before the server was killed")
			}
			fx.checkHistory()
		})
	}
}

// execErrant runs a statement on a replica, bypassing read-only mode.
func (fx *fixture) execErrant(alias, statement string) {
	fx.t.Helper()
	if fx.Flavor == servers.MariaDB {
		fx.exec(alias, statement)
		return
	}
	db := fx.server(alias)
	fx.WaitFor("a write on "+alias, func() error { // the agent may restore super_read_only first
		ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
		defer cancel()
		return db.Session(ctx, func(c *dba.Conn) error {
			return c.Exec(ctx, "SET GLOBAL super_read_only = OFF", statement)
		})
	})
	fx.exec(alias, "SET GLOBAL super_read_only = ON")
}

// injectErrantRow writes a row on a replica. It returns the replica and the ID of its rejoin
// workflow.
func (fx *fixture) injectErrantRow() (alias, id string) {
	fx.t.Helper()
	fx.waitHealthy()
	if _, err := fx.db.ExecContext(fx.t.Context(), "CREATE TABLE errant (id INT PRIMARY KEY)"); err != nil {
		fx.t.Fatal(err)
	}
	alias, before := fx.replica(), fx.recoveryIDs()
	fx.WaitFor("the table on "+alias, func() error {
		_, err := fx.queryValue(alias, "SELECT COUNT(*) FROM commerce.errant")
		return err
	})
	fx.execErrant(alias, "INSERT INTO commerce.errant VALUES (1)")
	return alias, fx.waitRejoinStarted(before)
}

// checkErrantRowRemoved waits for the rejoin workflow and returns it. The errant row must be saved
// to a file and no longer exist on the replica.
func (fx *fixture) checkErrantRowRemoved(alias, id string) *workflowv1.Workflow {
	fx.t.Helper()
	r := fx.waitWorkflow(id, func(*workflowv1.Workflow) bool { return false })
	if r.GetState() != workflowv1.State_STATE_DONE {
		fx.t.Fatal(formatWorkflows([]*workflowv1.Workflow{r}))
	}
	fx.waitHealthy()
	if list := fx.Pelorus("tablet", "errant", alias); !strings.Contains(list, "commerce.errant +1 ~0 -0") {
		fx.t.Errorf("the row was not saved: %s", list)
	}
	if rows, err := fx.queryValue(alias, "SELECT COUNT(*) FROM commerce.errant"); err != nil || rows != "0" {
		fx.t.Errorf("%s errant rows remain, %v", rows, err)
	}
	return r
}

// waitWorkflow waits until a workflow satisfies cond or ends.
func (fx *fixture) waitWorkflow(id string, cond func(*workflowv1.Workflow) bool) *workflowv1.Workflow {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), 2*waitTimeout)
	defer cancel()
	r, err := fx.journal.Follow(ctx, id, cond)
	if err != nil {
		fx.t.Fatalf("wait for workflow %s: %v; last state: %v", id, err, r)
	}
	return r
}

// waitRejoinStarted waits until a rejoin workflow starts and returns its ID.
func (fx *fixture) waitRejoinStarted(before []string) (id string) {
	fx.t.Helper()
	fx.WaitFor("the replica's rejoin to start", func() error {
		list, err := fx.recoveries(before)
		for _, r := range list {
			id = r.GetId()
			if r.GetKind() == "rejoin" && r.GetState() != workflowv1.State_STATE_DECLINED {
				return err
			}
		}
		return errors.Join(err, fmt.Errorf("the journal has %s", formatWorkflows(list)))
	})
	return id
}

// stepStartTime returns when the named step started, or the zero time.
func stepStartTime(r *workflowv1.Workflow, name string) time.Time {
	for _, s := range r.GetOperation().GetSteps() {
		if s.GetName() == name && s.BeganAt != nil {
			return s.GetBeganAt().AsTime()
		}
	}
	return time.Time{}
}
