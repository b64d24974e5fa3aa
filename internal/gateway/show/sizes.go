package show

import (
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// ReadSizes returns the statistics of sharded tables. It fails only if the statement is killed.
func (h *Handler) ReadSizes(snap *discovery.Snapshot, request *plan.SizeRequest) (plan.TableSizes, error) {
	sizes, err := h.back.ReadSizes(snap, request)
	if err != nil || !request.Counters {
		return sizes, err
	}
	for _, database := range request.Databases {
		if err := h.applyCounters(snap, database, sizes[database]); err != nil {
			return nil, err
		}
	}
	return sizes, nil
}

// applyCounters raises the servers' AUTO_INCREMENT values to those of the gateways' counters, which
// are ahead after a rollback or a failover.
func (h *Handler) applyCounters(snap *discovery.Snapshot, database string, sizes map[string]plan.TableSize) error {
	if h.meta.Schemas != nil {
		if err := h.meta.LoadDatabase(database, false); err != nil {
			return err
		}
	}
	env := h.session.Env(h.meta.WithLoadedCatalog(snap))
	for name, size := range sizes {
		table := env.VSchema.Database(database).Table(name)
		column := env.Counted(table)
		if column == nil {
			continue
		}
		last, err := h.back.ReadCounter(table, column)
		// The servers' values remain. Each further counter could take as long to fail.
		if err != nil {
			return h.back.Interrupted()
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

// StatusWithSizes returns a row of SHOW TABLE STATUS with the table's totals, if sizes has them.
func StatusWithSizes(row [][]byte, sizes map[string]plan.TableSize) [][]byte {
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
