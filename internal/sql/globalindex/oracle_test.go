package globalindex

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const testDatabase = "globalindex"

func checkServer(t *testing.T, cfg client.Config) {
	for name, check := range map[string]func(*testing.T, *oracle){
		"collations": checkCollations, "types": checkTypes, "expressions": checkExpressions,
		"statements": checkStatements, "concurrent claims": checkConcurrentClaims,
	} {
		t.Run(name, func(t *testing.T) {
			o := dial(t, cfg, "DROP DATABASE IF EXISTS "+testDatabase, "CREATE DATABASE "+testDatabase)
			check(t, o)
		})
	}
}

// oracle is a lenient session in UTC.
type oracle struct {
	t    *testing.T
	cfg  client.Config
	conn *client.Conn
	// queries counts those of the oracle's Hashers.
	queries int
}

func dial(t *testing.T, cfg client.Config, setup ...string) *oracle {
	t.Helper()
	conn, err := client.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	o := &oracle{t: t, cfg: cfg, conn: conn}
	for _, sql := range append(setup, "USE "+testDatabase, "SET "+exact.StoreSettings,
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED") {
		o.run(sql)
	}
	return o
}

// hostile returns a session whose settings change as many results as possible.
func (o *oracle) hostile() *oracle {
	other := dial(o.t, o.cfg)
	other.run("SET NAMES latin1")
	other.run("SET character_set_results = utf16, time_zone = '-05:30', sql_select_limit = 0, " +
		"sql_mode = 'ANSI,PAD_CHAR_TO_FULL_LENGTH,NO_BACKSLASH_ESCAPES'")
	if o.conn.IsMariaDB() {
		other.run("SET sql_mode = CONCAT(@@sql_mode, ',EMPTY_STRING_IS_NULL')")
	}
	return other
}

func (o *oracle) try(sql string) (rows [][][]byte, err error) {
	_, result, err := o.conn.QueryAll(o.t.Context(), sql)
	for _, row := range result {
		rows = append(rows, client.Raw(row))
	}
	return rows, err
}

func (o *oracle) run(sql string) [][][]byte {
	o.t.Helper()
	rows, err := o.try(sql)
	if err != nil {
		o.t.Fatalf("%.300s: %v", sql, err)
	}
	return rows
}

func (o *oracle) hasher() Hasher {
	return Hasher{Cache: &sync.Map{}, Query: func(_ context.Context, sql string) ([][]byte, error) {
		o.queries++
		return o.run(sql)[0], nil
	}}
}

func (o *oracle) shard() *catalog.Shard {
	o.t.Helper()
	shard, err := infoschema.Reader{DBName: testDatabase, Query: func(sql string, row func([]string)) error {
		rows, err := o.try(sql)
		for _, values := range rows {
			var fields []string
			for _, v := range values {
				fields = append(fields, string(v))
			}
			row(fields)
		}
		return err
	}}.Shard("-")
	if err != nil {
		o.t.Fatal(err)
	}
	return shard
}

func (o *oracle) schema() constraint.Schema { return schemaOf(testVSchema(o.t, ""), o.shard()) }

// scan returns the Values of the rows of a table, in the order of its column n. It checks that
// Hasher.Rows and Hasher.Scanned agree.
func (o *oracle) scan(h Hasher, x *Index, table string) []Value {
	o.t.Helper()
	results := o.run("SELECT " + strings.Join(x.SelectList(), ", ") + " FROM " + table + " ORDER BY n LIMIT 9999")
	scanned, err := h.Scanned(o.t.Context(), x, results)
	if err != nil {
		o.t.Fatal(err)
	}
	var rows [][][]byte
	for _, result := range results {
		row := make([][]byte, len(x.Def.Columns))
		for i, at := range x.Columns {
			row[at] = result[i]
		}
		rows = append(rows, row)
	}
	written, err := h.Rows(o.t.Context(), x, rows)
	if err != nil {
		o.t.Fatal(err)
	}
	for i := range written {
		if !sameValue(written[i], scanned[i]) {
			o.t.Errorf("%s: %.99q has the hash %x in a write, and %x in a scan",
				x.Parts[0].Type.Definition(), results[i], written[i].Hash, scanned[i].Hash)
			break
		}
	}
	return scanned
}

func sameValue(a, b Value) bool {
	return bytes.Equal(a.Hash, b.Hash) && bytes.Equal(a.Digest, b.Digest)
}

