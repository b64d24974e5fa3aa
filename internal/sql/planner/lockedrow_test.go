package planner_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

func TestLockedRow(t *testing.T) {
	env := plan.Env{VSchema: ruleCluster(t), Catalog: ruleCatalog("8.4.0"), Database: "shop"}
	for _, line := range []string{
		"UPDATE event e SET kind = 2 WHERE kind > 0 AND (7 = e.ID) => shop.event 7",
		"UPDATE account SET balance = 1 WHERE login = 'ann' => shop.account ann",
		"UPDATE country SET name = 'x' WHERE id = 3 => shop.country 3",
		"DELETE FROM main.log WHERE id IN (-7) => main.log -7",
		"DELETE FROM page WHERE path = UNHEX('41') => shop.page A",
		"SELECT * FROM orders WHERE (id, customer_id) = (1, 2) FOR UPDATE => shop.orders 2 1",
		"SELECT * FROM event WHERE id = 1 FOR SHARE => shop.event 1",
		"REPLACE INTO event VALUES (5, 1, 'a') => shop.event 5",
		"INSERT INTO account SET id = 1, login = 'ann' ON DUPLICATE KEY UPDATE balance = 1 => shop.account ann",
		"INSERT INTO event (id) VALUES (5)", "REPLACE INTO event (id) VALUES (5), (6)",
		"SELECT * FROM event WHERE id = 1", "SELECT * FROM event WHERE id = 1 FOR UPDATE NOWAIT",
		"SELECT * FROM event WHERE id = 1 FOR UPDATE SKIP LOCKED",
		"SELECT /*+ MAX_EXECUTION_TIME(5) */ * FROM event WHERE id = 1 FOR UPDATE",
		"DELETE FROM orders WHERE customer_id = 1", "DELETE FROM reading WHERE sensor = 1",
		"DELETE FROM event WHERE id = 1 OR kind = 2", "DELETE FROM event WHERE id NOT IN (1)",
		"DELETE FROM memo WHERE id = 1", "UPDATE event SET kind = twice(1) WHERE id = 1",
		"UPDATE event SET kind = (SELECT MAX(id) FROM country) WHERE id = 1",
	} {
		sql, want, _ := strings.Cut(line, " => ")
		src := []byte(sql)
		_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
		stmt, err := parse.Parse(src, env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		p, err := planner.Build(src, slots, stmt, env)
		if err != nil {
			t.Errorf("%s: %v", sql, err)
			continue
		}
		var got []string
		if row := p.LockedRow; row != nil {
			got = append(got, row.Database+"."+row.Table)
			for _, ref := range row.Values {
				v, _ := ref.Resolve(src, slots, nil)
				got = append(got, string(v.Raw))
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}
