package matrix

import (
	"os"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestReplicaOfOlderVersion connects each version to the one before it, as a server upgrade does.
func TestReplicaOfOlderVersion(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, c := range []struct{ source, replica string }{
		{"mysql-8.0", "mysql-8.4"}, {"mysql-8.4", "mysql-9"}, {"mariadb-10.11", "mariadb-11.8"},
	} {
		t.Run(c.replica, func(t *testing.T) {
			// MariaDB trusts a source at 127.0.0.1 without a certificate.
			const host = "127.0.0.2"
			ctx := t.Context()
			source, sourceDB := startServer(t, c.source, 1, "bind-address = "+host)
			replica, replicaDB := startServer(t, c.replica, 2)
			fl := replica.Binary().Flavor
			must(t, sourceDB.Exec(ctx, "CREATE DATABASE d", "CREATE TABLE d.t (v varchar(9) PRIMARY KEY)",
				"INSERT INTO d.t VALUES ('🙂')"))
			must(t, replicaDB.Exec(ctx,
				fl.ChangeSource(flavor.Source{Host: host, Port: source.Port, User: "root", First: true}),
				fl.StartReplication()))
			position := queryState(t, source, sourceDB).Executed
			r, err := replicaDB.Query(ctx, fl.WaitPosition(*position, time.Minute))
			must(t, err)
			if reached, err := fl.ParseWaitResult(r.Text(0, 0)); err != nil || !reached {
				log, _ := os.ReadFile(replica.ErrorLog())
				t.Errorf("the replica has not reached %s (%v):\n%s", *position, err, log)
			}
		})
	}
}

func startServer(t *testing.T, version string, id uint32, options ...string) (*servers.Server, *dba.DB) {
	b := testedBinary(t, version)
	s := servers.StartWith(t, b.FlavorName, servers.Options{Binary: b.Path, ServerID: id, Extra: options})
	db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
	t.Cleanup(db.Close)
	return s, db
}

func queryState(t *testing.T, s *servers.Server, db *dba.DB) flavor.State {
	fl := s.Binary().Flavor
	r, err := db.Query(t.Context(), fl.StateQuery())
	must(t, err)
	row := map[string]string{}
	for i, column := range r.Columns {
		row[column.Name] = r.Text(0, i)
	}
	return fl.ParseState(row)
}