func checkTypes(t *testing.T, o *oracle) {
	const (
		numbers = `0|-0|-0.0|-0e0|1|01|1.0|1.5|1.50|'1.5'|15e-1|0.1|1e-1|-1|2|3|10|100|255|300|-129|'2'|' 2'|'2x'|''|0x02|` +
			`b'10'|1e30|9007199254740992|9007199254740993|'9007199254740993'|9007199254740992e0|` +
			`9223372036854775807|-9223372036854775808|18446744073709551615|18446744073709551616|NULL`
		texts = `''|' '|'a'|'A'|'a '|'ab'|'abc'|'abd'|'b'|'a,b'|'b,a'|'é'|'e'|'ß'|'ss'|'😀'|'?'|0x61|x'6100'|0|1|2|3|NULL`
		times = `'2024-01-02'|'24-1-2'|20240102|'2024-01-02 00:00:00'|'2024-01-02 03:04:05'|'2024-01-02 03:04:05.5'|` +
			`'2024-01-02 03:04:05.50'|'2024-01-02 03:04:10'|'2024-02-30'|'0000-00-00'|0|'03:04:05'|'-3:04:05.5'|30405|` +
			`'-00:00:00.001'|'00:00:00'|'100:00:00'|24|2024|'2024'|NULL`
		addresses = `'123e4567-e89b-12d3-a456-426655440000'|'123E4567E89B12D3A456426655440000'|'::1'|'0::01'|` +
			`'123e4567-e89b-42d3-a456-426655440001'|'2001:DB8::1'|'::ffff:1.2.3.4'|'1.2.3.4'|'x'`
	)
	cases := map[string]string{
		"tinyint|int(5) unsigned zerofill|bigint|bigint unsigned|decimal(5,2)|decimal(20,0)|" +
			"decimal(5,1) zerofill|double|float|double(6,2)|float(6,2)|bit(9)|bit(64)": numbers,
		"char(4)|varchar(4)|char(4) collate utf8mb4_bin|varchar(4) collate latin1_german2_ci|" +
			"char(4) collate utf16_unicode_ci|binary(4)|varbinary(4)|enum('b','a','1','é')|set('b','a')": texts,
		"date|datetime|datetime(2)|timestamp|timestamp(2)|time|time(2)|year": times,
	}
	prefixed := "text;(k(2))|blob;(k(2))|binary(4);(k(2))|varchar(4) collate utf8mb4_bin;(k(1))|char(3);(c, k)"
	if o.conn.IsMariaDB() {
		cases["uuid|inet4|inet6"] = addresses
		prefixed += "|longtext;(k)|char(4) collate utf8mb4_general_nopad_ci;(k)"
	}
	cases[prefixed] = texts
	hostile := o.hostile()
	for definitions, values := range cases {
		for definition := range strings.SplitSeq(definitions, "|") {
			checkType(o, hostile, definition, strings.Split(values, "|"))
		}
	}
}

// checkType compares hashes with the server's own decisions. Table t enforces the key, and table u
// keeps every value.
func checkType(o, hostile *oracle, definition string, inputs []string) {
	t := o.t
	typ, key, _ := strings.Cut(definition, ";")
	if key == "" {
		key = "(k)"
	}
	columns := "(n INT PRIMARY KEY, k " + typ + " NULL, c INT DEFAULT 1, s INT"
	create := "CREATE TABLE t " + columns + ", UNIQUE k " + key + ")"
	o.run("DROP TABLE IF EXISTS t, u")
	predicted, err := PlanDDL(o.schema(), "shop", []byte(create), parseDDL(t, create))
	o.run(create)
	o.run("CREATE TABLE u " + columns + ")")
	x := ForKey(Compare(o.schema(), "shop").Wanted, "k")
	if err != nil || x == nil || ForKey(predicted.Create, "k").Identity != x.Identity {
		t.Errorf("%s: the index is %v, but %v was predicted, %v", definition, x, predicted, err)
		return
	}
	var rows []string
	for n, input := range inputs {
		rows = append(rows, fmt.Sprintf("(%d, %s)", n, input))
	}
	// Each value is converted by itself, and stays NULL if the server rejects it.
	for n, row := range rows {
		if _, err := o.try("INSERT INTO u (n, k) VALUES " + row); err != nil {
			o.run(fmt.Sprintf("INSERT INTO u (n) VALUES (%d)", n))
		}
	}
	h := o.hasher()
	values := o.scan(h, x, "u")
	if other := hostile.scan(hostile.hasher(), x, "u"); !slices.EqualFunc(values, other, sameValue) {
		t.Errorf("%s: the hashes depend on the session", definition)
	}

	// IGNORE keeps the first of each group of duplicates.
	o.run("INSERT IGNORE INTO t SELECT * FROM u ORDER BY n")
	hashes, distinct := map[string]bool{}, map[string]bool{}
	for _, v := range o.scan(h, x, "t") {
		hashes[string(v.Hash)] = true
		whole := string(v.Hash) + string(v.Digest)
		if v.Hash != nil && distinct[whole] {
			t.Errorf("%s: different values have the hash %x and the same digest", definition, v.Hash)
		}
		distinct[whole] = true
	}
	for n, v := range values {
		if !hashes[string(v.Hash)] {
			t.Errorf("%s: %s is a duplicate, but has a hash of its own", definition, inputs[n])
		}
	}

	certain := 0
	for _, input := range inputs {
		tuple := []vindex.Value{literal("1"), literal(input)}[2-len(x.Parts):]
		session := shardkey.Session{TimeZone: "+00:00"}
		found, ok, err := h.Search(t.Context(), x, session, [][]vindex.Value{tuple})
		if err != nil {
			t.Errorf("%s = %s: %v", definition, input, err)
		}
		if !ok {
			continue
		}
		// The server rejects some comparisons. With a prefix, only its index search counts.
		matches, _ := o.try("SELECT n FROM t FORCE INDEX (k) WHERE c = 1 AND k = " + input)
		if x.Parts[0].Prefix == 0 {
			scanned, _ := o.try("SELECT n FROM u WHERE k = " + input)
			matches = append(matches, scanned...)
		}
		for _, match := range matches {
			certain++
			if n := number(match[0]); !bytes.Equal(values[n].Hash, found[0]) {
				t.Errorf("%s = %s finds %s, which has another hash", definition, input, inputs[n])
			}
		}
	}
	if x.Searchable() && certain == 0 {
		t.Errorf("%s: no search found a row", definition)
	}
}

