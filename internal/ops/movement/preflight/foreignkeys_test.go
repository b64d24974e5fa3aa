package preflight_test

import (
	"strings"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCheckForeignKeys checks that parent and child rows must move to the same shard.
func TestCheckForeignKeys(t *testing.T) {
	by := func(table, column string) *reshardv1.MovedTable {
		p := &reshardv1.Placement{Vindex: new("xxhash"), Columns: []string{column}}
		if column == "" {
			p = nil
		}
		return &reshardv1.MovedTable{Name: &table, OnTargets: p}
	}
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		run := func(sql string) {
			t.Helper()
			if _, err := c.Exec(t.Context(), sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		schema := tabledef.Reader(t.Context(), c, "shop")
		strict := &vschema.Document{}
		try := func(want string, target *vschema.Document, list ...*reshardv1.MovedTable) {
			t.Helper()
			if err := preflight.CheckForeignKeys(schema, list, target); want == "" && err != nil ||
				want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
				t.Errorf("%v: %v, want %q", list, err, want)
			}
		}
		run("CREATE DATABASE shop")
		run("CREATE DATABASE other")
		run("CREATE TABLE shop.customer (id INT PRIMARY KEY)")
		run("CREATE TABLE shop.orders (id INT PRIMARY KEY, customer INT, CONSTRAINT buys FOREIGN KEY (customer) " +
			"REFERENCES customer (id))")
		try("buys: it links table orders to customer, and the vschema places their rows on different shards", strict,
			by("customer", "id"), by("orders", "id"))
		try("", nil, by("customer", "id"), by("orders", "id"))
		try("", strict, by("customer", "id"), by("orders", "customer"))
		try("", strict, by("customer", ""), by("orders", "id"))
		try("links table shop.orders to shop.customer; move both", strict, by("orders", "id"))
		run("CREATE TABLE shop.item (id INT PRIMARY KEY, tenant INT, orders INT, CONSTRAINT part FOREIGN KEY " +
			"(orders) REFERENCES orders (id))")
		try("part: it links", strict, by("customer", ""), by("orders", "tenant"), by("item", "tenant"))
		try("", &vschema.Document{ForeignKeyMode: "unmanaged"}, by("customer", ""), by("orders", "tenant"),
			by("item", "tenant"))
		try("part: it links table item to orders", strict, by("customer", ""), by("orders", "tenant"), by("item", "id"))
		run("DROP TABLE shop.item")
		run("CREATE TABLE other.customer (id INT PRIMARY KEY, CONSTRAINT same FOREIGN KEY (id) REFERENCES " +
			"shop.customer (id))")
		try("same: it links table other.customer to shop.customer", strict, by("customer", "id"),
			by("orders", "customer"))
	})
}
