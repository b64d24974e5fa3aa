package session

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// planWithSizes plans a query of information_schema.TABLES again, with the statistics that its
// first plan has asked for.
func (s *Session) planWithSizes(q *query) error {
	// A statement that will be refused must not query every shard.
	if err := s.authorize(q.plan); err != nil {
		return err
	}
	sizes, err := s.readSizes(q.snap, q.plan.Sizes)
	if err != nil {
		return err
	}
	env := s.env(q.snap)
	env.Sizes = sizes
	q.plan, err = s.buildPlan(q.text, env)
	return err
}

// readSizes returns the statistics of sharded tables. It fails only if the statement is killed.
func (s *Session) readSizes(snap *discovery.Snapshot, request *plan.SizeRequest) (plan.TableSizes, error) {
	sizes, err := s.back.ReadSizes(snap, request)
	if err != nil || !request.Counters {
		return sizes, err
	}
	for _, database := range request.Databases {
		if err := s.applyCounters(snap, database, sizes[database]); err != nil {
			return nil, err
		}
	}
	return sizes, nil
}

// applyCounters raises the servers' AUTO_INCREMENT values to those of the gateways' counters, which
// are ahead after a rollback or a failover.
func (s *Session) applyCounters(snap *discovery.Snapshot, database string, sizes map[string]plan.TableSize) error {
	if s.shared.Schemas != nil {
		if err := s.loadDatabase(database, false); err != nil {
			return err
		}
	}
	env := s.env(s.withLoadedCatalog(snap))
	for name, size := range sizes {
		table := env.VSchema.Database(database).Table(name)
		column := env.Counted(table)
		if column == nil {
			continue
		}
		last, err := s.back.ReadCounter(table, column)
		// The servers' values remain. Each further counter could take as long to fail.
		if err != nil {
			return s.back.Interrupted()
		}
		size.AutoIncrement = max(size.AutoIncrement, last+1)
		sizes[name] = size
	}
	return nil
}

// statusColumns has the names in information_schema.TABLES for the first columns of SHOW TABLE
// STATUS, which are the same on both flavors.
var statusColumns = []string{
	"TABLE_NAME", "ENGINE", "VERSION", "ROW_FORMAT", "TABLE_ROWS", "AVG_ROW_LENGTH", "DATA_LENGTH", "MAX_DATA_LENGTH",
	"INDEX_LENGTH", "DATA_FREE", "AUTO_INCREMENT",
}

// statusWithSizes returns a row of SHOW TABLE STATUS with the table's totals, if sizes has them.
func statusWithSizes(row [][]byte, sizes map[string]plan.TableSize) [][]byte {
	size, ok := sizes[string(row[0])]
	if !ok || len(row) < len(statusColumns) {
		return row
	}
	row = slices.Clone(row)
	for i, column := range statusColumns {
		if n, ok := size.Column(column); ok {
			row[i] = strconv.AppendUint(nil, n, 10)
		}
	}
	return row
}