func number(text []byte) (n int) {
	_, _ = fmt.Sscan(string(text), &n) // the tests select only numbers
	return n
}

func checkExpressions(t *testing.T, o *oracle) {
	const columns = "(n INT PRIMARY KEY, s INT, a VARCHAR(9) COLLATE utf8mb4_bin, j JSON, gone TIMESTAMP NULL, " +
		"b VARCHAR(9) COLLATE latin1_general_ci, e ENUM('x')"
	keys := map[string]bool{"g": true}
	if !o.conn.IsMariaDB() {
		keys = map[string]bool{
			"g": true, "(LOWER(a))": true, "(TRIM(b))": true, "(n DIV 2)": true, "(UNHEX(MD5(a)))": true,
			"(CAST(j->>'$.k' AS CHAR(9)))": true, "b, (IF(gone IS NULL, 1, NULL))": true,
			"(CASE WHEN n > 1 THEN b END)": true, "(CAST(j->'$.l' AS UNSIGNED ARRAY))": false,
			"(e + 0)": false, "(SOUNDEX(a))": false,
		}
	}
	for key, isWanted := range keys {
		o.run("DROP TABLE IF EXISTS t, u")
		const generated = ", g VARCHAR(9) AS (UPPER(a)) VIRTUAL"
		o.run("CREATE TABLE t " + columns + generated + ", UNIQUE k (" + key + "))")
		o.run("CREATE TABLE u " + columns + generated + ")")
		c := Compare(o.schema(), "shop")
		x := ForKey(c.Wanted, "k")
		if (x != nil) != isWanted {
			t.Errorf("%s: got the index %v and the refusals %v", key, x, c.Refused)
		}
		if x == nil {
			continue
		}
		const insert = ` (n, a, b, j, gone) VALUES (0, 'É', 'É', '{"k": "É"}', NULL), (1, 'é', 'é', '{"k": "é"}', NULL),
			(2, 'x', ' é', '{"k": 1}', NULL), (3, 'x', 'x', '{"k": "1"}', NOW()), (4, NULL, 'X', '{}', NULL)`
		o.run("INSERT INTO u" + insert)
		o.run("INSERT IGNORE INTO t" + insert)
		hashes := map[string]bool{}
		kept := o.scan(o.hasher(), x, "t")
		for _, v := range kept {
			hashes[string(v.Hash)] = true
		}
		for n, v := range o.scan(o.hasher(), x, "u") {
			if !hashes[string(v.Hash)] {
				t.Errorf("%s: row %d is a duplicate, but has a hash of its own", key, n)
			}
		}
		if len(kept) == 5 || len(hashes) < 2 {
			t.Errorf("%s: %d rows are distinct, with %d hashes", key, len(kept), len(hashes))
		}
	}
}

func (o *oracle) steps(steps ...Step) {
	o.t.Helper()
	for _, step := range steps {
		for range 2 { // each can be repeated
			if _, err := o.try(step.SQL); step.Check(err) != nil {
				o.t.Fatalf("%s: %v", step.SQL, err)
			}
		}
	}
}

func oneShard(entries ...Entry) Batch { return Batches([]vschema.ShardInfo{{}}, entries)[0] }

