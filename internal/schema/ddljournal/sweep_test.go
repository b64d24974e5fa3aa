package ddljournal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var quiet = slog.New(slog.DiscardHandler)

func requestFor(database string, vschemas ...string) run.Request {
	return run.Request{
		ID: topo.DDLWorkflowID(database, "test"), Kind: topo.DDLKind, Title: "test",
		Spec: &ddlv1.Spec{Database: &database, Vschemas: vschemas},
	}
}

// TestSweep lets owners die at each point of a statement. Its effect must be all or nothing, and
// never that of running it twice.
func TestSweep(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		for name, sql := range map[string]string{
			"create": "CREATE TABLE c (id INT PRIMARY KEY) SHARD BY (id)",
			"swap":   "RENAME TABLE a TO x, b TO a, x TO b",
			"column": "ALTER TABLE a RENAME COLUMN id TO k",
			"index":  "ALTER TABLE a ADD UNIQUE (id, v)", // a second run would add another
			"drop":   "DROP TABLE a",
		} {
			t.Run(name, func(t *testing.T) {
				workflowtest.Sweep(t, workflowtest.Options{Every: 2, Random: 5}, func(t *testing.T) workflowtest.Trial {
					c := newTestCluster(t, server)
					return workflowtest.Trial{
						Topo: c.topo, State: c.state,
						Kind:  func() run.Kind { return Kind(c.topo, c, quiet) },
						Start: func(ctx context.Context, r *run.Runner) (string, error) { return c.begin(ctx, r, sql) },
					}
				})
			})
		}
	})
}

