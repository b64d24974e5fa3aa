package autoinc

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// maxParallel is the number of shards that highest reads at once.
const maxParallel = 16

// PeerProcedure returns the AUTO_INCREMENT value of a table to an account without privileges on it.
// Any such privilege would also show that table's histograms, which have values from its rows.
const PeerProcedure = flavor.Sidecar + ".peer_auto_increment"

// PeerDefinition returns the parameters and the body of PeerProcedure.
func PeerDefinition() string {
	const name = "VARCHAR(64) CHARACTER SET utf8mb3 COLLATE utf8mb3_bin"
	return "(wanted_db " + name + ", wanted_table " + name + ") SELECT AUTO_INCREMENT " +
		"FROM information_schema.TABLES WHERE TABLE_SCHEMA = wanted_db AND TABLE_NAME = wanted_table"
}

// Largest returns the largest value that a server generates for a type. The largest BIGINT UNSIGNED
// is excluded, because it stands for an overflow.
func Largest(t *catalog.Type) uint64 { return min(t.MaxInteger(), math.MaxUint64-1) }

// where returns the condition that selects the table in a view of information_schema.
func (t *Table) where() string {
	return " WHERE TABLE_SCHEMA = " + value.String(t.DBName) + " AND TABLE_NAME = " + value.String(t.Name)
}

// Describe sets t.Column and t.Max from the table's definition on a shard. t.Column is empty if the
// table does not exist or has no AUTO_INCREMENT column.
func (t *Table) Describe(ctx context.Context, shard string) error {
	res, err := t.Servers.Tables(shard)(ctx,
		"SELECT CONCAT_WS(' ', DATA_TYPE, COLUMN_TYPE LIKE '%unsigned%', COLUMN_NAME) "+
			"FROM information_schema.COLUMNS"+t.where()+" AND EXTRA LIKE '%auto_increment%'")
	if err != nil {
		return err
	}
	t.Column = ""
	if fields := strings.SplitN(res.Value, " ", 3); len(fields) == 3 {
		t.Column = fields[2]
		t.Max = Largest(&catalog.Type{Base: fields[0], Unsigned: fields[1] == "1"})
	}
	return nil
}

// highest returns the highest value that the own counters of some shards have passed, which
// includes uncommitted and deleted rows. On error, the result covers the shards that responded.
func (t *Table) highest(ctx context.Context, shards []string) (uint64, error) {
	if len(shards) == 0 {
		return 0, nil
	}
	values := make([]uint64, len(shards))
	err := fanout.All(maxParallel, shards, func(i int, name string) error {
		shard := t.Servers.Tables(name)
		query := "SELECT AUTO_INCREMENT FROM information_schema.TABLES" + t.where()
		if t.OwnShard != "" && name != t.OwnShard {
			query = "CALL " + PeerProcedure + "(" + value.String(t.DBName) + ", " + value.String(t.Name) + ")"
		}
		res, err := shard(ctx, query)
		if err != nil {
			return err
		}
		next, _ := strconv.ParseUint(res.Value, 10, 64) // NULL counts as 0
		values[i] = max(next, 1) - 1
		// MySQL's counter stops at the largest value, so that one may or may not be in use.
		// NULL is reported for a locked table. In both cases only the rows can tell.
		if next != t.Max && next != 0 {
			return nil
		}
		stored, err := t.highestStored(ctx, shard)
		values[i] = max(values[i], stored)
		return err
	})
	return slices.Max(values), err
}

// highestStored returns the highest value in a shard's rows. The shard's account is more privileged
// than a user who could replace the table with a view, so the query names an index, which fails on
// a view.
func (t *Table) highestStored(ctx context.Context, shard Server) (uint64, error) {
	index, err := shard(ctx, "SELECT INDEX_NAME FROM information_schema.STATISTICS"+t.where()+" AND COLUMN_NAME = "+
		value.String(t.Column)+" /*!80000 AND IS_VISIBLE = 'YES' */ /*M!100600 AND IGNORED = 'NO' */ "+
		"ORDER BY SEQ_IN_INDEX LIMIT 1")
	if err != nil {
		return 0, err
	}
	// If no index is listed, the server's error tells whether the table is missing.
	res, err := shard(ctx, "SELECT MAX("+value.Ident(t.Column)+") FROM "+value.Ident(t.DBName)+"."+
		value.Ident(t.Name)+" FORCE INDEX ("+value.Ident(cmp.Or(index.Value, "PRIMARY"))+")")
	n, _ := strconv.ParseUint(res.Value, 10, 64) // NULL counts as 0
	return n, err
}
