package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// stockCount is the number of rows in the table stock.
const stockCount = 8

// stockSchema has stored code that only gateways can run. The trigger writes a table that is sharded
// by another key, and the routines use several shards.
func stockSchema() []string {
	return []string{
		"CREATE TABLE IF NOT EXISTS stock (id int PRIMARY KEY, amount bigint NOT NULL, token varchar(30)) SHARD BY (id)",
		"CREATE TABLE IF NOT EXISTS stock_log (number bigint AUTO_INCREMENT PRIMARY KEY, stock int NOT NULL, " +
			"delta bigint NOT NULL, token varchar(30) NOT NULL) SHARD BY (number)",
		"CREATE TRIGGER IF NOT EXISTS stock_trail AFTER UPDATE ON stock FOR EACH ROW " +
			"INSERT INTO stock_log (stock, delta, token) VALUES (NEW.id, NEW.amount - OLD.amount, NEW.token)",
		"CREATE FUNCTION IF NOT EXISTS logged(which int) RETURNS bigint READS SQL DATA " +
			"RETURN (SELECT IFNULL(SUM(delta), 0) FROM stock_log WHERE stock = which)",
		"CREATE PROCEDURE IF NOT EXISTS move_stock(low int, high int, n int, name varchar(20)) BEGIN " +
			"DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END; START TRANSACTION; " +
			"UPDATE stock SET amount = amount - n, token = CONCAT(name, 'a') WHERE id = low; " +
			"UPDATE stock SET amount = amount + n, token = CONCAT(name, 'b') WHERE id = high; COMMIT; END",
	}
}

// Stocks moves amounts between rows, with a procedure or with one UPDATE. Each move must be atomic,
// and the trigger must log each of its two rows exactly once.
func (clients) Stocks(s *soak) client {
	for id := range stockCount {
		s.execute(depot, fmt.Sprintf("INSERT IGNORE INTO stock VALUES (%d, 0, NULL)", id))
	}
	pools, told := bank.GatewaysFor(s.t, s.Cluster, depot), newLedger()
	l := s.repeat("stocks", 2, time.Second, func(ctx context.Context, rng *rand.Rand, worker, n int) error {
		low := rng.IntN(stockCount - 1)
		high, amount := low+1+rng.IntN(stockCount-1-low), rng.IntN(100)-50
		name := fmt.Sprint(worker, "-", n)
		statement := fmt.Sprintf("CALL move_stock(%d, %d, %d, '%s')", low, high, amount, name)
		if n%2 == 0 {
			statement = fmt.Sprintf("UPDATE stock SET amount = amount + IF(id = %[1]d, -1, 1) * %[3]d, "+
				"token = CONCAT('%[4]s', IF(id = %[1]d, 'a', 'b')) WHERE id IN (%[1]d, %[2]d)", low, high, amount, name)
		}
		_, err := told.exec(ctx, pools[worker], told.inserts, []string{name + "a", name + "b"}, statement, nil)
		return err
	})
	verify := func(s *soak, point, limit time.Time) {
		db := s.DB(depot)
		violations := told.violations(s.rows(db, "SELECT token FROM stock_log"), point, limit)
		for _, row := range s.rows(db, "SELECT id, amount, logged(id) FROM stock WHERE amount <> logged(id)") {
			violations = append(violations, fmt.Errorf("the amount differs from the log in %q", row))
		}
		if total := s.rows(db, "SELECT SUM(amount) FROM stock")[0]; total != "0" {
			violations = append(violations, fmt.Errorf("the amounts add up to %s", total))
		}
		s.report("stocks", violations)
	}
	return client{
		progress: l.progress, check: func(s *soak) { verify(s, time.Now(), time.Now()) }, checkRestored: verify,
	}
}