// The tables are alike, so that a swap changes no definition. Their entries differ.
const sweepVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
	"a": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "b": {"type": "reference"}}}`

var sweepShards = []string{"-80", "80-"}

// testCluster is a Client without gateways. Each shard is a database on one server.
type testCluster struct {
	server *servers.Server
	topo   *topo.Topo
}

func dbNameOf(shard string) string { return fmt.Sprint("shard", slices.Index(sweepShards, shard)) }

func newTestCluster(t *testing.T, server *servers.Server) *testCluster {
	t.Helper()
	ctx, store := t.Context(), mem.New()
	t.Cleanup(func() { store.Close() })
	c := &testCluster{server, topo.New(store)}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(c.topo.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("shop")}))
	_, err := c.topo.PutVSchema(ctx, "shop", &topov1.VSchema{Json: new(document(t, sweepVSchema).Encode())}, 0)
	must(err)
	conn, err := client.Dial(ctx, client.Config{Addr: server.Addr, User: "root"})
	must(err)
	defer conn.Close()
	// DDL looks there for the executions of dropped events. An agent would create the table.
	must(conn.ExecAll(ctx, "CREATE DATABASE IF NOT EXISTS _pelorus", "CREATE TABLE IF NOT EXISTS _pelorus."+
		eventqueue.OrphanTable+" (thread BIGINT UNSIGNED PRIMARY KEY, db VARBINARY(256), created_at DATETIME(6))"))
	for i, shard := range sweepShards {
		must(c.topo.CreateShard(ctx, &topov1.Shard{Keyspace: new("shop"), Name: &shard, Serving: new(true)}))
		db := dbNameOf(shard)
		must(conn.ExecAll(ctx, "DROP DATABASE IF EXISTS "+db, "CREATE DATABASE "+db, "USE "+db,
			"CREATE TABLE a (id INT PRIMARY KEY, v CHAR(1))", "CREATE TABLE b LIKE a",
			fmt.Sprintf("INSERT INTO a VALUES (%d, 'a')", 1+3*i), "INSERT INTO b VALUES (9, 'b')"))
	}
	return c
}

// begin plans a statement as its first owner would, and leaves the rest to r.
func (c *testCluster) begin(ctx context.Context, r *run.Runner, sql string) (string, error) {
	schema, err := c.Schema(ctx, nil, nil)
	if err != nil {
		return "", err
	}
	tree, err := parse.Parse([]byte(sql), schema.Mode)
	if err != nil {
		return "", err
	}
	x := newExecution(&Runner{Topo: c.topo, Log: quiet}, c, &Statement{
		SQL: []byte(sql), Tree: tree, Mode: schema.Mode, Database: "shop", Interrupt: ctx, Progress: new(Progress),
	})
	d, err := x.decide(ctx, true)
	if err != nil {
		return "", err
	}
	p, err := (&firstOwner{execution: x, ctx: ctx, planned: d}).makePlan(ctx)
	if err != nil {
		return "", err
	}
	data, err := json.Marshal(p)
	if err != nil {
		return "", err
	}
	request := requestFor("shop", d.vschemas()...)
	request.Claims = d.claims()
	request.Facts = workflow.Facts{factPlan: workflow.Data(data)}
	w, err := r.Begin(ctx, request)
	return w.GetId(), err
}

// state returns the vschema, and the definitions and rows on all shards.
func (c *testCluster) state(t *testing.T) string {
	t.Helper()
	d, err := c.topo.Database(t.Context(), "shop")
	if err != nil {
		t.Fatal(err)
	}
	state := fmt.Sprint(d.VSchema, d.Barriers)
	for _, shard := range sweepShards {
		show := func(sql string) (firstColumn []string) {
			err := c.query(t.Context(), shard, sql, func(row []string) {
				state += fmt.Sprintln(shard, row)
				firstColumn = append(firstColumn, row[0])
			})
			if err != nil {
				t.Fatal(err)
			}
			return firstColumn
		}
		for _, table := range show("SHOW TABLES") {
			show("SHOW CREATE TABLE " + table)
			show("SELECT * FROM " + table)
		}
	}
	return state
}

func (c *testCluster) query(ctx context.Context, shard, sql string, row func([]string)) error {
	return withConn(ctx, c, AsSystem, Session{}, "shop", shard, func(conn *Conn) error {
		_, rows, err := conn.QueryAll(ctx, sql)
		for _, values := range rows {
			var fields []string
			for _, v := range values {
				fields = append(fields, string(v))
			}
			row(fields)
		}
		return err
	})
}

func (c *testCluster) Connect(ctx context.Context, as Account, _ Session, _, shard string) (*Conn, error) {
	cfg := client.Config{Addr: c.server.Addr, User: "root", Database: dbNameOf(shard)}
	if as != AsClient {
		cfg.InitSQL = []string{SetupSQL()}
	}
	conn, err := client.Dial(ctx, cfg)
	return &Conn{Conn: conn, Release: func(bool) { conn.Close() }}, err
}

// HasLogged tells from the rows whether the tables were swapped.
func (c *testCluster) HasLogged(ctx context.Context, _, shard, _ string, _ []byte) (swapped bool, _ error) {
	err := c.query(ctx, shard, "SELECT v FROM a", func(row []string) { swapped = row[0] == "b" })
	return swapped, err
}

func (*testCluster) Announce(context.Context, bus.SchemaChange) error    { return nil }
func (*testCluster) Fence(context.Context, ...gatewayfence.Change) error { return nil }
func (*testCluster) ResetCounters(context.Context, string, []string)     {}

func (*testCluster) IndexServers(context.Context, string) (indexddl.Servers, error) {
	return nil, errors.New("the tables have no global indexes")
}

func (*testCluster) Migrate(context.Context, *migrationv1.Spec, string) error {
	return errors.New("the tables are small")
}

func (c *testCluster) Schema(ctx context.Context, _, _ []string) (constraint.Schema, error) {
	vschemas, err := c.topo.CompileVSchemas(ctx)
	if err != nil {
		return constraint.Schema{}, err
	}
	var shards []*catalog.Shard
	for _, shard := range sweepShards {
		reader := infoschema.Reader{DBName: dbNameOf(shard)}
		reader.Query = func(sql string, row func([]string)) error { return c.query(ctx, shard, sql, row) }
		read, err := reader.Shard(shard)
		if err != nil {
			return constraint.Schema{}, err
		}
		read.DBName = "shop"
		shards = append(shards, read)
	}
	db := catalog.Merge("shop", shards...)
	return constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, db), Mode: constraint.ModeOf(db)}, nil
}

func (c *testCluster) Query(ctx context.Context, _, sql string) (map[string][]string, error) {
	answers := map[string][]string{}
	for _, shard := range sweepShards {
		answers[shard] = nil
		err := c.query(ctx, shard, sql, func(row []string) { answers[shard] = append(answers[shard], row[0]) })
		if err != nil {
			return nil, err
		}
	}
	return answers, nil
}

func (*testCluster) Translate(_ context.Context, sql []byte) ([]ShardSQL, error) {
	return []ShardSQL{{Database: "shop", SQL: sql}}, nil
}
