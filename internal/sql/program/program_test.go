package program

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
)

func testDatabase() *catalog.Database {
	shard := catalogtest.Shard(catalogtest.MariaDB, "d", "t (id int primary key, v int)", "heap (v int)")
	return catalog.Merge("d", shard)
}

func parseProcedure(body string) (*Program, error) {
	return OfRoutine(testDatabase(), &catalog.Routine{
		Kind: catalog.Procedure, Body: body, Params: []catalog.Param{{Name: "v", Type: catalog.ParseType("int", "")}},
	})
}

// TestVariablesHideColumns checks which names are variables, and the context of each.
func TestVariablesHideColumns(t *testing.T) {
	for statement, want := range map[string][]Use{
		"UPDATE t SET v = v WHERE id = (V) LIMIT v":                          {Stored, Compared, Count},
		"SELECT t.v, v + 1, CONCAT(v) FROM t":                                {Operand, General},
		"INSERT INTO t (v) VALUES (v) ON DUPLICATE KEY UPDATE v = VALUES(v)": {Stored},
		"CALL p(v)":                                 {Argument},
		"CREATE TABLE u (v INT CHECK (v > 0))":      nil,
		"CREATE TEMPORARY TABLE u SELECT v AS kept": {General},
	} {
		p, err := parseProcedure(statement)
		if err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
		var got []Use
		for _, ref := range p.Body.(*Plain).Refs {
			got = append(got, ref.Use)
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got the uses %v, want %v", statement, got, want)
		}
	}
}

func TestInnerDeclarationHidesOuter(t *testing.T) {
	p, err := parseProcedure("BEGIN BEGIN DECLARE v CHAR DEFAULT v; SET v = 1; END; SET v = 2; END")
	if err != nil {
		t.Fatal(err)
	}
	outer := p.Body.(*Block)
	inner := outer.Body[0].(*Block)
	assigned := func(s Stmt) int { return s.(List)[0].(*Assign).Variable.Index }
	inDefault := inner.Declarations[0].Default.Refs[0].Variable.Index
	if inDefault != 0 || assigned(inner.Body[0]) != 1 || assigned(outer.Body[1]) != 0 {
		t.Errorf("got the variables %d, %d and %d", inDefault, assigned(inner.Body[0]), assigned(outer.Body[1]))
	}
}

func TestMostSpecificHandler(t *testing.T) {
	p, err := parseProcedure("BEGIN DECLARE c CONDITION FOR 1062; " +
		"DECLARE EXIT HANDLER FOR SQLEXCEPTION, SQLWARNING DO 0; DECLARE EXIT HANDLER FOR SQLSTATE '23000' DO 1; " +
		"DECLARE EXIT HANDLER FOR c DO 2; END")
	if err != nil {
		t.Fatal(err)
	}
	b := p.Body.(*Block)
	for raised, want := range map[Raised]*Handler{
		{1062, "23000", "Error"}: b.Handlers[2], {1452, "23000", "Error"}: b.Handlers[1],
		{1146, "42S02", "Error"}: b.Handlers[0], {1329, "02000", "Warning"}: b.Handlers[0],
		{1329, "02000", "Error"}: nil, {1051, "42S02", "Note"}: nil,
	} {
		if b.HandlerFor(raised) != want {
			t.Errorf("%v has the wrong handler", raised)
		}
	}
}

func TestRefusalsNameTheConstruct(t *testing.T) {
	for body, want := range map[string]string{
		"FOR r IN (SELECT id + 1 AS n FROM t) DO DO r.n; END FOR":      "id + 1",
		"BEGIN DECLARE r, s ROW TYPE OF t; SET r = s; END":             "as a whole",
		"BEGIN DECLARE x TYPE OF gone.c; END":                          "gone",
		"GET DIAGNOSTICS CONDITION 1 v = ROW_NUMBER":                   "ROW_NUMBER",
		"HANDLER t READ `PRIMARY` = (v)":                               "HANDLER",
		strings.Repeat("BEGIN ", 1000) + strings.Repeat("END; ", 1000): "nested",
	} {
		if _, err := parseProcedure(body); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.60s: got %v, want a refusal with %q", body, err, want)
		}
	}
	db := testDatabase()
	db.Table("heap").Columns[0].OnUpdate = "CURRENT_TIMESTAMP"
	_, err := OfTrigger(db, db.Table("heap"), &catalog.Trigger{Timing: "AFTER", Event: "UPDATE", Body: "DO NEW.v"})
	if !strings.Contains(fmt.Sprint(err), "primary key") {
		t.Errorf("a trigger of a table without a key: got %v", err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add("a: BEGIN DECLARE x, y DECIMAL(5,2) DEFAULT NEW.v; DECLARE c CURSOR FOR SELECT id FROM t; " +
		"DECLARE CONTINUE HANDLER FOR NOT FOUND, 1062 RESIGNAL SET MESSAGE_TEXT = x; OPEN c; FETCH c INTO x; " +
		"b: REPEAT CASE x WHEN 1 THEN ITERATE b; ELSE LEAVE a; END CASE; UNTIL y END REPEAT b; " +
		"SELECT 1, 2 INTO x, @y; GET STACKED DIAGNOSTICS CONDITION 1 @z = MYSQL_ERRNO; SET NEW.v = 1, @a = OLD.v; END")
	f.Add("BEGIN DECLARE r ROW (a TYPE OF t.v); DECLARE c CURSOR (k INT) FOR SELECT *, k FROM t; " +
		"FOR i IN REVERSE 1..r.a DO FOR s IN c(i) DO SELECT s.v INTO r; END FOR; END FOR; END")
	db := testDatabase()
	f.Fuzz(func(t *testing.T, body string) {
		p, err := OfTrigger(db, db.Table("t"), &catalog.Trigger{Timing: "BEFORE", Event: "UPDATE", Body: body})
		if (p == nil) == (err == nil) {
			t.Errorf("got %v and the error %v", p, err)
		}
	})
}
