package gateway

import (
	"database/sql"
	"strings"
	"testing"
	"time"
)

// waitRedoPurged waits until no server has any redo records or commit decisions left.
func (b *fixture) waitRedoPurged(t *testing.T) {
	t.Helper()
	limit := time.NewTimer(time.Minute)
	defer limit.Stop()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for i := 0; i < len(b.servers); {
		var redo, decisions int
		if err := b.direct(t, i, "").QueryRow(
			"SELECT (SELECT COUNT(*) FROM _pelorus.redo), (SELECT COUNT(*) FROM _pelorus.decision "+
				"WHERE txn_id NOT LIKE 'keyspace-%')").Scan(&redo, &decisions); err != nil {
			t.Fatal(err)
		}
		if redo+decisions == 0 {
			i++
			continue
		}
		select {
		case <-tick.C:
		case <-limit.C:
			t.Fatalf("server %d still has %d redo rows and %d decisions", i, redo, decisions)
		}
	}
}

// testReplaySafety checks how multi-shard transactions handle statements that are unsafe for replay
// during recovery.
func (b *fixture) testReplaySafety(t *testing.T) {
	d := b.open(t, "shop", "interpolateParams=true")
	d.SetMaxOpenConns(1)
	var ids [2]int
	for i := range ids {
		if err := b.direct(t, i, "shop").QueryRow("SELECT MIN(id) FROM customer").Scan(&ids[i]); err != nil {
			t.Fatal(err)
		}
	}
	one, other := ids[0], ids[1]
	run(t, d, "DELETE FROM orders")
	name := func(id int) string {
		return strings.TrimSpace(rows(t, d, "SELECT name FROM customer WHERE id = ?", id))
	}
	run(t, d, "UPDATE customer SET name = 'before'")
	const (
		limited     = "UPDATE customer SET name = (SELECT 'after' LIMIT 1) WHERE id = ?"
		plain       = "UPDATE customer SET name = 'after' WHERE id = ?"
		random      = "UPDATE customer SET name = UUID() WHERE id = ?"
		insertRand  = "INSERT INTO orders VALUES (?, 7, RAND() * 100)"
		insertRand2 = "INSERT INTO orders (no, customer_id, amount) VALUES (8, ?, RAND()), (9, ?, 1 + RAND())"
	)
	for _, c := range []struct {
		name       string
		statements [][]any
	}{
		{"plain", [][]any{{plain, one}, {plain, other}}},
		{"one participant unsafe for replay", [][]any{{plain, one}, {limited, other}}},
		{"two participants unsafe for replay", [][]any{{limited, one}, {random, other}}},
		{"pre-evaluated random values", [][]any{
			{insertRand, one}, {insertRand, other}, {insertRand2, one, one}, {insertRand2, other, other},
		}},
		{"temporary tables", [][]any{
			{"CREATE TEMPORARY TABLE main.tmp (a int)"}, {"INSERT INTO main.tmp VALUES (1)"}, {limited, one},
		}},
	} {
		for _, prepared := range []bool{false, true} {
			d := b.open(t, "shop", map[bool]string{false: "interpolateParams=true", true: ""}[prepared])
			d.SetMaxOpenConns(1)
			run(t, d, "DELETE FROM orders")
			run(t, d, "UPDATE customer SET name = 'before'")
			// Two shards of this fixture share a server, so a snapshot locks its decisions twice.
			// The purge could queue between the two locks, and make the second time out.
			b.waitRedoPurged(t)
			tx, err := d.Begin()
			if err != nil {
				t.Fatal(err)
			}
			for _, st := range c.statements {
				run(t, tx, st[0].(string), st[1:]...)
			}
			seen := rows(t, tx, "SELECT customer_id, no, amount FROM orders ORDER BY 1, 2")
			seenNames := ""
			for _, id := range ids {
				seenNames += strings.TrimSpace(rows(t, tx, "SELECT name FROM customer WHERE id = ?", id))
			}
			if err := tx.Commit(); err != nil {
				t.Errorf("%s, prepared %v: %v", c.name, prepared, err)
			}
			if got := rows(t, d, "SELECT customer_id, no, amount FROM orders ORDER BY 1, 2"); got != seen {
				t.Errorf("%s, prepared %v: %q after the commit, %q before", c.name, prepared, got, seen)
			}
			if got := name(one) + name(other); got != seenNames {
				t.Errorf("%s, prepared %v: %q after the commit, %q before", c.name, prepared, got, seenNames)
			}
		}
	}
	// An autocommit statement is allowed, because no client sees its effects before the commit.
	run(t, d, "UPDATE customer SET name = LEFT(UUID(), 36)")
	if name(one) == "before" || name(other) == "before" {
		t.Error("a scatter update did not change all shards")
	}
	b.waitRedoPurged(t)
	changeSettings(t, b.open(t, "shop", ""), one, other)
}

// changeSettings checks that session variables can change inside a multi-shard transaction.
func changeSettings(t *testing.T, d *sql.DB, ids ...int) {
	t.Helper()
	d.SetMaxOpenConns(1)
	tx, err := d.Begin()
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range ids {
		run(t, tx, "UPDATE customer SET name = 'first' WHERE id = ?", id)
		run(t, tx, "SET time_zone = '+03:00', sql_mode = 'ANSI_QUOTES'")
		run(t, tx, `UPDATE customer SET "name" = 'second' WHERE id = ?`, id)
		run(t, tx, "SET sql_mode = DEFAULT")
	}
	if err := tx.Commit(); err != nil {
		t.Error(err)
	}
}
