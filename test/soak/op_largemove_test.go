package soak

import (
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
)

// MoveLargeTable merges the shards of a table that exceeds a quarter of the buffer pool, so that
// its copy gets its indexes afterward. A reshard may meet the table too.
func (operations) MoveLargeTable() operation {
	return operation{lane: "placement", claims: placement, run: func(s *soak) {
		const rows = 24
		table := s.uniqueName(scratch)
		s.execute(depot, "CREATE TABLE IF NOT EXISTS "+table+
			" (id int PRIMARY KEY, n int, body longblob, UNIQUE single (n, id)) SHARD BY (id)")
		for id := range rows {
			s.execute(depot, fmt.Sprintf("REPLACE INTO %s VALUES (%d, %[2]d, REPEAT('x', 1000000))", table, id))
		}
		s.execute(depot, "ANALYZE TABLE "+table)
		id := s.submitMigration(depot, "ALTER TABLE "+table+" SHARD BY NONE")
		s.moment(func() { s.drive(id, idleIn(onlineddl.Switched), "workflow switch-traffic --wait "+id) })
		s.drive(id, isDone, "workflow complete --wait "+id)

		definition := s.rows(s.gateways[0], fmt.Sprintf("SHOW CREATE TABLE %s.%s", depot, table))[0]
		found := s.rows(s.gateways[0], fmt.Sprintf("SELECT n FROM %s.%s FORCE INDEX (single)", depot, table))
		if !strings.Contains(definition, "UNIQUE KEY `single` (`n`,`id`)") || len(found) != rows {
			s.t.Fatalf("%d of %d rows are in %s", len(found), rows, definition)
		}
		s.execute(depot, "DROP TABLE IF EXISTS "+table)
		s.wantNoTable(depot + "." + table)
	}}
}
