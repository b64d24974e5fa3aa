package clone

import (
	"context"
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestAdoptRenumbersMariaDB verifies that a cloned server keeps the clone's position, and writes
// with a new server_id unless its shard is new.
func TestAdoptRenumbersMariaDB(t *testing.T) {
	testenv.Require(t, testenv.Full)
	server := servers.Start(t, servers.MariaDB)
	db := dba.Open(dba.Config{Network: "unix", Addr: server.Socket, User: "root"})
	defer db.Close()
	variable := func(name string) string {
		res, err := db.Query(t.Context(), "SELECT @@GLOBAL."+name)
		if err != nil {
			t.Fatal(err)
		}
		return res.Text(0, 0)
	}
	for _, newShard := range []bool{true, false} {
		b, oldID := newFixture(t), variable("server_id")
		// The clone ends with a transaction of this server, as if it had been the primary.
		position := "0-" + oldID + "-9"
		c := b.open(record{ID: "x", Phase: adopting, Position: position, State: position, NewShard: newShard})
		c.cfg.DB = db
		c.cfg.Renumber = func(ctx context.Context, fl *flavor.Flavor) error {
			creds := credentials.Credentials{App: credentials.Login{User: "app"}}
			return repl.New(db, fl, creds, c.cfg.Log).WithIdentity(b.srv).RenumberClone(ctx)
		}
		b.put("data", "theirs")
		if err := c.Adopt(t.Context(), server.Binary().Flavor); err != nil {
			t.Fatal(err)
		}
		if got := variable("gtid_current_pos"); got != position || !c.Joining() {
			t.Errorf("new shard %t: position %s, want %s; phase %s", newShard, got, position, c.currentPhase())
		}
		if err := db.Exec(t.Context(), "CREATE OR REPLACE DATABASE d"); err != nil {
			t.Fatal(err)
		}
		want := fmt.Sprintf("0-%d-10", b.srv.ID())
		if newShard {
			want = "0-" + oldID + "-10"
		}
		if got := variable("gtid_binlog_pos"); got != want {
			t.Errorf("new shard %t: the next transaction is %s, want %s", newShard, got, want)
		}
	}
}