func checkStatements(t *testing.T, o *oracle) {
	if !o.conn.IsMariaDB() {
		o.run("SET sql_require_primary_key = 1")
	}
	table := TableName(1)
	id := catalog.IndexIdentity{Table: "it's /é", Key: "00"}
	expectState := func(state catalog.IndexState, identities ...catalog.IndexIdentity) {
		t.Helper()
		got := o.schema().Catalog.Database("shop").IndexTablesOf(id.Table)
		if len(got) != 1 || got[0].State != state || !slices.Equal(got[0].Identities, identities) {
			t.Fatalf("got %+v, want the state %s and the identities %v", got, state, identities)
		}
	}
	a := Entry{Value: Value{Hash: []byte{1}}}
	b := Entry{Value: Value{Hash: []byte{1}, Digest: []byte{2}}, KeyspaceID: []byte{0x80}}
	hashes := oneShard(a, b).Hashes()
	read := func(read Read) (entries []Entry) {
		t.Helper()
		for _, row := range o.run(ReadSQL(table, hashes, read, 10)) {
			e, err := ParseEntry(row)
			if err != nil {
				t.Fatal(err)
			}
			entries = append(entries, e)
		}
		return entries
	}
	expect := func(what string, current, recent int) {
		t.Helper()
		if len(read(Current)) != current || len(read(Recent)) != recent {
			t.Fatalf("%s: got the entries %v, want %d of which %d are current", what, read(Recent), recent, current)
		}
	}
	expectStale := func(sql string) {
		t.Helper()
		if _, err := o.try(sql); !IsStale(err) {
			t.Errorf("%s: got %v", sql, err)
		}
	}

	o.steps(CreateStep(table, id))
	expectState(catalog.Building, id)
	o.run(ClaimSQL(table, oneShard(b, a, b)))
	expectStale(ReadSQL(table, hashes, Current, 1))
	first := read(Unfinished)
	o.steps(ReadableStep(table))
	expectState(catalog.Readable, id)

	o.run(ClaimSQL(table, oneShard(b)))
	o.run(ReleaseSQL(table, oneShard(first...)))
	expect("a release after a claim", 1, 2)
	o.run(PruneSQL(table, first))
	expect("pruning", 1, 1)

	// A clock that goes back must not repeat a version.
	second := read(Current)
	o.run("SET timestamp = 1000")
	o.run(ClaimSQL(table, oneShard(b)))
	o.run("SET timestamp = DEFAULT")
	o.run(ReleaseSQL(table, oneShard(second...)))
	expect("a release after a claim in the past", 1, 1)
	o.run(ReleaseSQL(table, oneShard(read(Current)...)))
	expect("a release", 0, 1)
	o.run(PruneSQL(table, second))
	expect("pruning after a later claim and its release", 0, 1)
	o.run(ClaimSQL(table, oneShard(b)))
	expect("a claim after a release", 1, 1)

	if found := o.run(FindSQL(table, oneShard(a, b))); len(found) != 1 {
		t.Errorf("found %d entries, want only the one that is stored", len(found))
	}
	isListed := func(row [][]byte) bool { return string(row[0]) == table }
	if !slices.ContainsFunc(o.run(ListSQL("table_name", "")), isListed) {
		t.Errorf("%s is not listed", table)
	}

	renamed := catalog.IndexIdentity{Table: "u", Key: "01"}
	o.steps(IdentityStep(table, id, renamed))
	expectState(catalog.Readable, id, renamed)
	drop := DropSteps(table)
	o.steps(drop[0], drop[1], ReadableStep(table))
	expectState(catalog.Retired, id, renamed)
	o.run(ClaimSQL(table, oneShard(b)))
	expectStale(ReadSQL(table, hashes, Recent, 1))
	o.steps(drop[2], drop[0], drop[1])
	expectStale(ClaimSQL(table, oneShard(b)))
}

// checkConcurrentClaims fails on a deadlock.
func checkConcurrentClaims(t *testing.T, o *oracle) {
	table := TableName(2)
	o.steps(CreateStep(table, catalog.IndexIdentity{}))
	random := testenv.Rand(t)
	var group errgroup.Group
	for range 4 {
		var batches []Batch
		for range 25 {
			entries := make([]Entry, 100)
			for i := range entries {
				entries[i].Hash = []byte{byte(random.IntN(100))}
				entries[i].KeyspaceID = []byte{byte(random.IntN(8))}
			}
			batches = append(batches, oneShard(entries...))
		}
		session := dial(t, o.cfg)
		group.Go(func() error {
			for _, b := range batches {
				prune := PruneSQL(table, b.Entries)
				for _, sql := range []string{ClaimSQL(table, b), ReleaseSQL(table, b), prune} {
					if _, err := session.try(sql); err != nil {
						return err
					}
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		t.Error(err)
	}
}
