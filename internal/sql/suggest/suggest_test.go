package suggest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// input builds a database from lines: "ROWS definition", "fk child.column parent.column [RULE]",
// "trigger table[:EVENT] body", "procedure name body" with the parameter k, "myisam table",
// "event name body", and "CALLS: query".
func input(text string) Input {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop")
	in := Input{Database: "shop", Sizes: map[string]Size{}}
	for line := range strings.Lines(strings.TrimSpace(text)) {
		first, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		name, body, _ := strings.Cut(rest, " ")
		var n int64
		fmt.Sscan(strings.TrimSuffix(first, ":"), &n)
		switch {
		case first == "fk":
			f := append(strings.Fields(strings.ReplaceAll(rest, ".", " ")), "RESTRICT")
			shard.Tables[f[0]].ForeignKeys = append(shard.Tables[f[0]].ForeignKeys, catalog.ForeignKey{
				Name: f[0] + "_" + f[1], Columns: f[1:2], ParentTable: f[2], ParentColumns: f[3:4], OnDelete: f[4],
			})
			in.Sizes[f[0]].Distinct[f[1]] = min(in.Sizes[f[0]].Rows, in.Sizes[f[2]].Rows)
		case first == "trigger":
			name, event, _ := strings.Cut(name, ":")
			shard.Tables[name].Triggers = append(shard.Tables[name].Triggers,
				catalog.Trigger{
					Name: name + "_trigger" + event, Timing: "AFTER", Event: cmp.Or(event, "UPDATE"), Body: body,
				})
		case first == "event":
			shard.Routines = append(shard.Routines, &catalog.Routine{Name: name, Kind: catalog.Event, Body: body})
		case first == "myisam":
			shard.Tables[name].Engine = "MyISAM"
		case first == "procedure":
			shard.Routines = append(shard.Routines, &catalog.Routine{
				Name: name, Kind: catalog.Procedure, Body: body,
				Params: []catalog.Param{{Name: "k", Mode: "IN", Type: catalog.ParseType("bigint", "")}},
			})
		case strings.HasSuffix(first, ":"):
			in.Queries = append(in.Queries, Query{Text: rest, Calls: uint64(n)})
		default:
			shard.Tables[name] = catalogtest.Table(rest)
			in.Sizes[name] = Size{Rows: n, Bytes: 100 * n, Distinct: map[string]int64{}}
		}
	}
	db := catalog.Merge("shop", shard)
	vschemas, _ := vschema.NewCluster(map[string]vschema.Input{"shop": {Shards: []string{"-"}}}, "", 0)
	in.Schema = constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, db), Mode: constraint.ModeOf(db)}
	return in
}

// suggest also returns the tables that change and the indexes, in the order of their names.
func suggest(t *testing.T, in Input) (*Result, string) {
	t.Helper()
	r, err := Suggest(in)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, table := range r.Tables {
		if table.Changes {
			out = append(out, table.Name+"="+strings.TrimPrefix(table.Placement+table.Column, Sharded))
		}
	}
	for _, s := range r.Statements {
		if s.Index != "" {
			out = append(out, "+"+s.Table+"."+s.Index)
		}
	}
	slices.Sort(out)
	return r, strings.Join(out, " ")
}

const shop = `
20 country (id int primary key, name varchar(20))
10000 customer (id bigint primary key auto_increment, email varchar(50) collate utf8mb4_bin not null unique, cid int)
500 product (id bigint primary key)
90000 orders (id bigint primary key auto_increment, customer_id bigint not null, product_id bigint not null)
5 _plr_1_new (id bigint primary key)
`

const shopKeys = shop + `fk customer.cid country.id
fk orders.customer_id customer.id CASCADE
fk orders.product_id product.id
`

const chain = `
200 member (id bigint primary key, name varchar(20))
50000 purchase (id bigint primary key, member_id bigint not null)
200000 line (id bigint primary key, purchase_id bigint not null)
fk purchase.member_id member.id
fk line.purchase_id purchase.id CASCADE
`

const logged = `
9000 account (id bigint primary key)
9000 log (at bigint not null, account_id bigint not null)
trigger account INSERT INTO log VALUES (1, NEW.id)
`

