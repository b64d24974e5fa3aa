package keycheck

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The hash vindex puts the IDs 1, 2 and 3 on the first shard, and 4 on the second.
const (
	low, high = "-80", "80-"
	document  = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
		"parent": {"column_vindexes": [{"column": "id", "name": "hash"}]},
		"child": {"column_vindexes": [{"column": "id", "name": "hash"}], "foreign_keys": [
			{"name": "by_id", "columns": ["p"], "parent_table": "parent", "parent_columns": ["id"]},
			{"name": "by_code", "columns": ["n", "code"], "parent_table": "parent", "parent_columns": ["n", "code"]},
			{"name": "no_table", "columns": ["n"], "parent_table": "missing", "parent_columns": ["id"]}]},
		"keyless": {"foreign_keys": [
			{"name": "no_key", "columns": ["p"], "parent_table": "parent", "parent_columns": ["id"]}]}}}`
)

// fixture keeps each shard in a database of its own on one server.
type fixture struct {
	config client.Config
	keys   map[string]Key
}

func (f *fixture) dial(ctx context.Context, _, shard string) (*client.Conn, func(), error) {
	config := f.config
	config.Database = "keycheck" + shard
	c, err := client.Dial(ctx, config)
	return c, func() { _ = c.Close() }, err
}

func (f *fixture) run(t *testing.T, shard string, statements ...string) *client.Conn {
	t.Helper()
	c, discard, err := f.dial(t.Context(), "", shard)
	if err == nil {
		t.Cleanup(discard)
		err = c.ExecAll(t.Context(), statements...)
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// orphans returns the rows and values that a check reports, or its error.
func (f *fixture) orphans(ctx context.Context, name string) string {
	c, err := Open(ctx, f.keys[name], f.dial)
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	var found []string
	for _, shard := range f.keys[name].Shards {
		err := c.Check(ctx, shard.Name, func(uint64) (move.Key, bool) { return nil, true }, func(r Result) error {
			for _, o := range r.Orphans {
				found = append(found, o.Row.String()+">"+o.Value[0])
			}
			found = append(found, slices.Repeat([]string{"undecided"}, r.Undecided)...)
			return nil
		})
		if err != nil {
			return err.Error()
		}
	}
	return strings.Join(found, " ")
}

func TestCheck(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		testCheck(t, client.Config{Network: "unix", Addr: s.Socket, User: "root"})
	})
}

func testCheck(t *testing.T, config client.Config) {
	cluster, problems := vschema.NewCluster(
		map[string]vschema.Input{"shop": {Shards: []string{low, high}, JSON: document}}, "", 0)
	if problems != nil {
		t.Fatal(problems)
	}
	f := &fixture{config: config, keys: map[string]Key{}}
	for _, table := range cluster.Database("shop").Tables() {
		for _, key := range table.ForeignKeys {
			f.keys[key.Name] = KeyOf(key)
		}
	}
	admin, err := client.Dial(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	for _, shard := range []string{low, high} {
		if _, err := admin.Exec(t.Context(), "CREATE DATABASE `keycheck"+shard+"` CHARSET latin1"); err != nil {
			t.Fatal(err)
		}
		f.run(t, shard, "CREATE TABLE parent (id INT PRIMARY KEY, n INT, code VARCHAR(9), KEY (n, code))",
			"CREATE TABLE child (id INT PRIMARY KEY, p INT, n INT, code VARCHAR(9))", "CREATE TABLE keyless (p INT)")
	}
	// More rows than one batch precede the orphans.
	const many = " WITH RECURSIVE s AS (SELECT 1 n UNION ALL SELECT n + 1 FROM s WHERE n < 70) SELECT "
	f.run(t, high, "INSERT INTO parent VALUES (4, 1, 'Zoë')", "INSERT INTO child VALUES (4, 1, 1, 'ZOË ')")
	f.run(t, low, "INSERT INTO parent VALUES (1, 1, 'a')",
		"INSERT INTO child (id, p)"+many+"100 * a.n + b.n, 4 FROM s a, s b",
		"INSERT INTO child VALUES (1, NULL, 7, NULL), (2, 1, 1, 'zoë'), (9000, 3, 2, 'a')",
		"INSERT INTO keyless"+many+"4 FROM s a, s b", "INSERT INTO keyless VALUES (NULL), (3)")
	for name, want := range map[string]string{
		"by_id": "9000>3", "by_code": "9000>2", "no_table": "1>7 2>1 9000>2 4>1", "no_key": ">3",
	} {
		if got := f.orphans(t.Context(), name); got != want {
			t.Errorf("%s: got %.200q, want %q", name, got, want)
		}
		if found, err := HasOrphan(t.Context(), f.keys[name], f.dial); !found || err != nil {
			t.Errorf("%s: HasOrphan returned %v, %v", name, found, err)
		}
	}

	// Each is the part of a transaction that has yet to commit, while the rest has.
	for _, pending := range []string{"INSERT INTO parent (id) VALUES (3)", "DELETE FROM child WHERE id = 9000"} {
		f.run(t, low, "DELETE FROM parent WHERE id = 3")
		writer := f.run(t, low, "BEGIN", pending)
		result := make(chan string, 1)
		go func() { result <- f.orphans(t.Context(), "by_id") }()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		// InnoDB refreshes the table only if it has not been read for 0.1 seconds.
		err := retry.Poll(ctx, 200*time.Millisecond, func() (bool, error) {
			_, rows, err := admin.QueryAll(ctx,
				"SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'")
			return len(rows) > 0 || len(result) > 0, err
		})
		cancel()
		if err == nil {
			_, err = writer.Exec(t.Context(), "COMMIT")
		}
		if got := <-result; got != "" || err != nil {
			t.Errorf("during %s: got %.200q, %v", pending, got, err)
		}
	}
}
