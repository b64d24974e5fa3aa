package soak

import (
	"errors"
	"fmt"
	"time"
)

// eventSchema has an event that only gateways can run. It follows stockSchema.
func eventSchema() []string {
	return []string{
		"CREATE TABLE IF NOT EXISTS stocktaking (number bigint AUTO_INCREMENT PRIMARY KEY, name varchar(30), " +
			"items int, total bigint) SHARD BY (number)",
		"CREATE PROCEDURE IF NOT EXISTS take_stock(what varchar(30)) " +
			"INSERT INTO stocktaking (name, items, total) SELECT what, COUNT(*), SUM(amount) FROM stock",
		"CREATE EVENT IF NOT EXISTS regularly ON SCHEDULE EVERY 2 SECOND DISABLE DO CALL take_stock(NULL)",
	}
}

// Events lets a recurring event and some one-time events count the stocks. Each execution must see
// all shards, and none of the one-time events may run twice.
func (operations) Events() operation {
	return operation{lane: "scratch", claims: ddl, run: func(s *soak) {
		const regular = "SELECT COUNT(*) FROM " + depot + ".stocktaking WHERE name IS NULL"
		before := s.rows(s.gateways[0], regular)[0]
		s.execute(depot, "ALTER EVENT regularly ENABLE")
		var names []string
		for i := range 4 {
			name := fmt.Sprint("once_", s.rng.Uint32())
			names = append(names, name)
			s.execute(depot, fmt.Sprintf("CREATE EVENT IF NOT EXISTS %s ON SCHEDULE AT NOW() + INTERVAL %d SECOND "+
				"ON COMPLETION PRESERVE DO CALL take_stock('%[1]s')", name, 2+3*i))
		}
		s.sleep(15 * time.Second)
		s.insist(func() error {
			if s.rows(s.gateways[0], regular)[0] == before {
				return errors.New("the recurring event has not run")
			}
			return nil
		})
		s.execute(depot, "ALTER EVENT regularly DISABLE")
		for _, name := range names {
			s.execute(depot, "DROP EVENT IF EXISTS "+name)
		}
		wrong := s.rows(s.gateways[1], fmt.Sprintf("SELECT name, items, total, COUNT(*) FROM %s.stocktaking "+
			"GROUP BY name, items, total HAVING items <> %d OR total <> 0 OR COUNT(name) > 1", depot, stockCount))
		if len(wrong) > 0 {
			s.t.Fatalf("events have counted wrongly or twice: %q", wrong)
		}
	}}
}
