// Package trash tests undoing DROP TABLE, DROP DATABASE and TRUNCATE on real clusters.
package trash

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// fixture is a cluster that is bound to one test, with a session in the database shop.
type fixture struct {
	*cluster.Cluster
	t    *testing.T
	conn *client.Conn
}

func bind(t *testing.T, c *cluster.Cluster) *fixture {
	fx := &fixture{Cluster: c.For(t), t: t}
	fx.connect("root", "")
	return fx
}

func (fx *fixture) connect(user, password string) {
	fx.t.Helper()
	conn, err := client.Dial(fx.t.Context(),
		client.Config{Addr: fx.Gateway, User: user, Password: password, Database: "shop"})
	fx.must(err)
	fx.t.Cleanup(func() { conn.Close() })
	fx.conn = conn
}

func (fx *fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

// run runs a pelorus command whose arguments have no spaces.
func (fx *fixture) run(line string) string {
	fx.t.Helper()
	return fx.Pelorus(strings.Fields(line)...)
}

// refused is like run for a command that must fail with a text.
func (fx *fixture) refused(line, text string) {
	fx.t.Helper()
	if out, err := fx.Try(strings.Fields(line)...); err == nil || !strings.Contains(out+err.Error(), text) {
		fx.t.Fatalf("%s: got %s, %v; want %q", line, out, err, text)
	}
}

func (fx *fixture) exec(statements ...string) {
	fx.t.Helper()
	for _, sql := range statements {
		if _, err := fx.conn.Exec(fx.t.Context(), sql); err != nil {
			fx.t.Fatalf("%s: %v", sql, err)
		}
	}
}

// rows returns a result with a space between the columns and a semicolon between the rows.
func (fx *fixture) rows(sql string) string {
	fx.t.Helper()
	var rows []string
	err := fx.conn.EachRow(fx.t.Context(), sql, func(row []string) { rows = append(rows, strings.Join(row, " ")) })
	if err != nil {
		fx.t.Fatalf("%s: %v", sql, err)
	}
	return strings.Join(rows, ";")
}

func (fx *fixture) want(sql, want string) {
	fx.t.Helper()
	if got := fx.rows(sql); got != want {
		fx.t.Errorf("%s:\n got %q\nwant %q", sql, got, want)
	}
}

func (fx *fixture) wantError(sql string, numbers ...uint16) {
	fx.t.Helper()
	if _, err := fx.conn.Exec(fx.t.Context(), sql); !errno.Is(err, numbers...) {
		fx.t.Errorf("%s: got %v, want one of the errors %d", sql, err, numbers)
	}
}

func (fx *fixture) entries() []*controlv1.Dropped {
	fx.t.Helper()
	res := new(controlv1.ListDroppedResponse)
	fx.must(protojson.Unmarshal([]byte(fx.run("undo trash list --json")), res))
	return res.GetEntries()
}

// remove runs a statement that must succeed without warnings, and returns the ID of its entry.
func (fx *fixture) remove(sql string) string {
	fx.t.Helper()
	before := len(fx.entries())
	ok, err := fx.conn.Exec(fx.t.Context(), sql)
	if err != nil || ok.Warnings > 0 {
		fx.t.Fatalf("%s: %v, warnings: %s", sql, err, fx.rows("SHOW WARNINGS"))
	}
	entries := fx.entries()
	if len(entries) != before+1 || entries[0].Obstacle != nil {
		fx.t.Fatalf("after %s, the trash has %v", sql, entries)
	}
	return entries[0].GetId()
}

// keepsNothing checks that f leaves the number of entries as it is.
func (fx *fixture) keepsNothing(f func()) {
	fx.t.Helper()
	before := len(fx.entries())
	f()
	if entries := fx.entries(); len(entries) != before {
		fx.t.Errorf("the trash had %d entries, and has %v", before, entries)
	}
}

func (fx *fixture) processes(role string) (found []devcluster.Process) {
	for _, p := range fx.Processes() {
		if strings.HasPrefix(p.Name, role+"-") && p.Pid != nil {
			found = append(found, p)
		}
	}
	return found
}

// dialServer connects to a server as its administrator.
func (fx *fixture) dialServer(server devcluster.Process) *client.Conn {
	fx.t.Helper()
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	fx.must(err)
	conn, err := client.Dial(fx.t.Context(), client.Config{
		Addr: fmt.Sprint("127.0.0.1:", server.Port), User: creds.DBA.User, Password: creds.DBA.On(server).Secret(),
	})
	fx.must(err)
	fx.t.Cleanup(func() { conn.Close() })
	return conn
}

// heldTables counts the tables in the holding databases of all servers.
func (fx *fixture) heldTables() (total int) {
	fx.t.Helper()
	for _, server := range fx.processes("mysqld") {
		out, err := fx.QueryServer(server, "SELECT COUNT(*) FROM information_schema.TABLES "+
			"WHERE TABLE_SCHEMA LIKE '_pelorus_trash%' AND TABLE_SCHEMA NOT LIKE '%spare'")
		fx.must(err)
		var n int
		_, err = fmt.Sscan(out, &n)
		fx.must(err)
		total += n
	}
	return total
}

// fill inserts the rows 1 to n of a table with the columns id and name.
func (fx *fixture) fill(table string, n int) {
	fx.t.Helper()
	var rows []string
	for i := 1; i <= n; i++ {
		rows = append(rows, fmt.Sprintf("(%d, 'n%d')", i, i))
	}
	fx.exec("INSERT INTO " + table + " (id, name) VALUES " + strings.Join(rows, ", "))
}
