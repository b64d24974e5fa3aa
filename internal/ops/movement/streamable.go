package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// requiredBinlogSettings lists the variables needed for a binlog with complete row changes, and how
// to set each. A server that does not have a variable already behaves as required.
var requiredBinlogSettings = []struct{ name, want, hint string }{
	{"log_bin", "ON", "start the server with log_bin"},
	{"binlog_format", "ROW", "SET GLOBAL binlog_format = 'ROW' and reconnect applications"},
	{"binlog_row_image", "FULL", "SET GLOBAL binlog_row_image = 'FULL' and reconnect applications"},
	{"log_bin_trust_function_creators", "ON",
		"SET GLOBAL log_bin_trust_function_creators = ON, so that Pelorus can create write block triggers"},
	{"binlog_row_value_options", "", "SET GLOBAL binlog_row_value_options = '' and reconnect applications"},
	{"binlog_alter_two_phase", "OFF", "SET GLOBAL binlog_alter_two_phase = OFF and reconnect applications"},
	{"gtid_mode", "ON",
		"SET GLOBAL enforce_gtid_consistency = ON, then set gtid_mode to OFF_PERMISSIVE, ON_PERMISSIVE and ON " +
			"in that order"},
}

// checkBinlogSettings rejects a server whose binlog would not contain all row changes. This mainly
// concerns servers that Pelorus did not start.
func checkBinlogSettings(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx,
		"SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', 'binlog_row_image', "+
			"'binlog_row_value_options', 'binlog_alter_two_phase', 'gtid_mode', 'log_bin_trust_function_creators')")
	if err != nil {
		return err
	}
	var errs []error
	for _, v := range requiredBinlogSettings {
		for _, r := range rows {
			if strings.EqualFold(r[0].String(), v.name) && !strings.EqualFold(r[1].String(), v.want) {
				errs = append(errs, Obstacle("the server", fmt.Sprintf("its %s is %s, but streaming requires %s",
					v.name, r[1], cmp.Or(v.want, "an empty value")), v.hint))
			}
		}
	}
	_, rows, err = conn.QueryAll(ctx, "XA RECOVER")
	if errno.Is(err, errno.XAFailed) {
		err = nil
	}
	if len(rows) > 0 {
		err = Obstacle("the server",
			fmt.Sprintf("it has %d prepared XA transactions, whose rows would be missed if they commit later",
				len(rows)),
			"list them with XA RECOVER and end them with XA COMMIT or XA ROLLBACK")
	}
	return errors.Join(append(errs, err)...)
}

// tableFilterSQL returns " AND column IN (tables)", or a condition that excludes helper tables if
// tables is empty.
func tableFilterSQL(column string, tables []string) string {
	if len(tables) == 0 {
		return " AND NOT " + flavor.HasPrefixSQL(column, move.HelperTablePrefix) + " AND NOT " +
			flavor.HasPrefixSQL(column, move.StagingTablePrefix)
	}
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = value.String(t)
	}
	return " AND " + column + " IN (" + strings.Join(names, ", ") + ")"
}

// TableObstacles returns an Obstacle for each reason why the rows of the tables would not reach a
// target unchanged. It checks the whole database if tables is empty.
func TableObstacles(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	where := "table_schema = " + value.String(database) + tableFilterSQL("table_name", tables)
	return errors.Join(checkBinlogSettings(ctx, conn), checkVersioning(ctx, conn, where),
		checkTransactional(ctx, conn, where), checkPeriodKeys(ctx, conn, database, where),
		checkHashedKeys(ctx, conn, database, tables), checkSequenceDefaults(ctx, conn, where),
		checkTimeZoneDependence(ctx, conn, where))
}

// CheckWithoutParents is like TableObstacles for a stream that copies a table apart from its
// parents. It also rejects cascades, and the tables of a materialization.
func CheckWithoutParents(ctx context.Context, conn *client.Conn, database, table string) error {
	errs := []error{TableObstacles(ctx, conn, database, []string{table})}
	if strings.HasPrefix(table, move.StagingTablePrefix) {
		errs = append(errs, Obstacle("table "+table, "it belongs to a materialize workflow",
			"end that with `pelorus materialize cancel`"))
	}
	keys, err := tabledef.CascadingKeys(ctx, conn, database)
	for _, k := range keys {
		if k.ChildTable == table {
			errs = append(errs, Obstacle("foreign key "+k.Name+" of table "+k.ChildTable,
				"this workflow does not copy the parent, and servers do not log the cascades of all sessions",
				"change it to RESTRICT"))
		}
	}
	return errors.Join(append(errs, err)...)
}

