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
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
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
			case errors.Is(err, errUnsafe), errno.Of(err) != 0 && !errno.IsTransient(err):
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
	// errUnsafe marks a table that only its owner or an operator should convert.
	errUnsafe     = errors.New("the agent does not convert the table")
	errGone       = errors.New("the table has been dropped or converted")
	errNotPrimary = errors.New("the server is no longer the writable primary")
)

// checkConvertible returns errUnsafe if a conversion would take long, or could change what a query
// returns.
func checkConvertible(ctx context.Context, c *dba.Conn, t table) error {
	inDatabase := " TABLE_SCHEMA = " + value.String(t.database)
	isTable := inDatabase + " AND TABLE_NAME = " + value.String(t.name)
	found, err := c.Query(ctx, fmt.Sprint("SELECT ENGINE, DATA_LENGTH + INDEX_LENGTH > ", maxBytes, ", ",
		"EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE", isTable, " AND EXTRA LIKE '%STORED%'), ",
		"EXISTS (SELECT 1 FROM information_schema.TABLES WHERE", inDatabase, " AND ENGINE = 'MRG_MYISAM')",
		ddl.OtherEnginesSQL, " AND", isTable), 1)
	if err != nil {
		return err
	}
	if len(found.Rows) == 0 {
		return errGone
	}
	engine := found.Text(0, 0)
	isLarge, hasStoredColumn, mayBeMerged := found.Text(0, 1) == "1", found.Text(0, 2) == "1", found.Text(0, 3) == "1"
	switch {
	case !ddl.OnlyStoresRows(engine):
		return fmt.Errorf("%w: the engine %s does more than store rows", errUnsafe, engine)
	case isLarge:
		return fmt.Errorf("%w: it has more than %d MiB", errUnsafe, maxBytes>>20)
	case hasStoredColumn:
		return fmt.Errorf("%w: its stored generated column would be computed again, in another session", errUnsafe)
	case mayBeMerged:
		return fmt.Errorf("%w: a MERGE table of its database may depend on it", errUnsafe)
	}
	return nil
}

func convert(ctx context.Context, cfg Config, t table) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	pool := cfg.Admin()
	defer pool.Close()
	return pool.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, sessionSQL); err != nil {
			return err
		}
		if err := checkConvertible(ctx, c, t); err != nil {
			return err
		}
		if !cfg.IsWritablePrimary() { // on MariaDB, the account ignores read_only
			return errNotPrimary
		}
		// InnoDB refuses the row formats of MyISAM and Aria.
		return c.Exec(ctx, "ALTER TABLE "+value.Ident(t.database)+"."+value.Ident(t.name)+
			" ENGINE = InnoDB, ROW_FORMAT = DYNAMIC")
	})
}
