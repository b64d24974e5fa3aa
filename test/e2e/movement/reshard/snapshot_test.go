package reshard

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// feedLine is a line of either format.
type feedLine struct {
	Table, Change, Statement, Cursor, Snapshot, Topic string
	Before, After, Key                                map[string]any
	Value                                             *struct {
		Op, DDL       string
		Before, After map[string]any
	}
}

// consumer replays a feed with a snapshot. It runs only when asked to, so that a test decides what
// happens in the middle of the snapshot.
type consumer struct {
	fx     *fixture
	args   []string
	cursor string
	done   bool
	rows   map[string]map[string]any // of tables with a key, by table and id
	copies map[string]int            // of the rows of the table without a key
	read   map[string]int            // counts the existing rows, by table and by row
	lines  []feedLine
}

func (fx *fixture) newConsumer(args ...string) *consumer {
	return &consumer{
		fx: fx, args: args, rows: map[string]map[string]any{}, copies: map[string]int{}, read: map[string]int{},
	}
}

// until starts the command, applies its output until stop is true at a cursor, and kills it.
func (c *consumer) until(what string, stop func() bool) {
	t := c.fx.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	args := append([]string{"changes", "feed", "shop", "--snapshot", "--control=" + c.fx.Control}, c.args...)
	if c.cursor != "" {
		args = append(args, "--cursor="+c.cursor)
	}
	cmd, stderr := exec.CommandContext(ctx, c.fx.Bin, args...), new(bytes.Buffer)
	cmd.Stderr = stderr
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var pending []feedLine
	reached := false
	for lines := bufio.NewScanner(out); !reached && lines.Scan(); {
		var l feedLine
		decoder := json.NewDecoder(bytes.NewReader(lines.Bytes()))
		decoder.UseNumber()
		must(t, decoder.Decode(&l))
		if l.Cursor == "" {
			pending = append(pending, l)
			continue
		}
		for _, change := range pending {
			c.apply(change)
		}
		c.cursor, c.done, pending = l.Cursor, l.Snapshot == "done", nil
		reached = stop()
	}
	cancel()
	err = cmd.Wait()
	if !reached {
		t.Fatalf("the feed %q ended before %s: %v: %s", c.args, what, err, stderr)
	}
}

func (c *consumer) apply(l feedLine) {
	c.lines = append(c.lines, l)
	if l.Table == "" {
		return
	}
	if l.Change == "snapshot" {
		c.read[l.Table]++
		if l.Table != "log" {
			if id := fmt.Sprint(l.Table, " ", l.After["id"]); c.read[id] > 0 {
				c.fx.t.Errorf("the snapshot has %s twice", id)
			} else {
				c.read[id]++
			}
		}
	}
	for sign, row := range []map[string]any{l.Before, l.After} {
		id := fmt.Sprint(l.Table, " ", row["id"])
		switch {
		case row == nil:
		case l.Table == "log":
			id += fmt.Sprint(" ", row["n"])
			c.copies[id] += 2*sign - 1
			if c.copies[id] < 0 {
				c.fx.t.Errorf("%s is deleted more often than it exists", id)
			}
		case sign == 0:
			delete(c.rows, id)
		default:
			c.rows[id] = row
		}
	}
}

// contents returns "table id n" for each row of the tables that the test writes.
func (c *consumer) contents() (out []string) {
	for id, row := range c.rows {
		out = append(out, fmt.Sprint(id, " ", row["n"]))
	}
	for id, n := range c.copies {
		out = append(out, slices.Repeat([]string{id}, max(n, 0))...)
	}
	return slices.Sorted(slices.Values(out))
}

// scribble changes the tables until the returned function is called. Errors are expected, because
// the test kills servers.
func (fx *fixture) scribble(rows int) (stop func()) {
	ctx, cancel := context.WithCancel(fx.t.Context())
	var wg sync.WaitGroup
	r := testenv.Rand(fx.t)
	wg.Go(func() {
		for n := 1; retry.Sleep(ctx, 5*time.Millisecond) == nil; n++ {
			id := 1 + r.IntN(rows)
			_, _ = fx.db.Exec([]string{
				fmt.Sprintf("UPDATE item SET n = n + 1 WHERE id BETWEEN %d AND %d", id, id+200),
				fmt.Sprint("DELETE FROM item WHERE id = ", id),
				fmt.Sprintf("UPDATE named SET n = %d WHERE id = 'é%d'", n, id%3000),
				fmt.Sprintf("UPDATE named SET id = CONCAT('A', %d) WHERE id = 'é%d'", n, id%3000),
				fmt.Sprintf("INSERT INTO log VALUES (%d, 0)", id%50),
				fmt.Sprintf("UPDATE log SET n = n + 1 WHERE id = %d LIMIT 3", id%50),
				fmt.Sprintf("DELETE FROM log WHERE id = %d LIMIT 1", id%50),
			}[n%7])
		}
	})
	stop = func() { cancel(); wg.Wait() }
	fx.t.Cleanup(stop)
	return stop
}

