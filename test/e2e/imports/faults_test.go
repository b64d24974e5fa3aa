package imports

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/hosted"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// TestCrashes moves an application from MySQL 8.0 to two shards of 8.4 and back. The source crashes
// in both directions, and so do a control node during the switch and the server whose agent reads
// the source.
func TestCrashes(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, c := range []struct {
		name, source, target string
		options              []string
	}{
		{"gtids", "mysql-8.0", "mysql-8.4", nil},
		{"file positions", "mysql-5.7", "mysql-8.4", []string{"--gtid-mode=OFF", "--enforce-gtid-consistency=OFF"}},
		{"mariadb", "mariadb-10.5", "mariadb-11.8", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := startSource(t, servers.BinaryOf(t, c.source), c.options...)
			fx := startCluster(t, servers.BinaryOf(t, c.target), "    replicas: 2\ncontrols: 2\n")
			original := s.definitions()
			fx.create(s)
			app := fx.app()
			load := workload.StartAtRate(t, app, 2, 50)
			load.AddTransactions()
			progress := func() {
				t.Helper()
				must(t, load.WaitProgress(10, progressTimeout))
			}
			crashSource := func() {
				t.Helper()
				progress()
				s.Crash()
				s.Restart()
				progress()
			}

			crashSource()
			fx.Kill("mysqld-zone1-101")
			progress()
			fx.WaitFor("the streams", func() error {
				_, err := fx.Try("workflow", "verify", "legacy", "--wait")
				return err
			})

			fx.Pelorus("workflow", "switch-traffic", "legacy")
			fx.crashControlNodes("stop writes")
			fx.reach("switched", "switch-traffic")
			crashSource()
			placeOrder(t, app, "sharded@example.com")

			fx.reach("running", "reverse-traffic")
			progress()
			load.Stop()
			checkHistory(t, load, app)
			fx.do("verify")
			fx.do("cancel")
			direct := open(t, s.Addr, appUser, appPassword, "shop")
			checkHistory(t, load, direct)
			placeOrder(t, direct, "back@example.com")
			wantSame(t, "the source", withoutDefiners(s.definitions()), withoutDefiners(original))
		})
	}
}

// crashControlNodes kills both control nodes as soon as the import's operation has reached a step,
// and starts them again.
func (fx *fixture) crashControlNodes(step string) {
	fx.t.Helper()
	fx.WaitFor("the step "+step, func() error {
		for _, s := range fx.workflow().GetOperation().GetSteps() {
			if s.GetName() == step && s.GetState() > workflowv1.StepState_STEP_STATE_PENDING {
				return nil
			}
		}
		return errors.New("it has not begun")
	})
	fx.Kill("control-1")
	fx.Kill("control-2")
	fx.Up()
}

func (fx *fixture) workflow() *workflowv1.Workflow {
	fx.t.Helper()
	res := new(controlv1.GetReshardResponse)
	must(fx.t, protojson.Unmarshal([]byte(fx.Pelorus("workflow", "show", keyspace+".legacy", "--json")), res))
	return res.GetWorkflow()
}

// reach repeats an operation until the import is idle in a stage. A fault may roll one back.
func (fx *fixture) reach(stage, operation string) {
	fx.t.Helper()
	fx.WaitFor("the stage "+stage, func() error {
		w := fx.workflow()
		switch {
		case w.GetState() != workflowv1.State_STATE_IDLE:
			return fmt.Errorf("the operation is running: %v", w.GetOperation())
		case w.GetStage() == stage:
			return nil
		}
		_, err := fx.Try("workflow", operation, "legacy", "--wait")
		return err
	})
}

// TestReplicaAndFailover copies from a replica, turns to the primary, and follows a failover back
// to that replica.
func TestReplicaAndFailover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			binary := servers.Binary(t, flavor)
			primary := startSource(t, binary)
			replica := startEmptySource(t, binary, "--server-id=2", "--read-only", "--event-scheduler=OFF")
			hosted.CreateAccount(t, replica.root, hosted.RDS, adminUser, adminPassword)
			replica.follow(primary, flavor)
			fx := startCluster(t, binary, withoutReplicas)
			awaitReplica := func() {
				fx.WaitFor("the replica", func() error {
					const query = "SELECT COUNT(*) FROM wiki.page"
					var pages [2]int
					err := errors.Join(primary.root.QueryRow(query).Scan(&pages[0]),
						replica.root.QueryRow(query).Scan(&pages[1]))
					if err == nil && pages[0] != pages[1] {
						err = errors.New("it is behind")
					}
					return err
				})
			}
			setSource := func(s *source) {
				fx.Pelorus(append([]string{"import", "set-source", "legacy"}, s.loginFlags("")...)...)
			}
			exec(t, primary.root, "INSERT INTO wiki.page (title) VALUES ('after the grants')")
			awaitReplica()

			if flavor == servers.MariaDB { // a replica cannot get the worker account
				fx.wantRefused(createArgs(replica), "an account without EXECUTE")
				exec(t, replica.root, "SET STATEMENT sql_log_bin = 0 FOR REVOKE EXECUTE ON *.* FROM "+adminUser)
			}
			fx.create(replica)
			placeOrder(t, open(t, primary.Addr, appUser, appPassword, "shop"), "direct@example.com")
			fx.wantRefused([]string{"workflow", "switch-traffic", "legacy", "--wait"}, "set-source")
			setSource(primary)
			setSource(primary) // a repeated call changes nothing
			app := fx.app()
			placeOrder(t, app, "primary@example.com")

			awaitReplica()
			primary.Crash()
			exec(t, replica.root, "STOP REPLICA", "RESET REPLICA ALL", "SET GLOBAL read_only = OFF")
			if flavor == servers.MariaDB {
				exec(t, replica.root, "SET STATEMENT sql_log_bin = 0 FOR GRANT EXECUTE ON *.* TO "+adminUser)
			}
			setSource(replica)
			placeOrder(t, app, "promoted@example.com")
			fx.reach("switched", "switch-traffic")
			placeOrder(t, app, "sharded@example.com")
			fx.awaitEqual(replica)
			if out := fx.Pelorus("workflow", "show", "legacy", "--json"); strings.Contains(out, `"recopy"`) {
				t.Errorf("a table was copied again: %s", out)
			}
		})
	}
}

// follow makes s a replica of a server of a recent version.
func (s *source) follow(primary *source, flavor string) {
	s.t.Helper()
	host, port, err := net.SplitHostPort(primary.Addr)
	must(s.t, err)
	change := "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '%s', SOURCE_PORT = %s, SOURCE_USER = 'root', " +
		"SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1"
	if flavor == servers.MariaDB {
		change = "CHANGE MASTER TO MASTER_HOST = '%s', MASTER_PORT = %s, MASTER_USER = 'root', " +
			"MASTER_USE_GTID = slave_pos"
	}
	exec(s.t, s.root, fmt.Sprintf(change, host, port), "START REPLICA")
}
