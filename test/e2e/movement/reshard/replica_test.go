package reshard

import (
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const shardWithReplica = `
keyspaces:
  - {name: shop, shards: ["-"], replicas: 1}
  - {name: reports, shards: ["-"], replicas: 0}
`

// TestCopyFromReplicas runs each kind of movement with --copy-from. The reshard then copies a table
// again after its replica has been promoted, and once more without a usable replica. Package copier
// covers the failures in the middle of a read.
func TestCopyFromReplicas(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const rows = 5000
			fx := &eventFixture{
				sharded: true, fixture: startWith(t, rows, cluster.Options{Flavor: flavor, Config: shardWithReplica}),
			}
			fx.addTable("plain", plainColumns, rows)
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
			replica := fx.awaitReplica()

			for _, command := range [][]string{
				{"database", "materialize", "reports.l", "--source=shop", "--into=l",
					"--query=SELECT id, v FROM plain"},
				{"database", "move-tables", "reports.m", "--source=shop", "--tables=plain"},
				{"reshard", "create", "shop.r", "--source-shards=-", "--target-shards=-80,80-"},
			} {
				fx.id = command[2]
				before := fx.indexReads(replica)
				fx.Pelorus(append(command, "--copy-from=rdonly,replica", "--wait")...)
				s := fx.streamStatus()
				if s.GetReadsFrom() != replica.Tablet || s.GetRows() < rows || s.GetReplicaRows() != s.GetRows() {
					t.Errorf("%s did not copy all rows from %s: %v", fx.id, replica.Tablet, s)
				}
				if n := fx.indexReads(replica) - before; n < rows/2 {
					t.Errorf("%s: the replica has read %d rows", fx.id, n)
				}
				fx.do("show", "rows from replicas")
				fx.do("verify --wait", "no_difference")
				if command[0] != "reshard" {
					fx.do("cancel --wait")
				}
			}

			fx.Pelorus("reparent", "planned", "shop/-", "--new-primary", replica.Tablet)
			replica = fx.awaitReplica()
			copied := fx.streamStatus().GetReplicaRows()
			s := fx.recopyPlain()
			if s.GetReadsFrom() != replica.Tablet || s.GetReplicaRows() < copied+rows {
				t.Errorf("the table was not copied again from %s: %v", replica.Tablet, s)
			}

			copied = s.GetReplicaRows()
			execMode := map[string]string{servers.MySQL: "replica_exec_mode", servers.MariaDB: "slave_exec_mode"}
			_, err := fx.QueryServer(replica, "SET GLOBAL "+execMode[flavor]+" = IDEMPOTENT")
			must(t, err)
			s = fx.recopyPlain()
			usedPrimary := s.GetReadsFrom() == fx.primary("shop/-") && s.GetReplicaRows() == copied
			if !usedPrimary || !strings.Contains(s.GetNoReplicaReason(), "unfit") {
				t.Errorf("the table was not copied again from the primary: %v", s)
			}
			fx.do("switch-traffic --wait")
		})
	}
}

// awaitReplica returns the server of the only replica of shop/-, once it has the primary's rows.
func (fx *eventFixture) awaitReplica() (replica devcluster.Process) {
	fx.t.Helper()
	primary := fx.primary("shop/-")
	for _, p := range fx.Processes() {
		inShard := p.Keyspace == "shop" && p.Shard == "-"
		if inShard && p.Role == devcluster.RoleMysqld && p.Tablet != primary {
			replica = p
		}
	}
	fx.exec("UPDATE plain SET v = v + 1 WHERE k = 1")
	want := strconv.Itoa(fx.count("SELECT v FROM plain WHERE k = 1"))
	fx.WaitFor("the replica to catch up", func() error {
		got, err := fx.QueryServer(replica, "SELECT v FROM shop.plain WHERE k = 1")
		if err == nil && got != want {
			return fmt.Errorf("it has %s, want %s", got, want)
		}
		return err
	})
	return replica
}

// indexReads returns the number of rows that a server has read in index order.
func (fx *fixture) indexReads(server devcluster.Process) int {
	fx.t.Helper()
	row, err := fx.QueryServer(server, "SHOW GLOBAL STATUS LIKE 'Handler_read_next'")
	must(fx.t, err)
	_, text, _ := strings.Cut(row, "\t")
	n, err := strconv.Atoi(text)
	must(fx.t, err)
	return n
}

// streamStatus returns the status of the workflow's only stream, once that has caught up.
func (fx *eventFixture) streamStatus() (s *tabletv1.StreamStatus) {
	fx.t.Helper()
	fx.WaitFor("the stream to catch up", func() error {
		var res controlv1.GetReshardResponse
		must(fx.t, protojson.Unmarshal([]byte(fx.Pelorus("workflow", "show", fx.id, "--json")), &res))
		if len(res.GetStreams()) != 1 {
			return errors.New("there is no stream")
		}
		s = res.GetStreams()[0].GetStatus()
		if !s.GetCopied() || len(s.GetRecopies().GetList()) > 0 {
			return fmt.Errorf("its status is %v", s)
		}
		return nil
	})
	return s
}

// recopyPlain changes the table plain in a way that no stream can follow, and waits until the
// targets have the change.
func (fx *eventFixture) recopyPlain() *tabletv1.StreamStatus {
	fx.t.Helper()
	fx.sources = []*sql.DB{fx.adminOf("shop/-")}
	fx.targets = []*sql.DB{fx.adminOf("shop/-80"), fx.adminOf("shop/80-")}
	fx.runOn(fx.sources, "plain", "SET binlog_row_image = 'MINIMAL'", "UPDATE @ SET v = v + 1 WHERE id < 100",
		"SET binlog_row_image = 'FULL'")
	fx.WaitFor("the recopy", func() error { return fx.compareTables("", []sourceEvent{{name: "plain"}}) })
	return fx.streamStatus()
}
