package shadow

import (
	"errors"
	"regexp"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// runPlain runs a plain change to its end. It blocks the table if a stream cannot follow it.
func (f *fixture) runPlain(clauses string) error {
	ctx := f.t.Context()
	f.settings.Plain = new(true)
	err := f.create(clauses)
	if err != nil && !NeedsBlock(err) {
		return err
	}
	f.Blocking = new(err != nil)
	f.start()
	if !f.GetBlocking() {
		if err := f.settle(); err != nil {
			return err
		}
	}
	c := f.cutover()
	defer c.Conn.Close()
	must(f.t, errors.Join(c.Prepare(ctx), c.Block(ctx)))
	defer func() { must(f.t, c.Unblock(ctx)) }()
	if f.GetBlocking() {
		census, err := c.TakeCensus(ctx, false)
		must(f.t, err)
		if err := c.Fill(ctx, census.Highest, census.Unnumbered); err != nil {
			return err
		}
	}
	must(f.t, c.Drain(ctx, longWait))
	return c.Swap(ctx, false)
}

// varyingParts matches the parts of a message that depend on how the server has copied the table.
var varyingParts = regexp.MustCompile("row [0-9]+|`(online|plain)`\\.`[^`]*`")

// TestPlainErrors requires the number and text of the server's own error, with and without a key.
func TestPlainErrors(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forServers(t, func(t *testing.T, s *servers.Server) {
		for kind, key := range map[string]string{"stream": "PRIMARY KEY", "blocking": ""} {
			setup := "CREATE TABLE p (id int PRIMARY KEY); " +
				"CREATE TABLE t (id int " + key + ", s varchar(20), x text, n int, d decimal(9, 4)); " +
				"INSERT INTO t VALUES (1, 'a', 'a', 300, 1), (2, 'long long', 'long long', NULL, 1.2345), " +
				"(3, 'a', 'b', 1, 2)"
			for _, clauses := range []string{
				"MODIFY s varchar(5)", "MODIFY x varchar(5)", "MODIFY n int NOT NULL", "MODIFY n bigint NOT NULL",
				"MODIFY n tinyint", "ADD UNIQUE u (s)", "ADD CHECK (n < 9)", "ADD s int",
				"ADD CONSTRAINT fk FOREIGN KEY (n) REFERENCES p (id)", "MODIFY n bigint, ALGORITHM = INPLACE",
			} {
				t.Run(kind+" "+clauses, func(t *testing.T) {
					f := newFixture(t, s, setup)
					err := f.runPlain(clauses)
					want, rejected := errors.AsType[*wire.MySQLError](f.alterPlain(clauses))
					text, ok := ServerMessage(err)
					if !rejected || !ok || errno.Of(err) != want.Errno {
						t.Fatalf("got %v, want %v", err, want)
					}
					got := varyingParts.ReplaceAllString(text.Quote(rowdata.Show), "")
					if got != varyingParts.ReplaceAllString(want.Message, "") {
						t.Errorf("got %q, want %q", got, want.Message)
					}
					f.compare()
				})
			}
			// The server would change these values, and must run the statement itself.
			for clauses, mode := range map[string]string{
				"MODIFY s varchar(5)": "", "MODIFY n tinyint": "",
			} {
				t.Run(kind+" lenient "+clauses, func(t *testing.T) {
					f := newFixture(t, s, setup)
					f.settings.SqlMode = &mode
					if err := f.runPlain(clauses); !errcode.Has(err, errcode.NotOnline) {
						t.Errorf("got %v", err)
					}
					f.compare()
					must(t, f.alterPlain(clauses))
				})
			}
		}
	})
}

func TestNumbering(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const keyless = "CREATE TABLE t (a int, b varchar(9)); INSERT INTO t VALUES (7, 'y'), (NULL, 'x'), (0, 'z'), "
	forServers(t, func(t *testing.T, s *servers.Server) {
		for _, c := range []struct {
			name, setup, clauses string
			settings             *migrationv1.SchemaChange
			// want has the AUTO_INCREMENT values and b, after one more insert.
			column, want string
		}{{
			name: "no key", setup: keyless + "(7, 'y')", clauses: "ADD id bigint AUTO_INCREMENT PRIMARY KEY FIRST",
			column: "id", want: "1y,2x,3z,4y,5new",
		}, {
			name: "a first value", setup: keyless + "(1, 'w')", clauses: "ADD id serial, AUTO_INCREMENT = 50",
			column: "id", want: "50y,51x,52z,53w,54new",
		}, {
			name: "an existing column", setup: keyless + "(3, 'w')", clauses: "MODIFY a int AUTO_INCREMENT PRIMARY KEY",
			column: "a", want: "3w,7y,8x,9z,10new",
		}, {
			name: "a reference table", setup: keyless + "(3, 'w')", clauses: "ADD id serial",
			settings: &migrationv1.SchemaChange{Numbering: migrationv1.Numbering_NUMBERING_EQUAL.Enum()},
			column:   "id", want: "1x,2z,3w,4y,5new",
		}} {
			t.Run(c.name, func(t *testing.T) {
				f := newFixture(t, s, c.setup)
				if c.settings != nil {
					f.settings = c.settings
				}
				must(t, f.runPlain(c.clauses))
				f.in("online", "INSERT INTO t (b) VALUES ('new')")
				got := f.query("SELECT GROUP_CONCAT(" + c.column + ", b ORDER BY " + c.column + ") FROM online.t")
				if got != `[["`+c.want+`"]]` {
					t.Errorf("got %s, want %s", got, c.want)
				}
			})
		}
		t.Run("a stream takes its shard's share of the values", func(t *testing.T) {
			f := newFixture(t, s, "CREATE TABLE t (k int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)")
			f.settings = &migrationv1.SchemaChange{
				Numbering: migrationv1.Numbering_NUMBERING_DISTINCT.Enum(), Shards: []string{"a", "own", "c"},
			}
			must(t, f.begin("ADD id serial"))
			must(t, f.settle())
			f.in("online", "INSERT INTO t VALUES (4)")
			f.swap()
			if got := f.query("SELECT COUNT(*) FROM online.t WHERE id % 3 = 2"); got != `[["4"]]` {
				t.Errorf("%s of 4 values belong to the second of three shards", got)
			}
		})
		t.Run("a copy is valid only while its block lasts", func(t *testing.T) {
			f, ctx := newFixture(t, s, keyless+"(1, 'w')"), t.Context()
			f.settings = &migrationv1.SchemaChange{Plain: new(true), Blocking: new(true)}
			if err := f.create("ADD id serial"); !NeedsBlock(err) {
				t.Fatal(err)
			}
			f.start()
			c := f.cutover()
			must(t, errors.Join(c.Prepare(ctx), c.Block(ctx), c.Fill(ctx, 0, 4)))
			for _, want := range []bool{true, false} {
				if filled, err := c.Filled(ctx); filled != want || err != nil {
					t.Errorf("got %v, %v; want %v", filled, err, want)
				}
				must(t, c.Unblock(ctx))
			}
		})
	})
}
