package copier_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// relatedTables are sharded by c, except for the reference table zone. Their names sort children
// before parents.
var relatedTables = []string{
	"CREATE TABLE zone (code VARCHAR(8) PRIMARY KEY)",
	"CREATE TABLE person (c INT PRIMARY KEY, zone VARCHAR(8), at TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6), " +
		"FOREIGN KEY (zone) REFERENCES zone (code) ON DELETE SET NULL ON UPDATE CASCADE)",
	"CREATE TABLE cart (c INT, n INT, v INT, PRIMARY KEY (c, n), " +
		"FOREIGN KEY (c) REFERENCES person (c) ON DELETE CASCADE ON UPDATE CASCADE)",
	"CREATE TABLE article (id INT PRIMARY KEY, c INT, n INT, v INT, " +
		"FOREIGN KEY (c, n) REFERENCES cart (c, n) ON DELETE CASCADE ON UPDATE CASCADE)",
	"CREATE TABLE node (id INT PRIMARY KEY, c INT NOT NULL, up INT, UNIQUE (c, id), " +
		"FOREIGN KEY (c, up) REFERENCES node (c, id) ON DELETE CASCADE)",
	"CREATE TABLE hit (c INT, zone VARCHAR(8), s VARCHAR(9) CHARSET latin1, f FLOAT, d DOUBLE, e ENUM('a', 'b'), " +
		"b BINARY(3), t TEXT, j JSON, g POINT, bits BIT(5), at DATETIME(3), w CHAR(4) CHARSET utf16, " +
		"FOREIGN KEY (zone) REFERENCES zone (code) ON DELETE CASCADE ON UPDATE CASCADE)",
	"CREATE TABLE paper (c INT PRIMARY KEY, j JSON)",
}

const people = 3000

// typedDocuments differ from their own text on MySQL.
var typedDocuments = []string{
	"JSON_OBJECT('due', DATE'2031-05-06', 'text', '2031-05-06')",
	"JSON_ARRAY(TIME'-01:02:03.5', JSON_OBJECT('*/', TIMESTAMP'2020-01-02 03:04:05', 'a', JSON_ARRAY(NULL, 1.5)), 2e0)",
	"JSON_OBJECT('d', CAST(5 AS DECIMAL), 'i', 5, 'u', CAST(5 AS UNSIGNED), 'f', 5e0, 'é', 'ü\\\\')",
	"JSON_ARRAY(REPEAT('x', 70000), DATE'2020-01-01')",
	"JSON_EXTRACT(JSON_ARRAY(DATE'2020-02-29'), '$[0]')",
	"/*!50700 JSON_ARRAY(x'00ff', 'base64:type15:AP8=', CAST(REPEAT('x', 99) AS BINARY)) */ /*M! '1' */",
	"/*!50700 (SELECT JSON_ARRAY(b, t) FROM JSON_TABLE('[5]', '$[*]' COLUMNS (b BIT(9) PATH '$', " +
		"t BLOB PATH '$')) x) */ /*M! '2' */",
}

// hitValues returns one of a few rows of table hit. Some differ only in ways that = ignores.
func hitValues(r *rand.Rand) string {
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	return fmt.Sprintf("(%d, %s, %s, %s, 1e0 / 3, 'b', 'x', 'é', %s, POINT(1, 2), 5, '2020-01-01', 'ß')",
		r.IntN(20), pick("NULL", "'z1'", "'z2'"), pick("'é'", "'É'", "'é '"), pick("0.1", "NULL"),
		pick("'[1]'", "'[1.0]'", typedDocuments[0]))
}

