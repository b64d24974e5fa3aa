package gateway

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// inertTriggers checks which triggers the servers get in their inert form, and what clients see.
func (b *fixture) inertTriggers(t *testing.T) {
	const (
		on     = " ON noted FOR EACH ROW "
		insert = "INSERT INTO trail (owner) VALUES (NEW.id + LENGTH('a''b'))"
	)
	c := b.dial(t, "shop")
	runOrRefuse(t, c, `CREATE TABLE noted (id BIGINT PRIMARY KEY, n INT)
		CREATE TRIGGER n0 AFTER INSERT`+on+catalog.InertPrefix+insert+catalog.InertSuffix+` => is reserved
		/*!50003 CREATE*/ /*!50017 DEFINER=CURRENT_USER*/ /*!50003 TRIGGER n1 AFTER INSERT`+on+insert+` */
		CREATE TRIGGER n2 AFTER INSERT`+on+`PRECEDES n1 /* before */ SET @n = 1 /* ; END WHILE */
		CREATE TRIGGER n3 BEFORE UPDATE`+on+`l: BEGIN SET NEW.n = 1; END l; -- after
		CREATE TRIGGER IF NOT EXISTS n3 BEFORE UPDATE`+on+`SET NEW.n = 2
		CREATE TABLE plain (id BIGINT PRIMARY KEY, n INT)
		CREATE TRIGGER p1 BEFORE INSERT ON plain FOR EACH ROW SET NEW.n = 1
		CREATE TRIGGER p2 AFTER INSERT ON plain FOR EACH ROW INSERT INTO noted VALUES (NEW.id, 0) => table plain without a control node`)

	def := b.schemaOf("shop").Table("noted")
	var names []string
	for _, trigger := range def.GatewayTriggers {
		names = append(names, trigger.Name)
		if strings.Contains(trigger.Body, catalog.InertPrefix) {
			t.Errorf("the catalog has the body %s", trigger.Body)
		}
	}
	if got := strings.Join(names, " "); got != "n3 n2 n1" || len(def.Triggers) > 0 || def.Drift != nil {
		t.Fatalf("gateways fire %q, servers fire %v, and the drift is %v", got, def.Triggers, def.Drift)
	}
	if got := def.GatewayTriggers[2].Body; got != insert {
		t.Errorf("trigger n1 has the body %s", got)
	}

	const listing = " FROM information_schema.TRIGGERS g WHERE TRIGGER_SCHEMA = 'shop' AND TRIGGER_NAME = "
	const labeled = "l: BEGIN SET NEW.n = 1; END l"
	cases := map[string]string{
		"SELECT *" + listing + "'n3'":                     labeled,
		"SELECT * FROM (SELECT g.*" + listing + "'n3') d": labeled,
		"SELECT * FROM information_schema.triggers WHERE action_statement LIKE 'l:%' ORDER BY created": labeled,
		"SELECT * FROM information_schema.triggers JOIN information_schema.schemata ON " +
			"schema_name = trigger_schema WHERE trigger_name = 'n3'": labeled,

		"SHOW CREATE TRIGGER n1":                                insert,
		"SHOW CREATE TRIGGER n2":                                "SET @n = 1 /* ; END WHILE */",
		"SHOW TRIGGERS WHERE `Trigger` = 'n3'":                  labeled,
		"SELECT ACTION_STATEMENT" + listing + "'n3'":            labeled,
		"SELECT UPPER(g.action_statement) x" + listing + "'n1'": "VALUES (NEW.ID + LENGTH(",
		"SELECT ACTION_STATEMENT" + listing + "'p1'":            "SET NEW.n = 1",
	}
	if !c.IsMariaDB() {
		cases["TABLE information_schema.TRIGGERS ORDER BY TRIGGER_NAME <> 'n3' LIMIT 1"] = labeled
	}
	for sql, want := range cases {
		_, rows, err := c.QueryAll(t.Context(), sql)
		var got string
		for _, v := range slices.Concat(rows...) {
			got += v.String() + " "
		}
		hasWrapper := strings.Count(got, "WHILE") > strings.Count(want, "WHILE")
		if err != nil || hasWrapper || !strings.Contains(got, want) {
			t.Errorf("%s: got %s, %v, want %s", sql, got, err, want)
		}
	}
	// A session that has selected a shard sees its server as it is.
	describe := func(database string) (names []string, body string) {
		columns, rows, err := b.dial(t, database).QueryAll(t.Context(), "SELECT action_statement, g.*"+listing+"'n3'")
		if err != nil || len(rows) != 1 {
			t.Fatalf("%s has the triggers %v, %v", database, rows, err)
		}
		for _, column := range columns {
			names = append(names, column.Name)
		}
		return names, rows[0][0].String()
	}
	got, _ := describe("shop")
	if want, body := describe("shop:-80"); !slices.Equal(got, want) || !strings.Contains(body, catalog.InertPrefix) {
		t.Errorf("the columns are %v; a server has %v, and the body %s", got, want, body)
	}
	runOrRefuse(t, c, "DROP TABLE noted, plain")
}