// eachRow joins the results of check for the rows of a query.
func eachRow(ctx context.Context, conn *client.Conn, query string, check func([]client.Value) error) error {
	_, rows, err := conn.QueryAll(ctx, query)
	errs := []error{err}
	for _, r := range rows {
		errs = append(errs, check(r))
	}
	return errors.Join(errs...)
}

// checkVersioning rejects MariaDB's system-versioned tables. where selects the tables.
func checkVersioning(ctx context.Context, conn *client.Conn, where string) error {
	return eachRow(ctx, conn, "SELECT table_name FROM information_schema.tables WHERE "+where+
		" AND table_type = 'SYSTEM VERSIONED' ORDER BY 1", func(r []client.Value) error {
		return Obstacle("table "+r[0].String(), "it is system-versioned, and its row history would be lost",
			"save the history if you need it, then run ALTER TABLE "+value.Ident(r[0].String())+
				" DROP SYSTEM VERSIONING")
	})
}

// checkTransactional rejects tables that cannot be committed atomically with the stream position.
// where selects the tables.
func checkTransactional(ctx context.Context, conn *client.Conn, where string) error {
	return eachRow(ctx, conn, "SELECT table_name, engine FROM information_schema.tables WHERE "+where+
		" AND table_type = 'BASE TABLE' AND engine IN (SELECT engine FROM information_schema.engines WHERE "+
		"transactions = 'NO') ORDER BY 1", func(r []client.Value) error {
		return Obstacle("table "+r[0].String(), "its engine "+r[1].String()+" is nontransactional",
			"run ALTER TABLE "+value.Ident(r[0].String())+" ENGINE = InnoDB")
	})
}

// checkPeriodKeys rejects MariaDB tables with a WITHOUT OVERLAPS key, which do not support REPLACE.
// where selects the tables.
func checkPeriodKeys(ctx context.Context, conn *client.Conn, database, where string) error {
	if !conn.IsMariaDB() {
		return nil
	}
	// Only SHOW CREATE TABLE reveals such a key. It has at least three parts: one column and the
	// two ends of the period.
	return eachRow(ctx, conn, "SELECT DISTINCT table_name FROM information_schema.statistics WHERE "+where+
		" AND non_unique = 0 AND seq_in_index = 3 ORDER BY 1", func(t []client.Value) error {
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(t[0].String()))
		if err != nil || !strings.Contains(rows[0][1].String(), "` WITHOUT OVERLAPS)") {
			return err
		}
		return Obstacle("table "+t[0].String(), "it has a key WITHOUT OVERLAPS, which streams do not support",
			"until the rows are moved, replace it with a key on the same columns and the start of the period")
	})
}

// checkHashedKeys rejects tables with a hashed unique key on MariaDB versions whose REPLACE
// mishandles such keys. It checks the whole database if tables is empty. Sources must pass too,
// because reverse replication writes to them.
func checkHashedKeys(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil || !fl.IsMariaDB() || fl.Has(flavor.ReplacesHashed) {
		return err
	}
	return eachRow(ctx, conn, "SELECT DISTINCT table_name, index_name FROM information_schema.statistics WHERE "+
		"table_schema = "+value.String(database)+tableFilterSQL("table_name", tables)+
		" AND non_unique = 0 AND index_type = 'HASH' ORDER BY 1, 2", func(r []client.Value) error {
		return Obstacle(fmt.Sprintf("key %s of table %s", r[1], r[0]),
			"it is UNIQUE USING HASH, which REPLACE mishandles in this MariaDB version",
			"upgrade to 10.5.25, 10.6.18, 10.11.8, 11.4.2 or later, or drop the key until the rows are moved")
	})
}

// checkSequenceDefaults rejects tables with a default from a MariaDB sequence, because sequences
// are not moved. where selects the tables.
func checkSequenceDefaults(ctx context.Context, conn *client.Conn, where string) error {
	return eachRow(ctx, conn, "SELECT table_name, column_name FROM information_schema.columns WHERE "+where+
		" AND column_default LIKE '%nextval(`%' ORDER BY 1, 2", func(r []client.Value) error {
		return Obstacle(fmt.Sprintf("column %s of table %s", r[1], r[0]),
			"it takes its default from a sequence on the server, which is not moved",
			"drop the default and give the table an `auto_increment` in the vschema")
	})
}
