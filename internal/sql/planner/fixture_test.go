package planner_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// ruleCluster returns the vschema of the rule tests: the sharded database shop, and the unsharded
// databases main and archive.
func ruleCluster(t testing.TB) *vschema.Cluster {
	t.Helper()
	read := func(name string) string {
		text, err := os.ReadFile("testdata/rules/" + name + ".json")
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	c, errs := vschema.NewCluster(map[string]vschema.Input{
		"shop":    {Shards: []string{"-80", "80-"}, JSON: read("shop")},
		"main":    {Shards: []string{"0"}, JSON: read("main")},
		"archive": {Shards: []string{"0"}, JSON: "{}"},
	}, read("routing"), 1)
	for _, err := range errs {
		t.Fatalf("vschema: %v", err)
	}
	return c
}

// ruleCatalog returns the schemas of ruleCluster on servers of the given version.
func ruleCatalog(version string) *catalog.Catalog {
	// The shards of shop disagree about the type of drifted.b.
	left, right := shopShard(version, "int"), shopShard(version, "varchar(9)")
	left.Name, right.Name = "-80", "80-"
	archive := catalogtest.Shard(version, "archive", "history (id bigint primary key, a int)")
	archive.Routines = []*catalog.Routine{function("moved_fn", "RETURN p")}
	return catalog.New(1, catalog.Merge("shop", left, right), catalog.Merge("main", mainShard(version)),
		catalog.Merge("archive", archive))
}

func shopShard(version, driftedType string) *catalog.Shard {
	s := catalogtest.Shard(version, "shop",
		`orders (customer_id bigint, id bigint, amount decimal(9,2), qty int, note varchar(20), weight float,
			country int, referrer bigint, created datetime, stamp timestamp, state enum('new','paid'),
			primary key (customer_id, id), key (created))`,
		"item (customer_id bigint, id bigint, order_id bigint, price decimal(9,2), primary key (customer_id, id))",
		"customer (id bigint primary key, email varchar(20) unique, name varchar(20), age int)",
		"account (id bigint primary key, login varchar(20) unique, balance int)",
		"ticket (id bigint primary key auto_increment, seat int)",
		"event (id bigint primary key, kind int, label varchar(20), hidden int invisible default 7)",
		"reading (id bigint primary key, sensor int, level double, key (sensor))",
		"meter (id bigint primary key, event_id bigint)",
		"visit (customer_id bigint, url varchar(99))",
		"page (path varbinary(99) primary key, hits int)",
		"tag (name varchar(20) primary key, uses int)",
		"word (name varchar(20) primary key, uses int)",
		"region_row (region int, id int, a int, primary key (region, id))",
		"slot (id bigint primary key, a int, twice int as (`a`*2) stored, unique (twice))",
		"country (id int primary key, name varchar(20))",
		"currency (code varchar(3) primary key, rate decimal(9,4))",
		"coupon (id int primary key, code varchar(36) default uuid())",
		"lottery (id int primary key, n int)",
		"settings (name varchar(20) primary key, a int)",
		"flags (name varchar(20) primary key, a int)",
		"article (id bigint primary key, body text, fulltext (body))",
		"memo (id bigint primary key, body text, code int unique, fulltext (body))",
		fmt.Sprintf("drifted (id bigint primary key, a int, b %s)", driftedType),
		"totals (id, n) as select customer_id as id, count(0) as n from orders group by customer_id",
		"big_events (id, kind) as select id, kind from event where kind > 5",
		"checked_events (id, kind) as select id, kind from event where kind > 5",
		"event_kinds (sort, next) as select kind as sort, kind + 1 as next from event",
		"event_names (number, name) as select id as number, label as name from event",
		"drifted_view (id, b) as select id, b from drifted")
	s.Tables["reading"].Rows = 1_000_000
	s.Tables["meter"].Rows = 1_000_000
	s.Tables["memo"].Engine = "MyISAM"
	s.Tables["lottery"].Triggers = []catalog.Trigger{
		{Name: "draw", Timing: "BEFORE", Event: "INSERT", Body: "SET NEW.n = RAND()"},
	}
	for _, name := range []string{"big_events", "checked_events", "event_kinds", "event_names"} {
		s.Tables[name].View.Updatable = true
	}
	s.Tables["checked_events"].View.CheckOption = "CASCADED"
	s.Routines = []*catalog.Routine{
		function("twice", "RETURN p * 2"),
		function("bump", "BEGIN SET @n = @n + 1; RETURN @n; END"),
		function("order_count", "RETURN (SELECT COUNT(*) FROM orders WHERE customer_id = p)"),
		function("all_orders", "RETURN (SELECT COUNT(*) FROM orders)"),
		procedure("clear_orders", "DELETE FROM orders WHERE customer_id = p"),
		procedure("show_settings", "SELECT * FROM settings"),
		procedure("show_countries", "SELECT * FROM country"),
	}
	return s
}

func mainShard(version string) *catalog.Shard {
	s := catalogtest.Shard(version, "main",
		"log (id bigint primary key auto_increment, a int)",
		"email_idx (email varchar(20) primary key, keyspace_id varbinary(8))",
		"name_idx (name varchar(20), id bigint, keyspace_id varbinary(8), primary key (name, id))",
		"currency (code varchar(3) primary key, rate decimal(9,4))",
		"token (id int primary key, a int, secret varchar(36) default uuid())",
		"stamped (id int primary key, a int, changed datetime on update current_timestamp)",
		"audited (id int primary key, a int)",
		"manual (id bigint primary key, body text, fulltext (body))",
		"recent (id) as select id from log where a > unix_timestamp()",
		"ids (id) as select id from log",
		"rates (code) as select code from currency")
	s.Tables["audited"].Triggers = []catalog.Trigger{
		{Name: "audit", Timing: "AFTER", Event: "UPDATE", Body: "INSERT INTO log (a) VALUES (@actor)"},
	}
	s.Routines = []*catalog.Routine{
		function("half", "RETURN p / 2"),
		function("last_log", "RETURN (SELECT MAX(id) FROM log)"),
		function("last_locked", "RETURN (SELECT MAX(id) FROM log LOCK IN SHARE MODE)"),
		function("write_log", "BEGIN INSERT INTO log (a) VALUES (p); RETURN 1; END"),
		procedure("set_actor", "SET @actor = p"),
	}
	return s
}

// function returns a stored function with the parameter p.
func function(name, body string) *catalog.Routine {
	bigint := catalog.ParseType("bigint", "")
	return &catalog.Routine{
		Name: name, Kind: catalog.Function, Body: body, Returns: bigint,
		Params: []catalog.Param{{Name: "p", Mode: "IN", Type: bigint}},
	}
}

func procedure(name, body string) *catalog.Routine {
	r := function(name, body)
	r.Kind = catalog.Procedure
	return r
}
