package suggest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/testenv"
)

// input builds a database from lines: "ROWS definition", "fk child.column parent.column [RULE]",
// "trigger table body", "procedure name body" with the parameter k, and "CALLS: query".
func input(text string) Input {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop")
	in := Input{Sizes: map[string]Size{}}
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
			shard.Tables[name].Triggers = append(shard.Tables[name].Triggers,
				catalog.Trigger{Name: name + "_trigger", Timing: "AFTER", Event: "UPDATE", Body: body})
		case first == "procedure":
			shard.Routines = append(shard.Routines, &catalog.Routine{
				Name: name, Kind: catalog.Procedure, Body: body,
				Params: []catalog.Param{{Name: "k", Mode: "IN", Type: catalog.ParseType("bigint", "")}},
			})
		case strings.HasSuffix(first, ":"):
			in.Queries = append(in.Queries, Query{rest, uint64(n)})
		default:
			shard.Tables[name], in.Sizes[name] = catalogtest.Table(rest), Size{Rows: n, Distinct: map[string]int64{}}
		}
	}
	in.Catalog = catalog.Merge("shop", shard)
	return in
}

func suggest(t *testing.T, in Input) (*Result, string) {
	t.Helper()
	r, err := Suggest(in)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, table := range r.Tables {
		out = append(out, table.Name+"="+strings.TrimPrefix(table.Placement+table.Column, Sharded))
	}
	for _, x := range r.Indexes {
		out = append(out, "+"+x.Create)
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

const byCustomer = "country=reference customer=id orders=customer_id product=reference"

func TestPlacements(t *testing.T) {
	for _, c := range []struct{ name, in, want, obstacle, warning string }{
		{name: "foreign keys alone", in: shopKeys, want: byCustomer},
		{name: "queries alone", want: byCustomer, in: shop + `
			9: SELECT * FROM orders o JOIN product p ON p.id = o.product_id WHERE o.customer_id = 4
			5: SELECT * FROM customer c JOIN orders o ON o.customer_id = c.id WHERE c.id = ?
			3: SELECT * FROM customer c JOIN country ON country.id = c.cid WHERE c.id = ?`[1:]},
		{name: "unique keys need no proposal", want: byCustomer, in: shopKeys[:strings.Index(
			shopKeys, " CASCADE")] + `
			fk orders.product_id product.id
			50: SELECT * FROM customer c JOIN orders o ON o.customer_id = c.id WHERE c.id = ?
			9: SELECT id FROM customer WHERE email = 'a'
			9: SELECT * FROM orders WHERE id = 1`},
		{name: "a frequent read by the primary key", want: byCustomer, in: shopKeys + `
			50: SELECT * FROM orders WHERE customer_id = ?
			9: SELECT * FROM orders WHERE id = 1`[1:]},
		{name: "a grandchild lacks the key", obstacle: "foreign key", in: shopKeys + `
			300000 item (order_id bigint not null, n int not null, primary key (order_id, n))
			fk item.order_id orders.id CASCADE
			9: UPDATE customer SET cid = 1 WHERE id = 2
			50: SELECT * FROM item WHERE order_id = 3`[1:],
			want: "country=reference customer=reference item=order_id orders=id product=reference"},
		{name: "a trigger decides", want: "account=id log=account_id", in: `
			100 account (id bigint primary key)
			900 log (at bigint not null, account_id bigint not null)
			trigger account INSERT INTO log VALUES (1, NEW.id)`},
		{name: "a trigger needs a counter", want: "account=pinned log=pinned", obstacle: "AUTO_INCREMENT",
			warning: "no table is sharded", in: `
			100 account (id bigint primary key)
			900 log (id bigint primary key auto_increment, account_id bigint not null)
			trigger account INSERT INTO log (account_id) VALUES (NEW.id)`},
		{name: "a procedure decides", want: "t=owner", in: `
			100 t (id bigint primary key, owner bigint not null)
			procedure p SELECT * FROM t WHERE owner = k`},
		{name: "dynamic SQL", want: "t=id", warning: "opts out", in: `
			100 t (id bigint primary key)
			procedure p PREPARE s FROM @text`},
		{name: "a foreign key outweighs a procedure", want: "c=pinned g=pinned p=pinned",
			warning: "no table is sharded", obstacle: "foreign key", in: `
			900 p (id bigint primary key)
			900 c (id bigint primary key, p bigint not null)
			900 g (id bigint primary key, c bigint not null)
			fk c.p p.id
			fk g.c c.id
			trigger p DELETE FROM c WHERE p = NEW.id
			trigger c UPDATE p SET v = 1 WHERE id = NEW.p
			trigger g UPDATE c SET v = 1 WHERE id = NEW.c
			procedure x PREPARE s FROM @text`},
		{name: "no key", want: "t=pinned", in: "100 t (at datetime, v double)", warning: "no table is sharded"},
	} {
		t.Run(c.name, func(t *testing.T) {
			in := input(c.in)
			r, got := suggest(t, in)
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
			for want, list := range map[*string][]string{&c.obstacle: r.Obstacles, &c.warning: r.Warnings} {
				if text := strings.Join(list, "\n"); !strings.Contains(text, *want) || *want == "" && text != "" {
					t.Errorf("got %q, want %q", text, *want)
				}
			}
			checkAccepted(t, in, r)
		})
	}
}

func checkAccepted(t *testing.T, in Input, r *Result) {
	t.Helper()
	d := design{doc: r.VSchema, source: in.Catalog, tables: map[string]*catalog.Table{}}
	for _, def := range in.Catalog.Tables() {
		d.tables[def.Name] = def
	}
	for _, table := range d.schema().VSchema.Database("shop").Tables() {
		if table.Err() != nil {
			t.Error(table.Err())
		}
	}
	for _, f := range d.faults() {
		t.Error(f.Err())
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
		in.Fixed = map[string]string{"orders": "customer_id", "customer": "id", "product": Reference, "country": Pinned}
		if r, _ := suggest(t, in); len(r.Queries) != 1 || r.Queries[0].Reach != want {
			t.Errorf("%s: got %v, want %v", query, r.Queries, want)
		}
	}
}

func TestIndexProposal(t *testing.T) {
	in := input(`9000 t (id bigint primary key, code int not null)
		50: SELECT * FROM t WHERE id = 1
		9: SELECT * FROM t WHERE code = 1`)
	for distinct, want := range map[int64]string{
		3000: "+CREATE GLOBAL INDEX `by_code` ON `t` (`code`) t=id",
		100:  "t=id", // each value is on most shards
	} {
		in.Sizes["t"].Distinct["code"] = distinct
		r, got := suggest(t, in)
		if got != want || (r.Queries[1].Reach == SomeShards) != (len(r.Indexes) == 1) {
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

func TestNoOptOutOfForeignKeys(t *testing.T) {
	in := input(shopKeys)
	in.Fixed = map[string]string{"orders": "id", "customer": "id"}
	if r, _ := suggest(t, in); strings.Contains(r.VSchema.Encode(), "shard_local") ||
		!strings.Contains(strings.Join(r.Warnings, ""), "is refused until") {
		t.Errorf("got %s with the warnings %q", r.VSchema.Encode(), r.Warnings)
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
	if want := []Outcome{{Query{"SELECT * FROM orders WHERE id = ?", 8}, OneShard}}; !slices.Equal(r.Queries, want) ||
		r.Skipped != 2 {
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
		found := p.total(p.solve(faultCost), faultCost)
		least, a := found, make(assignment, len(p.tables))
		for i := 0; i < len(a); {
			least = min(least, p.total(a, faultCost))
			for i = 0; i < len(a); i++ {
				if a[i] = (a[i] + 1) % byte(len(p.tables[i].options)); a[i] > 0 {
					break
				}
			}
		}
		if found > least+worthReporting {
			missed++
		}
		r, _ := suggest(t, in)
		checkAccepted(t, in, r)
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
	checkAccepted(t, in, r)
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
