package agent

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestRedoRecovery kills a participant's server during two-shard commits. It recovers once by a
// restart and once by promoting a replica. Transactions with a commit decision must be applied and
// the others rolled back. No other session may write their rows in between. The
// second recovery runs a trigger that writes and ignores errors.
func TestRedoRecovery(t *testing.T) {
	for _, flavorKind := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavorKind, func(t *testing.T) {
			s, a := startShardWithPrimary(t, flavorKind, "CREATE TABLE t (id INT PRIMARY KEY)")
			b := s.tablets[1]
			coordinator := s.addCoordinator(flavorKind)

			s.prepareTransaction(a, coordinator, 1, true)
			s.prepareTransaction(a, coordinator, 2, false)
			if err := a.server().Kill(); err != nil {
				t.Fatal(err)
			}
			s.checkRecovered(a, 1, 2)

			s.mustExec(a, "CREATE TABLE log (id INT PRIMARY KEY)",
				"CREATE TRIGGER logs AFTER INSERT ON t FOR EACH ROW "+
					"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; INSERT INTO log VALUES (NEW.id); END")
			s.prepareTransaction(a, coordinator, 3, true)
			s.prepareTransaction(a, coordinator, 4, false)
			a.kill()
			if err := a.server().Kill(); err != nil {
				t.Fatal(err)
			}
			s.setPrimary(2, b.cfg.Alias)
			s.checkRecovered(b, 3, 4)
			if n := s.count(b); n != "4" { // 1 and 3 by replay, 2 and 4 by the test itself
				t.Errorf("%s rows, want 4", n)
			}
			db := b.dba(s.creds)
			defer db.Close()
			r, err := db.Query(t.Context(), "SELECT GROUP_CONCAT(id ORDER BY id) FROM shop.log")
			if err != nil {
				t.Fatal(err)
			}
			if got := r.Text(0, 0); got != "3,4" {
				t.Errorf("the trigger wrote %s, want 3,4", got)
			}
		})
	}
}

// addCoordinator creates a second shard that has one server and no agent.
func (s *shard) addCoordinator(flavorKind string) *client.Conn {
	s.t.Helper()
	srv := servers.Start(s.t, flavorKind)
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	c, err := client.Dial(ctx, client.Config{Addr: srv.Addr, User: "root"})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	statements := bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, bootstrap.SidecarVersion)
	for _, sql := range statements {
		if _, err := c.Exec(ctx, sql); err != nil {
			s.t.Fatal(err)
		}
	}
	provision.New(s.t, srv, s.creds, map[string]string{"shop": "shop"}) // the peer's account and procedures
	alias := "zone1-900"
	rec := &topov1.Shard{
		Keyspace: new("shop"), Name: new("80-"), Term: proto.Uint64(1), Primary: &alias,
		Serving: new(true),
	}
	tablet := &topov1.Tablet{
		Alias: &alias, Cell: new("zone1"), Uid: proto.Uint32(900), Keyspace: rec.Keyspace, Shard: rec.Name,
		Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new("127.0.0.1"),
		MysqlPort: new(uint32(srv.Port)),
	}
	if err := errors.Join(s.topo.CreateShard(ctx, rec), s.topo.CreateTablet(ctx, tablet)); err != nil {
		s.t.Fatal(err)
	}
	return c
}

// prepareTransaction runs a single-row insert transaction up to, but not including, the
// participant's commit. It records a commit decision if decided is true.
func (s *shard) prepareTransaction(m *member, coordinator *client.Conn, id int, decided bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	c, err := s.app(m, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	txnID, insert := fmt.Sprintf("txn-%d", id), fmt.Sprintf(`INSERT INTO "t" VALUES (%d)`, id)
	const settings = "SET SESSION sql_mode = 'ANSI_QUOTES'" // the INSERT is a syntax error without it
	r := redo.Record{
		TxnID: txnID, Participant: "shop/-80", Coordinator: "shop/80-", Term: 1, ConnID: uint64(c.ConnectionID()),
		CoordConnID: uint64(coordinator.ConnectionID()), Database: "shop", Settings: settings,
		Statements: []redo.Statement{{SQL: []byte(insert), Affected: 1}}, Key: redo.Key(s.creds.App.Password),
	}
	exec := func(c *client.Conn, sql string) {
		s.t.Helper()
		if _, err := c.Exec(ctx, sql); err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
	}
	exec(c, settings)
	exec(c, "BEGIN")
	exec(c, insert)
	s.mustExec(m, string(redo.InsertRecord(&r)))
	exec(c, redo.DeleteRecord(txnID))
	if decided {
		exec(coordinator, redo.InsertDecision(txnID, redo.Commit, []string{"shop/80-", "shop/-80"}))
	}
}

// checkRecovered waits until the server is writable. It verifies that no other session can ever
// insert the row of the decided transaction, and that the row of the undecided one eventually
// becomes free.
func (s *shard) checkRecovered(m *member, decided, undecided int) {
	s.t.Helper()
	insert := func(id int) error {
		c, err := s.app(m, "shop")
		if err != nil {
			return err
		}
		defer c.Close()
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
		defer cancel()
		if _, err := c.Exec(ctx, "SET innodb_lock_wait_timeout = 1"); err != nil {
			return err
		}
		_, err = c.Exec(ctx, fmt.Sprintf("INSERT INTO t VALUES (%d)", id))
		return err
	}
	m.wait("the row of the decided transaction", func(*tabletv1.FullStatus) bool {
		err := insert(decided)
		var my *wire.MySQLError
		if err == nil {
			s.t.Fatalf("another session wrote the row of transaction %d before it was replayed", decided)
		}
		return errors.As(err, &my) && my.Errno == 1062
	})
	m.wait("the undecided one to be gone", func(*tabletv1.FullStatus) bool { return insert(undecided) == nil })
	m.wait("nothing to be left", func(st *tabletv1.FullStatus) bool {
		return st.GetRedo().Undecided != nil && st.GetRedo().GetUndecided() == 0 && st.GetRedo().GetFailing() == 0
	})
}
