package agent

import (
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestDatabaseNameIsNotGuessed adopts a server before its keyspace exists. The server has an
// unrelated database with the keyspace's name.
func TestDatabaseNameIsNotGuessed(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx := t.Context()
			own := servers.Start(t, flavor)
			s := startShard(t, flavor, 0)
			db := dba.Open(dba.Config{Network: "unix", Addr: own.Socket, User: "root"})
			defer db.Close()
			grantDBA(t, db, flavor, s.creds)
			must(db.Exec(ctx, "CREATE DATABASE shop",
				"GRANT ALL ON actual.* TO "+s.creds.DBA.User+" WITH GRANT OPTION"))
			checkNoGrants := func(when string) {
				t.Helper()
				r, err := db.Query(ctx, "SELECT user, db FROM mysql.db WHERE db IN ('shop', '') AND user <> '"+
					s.creds.DBA.User+"'")
				must(err)
				if len(r.Rows) > 0 {
					t.Errorf("grants on the wrong database %s: %v", when, r.Pairs())
				}
			}
			m := s.add(0)
			m.cfg.Adopt, m.cfg.ServerBinary, m.cfg.ServerPort = own.Socket, "", own.Port
			m.start()
			t.Cleanup(m.kill)
			m.wait("the setup", func(st *tabletv1.FullStatus) bool {
				return st.Replication != nil && st.OwnType != nil
			})
			checkNoGrants("without a keyspace")
			_, err := m.client.GetSchema(ctx, connect.NewRequest(&tabletv1.GetSchemaRequest{}))
			if connect.CodeOf(err) != connect.CodeUnavailable {
				t.Errorf("reading the schema without a keyspace: %v", err)
			}

			must(s.topo.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop"), DbName: new("actual")}))
			must(s.topo.CreateShard(ctx, &topov1.Shard{Keyspace: new("shop"), Name: new("-80")}))
			must(s.topo.UpdateShard(ctx, "shop", "-80", func(rec *topov1.Shard) error {
				rec.Term, rec.Primary, rec.Serving = new(uint64(1)), &m.cfg.Alias, new(true)
				return nil
			}))
			m.wait("the primary and its accounts", func(st *tabletv1.FullStatus) bool {
				return st.GetOwnType() == topov1.TabletType_TABLET_TYPE_PRIMARY && st.GetCredentialsFingerprint() != ""
			})
			checkNoGrants("on the primary")
			c, err := s.app(m, "actual")
			must(err)
			defer c.Close()
			must(exec(ctx, c, "CREATE TABLE t (id INT PRIMARY KEY)"))
		})
	}
}
