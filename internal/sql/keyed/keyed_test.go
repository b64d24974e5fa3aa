package keyed

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// envWith returns a database whose table item has an AFTER UPDATE trigger, unless its body is "".
func envWith(trigger string) Env {
	shard := catalogtest.Shard(catalogtest.MySQL, "shop",
		"stock (id int AUTO_INCREMENT PRIMARY KEY, sku varchar(9) UNIQUE, n int)",
		"cart (u int, k int, n int, PRIMARY KEY (u, k))",
		"item (id int PRIMARY KEY, stock int, n int)", "bag (n int)")
	item := shard.Tables["item"]
	item.ForeignKeys = []catalog.ForeignKey{
		{Columns: []string{"stock"}, ParentTable: "stock", ParentColumns: []string{"id"}, OnDelete: "CASCADE"},
	}
	if trigger != "" {
		item.Triggers = []catalog.Trigger{{Name: "tr", Timing: "AFTER", Event: "UPDATE", Body: trigger}}
	}
	db := catalog.Merge("shop", shard)
	database := func(string) *catalog.Database { return db }
	return Env{Database: database, Mode: parse.Mode{Version: 80400}, Charset: "latin1"}
}

func analyze(t *testing.T, env Env, sql string, response *Response) Write {
	tree, err := parse.Parse([]byte(sql), env.Mode)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return env.Analyze(Statement{Src: []byte(sql), Tree: tree, Response: response})
}

// The isolation levels at which a write is on the list.
const always, withGaps, never = "always", "with gap locks", "never"

func levelsOf(v Verdict) string {
	switch {
	case v.Unsafe(true) != "":
		return never
	case v.Unsafe(false) != "":
		return withGaps
	}
	return always
}

func TestList(t *testing.T) {
	const upsert = " ON DUPLICATE KEY UPDATE n = n + VALUES(n)"
	for want, statements := range map[string][]string{
		always: {
			"INSERT INTO bag VALUES (1), (YEAR(NOW()) + @v)", "REPLACE INTO stock (sku) VALUES ('a'), ('b')",
			"INSERT INTO cart VALUES (1, 1, 1), (1, 2, 1)" + upsert, "INSERT INTO stock (sku) VALUES (?)" + upsert,
			"UPDATE cart c SET n = n + 1 WHERE (c.u = ? AND n > 0) AND '2' = k LIMIT 1",
			"DELETE FROM stock WHERE sku = LOWER('A')",
		},
		withGaps: {
			"DELETE FROM stock WHERE id IN (1, 2)", "DELETE FROM stock WHERE id = 1 OR sku = 'a'",
			"INSERT IGNORE INTO item VALUES (1, 1, 1)",
		},
		never: {
			"DELETE FROM cart WHERE u = 1", "DELETE FROM stock WHERE sku = 0", "DELETE FROM stock WHERE id = n",
			"DELETE FROM stock WHERE sku = 'a' COLLATE latin1_german1_ci", "DELETE FROM stock WHERE id = 1 OR n = 1",
			"DELETE FROM stock WHERE id IN (1, 2) LIMIT 1", "DELETE FROM missing WHERE id = 1",
			"UPDATE stock SET n = (SELECT MAX(n) FROM bag) WHERE id = 1", "UPDATE stock SET n = RAND() WHERE id = 1",
			"UPDATE stock SET n = @@server_id WHERE id = 1", "UPDATE stock SET n = f() WHERE id = 1",
			"UPDATE stock, bag SET sku = 'a' WHERE id = 1", "INSERT INTO bag SELECT n FROM stock",
			"INSERT INTO stock (sku) VALUES ('a'), ('b')" + upsert, "INSERT INTO stock VALUES (1, 'a', 1)" + upsert,
			"INSERT INTO stock (sku) VALUES ('a') ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(n + 1)",
			"INSERT INTO stock (id) VALUES (NULL), (7)",
		},
	} {
		for _, sql := range statements {
			if got := analyze(t, envWith(""), sql, nil).Verdict; levelsOf(got) != want {
				t.Errorf("%s: %+v, want %s", sql, got, want)
			}
		}
	}
}

