// Package engines converts the tables of a primary to InnoDB. Gateways do not create other tables,
// but stored code can. See docs/design/storage-engines.md.
package engines

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

const (
	// The search runs every interval, or less often if it would take over 1/idleFactor of the time.
	interval   = 5 * time.Second
	idleFactor = 200
	// refusalInterval is how long a table is left alone after the server has refused to convert it.
	refusalInterval = 10 * time.Minute
	// maxBytes limits the size of a table, because a conversion delays the replicas, and a fence.
	maxBytes = 256 << 20
	// maxTables limits the tables of one search.
	maxTables = 1000
	// timeout limits the search, and each conversion.
	timeout = 5 * time.Minute

	// sessionSQL keeps every value as it is, and gives way to the sessions that use the table.
	sessionSQL = "SET NAMES utf8mb4, lock_wait_timeout = 1, " +
		"sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'" +
		" /*!80003 , information_schema_stats_expiry = 0 */"
)

// Config configures Run.
type Config struct {
	// DB is for the search. Admin returns a new pool, for the conversions.
	DB                *dba.DB
	Admin             func() *dba.DB
	IsWritablePrimary func() bool
	Log               *slog.Logger
}

type table struct{ database, name string }

// Run converts tables whenever the server is the primary, until ctx is done.
func Run(ctx context.Context, cfg Config) {
	refusedAt := map[table]time.Time{}
	for pause := interval; retry.Sleep(ctx, pause) == nil; {
		if !cfg.IsWritablePrimary() {
			continue
		}
		began := time.Now()
		tables, err := search(ctx, cfg.DB)
		if err != nil { // the status reports a server that does not respond
			continue
		}
		pause = min(max(interval, idleFactor*time.Since(began)), timeout)

		// The new map forgets the tables that are gone.
		earlier := refusedAt
		refusedAt = map[table]time.Time{}
		for _, t := range tables {
			if time.Since(earlier[t]) < refusalInterval {
				refusedAt[t] = earlier[t]
				continue
			}
			switch err := convert(ctx, cfg, t); {
			case err == nil:
				cfg.Log.Warn("table_converted", "database", t.database, "table", t.name, "engine", "InnoDB")
			case errors.Is(err, errTooLarge), errno.Of(err) != 0 && !errno.IsTransient(err):
				refusedAt[t] = time.Now()
				cfg.Log.Warn("table_not_converted", "database", t.database, "table", t.name, "error", err,
					"next", "run ALTER TABLE ... ENGINE=InnoDB, or drop the table")
			}
		}
	}
}

func search(ctx context.Context, db *dba.DB) (tables []table, _ error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	query := fmt.Sprint("SELECT TABLE_SCHEMA, TABLE_NAME", ddl.OtherEnginesSQL, " LIMIT ", maxTables)
	err := db.EachRow(ctx, query, func(row []string) { tables = append(tables, table{row[0], row[1]}) })
	return tables, err
}

var (
	errTooLarge   = fmt.Errorf("the table has more than %d MiB", maxBytes>>20)
	errNotPrimary = errors.New("the server is no longer the writable primary")
)

func convert(ctx context.Context, cfg Config, t table) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	pool := cfg.Admin()
	defer pool.Close()
	return pool.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, sessionSQL); err != nil {
			return err
		}
		large, err := c.Query(ctx, fmt.Sprint("SELECT 1", ddl.OtherEnginesSQL,
			" AND TABLE_SCHEMA = ", value.String(t.database), " AND TABLE_NAME = ", value.String(t.name),
			" AND DATA_LENGTH + INDEX_LENGTH > ", maxBytes), 1)
		switch {
		case err != nil:
			return err
		case len(large.Rows) > 0:
			return errTooLarge
		case !cfg.IsWritablePrimary(): // on MariaDB, the account ignores read_only
			return errNotPrimary
		}
		// InnoDB refuses the row formats of MyISAM and Aria.
		return c.Exec(ctx, "ALTER TABLE "+value.Ident(t.database)+"."+value.Ident(t.name)+
			" ENGINE = InnoDB, ROW_FORMAT = DYNAMIC")
	})
}