func relatedWrite(r *rand.Rand) []string {
	c, other, n, zone := 1+r.IntN(people), 1+r.IntN(people+100), r.IntN(3), r.IntN(30)
	f := fmt.Sprintf
	choices := [][]string{
		{f("DELETE FROM person WHERE c BETWEEN %d AND %[1]d + %d", c, n)},
		{f("REPLACE INTO person (c) VALUES (%d)", c), f("INSERT INTO cart VALUES (%d, %d, 0)", c, n)},
		{f("UPDATE person SET c = %d WHERE c = %d", people+other, c)},
		{f("UPDATE cart SET n = n + 3 WHERE c = %d AND n = %d", c, n)},
		{f("UPDATE cart SET v = v + 1 WHERE c = %d", c), f("UPDATE article SET v = v + 1 WHERE c = %d", c)},
		{
			"BEGIN", f("INSERT INTO article VALUES (%d, %d, %d, 0)", 10*people+other, c, n),
			f("DELETE FROM cart WHERE c = %d AND n = %d", c, n), f("INSERT INTO cart VALUES (%d, %d, 7)", c, n),
			"COMMIT",
		},
		{f("DELETE FROM node WHERE id = %d", 1+r.IntN(4*people))},
		{f("UPDATE zone SET code = 'Z%d' WHERE code = 'z%d'", r.IntN(40), zone)},
		{f("DELETE FROM zone WHERE code = 'z%d' AND %d = 0", zone, r.IntN(10)),
			f("INSERT INTO zone VALUES ('z%d')", zone)},
		{"INSERT INTO hit VALUES " + hitValues(r) + ", " + hitValues(r)},
		{f("DELETE FROM hit WHERE c = %d ORDER BY RAND() LIMIT 2", zone)},
		{f("UPDATE hit SET c = %d, f = 0.3 WHERE c = %d ORDER BY RAND() LIMIT 1", n, zone)},
		{f("REPLACE INTO paper VALUES (%d, %s)", 100+zone, typedDocuments[zone%len(typedDocuments)])},
	}
	return choices[r.IntN(len(choices))]
}

// TestWholeSchema splits tables with cascades, without a key and with typed JSON under write load,
// and interrupts the copy several times.
func TestWholeSchema(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, name := range servers.Flavors() {
		t.Run(name, func(t *testing.T) {
			b, cascades := newRelatedFixture(t, name)
			ctx, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			c, rnd := b.dial(b.source), testenv.Rand(t, "writer")
			b.run(c, "USE shop", "SET foreign_key_checks = 1")
			wg.Go(func() {
				for n := 0; ctx.Err() == nil && n < 4000; n++ {
					for _, q := range relatedWrite(rnd) {
						_, err := c.Exec(t.Context(), q)
						if e, ok := errors.AsType[*wire.MySQLError](err); err != nil && (!ok || e.State != "23000") {
							t.Errorf("%s: %v", q, err)
						}
					}
				}
			})
			b.cascades = cascades
			epoch := uint64(0)
			run := func(until func(copier.Progress) bool) copier.Progress {
				epoch++
				p, err := b.copy(epoch, until)
				if !errors.Is(err, errStop) {
					t.Fatal(err)
				}
				return p
			}
			for p := (copier.Progress{}); !p.Done; {
				from := p.Batches
				p = run(func(p copier.Progress) bool { return p.Done || p.Batches > from+3 })
			}
			wg.Wait()
			// Without checks, nothing cascades.
			b.run(b.from, "DELETE FROM person WHERE c < 50")
			run(reached(b.position()))
			for _, table := range b.tables {
				b.checkSameRows(table)
			}
			b.checkJSONTypes()
		})
	}
}