func TestStoredCode(t *testing.T) {
	for want, bodies := range map[string][]string{
		always: {
			"BEGIN DECLARE who char(9); SELECT USER() INTO who; INSERT INTO stock (sku) VALUES (who); END",
			"b: BEGIN IF CASE WHEN NEW.n THEN 1 END THEN SIGNAL SQLSTATE '45000'; ELSE LEAVE b; END IF; END b",
			"INSERT INTO shop.cart VALUES (NEW.id, 1, 1) ON DUPLICATE KEY UPDATE n = n + 1",
		},
		withGaps: {
			"DELETE FROM stock WHERE id = OLD.n", "SELECT n INTO @n FROM stock WHERE id = 1 FOR UPDATE",
			"UPDATE cart SET n = 0 WHERE u = NEW.id",
			"UPDATE stock SET n = n + NEW.n - OLD.n WHERE id = NEW.stock",
			"BEGIN DECLARE id int DEFAULT 1; DELETE FROM stock WHERE id = 1; END",
			"UPDATE stock SET n = (SELECT SUM(n) FROM cart WHERE u = NEW.id) WHERE id = NEW.stock",
		},
		never: {
			"DELETE FROM cart WHERE u = NEW.id LIMIT 1", "UPDATE cart SET n = (@n := @n + 1)",
			"UPDATE cart SET k = k + 1",
			"INSERT INTO bag VALUES ((SELECT GROUP_CONCAT(n) FROM cart))", "SELECT @n := n FROM stock WHERE id = 1",
			"INSERT INTO bag VALUES ((SELECT n + COUNT(*) FROM cart))", "SET @n = FOUND_ROWS()",
			"INSERT INTO bag VALUES ((SELECT SUM(SQRT(n)) FROM cart))", "SET @n = ROW_COUNT()",
			"INSERT INTO bag VALUES ((SELECT GROUP_CONCAT(n) FROM stock WHERE id IN (1, 2)))",
			"BEGIN INSERT INTO stock (n) VALUES (1); INSERT INTO bag VALUES ((SELECT MAX(id) FROM stock)); END",
			"SET @n = (SELECT n FROM stock WHERE id = 1)", "SELECT n FROM stock WHERE id = 1 INTO @n",
			"IF EXISTS (SELECT 1 FROM bag) THEN SET @n = 1; END IF", "INSERT INTO other.bag VALUES (1)",
			"BEGIN SET @r = RAND(); IF @r < 0.5 THEN INSERT INTO bag VALUES (1); END IF; END", "SET @n = @@hostname",
			"BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION DO 0; END", "CALL unknown()", "ROLLBACK TO s",
			"SET foreign_key_checks = 0",
		},
	} {
		for _, body := range bodies {
			got := analyze(t, envWith(body), "UPDATE item SET n = 1 WHERE id = 1", nil)
			if levelsOf(got.Verdict) != want {
				t.Errorf("%s: %+v, want %s", body, got.Verdict, want)
			}
		}
	}
}

func TestNewRowHasItsParent(t *testing.T) {
	for timing, want := range map[string]string{"AFTER": always, "BEFORE": withGaps} {
		env := envWith("UPDATE stock SET n = n + 1 WHERE id = NEW.stock")
		trigger := &env.Database("").Table("item").Triggers[0]
		trigger.Timing = timing
		trigger.Event = "INSERT"
		if got := analyze(t, env, "INSERT INTO item VALUES (1, 1, 1)", nil); levelsOf(got.Verdict) != want {
			t.Errorf("%s INSERT: %+v, want %s", timing, got.Verdict, want)
		}
		const unchecked = "INSERT /*+ SET_VAR(foreign_key_checks = 0) */ INTO item VALUES (1, 1, 1)"
		if got := analyze(t, env, unchecked, nil); levelsOf(got.Verdict) != withGaps {
			t.Errorf("%s INSERT without key checks: %+v", timing, got.Verdict)
		}
	}
}

// fakeReader finds one row for each query of a Trace. Its values are all 7 before the transaction,
// and 8 after it.
type fakeReader struct {
	queries, changes []string
	// err is the result of the Trace.
	err error
}

func (r *fakeReader) Values(query string, version Use) ([][][]byte, error) {
	r.queries = append(r.queries, query)
	if strings.HasPrefix(query, "SELECT 1 ") { // Rows.CheckSize
		return nil, nil
	}
	v := map[Use]string{Before: "7", After: "8"}[version]
	return [][][]byte{slices.Repeat([][]byte{[]byte(v)}, 3)}, nil
}

func (r *fakeReader) Require(string) error { return nil }

func (r *fakeReader) Compare(rows Rows) error {
	r.queries = append(r.queries, rows.Query())
	if rows.Use == Changes {
		plain := strings.NewReplacer("`", "", "(", "", ")", "").Replace(strings.Join(rows.Conditions, " OR "))
		r.changes = append(r.changes, rows.Table.Name+": "+plain)
	}
	return nil
}

