package cascades

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// randomSchema has several levels and paths, keys to their own tables, primary keys that cascades
// change, and text that is equal under a collation. %s is the collation.
const randomSchema = `
CREATE TABLE customer (id int PRIMARY KEY, note int, boss int,
  FOREIGN KEY (boss) REFERENCES customer (id) ON DELETE SET NULL);
CREATE TABLE tag (name varchar(20) COLLATE %[1]s PRIMARY KEY, note int);
CREATE TABLE orders (id int PRIMARY KEY, note int, customer int, payer int, tag varchar(30) COLLATE %[1]s,
  price float DEFAULT 1.2345678, doc json, kind enum('a', 'b') DEFAULT 'b', raw blob, bits bit(9) DEFAULT 257,
  changed timestamp(6) DEFAULT NOW(6) ON UPDATE NOW(6), twice int AS (note * 2) VIRTUAL,
  FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (payer) REFERENCES customer (id) ON DELETE SET NULL ON UPDATE SET NULL,
  FOREIGN KEY (tag) REFERENCES tag (name) ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE line (orders int, tag varchar(20) COLLATE %[1]s, note int, PRIMARY KEY (orders, tag),
  FOREIGN KEY (orders) REFERENCES orders (id) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (tag) REFERENCES tag (name) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE remark (id int PRIMARY KEY, note int, orders int, tag varchar(20) COLLATE %[1]s, reply int,
  FOREIGN KEY (orders, tag) REFERENCES line (orders, tag) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (reply) REFERENCES remark (id) ON DELETE CASCADE);
CREATE TABLE visit (customer int, orders int, note int,
  FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (orders) REFERENCES orders (id) ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE marker (id int PRIMARY KEY)`

// randomStatement returns a write that may well fail.
func randomStatement(r *rand.Rand, withKeyless bool) string {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	inserts := []string{
		"INSERT IGNORE INTO customer VALUES (#, #, ?), (#, #, NULL), (#, #, ?)",
		"INSERT IGNORE INTO tag VALUES ($, #), ($, #)",
		`INSERT IGNORE INTO orders (id, note, customer, payer, tag, doc, raw) VALUES (#, #, ?, ?, $, '{"a": #}', ''), ` +
			"(#, #, #, ?, NULL, NULL, x'00ff'), (#, #, ?, #, $, NULL, NULL)",
		"INSERT IGNORE INTO line VALUES (#, $, #), (#, $, #), (#, $, #), (#, $, #)",
		"INSERT IGNORE INTO remark SELECT # + orders, #, orders, UPPER(tag), NULL FROM line",
		"INSERT IGNORE INTO remark VALUES (#, #, NULL, NULL, ?), (#, #, NULL, NULL, #)",
	}
	others := []string{
		"DELETE FROM customer WHERE id = #", "DELETE FROM customer WHERE id > # ORDER BY id " + pick("ASC", "DESC"),
		"DELETE FROM tag WHERE name = $", "DELETE FROM orders WHERE id IN (#, #)", "DELETE FROM line WHERE orders = #",
		"DELETE FROM remark WHERE id > # ORDER BY note", "REPLACE INTO customer VALUES (#, #, NULL)",
		"REPLACE INTO tag VALUES ($, #)", "UPDATE customer SET id = # WHERE id = #",
		"UPDATE tag SET name = $ WHERE name = $", "UPDATE tag SET name = UPPER(name)",
		"UPDATE orders SET id = # WHERE id = #", "UPDATE orders SET id = id + 1 WHERE id < 12 ORDER BY id DESC",
		"UPDATE IGNORE orders SET customer = ?, tag = $ WHERE id > #",
		"UPDATE IGNORE customer SET boss = ? WHERE id > #",
		"UPDATE " + pick("customer", "tag", "orders", "line", "remark") + " SET note = # WHERE note > #",
		"INSERT INTO orders (id, note) VALUES (#, #) ON DUPLICATE KEY UPDATE id = #",
		"DELETE c, o FROM customer c JOIN orders o ON o.note = c.note WHERE c.id = #",
		"SAVEPOINT s", "ROLLBACK TO SAVEPOINT s",
	}
	if withKeyless {
		inserts = append(inserts, "INSERT IGNORE INTO visit SELECT customer, id, 1 FROM orders WHERE id > # LIMIT 3")
		others = append(others, "DELETE FROM visit WHERE customer > # LIMIT 2", "UPDATE visit SET note = # LIMIT 1")
	}
	template := pick(inserts...)
	if r.IntN(5) < 2 {
		template = pick(others...)
	}
	var sql strings.Builder
	for _, c := range template {
		switch {
		case c == '?' && r.IntN(3) == 0:
			sql.WriteString("NULL")
		case c == '#', c == '?':
			fmt.Fprint(&sql, 1+r.IntN(8))
		case c == '$':
			sql.WriteString(pick("'a'", "'A'", "'á'", "'a '", "'ss'", "'ß'", "'s'", "''", "'b'", "'B\u00a0'"))
		default:
			sql.WriteRune(c)
		}
	}
	return sql.String()
}