func TestPlacements(t *testing.T) {
	for _, c := range []struct {
		name, in, want string
		stays          string // part of the reason why a large table stays
		forImport      bool
	}{
		{name: "small tables stay", in: "900 a (id bigint primary key)\n99: SELECT * FROM a WHERE id = 1"},
		{name: "foreign keys alone", in: shopKeys, want: "customer=id orders=customer_id"},
		{name: "joins alone", want: "country=reference customer=id orders=customer_id product=reference", in: shop + `
			9: SELECT * FROM orders o JOIN product p ON p.id = o.product_id WHERE o.customer_id = 4
			5: SELECT * FROM customer c JOIN orders o ON o.customer_id = c.id WHERE c.id = ?
			3: SELECT * FROM customer c JOIN country ON country.id = c.cid WHERE c.id = ?`[1:]},
		{name: "a written table is not copied", want: "customer=id orders=customer_id", in: shopKeys + `
			50: SELECT * FROM orders WHERE customer_id = 4
			30: SELECT * FROM orders o JOIN product p ON p.id = o.product_id WHERE o.customer_id = 4
			3: UPDATE product SET id = id WHERE id = 1`[1:]},
		{name: "a chain", in: chain, want: "line=purchase_id purchase=id"},
		{name: "the users are not copied", want: "line=purchase_id purchase=id", in: chain + `
			90: SELECT * FROM purchase p JOIN line l ON l.purchase_id = p.id WHERE p.id = 4
			30: SELECT * FROM purchase p JOIN member m ON m.id = p.member_id WHERE p.id = 4`[1:]},
		{name: "a small parent follows a join", want: "blog=id post=blog_id", in: `
			300 blog (id bigint primary key)
			9000 post (id bigint primary key, blog_id bigint not null)
			9: SELECT * FROM blog b JOIN post p ON p.blog_id = b.id WHERE b.id = 1`},
		{name: "a parent's delete", want: "+tag.by_b a=id b=id tag=a", in: `
			9000 a (id bigint primary key)
			8000 b (id bigint primary key)
			30000 tag (a bigint not null, b bigint not null, primary key (a, b))
			fk tag.a a.id
			fk tag.b b.id
			900: SELECT * FROM tag WHERE a = 1
			1: DELETE FROM b WHERE id = 1`},
		{name: "a procedure decides", want: "t=owner", in: `
			9000 t (id bigint primary key, owner bigint not null)
			procedure p SELECT * FROM t WHERE owner = k`},
		{name: "a procedure needs the reference table first", want: "rate=reference t=owner", in: `
			9000 t (id bigint primary key, owner bigint not null)
			9 rate (id bigint primary key)
			procedure p SELECT * FROM t JOIN rate WHERE owner = k`},
		{name: "dynamic SQL gets no opt-out", want: "t=id", in: `
			9000 t (id bigint primary key)
			procedure p PREPARE s FROM @text`},
		{name: "nor in an import", want: "t=id", forImport: true, in: `
			9000 t (id bigint primary key)
			procedure p PREPARE s FROM @text`},
		{name: "two tables move at once", in: logged, want: "account=id log=account_id"},
		{name: "also in an import", in: logged, forImport: true, want: "account=id log=account_id"},
		{name: "an import keeps foreign keys on the servers", in: shopKeys, forImport: true,
			want: "country=reference customer=id orders=customer_id product=reference"},
		{name: "or leaves their tables", in: chain, forImport: true, stays: "move-tables"},
		{name: "stored code writes a child", want: "t=id", in: `
			90 member (id bigint primary key)
			9000 t (id bigint primary key, m bigint not null)
			fk t.m member.id
			procedure add INSERT INTO t VALUES (k, 1)`},
		{name: "nothing follows a table that stays", stays: "MyISAM", in: `
			9000 t (id bigint primary key, r bigint not null)
			9 rate (id bigint primary key)
			myisam t
			9: SELECT * FROM t JOIN rate ON rate.id = t.r WHERE t.id = 1`},
		{name: "gateways take over an event", want: "t=id", in: `
			9000 t (id bigint primary key)
			event purge DELETE FROM t WHERE id < 5`},
		{name: "no key", in: "9000 t (at datetime, v double)", stays: "No column"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := input(c.in)
			in.ForImport = c.forImport
			r, got := suggest(t, in)
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
			var stays string
			for _, table := range r.Tables {
				if !table.Changes {
					stays += strings.Join(table.Reasons, "\n")
				}
			}
			if !strings.Contains(stays, c.stays) || c.stays == "" && stays != "" {
				t.Errorf("tables stay because of %q, want %q", stays, c.stays)
			}
			if _, again := suggest(t, apply(t, in, r)); again != "" {
				t.Errorf("a second run proposes %s", again)
			}
		})
	}
}

