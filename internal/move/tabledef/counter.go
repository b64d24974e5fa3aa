package tabledef

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// LastAutoIncrements returns the last AUTO_INCREMENT value assigned in each of the given tables
// that has one.
func LastAutoIncrements(
	ctx context.Context, conn *client.Conn, database string, names []string,
) (map[string]uint64, error) {
	if len(names) == 0 {
		return map[string]uint64{}, nil
	}
	list := make([]string, len(names))
	for i, n := range names {
		list[i] = value.String(n)
	}
	// By default MySQL 8 caches these statistics for a day. See EstimateRows for the first
	// assignment.
	if _, err := conn.Exec(ctx,
		"SET SESSION group_concat_max_len = @@SESSION.group_concat_max_len "+
			"/*!80003 , information_schema_stats_expiry = 0 */"); err != nil {
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT table_name, auto_increment - 1 FROM information_schema.tables WHERE table_schema = "+
			value.String(database)+" AND table_name IN ("+strings.Join(list, ", ")+") AND auto_increment > 0")
	out := make(map[string]uint64, len(rows))
	for _, r := range rows {
		if out[r[0].String()], err = strconv.ParseUint(r[1].String(), 10, 64); err != nil {
			return nil, fmt.Errorf("parse AUTO_INCREMENT of table %s: %w", r[0], err)
		}
	}
	return out, err
}

// RaiseAutoIncrement makes a table assign its next AUTO_INCREMENT value after last. conn
// must have been prepared with ddlnote.Sign.
func RaiseAutoIncrement(ctx context.Context, conn *client.Conn, database, table string, last uint64) error {
	// A session that waits for the metadata lock blocks all other users of the table, so keep the
	// wait short.
	alter := fmt.Sprintf("ALTER TABLE %s.%s AUTO_INCREMENT = %d", value.Ident(database), value.Ident(table), last+1)
	hidden := ddlnote.Note{Scope: ddlnote.Hidden} // each shard has its own value
	err := conn.ExecAll(ctx, "SET SESSION lock_wait_timeout = 1", hidden.On(alter))
	if err != nil {
		return fmt.Errorf("advance AUTO_INCREMENT of table %s: %w", table, err)
	}
	return nil
}