func newRelatedFixture(t *testing.T, kind string) (*fixture, *copier.Cascades) {
	b := &fixture{t: t, source: servers.Start(t, kind)}
	b.from = b.dial(b.source)
	definitions := append([]string{"CREATE DATABASE shop", "USE shop"}, relatedTables...)
	b.run(b.from, definitions...)
	b.run(b.from,
		"INSERT INTO zone SELECT CONCAT('z', n) FROM ("+numbers(30)+") s",
		"INSERT INTO person (c, zone) SELECT 1 + a.n + 100 * b.n, CONCAT('z', b.n) FROM ("+numbers(100)+") a, ("+
			numbers(people/100)+") b",
		"INSERT INTO cart SELECT c, n, 0 FROM person, ("+numbers(3)+") s",
		"INSERT INTO article SELECT 3 * c + n, c, n, 0 FROM cart",
		// The middle of each chain is copied last.
		fmt.Sprintf("INSERT INTO node SELECT c + %d * n, c, ELT(n + 1, c + 3 * %[1]d, NULL, c, c + %[1]d) "+
			"FROM person, (%s) s",
			people, numbers(4)))
	b.run(b.from, "INSERT INTO paper VALUES (99, JSON_ARRAY(REPEAT('x', 70000), 1.50))")
	rnd := testenv.Rand(t, "rows")
	for range 500 {
		b.run(b.from, "INSERT INTO hit VALUES "+hitValues(rnd))
	}
	for i, document := range typedDocuments {
		b.run(b.from, fmt.Sprintf("INSERT INTO paper VALUES (%d, %s)", i, document))
	}
	var err error
	b.ranges, err = vindex.SplitEven(2)
	tables, tablesErr := tabledef.Load(t.Context(), b.from, "shop", nil)
	keys, keysErr := tabledef.CascadingKeys(t.Context(), b.from, "shop")
	v, vindexErr := vindex.New("hash", "v", nil, vindex.Options{})
	if err := errors.Join(err, tablesErr, keysErr, vindexErr); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, table := range tables {
		names = append(names, table.Name)
	}
	for _, name := range move.ParentsFirst(names, keys) {
		table := copier.Table{Table: tables[slices.Index(names, name)]}
		table.Placement, _ = table.Table.Placement(v, []string{"c"}) // zone has no such column
		b.tables = append(b.tables, table)
	}
	for i := range b.targets {
		b.targets[i] = servers.StartWith(t, kind, servers.Options{ServerID: uint32(i + 2)})
		c := b.dial(b.targets[i])
		b.run(c, definitions...)
		b.run(c, "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
			move.CreateStreamSQL("s", 0, b.position().String(), ""))
	}
	return b, copier.NewCascades(keys, b.tables, nil, "")
}

// sortedRows returns the rows of a query as text.
func (b *fixture) sortedRows(query string, conns ...*client.Conn) (out []string) {
	b.t.Helper()
	for _, c := range conns {
		if err := applier.Session(b.t.Context(), c).Query(query, func(row [][]byte) error {
			out = append(out, fmt.Sprintf("%q", row))
			return nil
		}); err != nil {
			b.t.Fatal(err)
		}
	}
	slices.Sort(out)
	return out
}

func (b *fixture) checkSameRows(table copier.Table) {
	b.t.Helper()
	targets := []*client.Conn{b.dial(b.targets[0]), b.dial(b.targets[1])}
	if table.Placement == nil {
		targets = targets[:1]
	}
	counts := map[string]int{}
	for _, row := range b.sortedRows(table.SelectAllSQL(nil), b.from) {
		counts[row]++
	}
	if len(counts) == 0 {
		b.t.Errorf("%s is empty", table)
	}
	for _, row := range b.sortedRows(table.SelectAllSQL(nil), targets...) {
		counts[row]--
	}
	wrong := 0
	for row, n := range counts {
		if n != 0 {
			wrong++
			if wrong < 5 {
				b.t.Errorf("the source has %d more of %s in %s", n, row, table)
			}
		}
	}
	for i := 0; table.Placement != nil && i < len(targets); i++ {
		b.checkKeyRange(targets[i], table, b.ranges[i])
	}
}

// checkJSONTypes checks that a document that is replaced with its own text gets another digest.
func (b *fixture) checkJSONTypes() {
	if b.from.IsMariaDB() {
		return
	}
	paper := b.tables[slices.IndexFunc(b.tables, func(t copier.Table) bool { return t.Name == "paper" })]
	before := b.read(b.from, paper)
	b.run(b.from, "UPDATE paper SET j = JSON_ARRAY(CONCAT(j))", "UPDATE paper SET j = j->>'$[0]'")
	after := b.read(b.from, paper)
	for i, document := range typedDocuments {
		if key := strconv.Itoa(i); before[key] == after[key] {
			b.t.Errorf("%s has the digest of its text", document)
		}
	}
}
