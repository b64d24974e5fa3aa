package preflight_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestTypedJSONOnOlderMySQL checks that a value which a copy from MySQL 5.7 would turn into a
// string is an obstacle, and that verification tells it from that string.
func TestTypedJSONOnOlderMySQL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	var older string
	for _, binary := range servers.OlderBinaries() {
		if servers.FlavorOf(binary) == servers.MySQL {
			older = binary
		}
	}
	if older == "" {
		t.Skip("PELORUS_OLDER_MYSQLD does not list MySQL 5.7 (see CONTRIBUTING.md)")
	}
	ask := func(c *client.Conn, sql string) [][]client.Value {
		t.Helper()
		_, rows, err := c.QueryAll(t.Context(), sql)
		if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		return rows
	}
	dial := func(addr string) *client.Conn {
		c, err := client.Dial(t.Context(), client.Config{Addr: addr, User: "root", InitSQL: move.SessionSQL()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		ask(c, "CREATE DATABASE shop")
		ask(c, "CREATE TABLE shop.paper (id INT PRIMARY KEY, j JSON)")
		// The releases give a binary literal different type codes, but not a column.
		ask(c, "CREATE TABLE shop.raw (id INT PRIMARY KEY, b BLOB)")
		ask(c, "INSERT INTO shop.raw VALUES (1, x'ff')")
		return c
	}
	source, target := dial(servers.StartExternal(t, older).Addr), dial(servers.Start(t, servers.MySQL).Addr)
	tables, err := tabledef.Load(t.Context(), source, "shop", []string{"paper"})
	if err != nil {
		t.Fatal(err)
	}
	sessions := movement.Sessions{Sources: []*client.Conn{source}, Targets: []*client.Conn{target}}
	paper, err := sessions.Comparable(tables[0])
	if err != nil {
		t.Fatal(err)
	}
	digestsAreEqual := func() bool {
		query := paper.RowDigestsSQL(move.Range{})
		return fmt.Sprint(ask(source, query)) == fmt.Sprint(ask(target, query))
	}
	for document, isTyped := range map[string]bool{
		"NULL": false, "JSON_ARRAY()": false, "JSON_QUOTE('a')": false,
		`JSON_OBJECT('a"b', '2031-05-06', '', JSON_ARRAY('', '%', 'é', 0.1e0, 7, NULL))`: false,
		"CAST(DATE'2031-05-06' AS JSON)": true, "JSON_ARRAY('a', TIME'01:02:03')": true,
		"JSON_OBJECT('a', JSON_ARRAY('b', 'c', TIMESTAMP'2031-05-06 01:02:03'))": true,
		"JSON_ARRAY(b)": true,
	} {
		for _, c := range []*client.Conn{source, target} {
			ask(c, "REPLACE INTO shop.paper SELECT id, "+document+" FROM shop.raw")
		}
		err := preflight.CheckTables(t.Context(), source, "shop", nil)
		if isObstacle := strings.Contains(fmt.Sprint(err), "column j of table paper"); isObstacle != isTyped {
			t.Errorf("%s: the check returned %v", document, err)
		}
		if !digestsAreEqual() {
			t.Errorf("%s: an exact copy has another digest", document)
		}
		ask(target, "UPDATE shop.paper SET j = CAST(CONCAT(j) AS JSON)")
		if digestsAreEqual() == isTyped {
			t.Errorf("%s: a copy of its text has the same digest: %t", document, isTyped)
		}
	}
}