// outcome is a transaction and what it has changed.
type outcome struct {
	statements []string
	changed    difference
}

// writeRandomly commits n transactions, without waiting for the recorder.
func writeRandomly(ctx context.Context, conn *client.Conn, database string, r *rand.Rand, n int) ([]outcome, error) {
	tables, err := tabledef.Load(ctx, conn, database, nil)
	if err != nil {
		return nil, err
	}
	outcomes := make([]outcome, n)
	before := difference{}
	for i := range outcomes {
		// The marker puts each transaction into the binlog.
		mark := fmt.Sprintf("INSERT INTO marker VALUES (%d)", i)
		if err := conn.ExecAll(ctx, "BEGIN", "DELETE FROM marker", mark); err != nil {
			return nil, err
		}
		for range 1 + r.IntN(6) {
			// On MySQL, a write to a table without a key can coincide with a snapshot. The recorder
			// then rightly skips a transaction.
			sql := randomStatement(r, conn.IsMariaDB())
			_, err := conn.Exec(ctx, sql)
			if _, isRefused := errors.AsType[*wire.MySQLError](err); err != nil && !isRefused {
				return nil, err
			}
			outcomes[i].statements = append(outcomes[i].statements, sql)
		}
		if _, err := conn.Exec(ctx, "COMMIT"); err != nil {
			return nil, err
		}
		after, err := contents(ctx, conn, tables)
		if err != nil {
			return nil, err
		}
		outcomes[i].changed = after.minus(before)
		before = after
	}
	return outcomes, nil
}

// TestRandomTransactions compares the images of each transaction with the difference of the tables.
// Sessions write at the same time, each to its own database, while snapshots come and go.
func TestRandomTransactions(t *testing.T) {
	forEachFlavor(t, servers.FlavorsOr(servers.MariaDB), func(t *testing.T, f *fixture) {
		transactions := 80
		if testenv.AtLeast(testenv.Full) {
			transactions = 1000
		}
		collations := []string{"utf8mb4_unicode_ci", "latin1_swedish_ci", "utf8mb4_0900_ai_ci", "utf8mb4_bin"}
		if f.admin.IsMariaDB() {
			collations[2] = "utf8mb4_general_nopad_ci"
		}
		for _, name := range collations {
			f.exec(t, "CREATE DATABASE "+name, "USE "+name)
			f.exec(t, strings.Split(fmt.Sprintf(randomSchema, name), ";")...)
		}
		f.start(t, func(l *limits) { l.memoryBytes = 2000 })
		from := f.position(t)

		random := testenv.Rand(t)
		outcomes := make([][]outcome, len(collations))
		var group errgroup.Group
		for i, name := range collations {
			conn := f.connect(t, "USE "+name)
			r := rand.New(rand.NewPCG(random.Uint64(), 0))
			group.Go(func() (err error) {
				outcomes[i], err = writeRandomly(t.Context(), conn, name, r, transactions)
				return err
			})
		}
		check(t, group.Wait())

		byDatabase := map[string][]logged{}
		for _, txn := range f.transactions(t, from) {
			byDatabase[txn.images[0].GetDatabase()] = append(byDatabase[txn.images[0].GetDatabase()], txn)
		}
		derived := 0
		for i, name := range collations {
			for j, o := range outcomes[i] {
				derived += f.expectDifference(t, byDatabase[name][j], o.changed, o.statements)
			}
		}
		t.Logf("%d derived rows", derived)
		if derived < transactions {
			t.Errorf("foreign keys changed only %d rows", derived)
		}
	})
}
