package planner_test

import (
	"regexp"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// indexedEnv returns some tables of ruleCluster, with global indexes in the given state.
func indexedEnv(t *testing.T, state catalog.IndexState) plan.Env {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop",
		`orders (customer_id bigint, id bigint primary key, tag int, a int, b int, qty int, note text, weight float,
			key by_tag (tag), unique pair (a, b))`,
		"item (customer_id bigint, id bigint, order_id bigint, primary key (customer_id, id))",
		"account (id bigint primary key, login varchar(20) unique, balance int)",
		"logins (id, login) as select id, login from account")
	for i := range shard.Tables["orders"].Indexes {
		index := &shard.Tables["orders"].Indexes[i]
		index.Global = index.Name == "by_tag"
	}
	env := plan.Env{
		VSchema: ruleCluster(t), Catalog: catalog.New(1, catalog.Merge("shop", shard)), Database: "shop",
		Mode: parse.Mode{Version: 90700},
	}
	for i, x := range globalindex.Compare(env.Schema(), "shop").Wanted {
		name := globalindex.TableName(uint64(i))
		shard.Tables[name] = catalogtest.IndexTable(name, state, x.Identity)
	}
	env.Catalog = catalog.New(2, catalog.Merge("shop", shard))
	return env
}

func TestRoutingByGlobalIndex(t *testing.T) {
	const byID = `by global index orders\.PRIMARY\(1st value\)`
	env := indexedEnv(t, catalog.Readable)
	for _, test := range []struct {
		sql, plan         string
		shortcut, counted bool
	}{
		{"select * from orders where id = 1", byID, true, true},
		{"select * from shop.orders where orders.id = 1 order by weight limit 1", byID, true, true},
		{"select * from orders where id = 1 for update", byID, true, true},
		{"update orders set qty = 2 where id = 1", `write shop by global index orders\.PRIMARY\(2nd`, true, true},
		{"delete from orders where id = 1 limit 1", `(?s)Lock rows.*` + byID, true, true},
		{"select * from logins where login = 'a'", `global index account\.login`, true, true},
		{"select 1 from orders o join item i using (customer_id) where o.id = ?", `PRIMARY\(1st parameter`, true, true},
		{"select * from orders where (a, b) in ((1, 2), (3, 4))",
			`pair\(1st value, 2nd value\), \(3rd value, 4th value\):`, true, true},
		{"select * from orders where a in (1, 2) and b = 3",
			`pair\(1st value, 3rd value\), \(2nd value, 3rd value\):`, true, true},
		{"select * from orders where id = 1 and tag = 2", byID, true, true},

		// The result does not show whether the row was found.
		{"select count(*) from orders where id = 1", byID, true, false},
		{"select exists (select * from orders where id = 1)", byID, true, false},
		{"select * from orders where tag = 1", `global index orders\.by_tag`, true, false},
		{"select * from orders o join item i using (customer_id) where o.id in (1, 2)", `PRIMARY`, true, false},

		// These need a transaction, or the gateway's work on each row.
		{"select count(*) from orders where id = 1 for update", byID, false, false},
		{"delete from orders where id in (1, 2)", byID, false, false},
		{"delete from orders where tag = 1", `by_tag`, false, false},
		{"delete ignore from orders where id = 1", byID, false, false},
		{"update orders set customer_id = 2 where id = 1", `(?s)Lock rows.*global index`, false, false},

		{"select * from orders where id = 1 or a = 2 and b = 3",
			`PRIMARY\(1st value\) or global index orders\.pair\(2nd value, 3rd value\)`, false, false},
		{"delete from orders where b = 3 and (tag = 1 or a = 2)", `by_tag\(2nd value\) or .*pair\(3rd value, 1st`,
			false, false},
		{"select * from account where login = binary ?", `login\(BINARY of 1st parameter`, true, true},
		{"select * from account where login = unhex('41')", `login\(UNHEX of 1st value`, true, true},
		{"select * from account where login = uuid_to_bin(?, 1)",
			`(?s)swapped UUID_TO_BIN of 1st parameter.*while the 2nd value is 1`, true, true},

		// The other table has rows on every shard.
		{"select * from item i left join orders o on o.customer_id = i.customer_id and o.id = 1",
			`all shards`, false, false},
		{"select o.qty from item i join orders o on o.id = i.order_id where i.customer_id = 1",
			`routed by global index orders\.PRIMARY`, false, false},

		{"select * from orders where id = 1 and customer_id in (2, 3)", `by each of`, false, false},
		{"select * from orders where a = 1", `all shards`, false, false},
		{"select * from orders where id = 1 or qty = 2", `all shards`, false, false},
		{"select * from orders where id = 1 or tag = 2 or a = 3", `all shards`, false, false},
		{"select * from account where login = uuid_to_bin(?, ?)", `all shards`, false, false},
		{"select * from account where login = 'a' collate utf8mb4_bin", `all shards`, false, false},
	} {
		src := []byte(test.sql)
		stmt, err := parse.Parse(src, env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
		p, err := planner.Build(src, slots, stmt, env)
		if err != nil {
			t.Errorf("%s: %v", test.sql, err)
			continue
		}
		hasShortcut := p.Shortcut != nil
		counted := hasShortcut && p.Shortcut.Search.Counted
		matches := regexp.MustCompile(test.plan).MatchString(p.Explain())
		if !matches || hasShortcut != test.shortcut || counted != test.counted {
			t.Errorf("%s: counted is %t; want %+v\n%s", test.sql, counted, test, p.Explain())
		}
	}
}

func TestAdviceOnGlobalIndexes(t *testing.T) {
	for _, test := range []struct {
		state     catalog.IndexState
		sql, want string
	}{
		{catalog.Readable, "select * from orders where id = 1", `^none`},
		{catalog.Building, "select * from orders where id = 1", `orders \(id\) .* still being built`},
		{catalog.Building, "select * from orders where qty = 1 and tag = 1", `orders \(tag\) .* still being built`},
		{catalog.Readable, "select * from orders where note = 'a'", "ON `shop`.`orders` \\(`note`\\(191\\)\\)\n"},
		{catalog.Readable, "select * from orders where weight = 1", `No global index on orders \(weight\)`},
		{catalog.Readable, "select i.id from orders o join item i on i.order_id = o.id where o.customer_id = 1",
			"^shop.item: .*CREATE GLOBAL INDEX `by_order_id` ON `shop`.`item` \\(`order_id`\\)\n$"},
	} {
		got := report(t, "advice", []byte(test.sql), indexedEnv(t, test.state))
		if !regexp.MustCompile(test.want).MatchString(got) {
			t.Errorf("%s with %s indexes: got %q, want %s", test.sql, test.state, got, test.want)
		}
	}
}