func trace(t *testing.T, env Env, statements ...string) (r fakeReader) {
	var tr Trace
	var all []Rows
	for _, sql := range statements {
		w := analyze(t, env, sql, &Response{InsertID: 1, Affected: 1, Matched: 1})
		if w.Reason != "" {
			return r
		}
		tr.Add(&w)
		all = append(all, w.Rows...)
	}
	var err error
	for _, rows := range all {
		err = cmp.Or(err, tr.Follow(rows, &r))
	}
	r.err = cmp.Or(err, tr.Finish(&r))
	return r
}

func TestTrace(t *testing.T) {
	const byRow = "IF NEW.n THEN DELETE FROM cart WHERE u = NEW.id AND k = NEW.stock; END IF"
	const update, addOne = "UPDATE item SET n = 1 WHERE id = 1", "UPDATE item SET stock = stock + 1 WHERE id = 1"
	for _, c := range []struct{ name, trigger, transaction, want string }{
		{"each version", byRow, update, "cart: u = 7 AND k = 7 OR u = 8 AND k = 8"},
		{"assigned column", byRow, addOne, "cart: u IN 7, 8 AND k IN 7, 8"},
		{"overwritten constant", byRow, "INSERT INTO item VALUES (1, 2, 0); UPDATE item SET stock = 3 WHERE id = 1",
			"cart: u IN 7, 8 AND k IN 2, 3, 7, 8"},
		{"overwritten expression", byRow, addOne + "; " + addOne, "cart: u IN 7, 8"},
		{"variable", "DELETE FROM cart WHERE u = NEW.id AND k = @k", update, "cart: u = 7 OR u = 8"},
		{"no index", "DELETE FROM cart WHERE u = @u AND k = NEW.id", update, "cart: TRUE"},
		{"cascade", "", "DELETE FROM stock WHERE id = 1", "item: stock = 7"},
	} {
		got := trace(t, envWith(c.trigger), strings.Split(c.transaction, "; ")...).changes
		if !slices.Equal(got, []string{c.want}) {
			t.Errorf("%s: got %q, want %s", c.name, got, c.want)
		}
	}
}

func TestConditionsAreBounded(t *testing.T) {
	long := "'" + strings.Repeat("0", 30_000) + "1'"
	repeated := "DELETE FROM cart WHERE u = " + long + " AND k IN (1" + strings.Repeat(", 1", 9999) + ")"
	if r := trace(t, envWith(""), repeated); !errors.Is(r.err, ErrTooMany) {
		t.Errorf("a long value in many keys: %v", r.err)
	}
	rows := make([]string, 2000)
	for i := range rows {
		rows[i] = fmt.Sprintf("(%d, 1, %[1]d)", i)
	}
	r := trace(t, envWith("UPDATE stock SET n = 0 WHERE sku = REPLACE(NEW.n, "+long+", '')"),
		"INSERT INTO item VALUES "+strings.Join(rows, ", "), "UPDATE item SET n = 1 WHERE id = 1")
	if !errors.Is(r.err, ErrTooMany) {
		t.Errorf("a long expression on many values: %v", r.err)
	}
}

// TestQueriesHaveNoStringsOfTheClient matters because they run with the gateway's privileges.
func TestQueriesHaveNoStringsOfTheClient(t *testing.T) {
	got := trace(t, envWith(""), `DELETE FROM stock WHERE sku = '\'' /* x */ AND n < 5`).queries
	const from = " FROM `shop`.`stock` FORCE INDEX (`PRIMARY`, `sku`) WHERE `sku` = _latin1 x'27'"
	if got[0] != "SELECT `id`, `sku`, `n`"+from || !strings.HasPrefix(got[1], "SELECT `id`"+from) {
		t.Errorf("got %q", got)
	}
}

func FuzzAnalyze(f *testing.F) {
	f.Add("UPDATE item SET n = 1 WHERE id = CAST('1' AS SIGNED)",
		"IF NEW.n THEN DELETE FROM stock WHERE id = OLD.n; END IF")
	f.Add("INSERT INTO stock VALUES (0, _binary 'a', 1) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)", "")
	f.Fuzz(func(t *testing.T, sql, trigger string) {
		env := envWith(trigger)
		if _, err := parse.Parse([]byte(sql), env.Mode); err != nil {
			return
		}
		for _, query := range trace(t, env, sql).queries {
			isString := func(x parse.Lexeme) bool { return x.Kind == parse.LexString }
			if slices.ContainsFunc(parse.Lexemes([]byte(query), env.Mode), isString) {
				t.Errorf("%s has a string", query)
			}
		}
	})
}
