package backend

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// sizeTimeout limits the wait for one shard's statistics of one database.
	sizeTimeout = 5 * time.Second
	// sizeReaders is the number of shards that are asked at once.
	sizeReaders = 16
)

// currentStatistics turns off MySQL's cache of statistics. Each server would otherwise report those
// of a different moment of the last day.
var currentStatistics = &pool.Settings{
	SQL: "SET autocommit = 1, sql_mode = '', sql_big_selects = 1, lock_wait_timeout = 1 " +
		"/*!80003 , information_schema_stats_expiry = 0 */",
	Key: "current statistics",
}

// ReadSizes returns the statistics of the requested sharded tables that the user may see. It does
// not fail if a shard is down, but assumes that the shard is like the average of the others.
// AutoIncrement is that of the servers; see ReadCounter.
func (b *Backend) ReadSizes(snap *discovery.Snapshot, request *plan.SizeRequest) (plan.TableSizes, error) {
	ctx := b.WaitContext()
	sizes := plan.TableSizes{}
	// A server that hangs delays the statement once, and not once for each database.
	failed := map[*discovery.Endpoint]bool{}
	for _, name := range request.Databases {
		db := snap.Databases[name]
		schema := snap.VSchema.Database(name)
		if db == nil || schema == nil {
			continue
		}
		byShard := make([]map[string]plan.TableSize, len(db.Shards))
		// A shard that has failed has no result.
		_ = fanout.All(sizeReaders, db.Shards, func(i int, sh *discovery.Shard) (err error) {
			if sh.Primary == nil || !sh.Primary.Healthy() || failed[sh.Primary] {
				return nil
			}
			byShard[i], err = b.readShardSizes(ctx, sh, request.Pattern)
			return err
		})
		if err := b.Interrupted(); err != nil {
			return nil, err
		}
		var answers []map[string]plan.TableSize
		for i, sh := range db.Shards {
			if byShard[i] == nil {
				failed[sh.Primary] = true
			} else {
				answers = append(answers, byShard[i])
			}
		}
		sizes[name] = addSizes(schema, answers, len(db.Shards))
	}
	return sizes, nil
}

// EstimateRows returns the servers' current estimate of a table's rows, without the shards that do
// not answer. It fails only if the statement is interrupted. The catalog's estimate comes from
// one shard, and may be minutes old.
func (b *Backend) EstimateRows(snap *discovery.Snapshot, t *vschema.Table) (total uint64, _ error) {
	db := snap.Databases[t.Database.Name]
	if db == nil {
		return 0, nil
	}
	ctx, byShard := b.WaitContext(), make([]uint64, len(db.Shards))
	fanout.Do(sizeReaders, db.Shards, func(i int, sh *discovery.Shard) {
		if sh.Primary != nil && sh.Primary.Healthy() {
			sizes, _ := b.readShardSizes(ctx, sh, t.Name) // nil after an error
			byShard[i] = sizes[t.Name].Rows
		}
	})
	for _, rows := range byShard {
		if t.Placement() == vschema.Sharded {
			total += rows
		} else { // a shard has all rows or none
			total = max(total, rows)
		}
	}
	return total, b.Interrupted()
}

// readShardSizes returns the statistics of a shard's tables. The map is nil only with an error.
func (b *Backend) readShardSizes(
	ctx context.Context, sh *discovery.Shard, pattern string,
) (map[string]plan.TableSize, error) {
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()
	// The user's own account sees only the tables on which the user has a privilege.
	c, err := b.connect(ctx, sh, sh.Primary, pool.Scratch, b.identity, currentStatistics, false)
	if err != nil {
		return nil, err
	}
	b.track(c, true)
	defer b.release(c)

	// A view has no statistics.
	sql := "SELECT TABLE_NAME, TABLE_ROWS, DATA_LENGTH, INDEX_LENGTH, DATA_FREE, AUTO_INCREMENT " +
		"FROM information_schema.TABLES WHERE TABLE_TYPE <> 'VIEW' AND TABLE_SCHEMA = " +
		plan.NameList([]string{sh.Database.DBName})
	if pattern != "" {
		sql += " AND TABLE_NAME LIKE " + plan.NameList([]string{pattern})
	}
	_, rows, err := QueryAll(ctx, c, sql, math.MaxInt)
	if err != nil {
		if isConnBroken(err) {
			c.Discard()
		}
		return nil, fmt.Errorf("read the statistics of shard %s: %w", sh.Name, err)
	}
	number := func(text []byte) uint64 {
		n, _ := strconv.ParseUint(string(text), 10, 64) // NULL counts as 0
		return n
	}
	sizes := make(map[string]plan.TableSize, len(rows))
	for _, row := range rows {
		sizes[string(row[0])] = plan.TableSize{
			Rows: number(row[1]), DataLength: number(row[2]), IndexLength: number(row[3]), DataFree: number(row[4]),
			AutoIncrement: number(row[5]),
		}
	}
	return sizes, nil
}

// addSizes returns the totals for the sharded tables of db. answers are from some of its shards.
func addSizes(db *vschema.Database, answers []map[string]plan.TableSize, shards int) map[string]plan.TableSize {
	totals := map[string]plan.TableSize{}
	for _, answer := range answers {
		for name, part := range answer {
			// Any other table has all its rows on the shard that describes the database.
			if t := db.Table(name); t == nil || t.Placement() != vschema.Sharded {
				continue
			}
			total := totals[name]
			total.Rows += part.Rows
			total.DataLength += part.DataLength
			total.IndexLength += part.IndexLength
			total.DataFree += part.DataFree
			total.AutoIncrement = max(total.AutoIncrement, part.AutoIncrement)
			totals[name] = total
		}
	}
	extrapolate := func(n uint64) uint64 { return n * uint64(shards) / uint64(len(answers)) }
	for name, total := range totals {
		total.Rows = extrapolate(total.Rows)
		total.DataLength = extrapolate(total.DataLength)
		total.IndexLength = extrapolate(total.IndexLength)
		total.DataFree = extrapolate(total.DataFree)
		totals[name] = total
	}
	return totals
}
