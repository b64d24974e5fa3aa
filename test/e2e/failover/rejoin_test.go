package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const primary, donor, diverged = "zone1-101", "zone1-102", "zone1-103"

// workflows returns the workflows of a kind, newest first.
func (fx *fixture) workflows(kind string) []*workflowv1.Workflow {
	fx.t.Helper()
	res := &controlv1.ListWorkflowsResponse{}
	out := fx.Pelorus("workflow", "list", "--kind", kind, "--all", "--json")
	if err := protojson.Unmarshal([]byte(out), res); err != nil {
		fx.t.Fatalf("%v: %s", err, out)
	}
	return res.GetWorkflows()
}

// waitRejoined waits until a workflow of the given kind is done and the diverged tablet is a
// healthy replica with the primary's rows.
func (fx *fixture) waitRejoined(kind string) {
	fx.t.Helper()
	fx.WaitFor("the end of the "+kind, func() error {
		list := fx.workflows(kind)
		if len(list) == 0 || list[0].GetState() != workflowv1.State_STATE_DONE {
			return fmt.Errorf("workflows: %v", list)
		}
		return nil
	})
	fx.WaitFor("the tablet to be healthy", func() error {
		st := fx.status(diverged)
		r := st.GetReplication()
		if r.GetReceiver() != "Yes" || r.GetApplier() != "Yes" ||
			st.GetClone().GetPhase() != tabletv1.ClonePhase_CLONE_PHASE_DONE ||
			st.GetTopoType() != topov1.TabletType_TABLET_TYPE_REPLICA {
			return fmt.Errorf("status: %v", st)
		}
		want, err := fx.queryValue(primary, "CHECKSUM TABLE commerce.t")
		if err != nil {
			return err
		}
		for _, alias := range []string{donor, diverged} {
			if got, err := fx.queryValue(alias, "CHECKSUM TABLE commerce.t"); err != nil || got != want {
				return fmt.Errorf("the checksum on %s is %s (%v), on the primary %s", alias, got, err, want)
			}
		}
		return nil
	})
}

// killAtClonePhase kills a process once a clone has reached or passed the given phase. It ignores
// the clone with previousID.
func (fx *fixture) killAtClonePhase(process, previousID string, phase tabletv1.ClonePhase) {
	fx.t.Helper()
	fx.WaitFor("the clone to reach "+phase.String(), func() error {
		st := fx.status(diverged).GetClone()
		if st.GetId() == previousID || st.GetPhase() < phase ||
			st.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return fmt.Errorf("clone status: %v", st)
		}
		return nil
	})
	fx.Kill(process)
}

// TestRejoin rejoins a replica with an errant transaction, and then reclones it after the binlogs
// it needs are purged. Its agent and the donor's server are killed during the clones.
func TestRejoin(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		statements := []string{"CREATE TABLE t (id INT PRIMARY KEY, v LONGTEXT)", "INSERT INTO t VALUES (1, 'a')"}
		const doubleRows = "INSERT INTO t SELECT id + (SELECT MAX(id) FROM t), REPEAT('x', 1000000) FROM t"
		for _, sql := range append(statements, slices.Repeat([]string{doubleRows}, 5)...) {
			if _, err := fx.db.Exec(sql); err != nil {
				fx.t.Fatal(err)
			}
		}
		fx.WaitFor("the table on "+diverged, func() error {
			_, err := fx.queryValue(diverged, "SELECT COUNT(*) FROM commerce.t")
			return err
		})
		rejoinAfterErrantWrite(fx)
		cloneAfterPurgedBinlogs(fx)
	})
}

// rejoinAfterErrantWrite writes on a replica while the primary is under load. The orchestrator must
// detect that and clone a donor whose data keeps changing.
func rejoinAfterErrantWrite(fx *fixture) {
	fx.t.Helper()
	fx.startWorkload()
	defer fx.load.Stop()
	fx.execErrant(diverged, "INSERT INTO commerce.t VALUES (99, 'mine')")
	const kind = "rejoin"
	fx.killAtClonePhase("tablet-"+diverged, "", tabletv1.ClonePhase_CLONE_PHASE_RECEIVING)
	fx.Up()
	fx.waitRejoined(kind)
	var list struct {
		Files []struct {
			Name   string
			Tables []struct{ Name, Inserted string }
		}
	}
	out := fx.Pelorus("tablet", "errant", diverged, "--json")
	if err := json.Unmarshal([]byte(out), &list); err != nil || len(list.Files) != 1 ||
		!strings.Contains(out, `"commerce.t"`) {
		fx.t.Fatalf("saved: %s (%v); the workflows were %v", out, err, fx.workflows(kind))
	}
	text := fx.Pelorus("tablet", "errant", diverged, list.Files[0].Name)
	if strings.Count(text, "### INSERT INTO `commerce`.`t`") != 1 || !strings.Contains(text, "@2='mine'") {
		fx.t.Errorf("the file does not contain exactly the errant row:\n%s", text)
	}
}

// purgeBinlogs purges all but the newest binlog on the primary. It retries, because the server
// keeps binlogs that are being read or are needed for crash recovery.
func (fx *fixture) purgeBinlogs() {
	fx.t.Helper()
	db := fx.server(primary)
	fx.WaitFor("the primary to have one binary log", func() error {
		ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
		defer cancel()
		r, err := db.Query(ctx, "SHOW BINARY LOGS")
		if err != nil || len(r.Rows) == 1 {
			return err
		}
		if err := db.Exec(ctx, "PURGE BINARY LOGS TO '"+r.Text(len(r.Rows)-1, 0)+"'"); err != nil {
			return err
		}
		return fmt.Errorf("%d binlogs remain", len(r.Rows))
	})
}

// cloneAfterPurgedBinlogs purges binlogs that a replica needs. The orchestrator must detect that
// and reclone the replica.
func cloneAfterPurgedBinlogs(fx *fixture) {
	fx.t.Helper()
	fx.Pelorus("tablet", "stop", diverged)
	if _, err := fx.db.Exec("INSERT INTO t VALUES (200, 'missed')"); err != nil {
		fx.t.Fatal(err)
	}
	fx.exec(primary, "FLUSH BINARY LOGS")
	fx.WaitFor("the other replica to catch up", func() error {
		n, err := fx.queryValue(donor, "SELECT COUNT(*) FROM commerce.t WHERE id = 200")
		if err != nil || n != "1" {
			return fmt.Errorf("%s rows, %v", n, err)
		}
		return nil
	})
	fx.purgeBinlogs()
	previousID := fx.status(diverged).GetClone().GetId() // reported until the next clone starts
	if previousID == "" {
		fx.t.Fatal("the tablet does not report the ID of its last clone")
	}
	before := len(fx.workflows("clone"))
	fx.Pelorus("tablet", "start", diverged)
	fx.WaitFor("the orchestrator to start a clone", func() error {
		if list := fx.workflows("clone"); len(list) == before {
			return fmt.Errorf("no workflow; the tablet: %v", fx.status(diverged).GetReplication())
		}
		return nil
	})
	fx.killAtClonePhase("mysqld-"+donor, previousID, tabletv1.ClonePhase_CLONE_PHASE_RECEIVING)
	fx.waitRejoined("clone")
}
