package onlineddl

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	countSorts = "SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE '" + fence.Expendable + "%'"
	// markedKey selects the unique key of table big's copy while it is deferred.
	markedKey = " FROM information_schema.statistics WHERE table_schema = 'shop' AND index_name = 'u' AND " +
		"index_comment <> ''"
	countShadows = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop' AND " +
		"table_name LIKE '%plr%new'"
)

func (f *fixture) allServers() []devcluster.Process {
	return slices.DeleteFunc(f.Processes(), func(p devcluster.Process) bool { return p.Role != devcluster.RoleMysqld })
}

func (f *fixture) agentOf(server devcluster.Process) devcluster.Process {
	all := f.Processes()
	isAgent := func(p devcluster.Process) bool { return p.Role == "tablet" && p.Tablet == server.Tablet }
	return all[slices.IndexFunc(all, isAgent)]
}

// awaitResult waits until a query has a result on the given servers.
func (f *fixture) awaitResult(query, want string, on ...devcluster.Process) {
	f.t.Helper()
	for _, server := range on {
		f.WaitFor(query+" on "+server.Name, func() error {
			got, err := f.QueryServer(server, query)
			if got != want {
				return cmp.Or(err, fmt.Errorf("got %q, want %q", got, want))
			}
			return err
		})
	}
}

// holdSort submits a migration of table big, and returns when a replica's sort waits for a reader.
// That stands in for a sort that takes hours.
func (f *fixture) holdSort(clauses string) (id string, replica devcluster.Process, reader *client.Conn) {
	all := f.allServers()
	replica = all[slices.IndexFunc(all, func(p devcluster.Process) bool { return p.TabletType == "replica" })]
	if _, err := f.QueryServer(f.PrimaryServers()[0], "ANALYZE TABLE shop.big"); err != nil {
		f.t.Fatal(err)
	}
	agent := f.agentOf(replica)
	resume := func() { _ = syscall.Kill(*agent.Pid, syscall.SIGCONT) }
	f.Pause(agent.Name) // so that the reader comes first
	defer resume()
	id = f.want("", apply("online", "ALTER TABLE big "+clauses, "--postpone", "--no-throttle")...).ID
	f.awaitResult("SELECT column_name"+markedKey, "id", replica)
	shadow, err := f.QueryServer(replica, "SELECT table_name"+markedKey)
	if err != nil {
		f.t.Fatal(err)
	}
	admin, _ := f.admin()
	reader, err = client.Dial(f.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", replica.Port), User: admin.User, Password: admin.Password,
		InitSQL: []string{"BEGIN", "DO (SELECT 1 FROM shop." + shadow + " LIMIT 1)"},
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { _ = reader.Close() })
	resume()
	f.awaitResult(countSorts, "1", replica)
	return id, replica, reader
}

// TestDeferredIndexes alters a table that is large for its buffer pool.
func TestDeferredIndexes(t *testing.T) {
	forFlavors(t, func(t *testing.T, flavor string) {
		c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-"}})
		f := &fixture{Cluster: c, t: t, db: c.DB("shop")}
		// Each row takes a page.
		f.exec("CREATE TABLE big (id int PRIMARY KEY, token char(32), n int, pad blob, UNIQUE u (token), KEY k (n))")
		values := make([]string, 1200)
		for i := range values {
			values[i] = fmt.Sprintf("(%d, MD5(%[1]d), 0, REPEAT('x', 8200))", i)
		}
		f.exec("INSERT INTO big VALUES " + strings.Join(values, ", "))
		writes := 0
		write := func() {
			writes++
			f.WaitFor("a write", func() error {
				_, err := f.db.Exec("UPDATE big SET n = 1, token = ? WHERE id = ?", fmt.Sprint(writes), writes)
				return err
			})
			f.awaitResult("SELECT SUM(n) FROM shop.big", fmt.Sprint(writes), f.allServers()...)
		}
		finish := func(id string) {
			f.awaitState(id, "ready")
			f.want("switched", "workflow", "switch-traffic", id, "--wait")
			f.want("complete", "workflow", "complete", id, "--wait")
			write()
			all := f.allServers()
			f.awaitResult("SELECT column_name, non_unique, LENGTH(index_comment) FROM information_schema.statistics "+
				"WHERE table_name = 'big' ORDER BY 1", "id\t0\t0\nn\t1\t0\ntoken\t0\t0", all...)
			f.awaitResult("CHECK TABLE shop.big", "shop.big\tcheck\tstatus\tOK", all...)
			f.awaitResult("SELECT COUNT(DISTINCT token) FROM shop.big", fmt.Sprint(len(values)), all...)
			if flavor == servers.MySQL {
				f.awaitResult("SELECT @@read_only = @@super_read_only", "1", all...)
			}
		}

		t.Log("a replica stays current during its sort, and can be promoted")
		id, replica, reader := f.holdSort("MODIFY n bigint")
		primary := f.PrimaryServers()[0]
		f.awaitResult("SELECT column_name"+markedKey, "token", primary)
		write()
		if err := reader.Ping(t.Context()); err != nil {
			t.Errorf("the replica has ended its reader: %v", err)
		}
		f.Pelorus("reparent", "planned", "shop/-", "--new-primary", replica.Tablet)
		write()
		t.Log("a primary gives up its sort for a reparent")
		f.awaitResult(countSorts, "1", replica)
		f.Pelorus("reparent", "planned", "shop/-", "--new-primary", primary.Tablet)
		_ = reader.Close()
		finish(id)

		t.Log("a cancel stops the sorts")
		for _, flag := range []string{"--keep-data=false", "--keep-data"} {
			id, replica, reader = f.holdSort("MODIFY n int")
			f.want("cancelled", "workflow", "cancel", id, flag, "--wait")
			f.awaitResult(countSorts, "0", replica)
			_ = reader.Close()
			f.awaitResult(countShadows, "0", f.allServers()...)
		}

		t.Log("the primary dies during the sorts")
		id, _, reader = f.holdSort("MODIFY n int")
		f.Kill(primary.Name)
		write()
		_ = reader.Close()
		finish(id)

		t.Log("a real duplicate stops no applier")
		f.exec("UPDATE big SET pad = CONCAT(LPAD(LEAST(id, 1198), 4, '0'), pad)")
		f.wantError("has the same value", apply("online", "ALTER TABLE big ADD UNIQUE p (pad(4))", "--wait")...)
		write()
	})
}