// apply returns the input after a proposal, which must be accepted.
func apply(t *testing.T, in Input, r *Result) Input {
	t.Helper()
	if in.ForImport {
		text := r.VSchema.Encode()
		var problems []error
		in.Schema.VSchema, problems = vschema.NewCluster(
			map[string]vschema.Input{"shop": {JSON: text, Shards: imaginedShards()}}, "", 0)
		if faults := in.Schema.Faults("shop"); len(faults)+len(problems) > 0 || strings.Contains(text, "shard_local") {
			t.Errorf("%s has the problems %v and the faults %v", text, problems, faults)
		}
	}
	for _, s := range r.Statements {
		var err error
		if in.Schema, err = runDDL(in.Schema, s.SQL); err != nil {
			t.Fatalf("%s: %v", s.SQL, err)
		}
	}
	return in
}

// runDDL takes a statement through the check of a gateway, and then through each stage of the
// workflow that moves its tables.
func runDDL(s constraint.Schema, text string) (constraint.Schema, error) {
	sql := []byte(ddl.RewriteGlobal(text, s.Mode))
	tree, err := parse.Parse(sql, s.Mode)
	if err != nil {
		return s, err
	}
	change, err := placement.Plan(s, placement.Statement{SQL: sql, Tree: ddl.Of(tree), Database: "shop"})
	if err != nil {
		return s, err
	}
	err = change.CheckOnceInert(func(string, string) (map[string][]string, error) { return nil, nil })
	if change.Moves == nil {
		return change.After, err
	}
	var goals []placement.Goal
	for _, m := range change.Moves {
		goals = append(goals, placement.Goal{Table: m.From.Name, Target: m.Target})
	}
	s, spreadErr := spread(s, "shop")
	err = errors.Join(err, spreadErr)
	if held, holdErr := placement.PlanHold(s, "shop", "w", goals...); err == nil && holdErr == nil {
		if err = held.CheckOnceInert(nil); err == nil {
			s = s.WithInertTriggers("shop", held.Inert...)
		}
	}
	for _, stage := range []func() (*placement.Change, error){
		func() (*placement.Change, error) { return placement.PlanHold(s, "shop", "w", goals...) },
		func() (*placement.Change, error) { return placement.PlanMove(s, "shop", goals...) },
		func() (*placement.Change, error) { return placement.PlanRelease(s, "shop", change.MovedTables()...) },
	} {
		next, stageErr := stage()
		if stageErr == nil {
			stageErr = next.Check(nil)
		}
		if err = errors.Join(err, stageErr); err != nil {
			return s, err
		}
		s = next.After
	}
	return s, nil
}