// TestFeedSnapshot kills a consumer repeatedly in the middle of its snapshot. Meanwhile the tables
// are written and altered, and the keyspace goes through a failover, a split and a merge.
func TestFeedSnapshot(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const rows = 30_000
			fx := start(t, flavor, rows, "--replicas=2")
			fx.exec("ALTER VSCHEMA ON named ADD VINDEX hash(owner)", "ALTER VSCHEMA ON log ADD VINDEX hash(id)",
				"CREATE TABLE named (id VARCHAR(9) CHARSET latin1 PRIMARY KEY, owner INT, n INT)",
				"CREATE TABLE log (id INT, n INT)",
				"INSERT INTO named SELECT CONCAT('é', id), id, 0 FROM item WHERE id < 3000",
				"INSERT INTO log SELECT id % 50, 0 FROM item WHERE id < 5000")
			if _, err := fx.Try("changes", "feed", "shop", "--snapshot", "--table=named:id,n"); err == nil ||
				!strings.Contains(err.Error(), "key column owner") {
				t.Errorf("a snapshot without the sharding column: %v", err)
			}
			stop := fx.scribble(rows)
			c := fx.newConsumer("--table=item", "--table=log", "--table=named")
			advance := func(n int) {
				t.Helper()
				c.until(fmt.Sprint(n, " rows"), func() bool { return c.read["item"] >= n })
				if c.done {
					t.Fatalf("the snapshot ended after %d rows, too early for the test", c.read["item"])
				}
			}
			advance(500)
			fx.Kill("mysqld-" + fx.primary("shop/-"))
			fx.WaitFor("a new primary", func() error { _, err := fx.db.Exec("DELETE FROM log LIMIT 1"); return err })
			advance(3000)
			fx.exec("ALTER TABLE item ADD extra INT")
			advance(5000)
			fx.Pelorus("local", "add-shards", "shop", "-80,80-", "--replicas=0", "--dir", fx.Dir)
			fx.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			fx.Pelorus("reshard", "switch-traffic", "shop.split", "--wait")
			advance(10_000)
			fx.Pelorus("reshard", "reverse-traffic", "shop.split", "--wait")
			advance(14_000)
			c.until("the table without a key", func() bool { return c.read["log"] > 0 })
			c.until("a part of the last table", func() bool { return c.done || c.read["named"] > 0 })
			c.until("the end of the snapshot", func() bool { return c.done })
			// A snapshot that is not interrupted reads most of its chunks between changes.
			whole := fx.newConsumer(c.args...)
			whole.until("the end of the snapshot", func() bool { return whole.done })
			stop()
			fx.exec("INSERT INTO named VALUES ('end', -1, 0)")
			want := fx.sortedColumn("SELECT CONCAT('item ', id, ' ', n) FROM item UNION ALL " +
				"SELECT CONCAT('log ', id, ' ', n) FROM log UNION ALL " +
				"SELECT CONCAT('named map[base64:', TO_BASE64(id), ' charset:latin1] ', n) FROM named")
			for _, c := range []*consumer{c, whole} {
				c.until("the last row", func() bool {
					return len(c.lines) > 0 && c.lines[len(c.lines)-1].After["owner"] == "-1"
				})
				if got := c.contents(); !slices.Equal(got, want) {
					t.Errorf("the replay has %d rows instead of %d, or other values", len(got), len(want))
				}
				t.Logf("%d events, of which %d are existing rows of item", len(c.lines), c.read["item"])
			}
			var parts []string
			for _, keys := range []string{"-40", "40-"} {
				part := fx.newConsumer(append([]string{"--key-range=" + keys}, c.args...)...)
				part.until("the end of a key range", func() bool { return part.done })
				parts = append(parts, part.contents()...)
			}
			slices.Sort(parts)
			if !slices.Equal(parts, want) {
				t.Errorf("two key ranges have %d rows instead of %d, or other values", len(parts), len(want))
			}
		})
	}
}

