// Package rejoin tests that complete clusters restore tablets whose data or GTID history differs
// from their shard's, even when the processes involved are killed.
package rejoin

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

const primary, donor, diverged = "zone1-101", "zone1-102", "zone1-103"

// fixture is a cluster with one shard and two replicas, and the credentials for its servers.
type fixture struct {
	*cluster.Cluster
	t     *testing.T
	creds credentials.Credentials
}

func start(t *testing.T, flavor string) *fixture {
	t.Helper()
	c := cluster.Start(t, cluster.Options{
		Flavor: flavor, Args: []string{"--keyspace", "k", "--shards=-", "--replicas", "2"},
	})
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{c, t, creds}
}

// server connects to a tablet's server with the DBA account.
func (fx *fixture) server(alias string) *dba.DB {
	fx.t.Helper()
	for _, p := range fx.Processes() {
		if p.Name == "mysqld-"+alias {
			db := dba.Open(dba.Config{
				Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", p.Port), User: fx.creds.DBA.User,
				Password: fx.creds.DBA.Password,
			})
			fx.t.Cleanup(db.Close)
			return db
		}
	}
	fx.t.Fatalf("no server of %s", alias)
	return nil
}

func (fx *fixture) exec(alias string, statements ...string) {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), time.Minute)
	defer cancel()
	err := fx.server(alias).Session(ctx, func(c *dba.Conn) error { return c.Exec(ctx, statements...) })
	if err != nil {
		fx.t.Fatalf("%s: %v", alias, err)
	}
}

func (fx *fixture) queryValue(alias, query string) (string, error) {
	ctx, cancel := context.WithTimeout(fx.t.Context(), 10*time.Second)
	defer cancel()
	r, err := fx.server(alias).Query(ctx, query)
	if err != nil {
		return "", err
	}
	return r.Text(0, len(r.Columns)-1), nil
}

func (fx *fixture) status(alias string) *tabletv1.FullStatus {
	out, err := fx.Try("tablet", "status", alias, "--json")
	st := &tabletv1.FullStatus{}
	if err != nil || protojson.Unmarshal([]byte(out), st) != nil {
		return nil
	}
	return st
}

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
		want, err := fx.queryValue(primary, "CHECKSUM TABLE k.t")
		if err != nil {
			return err
		}
		for _, alias := range []string{donor, diverged} {
			if got, err := fx.queryValue(alias, "CHECKSUM TABLE k.t"); err != nil || got != want {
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
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor)
			db := fx.DB("k")
			for _, sql := range []string{
				workload.DDL, "CREATE TABLE t (id INT PRIMARY KEY, v LONGTEXT)", "INSERT INTO t VALUES (1, 'a')",
			} {
				if _, err := db.Exec(sql); err != nil {
					t.Fatal(err)
				}
			}
			for range 5 {
				if _, err := db.Exec(
					"INSERT INTO t SELECT id + (SELECT MAX(id) FROM t), REPEAT('x', 1000000) FROM t"); err != nil {
					t.Fatal(err)
				}
			}
			rejoinAfterErrantWrite(fx, flavor)
			cloneAfterPurgedBinlogs(fx)
		})
	}
}

// rejoinAfterErrantWrite writes on a replica while the primary is under load. The orchestrator must
// detect that and clone a donor whose data keeps changing.
func rejoinAfterErrantWrite(fx *fixture, flavor string) {
	fx.t.Helper()
	load := workload.Start(fx.t, fx.DB("k"), 1)
	defer load.Stop()
	statements := []string{"INSERT INTO k.t VALUES (99, 'mine')"}
	if flavor == servers.MySQL {
		statements = []string{"SET GLOBAL super_read_only = OFF", statements[0], "SET GLOBAL super_read_only = ON"}
	}
	fx.exec(diverged, statements...)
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
		!strings.Contains(out, `"k.t"`) {
		fx.t.Fatalf("saved: %s (%v); the workflows were %v", out, err, fx.workflows(kind))
	}
	text := fx.Pelorus("tablet", "errant", diverged, list.Files[0].Name)
	if strings.Count(text, "### INSERT INTO `k`.`t`") != 1 || !strings.Contains(text, "@2='mine'") {
		fx.t.Errorf("the file does not contain exactly the errant row:\n%s", text)
	}
}

// purgeBinlogs purges all but the newest binlog on the primary. It retries, because the server
// keeps binlogs that are being read or are needed for crash recovery.
func (fx *fixture) purgeBinlogs() {
	fx.t.Helper()
	db := fx.server(primary)
	fx.WaitFor("the primary to have one binary log", func() error {
		ctx, cancel := context.WithTimeout(fx.t.Context(), 10*time.Second)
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
	if _, err := fx.DB("k").Exec("INSERT INTO t VALUES (200, 'missed')"); err != nil {
		fx.t.Fatal(err)
	}
	fx.exec(primary, "FLUSH BINARY LOGS")
	fx.WaitFor("the other replica to catch up", func() error {
		n, err := fx.queryValue(donor, "SELECT COUNT(*) FROM k.t WHERE id = 200")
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
	before := len(fx.workflows("copy"))
	fx.Pelorus("tablet", "start", diverged)
	fx.WaitFor("the orchestrator to start a clone", func() error {
		if list := fx.workflows("copy"); len(list) == before {
			return fmt.Errorf("no workflow; the tablet: %v", fx.status(diverged).GetReplication())
		}
		return nil
	})
	fx.killAtClonePhase("mysqld-"+donor, previousID, tabletv1.ClonePhase_CLONE_PHASE_RECEIVING)
	fx.waitRejoined("copy")
}
