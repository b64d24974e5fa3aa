package clone

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// ErrLacksRows means that a clone would have a table without its rows. MySQL's clone plugin copies
// the rows of InnoDB tables only, and mariadb-backup those of all engines but MEMORY.
var ErrLacksRows = errors.New("a clone cannot copy the rows of tables that do not use InnoDB")

// checkEngines returns ErrLacksRows if the server behind db has such a table.
func checkEngines(ctx context.Context, db *dba.DB, fl *flavor.Flavor) error {
	const shown = 5
	query := "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME)" + ddl.OtherEnginesSQL
	if fl.IsMariaDB() {
		query += " AND ENGINE = 'MEMORY'"
	}
	var tables []string
	if err := db.EachRow(ctx, query+" LIMIT 1000", func(row []string) { tables = append(tables, row[0]) }); err != nil {
		return fmt.Errorf("list the tables that do not use InnoDB: %w", err)
	}
	if len(tables) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s; convert them with ALTER TABLE ... ENGINE=InnoDB", ErrLacksRows,
		prose.List(tables, shown))
}

// checkDonorEngines refuses a clone early that checkInstalledEngines would roll back.
func (c *Cloner) checkDonorEngines(ctx context.Context, src Source) error {
	if src.Restore != nil {
		return nil
	}
	db := c.dial(src.addr())
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// MariaDB opens every table for this query. If that takes too long, the later check decides.
	if err := checkEngines(ctx, db, c.cfg.Server.Binary().Flavor); errors.Is(err, ErrLacksRows) {
		return err
	}
	return nil
}

// checkInstalledEngines rolls back a clone that has a table without its rows. The donor may have
// had that table only during the transfer, so only the clone itself can tell. A backup has the
// files of such tables, or else has reported them.
func (c *Cloner) checkInstalledEngines(ctx context.Context, fl *flavor.Flavor) error {
	if c.current().Restored {
		return nil
	}
	err := checkEngines(ctx, c.cfg.DB, fl)
	if !errors.Is(err, ErrLacksRows) {
		return err
	}
	return errors.Join(err, c.updateRecord(func(r *record) {
		r.Phase = reverting
		r.NoOldData = !exists(c.cfg.Server.DataDir() + oldDataSuffix)
		r.Error = err.Error()
	}))
}
