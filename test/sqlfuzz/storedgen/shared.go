package storedgen

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// Shared is stored code for concurrent clients. Its result does not depend on their order, because
// each client has its own rows in item and mirror, and code only adds to the shared rows of total.
//
// Each statement is atomic on a server. If it changes anything, it also leaves a row in ledger with
// the value of @op. Clients need privileges only on item, and EXECUTE.
type Shared struct {
	// Create has the definitions and the initial rows, and Contents a query for each table.
	Create, Contents []string
}

// The IDs of a client's rows have the same quotient by idsPerClient.
const idsPerClient, rowsPerClient, sharedTotals = 100, 8, 16

// NewShared generates tables, their triggers, a procedure and a function.
func NewShared(r *rand.Rand) *Shared {
	d := dice{r}
	by := func(keys ...string) string { return " " + script.Placement + pick(d, keys) + " */" }
	s := &Shared{
		Create: []string{
			"CREATE TABLE item (id INT PRIMARY KEY, v INT NOT NULL)" + by("(id)"),
			"CREATE TABLE mirror (id INT PRIMARY KEY, v INT NOT NULL)" + by("(id)", "NONE"),
			"CREATE TABLE total (id INT PRIMARY KEY, v BIGINT NOT NULL)" + by("(id)"),
			"CREATE TABLE ledger (n BIGINT AUTO_INCREMENT PRIMARY KEY, op INT, what VARCHAR(60))" + by("(n)", "(op)"),
		},
		Contents: []string{
			"SELECT CONCAT(id, ' ', v) FROM item", "SELECT CONCAT(id, ' ', v) FROM mirror",
			"SELECT CONCAT(id, ' ', v) FROM total", "SELECT CONCAT(op, ' ', what) FROM ledger",
		},
	}
	for id := range sharedTotals {
		s.Create = append(s.Create, fmt.Sprintf("INSERT INTO total VALUES (%d, 0)", id))
	}
	for _, event := range []string{"INSERT", "UPDATE", "DELETE"} {
		row := map[string]string{"INSERT": "NEW", "UPDATE": d.oneOf("OLD", "NEW"), "DELETE": "OLD"}[event]
		for _, table := range []string{"mirror", "item"} {
			body := sharedBody{dice: d, id: row + ".id", v: row + ".v", usesMirror: table == "item"}
			s.Create = append(s.Create, fmt.Sprintf(
				"CREATE TRIGGER %s_%s %s %[2]s ON %[1]s FOR EACH ROW BEGIN %[4]sEND",
				table, event, d.oneOf("BEFORE", "AFTER"), body.whole()))
		}
	}
	body := sharedBody{dice: d, id: "k", v: "x", usesMirror: true}
	s.Create = append(s.Create,
		"CREATE FUNCTION f(k INT, x INT) RETURNS INT DETERMINISTIC BEGIN "+body.whole()+"RETURN x + 1; END",
		"CREATE PROCEDURE p(k INT, x INT) BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END; "+
			"START TRANSACTION; UPDATE item SET v = x WHERE id = k; "+body.whole()+"COMMIT; END")
	return s
}

// Statement generates a statement for the client with a number.
func (s *Shared) Statement(r *rand.Rand, client int) string {
	id := func() string { return fmt.Sprint(client*idsPerClient + r.IntN(rowsPerClient)) }
	return strings.NewReplacer("$a", id(), "$b", id(), "$v", fmt.Sprint(r.IntN(1000))).Replace(dice{r}.oneOf(
		"INSERT INTO item VALUES ($a, $v), ($b, $v + 1)",
		"INSERT INTO item VALUES ($a, $v) ON DUPLICATE KEY UPDATE v = v + 1",
		"REPLACE INTO item VALUES ($a, $v)",
		"UPDATE item SET v = v + $v WHERE id IN ($a, $b) ORDER BY id",
		"UPDATE item SET v = $v WHERE id = $a",
		"UPDATE item SET id = $b WHERE id = $a",
		"DELETE FROM item WHERE id IN ($a, $b) ORDER BY id",
		"CALL p($a, $v)",
		"SELECT f($a, $v)",
	))
}

// sharedBody generates statements from the ID of one of the client's rows, and a value.
type sharedBody struct {
	dice
	id, v      string
	usesMirror bool
	depth      int
}

func (b sharedBody) whole() string {
	statements := []string{b.log(), b.statement()}
	if b.usesMirror {
		// The failure can follow writes on other shards.
		statements = append(statements, b.statement(), "IF "+b.v+" % 13 = 0 THEN SIGNAL SQLSTATE '45000'; END IF; ")
	}
	b.Shuffle(len(statements), func(i, j int) { statements[i], statements[j] = statements[j], statements[i] })
	return strings.Join(statements, "")
}

func (b sharedBody) log() string {
	return fmt.Sprintf("INSERT INTO ledger (op, what) VALUES (@op, CONCAT_WS(' ', %d, %s, %s)); ",
		b.IntN(1000), b.id, b.v)
}

func (b sharedBody) statement() string {
	b.depth++
	mayNest := b.depth < 3
	// The offset puts many of these rows on another shard than the client's row.
	key := fmt.Sprint(b.id, " + ", 1+b.IntN(3))
	branches := func() string { return " THEN " + b.statement() + "ELSE " + b.statement() + "END IF; " }
	return b.choose(
		option{1, b.log},
		option{3, func() string {
			return fmt.Sprintf("UPDATE total SET v = v + %s WHERE id = %[1]s %% %d; ", b.v, sharedTotals)
		}},
		option{when(b.usesMirror, 6), func() string {
			return strings.NewReplacer("$k", key, "$v", b.v).Replace(b.oneOf(
				"REPLACE INTO mirror VALUES ($k, $v); ",
				"INSERT INTO mirror VALUES ($k, $v) ON DUPLICATE KEY UPDATE v = v + 1; ",
				"BEGIN DECLARE CONTINUE HANDLER FOR 1062 DELETE FROM mirror WHERE id = $k; "+
					"INSERT INTO mirror VALUES ($k, $v); END; ",
				"UPDATE mirror SET v = (v * 3 + $v) % 1000 WHERE id = $k; ",
			))
		}},
		option{when(mayNest, 2), func() string { return "IF " + b.v + " % 2 = 0" + branches() }},
		option{when(mayNest && b.usesMirror, 2), func() string {
			return "IF (SELECT v FROM mirror WHERE id = " + key + " FOR UPDATE) > " + b.v + branches()
		}},
		option{when(mayNest, 1), func() string {
			return "BEGIN DECLARE i INT DEFAULT 0; WHILE i < 2 DO SET i = i + 1; " + b.statement() + "END WHILE; END; "
		}},
	)
}
