package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReplicaLacksAccount lets users change their own server accounts, which writes to the binlog.
// They are created and dropped while the replica's agent is down.
func TestReplicaLacksAccount(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startShard(t, flavor, 2)
			p, r := s.tablets[0], s.tablets[1]
			s.setPrimary(1, p.cfg.Alias)
			p.wait("the primary to open", writable)
			r.wait("replication", replicating(p, true))
			r.kill()
			statements := []string{"SET DEFAULT ROLE NONE FOR CURRENT_USER", "SET DEFAULT ROLE NONE"}
			if flavor == "mysql" {
				statements = []string{"SET DEFAULT ROLE NONE TO ACCOUNT", "ALTER USER CURRENT_USER DEFAULT ROLE ALL"}
			}
			for i, sql := range statements {
				s.runAsShortLivedUser(p, fmt.Sprint("guest", i), sql)
			}
			s.mustExec(p, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
			r.start()
			r.wait("the row", func(*tabletv1.FullStatus) bool { return s.count(r) == "1" })
		})
	}
}

func (s *shard) runAsShortLivedUser(m *member, name, sql string) {
	ctx, rec := s.t.Context(), userstest.Record(name, "", grant.ForDatabases(nil, false))
	revision, err := s.topo.PutUser(ctx, rec, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	user := users.Accounts(rec)[0]
	a := privilege.ForUser(user.Name, user.Grants, user.GrantsID, "shop", nil)
	var c *client.Conn
	m.wait("the user's account", func(*tabletv1.FullStatus) bool {
		c, err = client.Dial(ctx, client.Config{
			Addr: fmt.Sprint("127.0.0.1:", m.cfg.ServerPort), User: a.Name,
			Password: s.creds.App.Derive(a.Name, a.Version()).Secret(),
		})
		return err == nil
	})
	defer c.Close()
	if _, err := c.Exec(ctx, strings.Replace(sql, "ACCOUNT", a.Name, 1)); err != nil {
		s.t.Fatalf("%s: %v", sql, err)
	}
	if err := s.topo.DeleteUser(ctx, name, revision); err != nil {
		s.t.Fatal(err)
	}
}

func TestCheckDatabaseName(t *testing.T) {
	for _, c := range []struct {
		flag     string
		keyspace *topov1.Keyspace
		ok       bool
	}{
		{"old", nil, true}, {"old", &topov1.Keyspace{}, false}, {"shop", &topov1.Keyspace{}, true},
		{"old", &topov1.Keyspace{DbName: new("old")}, true}, {"", &topov1.Keyspace{DbName: new("old")}, true},
	} {
		a := &Agent{cfg: Config{Keyspace: "shop", DBName: c.flag}, role: roleState{keyspace: c.keyspace}}
		if err := a.checkDatabaseName(); (err == nil) != c.ok {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