// TestDebeziumFormat checks that a row has the same values in a snapshot and in a change.
func TestDebeziumFormat(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor, 0, "--replicas=0")
			other := map[string]string{servers.MariaDB: "UUID", servers.MySQL: "CHAR(36)"}[flavor]
			fx.exec("ALTER VSCHEMA ON typed ADD VINDEX hash(owner)", `CREATE TABLE typed (id INT PRIMARY KEY, owner INT,
				z INT(4) ZEROFILL, d DECIMAL(5,2), f FLOAT, b BIT(1), bits BIT(9), y YEAR, day DATE, t TIME(1),
				dt DATETIME(3), ts TIMESTAMP(2) NULL, l CHAR(3) CHARSET latin1, e ENUM('é') CHARSET latin1,
				s SET('a','b'), bin BINARY(2), j JSON, g POINT, v INT AS (owner + 1), empty_text TEXT, n INT,
					u `+other+")")
			insert := `INSERT INTO typed VALUES (%d, 7, 5, 1.28, 0.1, 1, 258, 2020, '1970-01-03', '-00:00:01.5',
				'1970-01-01 00:00:01.5', FROM_UNIXTIME(1), 'é', 'é', 'a,b', 'a', '{"a": 1}', POINT(1, 2), DEFAULT, '',
				NULL, '123e4567-e89b-12d3-a456-426614174000')`
			fx.exec(fmt.Sprintf(insert, 1))
			c := fx.newConsumer("--format=debezium", "--topic-prefix=dc", "--table=typed")
			c.until("the end of the snapshot", func() bool { return c.done })
			fx.exec(fmt.Sprintf(insert, 2), "UPDATE typed SET n = 1 WHERE id = 2", "DELETE FROM typed WHERE id = 2",
				"TRUNCATE typed", "ALTER TABLE typed ADD KEY (n)")
			c.until("all events", func() bool { return len(c.lines) >= 7 })
			var got []string
			for _, l := range c.lines {
				got = append(got, fmt.Sprint(l.Topic, l.Key))
				if l.Value != nil {
					got[len(got)-1] += l.Value.Op + l.Value.DDL
				}
			}
			if want := strings.ReplaceAll("Tmap[id:1 owner:7]r, TKc, TKu, TKd, TK, ", "K", "map[id:2 owner:7]") +
				"Tmap[]t, dcmap[databaseName:shop]"; strings.Join(got, ", ") !=
				strings.ReplaceAll(want, "T", "dc.shop.typed")+"ALTER TABLE typed ADD KEY (n)" {
				t.Fatalf("got %q", got)
			}
			read, inserted := c.lines[0].Value.After, maps.Clone(c.lines[1].Value.After)
			inserted["id"] = read["id"]
			text, _ := json.Marshal(read)
			if want := `{"b":true,"bin":"YQA=","bits":"AgE=","d":"AIA=","day":2,"dt":1500,"e":"é","empty_text":"",` +
				`"f":0.1,"g":{"srid":null,"wkb":"AQEAAAAAAAAAAADwPwAAAAAAAABA","x":1,"y":2},"id":1,"j":"{\"a\": 1}",` +
				`"l":"é","n":null,"owner":7,"s":"a,b","t":-1500000,"ts":"1970-01-01T00:00:01.00Z",` +
				`"u":"123e4567-e89b-12d3-a456-426614174000","v":8,"y":2020,"z":5}`; string(text) != want ||
				!reflect.DeepEqual(read, inserted) {
				t.Errorf("the snapshot has %s\nand the insert %v", text, inserted)
			}
		})
	}
}

// TestFeedAcrossOnlineSchemaChange swaps a table in the middle of its snapshot.
func TestFeedAcrossOnlineSchemaChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const alter = "ALTER TABLE item MODIFY n DECIMAL(20) NOT NULL, ADD extra INT DEFAULT 3"
			fx := start(t, flavor, 3000, "--replicas=0")
			c := fx.newConsumer()
			c.until("some rows", func() bool { return c.read["item"] > 0 })
			fx.Pelorus("schema", "apply", "shop", "--sql", alter, "--strategy=online", "--wait")
			fx.exec("UPDATE item SET n = 5 WHERE id = 1")
			c.until("the end of the snapshot", func() bool { return c.done })
			var statements []string
			for _, l := range c.lines {
				if l.Table != "" && l.Table != "item" || l.Statement != "" {
					statements = append(statements, l.Table+l.Statement)
				}
			}
			if !slices.Equal(statements, []string{alter}) || c.rows["item 1"]["extra"] != "3" ||
				!slices.Equal(c.contents(), fx.sortedColumn("SELECT CONCAT('item ', id, ' ', n) FROM item")) {
				t.Errorf("the feed has %d rows, %v, and %.300q", len(c.rows), c.rows["item 1"], statements)
			}
		})
	}
}