func TestLargeTables(t *testing.T) {
	const tables = `
		900000 big (id bigint primary key)
		9000 medium (id bigint primary key)
		10 tiny (id bigint primary key)`
	insert := Query{Text: "INSERT INTO tiny VALUES (?)", Calls: 9, RowsPerDay: 50_000}
	for _, c := range []struct {
		want   string
		change func(*Input)
	}{
		{"big=id", func(*Input) {}},
		{"big=id medium=id", func(in *Input) { in.MinBytes = 900_000 }},
		{"", func(in *Input) { in.MinBytes = 1 << 30 }},
		{"tiny=id", func(in *Input) { in.Tables = []string{"tiny"} }},
		{"tiny=reference", func(in *Input) { in.Fixed = map[string]string{"big": Unsharded, "tiny": Reference} }},
		{"big=id tiny=id", func(in *Input) { in.Queries = []Query{insert} }},
		{"big=id", func(in *Input) { in.Queries = []Query{insert, {"DELETE FROM tiny WHERE id < ?", 1, 50_000}} }},
	} {
		in := input(tables)
		c.change(&in)
		if _, got := suggest(t, in); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestReach(t *testing.T) {
	for query, want := range map[string]Reach{
		"SELECT * FROM orders WHERE customer_id = ?":                                OneShard,
		"SELECT COUNT ( * ) FROM `shop` . `orders` WHERE `customer_id` = ? LIMIT ?": OneShard,
		"SELECT * FROM product":                                                     OneShard,
		"SELECT * FROM country":                                                     PinnedShard,
		"INSERT INTO orders VALUES (...)":                                           AfterLookup,
		"INSERT INTO orders VALUES (NULL, 1, 2)":                                    AfterLookup,
		"INSERT INTO `orders` ( `customer_id` , `product_id` ) VALUES (...)":        AfterLookup,
		"INSERT INTO orders (customer_id, product_id) VALUES (...) /* , ... */":     SomeShards,
		"INSERT INTO orders (id, customer_id, product_id) VALUES (...)":             AfterLookup,
		"INSERT INTO customer (email) VALUES (?)":                                   AfterLookup,
		"UPDATE customer SET email = ? WHERE id = ?":                                AfterLookup,
		"UPDATE orders SET product_id = ? WHERE customer_id = ?":                    OneShard,
		"SELECT * FROM customer WHERE id IN (...)":                                  SomeShards,
		"SELECT * FROM orders ORDER BY id LIMIT ?, ...":                             AllShards,
		"DELETE FROM orders WHERE id = ?":                                           AfterLookup,
		"SELECT 1 FROM orders o JOIN customer c ON c.cid = o.id":                    Combined,
		"SELECT EXISTS (SELECT 1 FROM customer WHERE email = ?)":                    AfterLookup,
		"SELECT * FROM orders WHERE id IN (...)":                                    SomeShards,
		"DELETE FROM orders WHERE product_id = ?":                                   AllShards,
		"DELETE FROM product WHERE id = ?":                                          AllCopies,
		"INSERT INTO product VALUES (?)":                                            AllCopies,
	} {
		in := input(shop + "1: " + query)
		in.NoIndexes = true
		in.Fixed = map[string]string{"orders": "customer_id", "customer": "id", "product": Reference,
			"country": Unsharded}
		if r, _ := suggest(t, in); len(r.Queries) != 1 || r.Queries[0].Reach != want {
			t.Errorf("%s: got %v, want %v", query, r.Queries, want)
		}
	}
}

func TestReachOfRemoteKeys(t *testing.T) {
	for query, want := range map[string]Reach{
		"INSERT INTO purchase VALUES (?, ?)": AfterLookup,
		"DELETE FROM member WHERE id = ?":    AllShards,
	} {
		in := input(chain + "1: " + query)
		in.Fixed = map[string]string{"purchase": "id", "member": Unsharded}
		if r, _ := suggest(t, in); r.Queries[0].Reach != want {
			t.Errorf("%s: got %v, want %v", query, r.Queries[0].Reach, want)
		}
	}
}

func TestIndexProposal(t *testing.T) {
	in := input(`9000 t (id bigint primary key, code int not null)
		50: SELECT * FROM t WHERE id = 1
		9: SELECT * FROM t WHERE code = 1`)
	in.Fixed = map[string]string{"t": "id"}
	for distinct, want := range map[int64]string{
		3000: "+t.by_code t=id",
		100:  "t=id", // each value is on most shards
	} {
		in.Sizes["t"].Distinct["code"] = distinct
		r, got := suggest(t, in)
		if got != want || (r.Queries[1].Reach == SomeShards) != (len(r.Statements) == 2) {
			t.Errorf("%d values: got %s with %v, want %s", distinct, got, r.Queries, want)
		}
	}
}

// A key that cannot be hashed has no global index.
func TestUnindexedKeyProbes(t *testing.T) {
	in := input(`9000 t (id bigint primary key, name varchar(9) collate tis620_thai_ci unique)
		1: INSERT INTO t VALUES (1, 'a')`)
	in.Fixed = map[string]string{"t": "id"}
	if r, _ := suggest(t, in); r.Queries[0].Reach != Probing {
		t.Errorf("got %v", r.Queries)
	}
}

func TestQueriesThatDoNotCount(t *testing.T) {
	in := input(shop)
	var err error
	in.Queries, err = ParseQueries(`BEGIN; SELECT 1; SELECT * FROM information_schema.tables orders;
		/* calls=7 */ SELECT * FROM orders WHERE id = 'secret'; SELECT * FROM orders WHERE id = 'x';
		SELECT * FROM _plr_1_new, orders; SELECT * FROM orders JOIN other.t; SELECT id FROM orders WHERE`, parse.Mode{})
	if err != nil {
		t.Fatal(err)
	}
	r, _ := suggest(t, in)
	read := Cost{Statements: 1, RoundTrips: 1}
	want := []Outcome{{Query{Text: "SELECT * FROM orders WHERE id = ?", Calls: 8}, OneShard, read, read}}
	if !slices.Equal(r.Queries, want) || r.Skipped != 2 {
		t.Errorf("got %v and %d skipped", r.Queries, r.Skipped)
	}
}

func TestFewValuesAndBadChoices(t *testing.T) {
	in := input("9000 t (id bigint primary key, state int not null)\n9: SELECT * FROM t WHERE state = 1")
	in.Sizes["t"].Distinct["state"] = 4
	if _, got := suggest(t, in); got != "t=id" {
		t.Errorf("got %s", got)
	}
	for _, in.Fixed = range []map[string]string{{"u": "id"}, {"t": "missing"}} {
		if _, err := Suggest(in); err == nil {
			t.Errorf("%v was accepted", in.Fixed)
		}
	}
}

func TestKeyOfSeveralColumns(t *testing.T) {
	const table = "9000 t (region int not null, day date not null, n int, primary key (region, day))\n"
	for _, c := range []struct {
		query   string
		regions int64
		want    string
	}{
		{"", 4, "t=region, day"},
		{"9: SELECT * FROM t WHERE region = 1 AND day = '2020-01-01'", 20, "t=region, day"},
		{"9: SELECT * FROM t WHERE region = 1", 20, "t=region"},
		{"", 20, "t=region"},
		{"9: SELECT * FROM t WHERE region = 1 AND day = '2020-01-01'", 5000, "t=region"},
	} {
		in := input(table + c.query)
		in.Sizes["t"].Distinct["region"] = c.regions
		in.Sizes["t"].Distinct["n"] = 2
		r, got := suggest(t, in)
		if got != c.want || len(r.Queries) > 0 && r.Queries[0].Reach != OneShard {
			t.Errorf("%d regions, %q: got %s with %v, want %s", c.regions, c.query, got, r.Queries, c.want)
		}
	}
	in := input(table)
	in.Fixed = map[string]string{"t": "day,region"}
	if r, _ := suggest(t, in); r.Statements[0].SQL != "ALTER TABLE `t` SHARD BY (`day`, `region`)" {
		t.Errorf("got %v", r.Statements)
	}
}

// randomSchema has n tables with foreign keys to earlier ones, and queries that join along them.
func randomSchema(random func(int) int, n int) Input {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "%d t%d (id bigint primary key, a bigint not null, b bigint not null)\n", 20<<random(14), i)
		for _, column := range []string{"a", "b"}[:min(i, random(3))] {
			parent := random(i)
			if random(4) > 0 {
				fmt.Fprintf(&b, "fk t%d.%s t%d.id %s\n", i, column, parent, []string{"CASCADE", "RESTRICT"}[random(2)])
			}
			fmt.Fprintf(&b, "%d: SELECT 1 FROM t%d c JOIN t%d p ON p.id = c.%s WHERE p.id = ?\n", 1+random(99), i,
				parent, column)
		}
		fmt.Fprintf(&b, "%d: UPDATE t%d SET b = b WHERE id = ?\n", 1+random(30), i)
	}
	return input(b.String())
}

