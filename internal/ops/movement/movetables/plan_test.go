package movetables

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fakeAgent implements only ExecuteSql.
type fakeAgent struct {
	tabletv1connect.TabletServiceClient
	conn *client.Conn
}

func (a fakeAgent) Agent(*topov1.Tablet) tabletv1connect.TabletServiceClient { return a }

func (a fakeAgent) ExecuteSql(
	ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest],
) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	_, rows, err := a.conn.QueryAll(ctx, req.Msg.GetSql())
	out := new(tabletv1.ExecuteSqlResponse)
	for _, r := range rows[:min(len(rows), int(req.Msg.GetMaxRows()))] {
		row := new(tabletv1.Row)
		for _, v := range r {
			row.Values = append(row.Values, &tabletv1.Value{Text: []byte(v.String())})
		}
		out.Rows = append(out.Rows, row)
	}
	return connect.NewResponse(out), err
}

// TestCheckDependents checks that dependent objects are found in any database, even beyond the
// first page of results.
func TestCheckDependents(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		conn, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		run := func(statements ...string) {
			t.Helper()
			for _, q := range statements {
				if _, err := conn.Exec(t.Context(), q); err != nil {
					t.Fatalf("%s: %v", q, err)
				}
			}
		}
		j := &job{Job: &movement.Job{Deps: movement.Deps{Agents: fakeAgent{conn: conn}}}}
		p := &shards.Primary{Tablet: &topov1.Tablet{}}
		try := func(want string) {
			t.Helper()
			err := j.checkDependents(t.Context(), p, "shop", []string{"item", "user"},
				func([]string) bool { return false })
			if want == "" && err != nil ||
				want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("%v, want %q", err, want)
			}
		}
		run("SET GLOBAL log_bin_trust_function_creators = ON", "CREATE DATABASE shop", "CREATE DATABASE reports",
			"CREATE TABLE shop.item (id INT PRIMARY KEY)", "CREATE TABLE reports.item (id INT PRIMARY KEY)",
			"CREATE VIEW reports.own AS SELECT id FROM reports.item")
		for i := range movement.MaxAdminRows {
			run(fmt.Sprintf("CREATE FUNCTION shop.f%d() RETURNS INT RETURN 1", i))
		}
		try("")
		for object, create := range map[string]string{
			"VIEW reports.zz": "AS SELECT id FROM shop.item", "VIEW shop.zz": "AS SELECT id FROM shop.item",
			"PROCEDURE shop.zz":  "() DELETE FROM item",
			"TRIGGER reports.zz": "BEFORE INSERT ON reports.item FOR EACH ROW DELETE FROM shop.item",
			"EVENT reports.zz":   "ON SCHEDULE EVERY 1 DAY DO DELETE FROM shop.item",
		} {
			run("CREATE " + object + " " + create)
			try(strings.ToLower(object) + " of")
			run("DROP " + object)
		}
		try("")
	})
}

// TestCheckTableAutoIncrement checks that a table with generated IDs must also have a valid ID
// source on the target.
func TestCheckTableAutoIncrement(t *testing.T) {
	withSequence, reference := vschema.TableDoc{AutoIncrement: &vschema.AutoIncrementDoc{Column: "id"}},
		vschema.TableDoc{Type: vschema.TypeReference}
	for _, c := range []struct {
		column   string
		from, to vschema.TableDoc
		shards   int // that generate their own values
		want     string
	}{
		{"", vschema.TableDoc{}, vschema.TableDoc{}, 2, ""}, {"id", vschema.TableDoc{}, vschema.TableDoc{}, 1, ""},
		{"id", withSequence, vschema.TableDoc{}, 1, ""}, {"id", vschema.TableDoc{}, withSequence, 2, ""},
		{"", withSequence, withSequence, 2, ""},
		{"id", vschema.TableDoc{}, reference, 1, ""}, {"", vschema.TableDoc{}, reference, 2, ""},
		{"id", vschema.TableDoc{}, vschema.TableDoc{}, 2, "each shard would generate values independently"},
		{"", withSequence, vschema.TableDoc{}, 1, "has none on the target"},
		{"", withSequence, vschema.TableDoc{}, 2, "has none on the target"},
		{"id", vschema.TableDoc{}, reference, 2, ""},
		{"", withSequence, reference, 1, "has none on the target"},
	} {
		checkCounter := func() error {
			if c.shards > 1 {
				return errors.New("each shard would generate values independently")
			}
			return nil
		}
		if err := checkTableAutoIncrement("item", c.column, c.from, c.to, checkCounter); c.want == "" && err != nil ||
			c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