// TestSearchIsNearTheOptimum compares the local search with trying every assignment.
func TestSearchIsNearTheOptimum(t *testing.T) {
	const rounds = 40
	random, missed := testenv.Rand(t).IntN, 0
	for range rounds {
		in := randomSchema(random, 5)
		p, _ := newProblem(in)
		total := func(a assignment) (sum float64) {
			for _, s := range p.scores(a) {
				sum += 1e6*s.penalty + s.work
			}
			return sum
		}
		found := total(p.solve())
		least, a := found, make(assignment, len(p.tables))
		for i := 0; i < len(a); {
			least = min(least, total(a))
			for i = 0; i < len(a); i++ {
				if a[i] = (a[i] + 1) % byte(len(p.tables[i].options)); a[i] > 0 {
					break
				}
			}
		}
		if found > 1.1*least {
			missed++
		}
		r, _ := suggest(t, in)
		apply(t, in, r)
	}
	t.Logf("%d of %d missed", missed, rounds)
	if missed > rounds/5 {
		t.Error("the search misses the optimum too often")
	}
}

func TestLargeSchema(t *testing.T) {
	testenv.Require(t, testenv.Full)
	in := randomSchema(testenv.Rand(t).IntN, 300)
	r, _ := suggest(t, in)
	apply(t, in, r)
}

func FuzzQueries(f *testing.F) {
	f.Add("INSERT INTO orders VALUES (...) /* , ... */; /* calls=3 */ SELECT ?, ... FROM shop.customer")
	in := input(shopKeys)
	f.Fuzz(func(t *testing.T, text string) {
		in := in
		in.Queries, _ = ParseQueries(text, parse.Mode{})
		suggest(t, in)
	})
}
