package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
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

// errXARecoverDenied is MySQL's error for XA RECOVER without the XA_RECOVER_ADMIN privilege.
const errXARecoverDenied = 1401

// checkBinlogSettings rejects a server whose binlog would not contain all row changes. This mainly
// concerns servers that Pelorus did not start.
func checkBinlogSettings(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx,
		"SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', 'binlog_row_image', "+
			"'binlog_row_value_options', 'binlog_alter_two_phase', 'gtid_mode', 'log_bin_trust_function_creators')")
	if err != nil {
		return err
	}
	for _, v := range requiredBinlogSettings {
		for _, r := range rows {
			if strings.EqualFold(r[0].String(), v.name) && !strings.EqualFold(r[1].String(), v.want) {
				return run.Permanent(errcode.New(errcode.RefusedByState,
					fmt.Sprintf("the server's %s is %s, but streaming requires %s: %s",
						v.name, r[1], cmp.Or(v.want, "an empty value"), v.hint)))
			}
		}
	}
	_, rows, err = conn.QueryAll(ctx, "XA RECOVER")
	if mysqlErr, ok := errors.AsType[*wire.MySQLError](err); ok && mysqlErr.Errno == errXARecoverDenied {
		return nil
	}
	if err == nil && len(rows) > 0 {
		return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"the server has %d prepared XA transactions, whose rows would be missed if they commit later; list them "+
				"with XA RECOVER and end them with XA COMMIT or XA ROLLBACK", len(rows))))
	}
	return err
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

// CheckStreamable rejects tables whose rows would not reach a target unchanged, for example because
// changes bypass the binlog or would be applied twice. It checks the whole database if tables is
// empty.
func CheckStreamable(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	if err := checkBinlogSettings(ctx, conn); err != nil {
		return err
	}
	schemaLiteral := value.String(database)
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		schemaLiteral+tableFilterSQL("table_name", tables)+" AND table_type = 'SYSTEM VERSIONED' ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"table %[1]s is system-versioned, and its row history would be lost; save the history if you need it, "+
				"then run ALTER TABLE %[1]s DROP SYSTEM VERSIONING", rows[0][0])))
	}
	if err := checkTransactional(ctx, conn,
		"table_schema = "+schemaLiteral+tableFilterSQL("table_name", tables)); err != nil {
		return err
	}
	if err := checkPeriodKeys(ctx, conn, database,
		"table_schema = "+schemaLiteral+tableFilterSQL("table_name", tables)); err != nil {
		return err
	}
	if err := checkHashedKeys(ctx, conn, database, tables); err != nil {
		return err
	}
	if err := checkSequenceDefaults(ctx, conn,
		"table_schema = "+schemaLiteral+tableFilterSQL("table_name", tables)); err != nil {
		return err
	}
	if err := checkTimeZoneDependence(ctx, conn,
		"table_schema = "+schemaLiteral+tableFilterSQL("table_name", tables)); err != nil {
		return err
	}
	_, rows, err = conn.QueryAll(ctx,
		"SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE trigger_schema = "+
			schemaLiteral+
			tableFilterSQL("event_object_table", tables)+
			" AND trigger_name NOT LIKE "+value.String(move.WriteBlockPrefix+"%")+" ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 && strings.HasPrefix(rows[0][1].String(), move.StagingTablePrefix) {
		return run.Permanent(errcode.New(errcode.RefusedByState,
			fmt.Sprintf("table %s belongs to a materialize workflow; end it with `pelorus materialize cancel`",
				rows[0][1])))
	}
	if len(rows) > 0 {
		return run.Permanent(errcode.New(errcode.RefusedByState,
			fmt.Sprintf("trigger %s of table %s would run again on the target; drop it", rows[0][0], rows[0][1])))
	}
	_, rows, err = conn.QueryAll(ctx,
		"SELECT constraint_name, table_name, delete_rule, update_rule FROM "+
			"information_schema.referential_constraints WHERE constraint_schema = "+schemaLiteral+
			tableFilterSQL("table_name", tables)+
			" AND (delete_rule IN ('CASCADE', 'SET NULL', 'SET DEFAULT') OR update_rule IN ('CASCADE', 'SET NULL', "+
			"'SET DEFAULT')) ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"foreign key %s of table %s changes rows without logging them in the binlog (ON DELETE %s, ON UPDATE "+
				"%s); change it to RESTRICT", rows[0][0], rows[0][1], rows[0][2], rows[0][3])))
	}
	return nil
}

// checkTransactional rejects tables that cannot be committed atomically with the stream position.
// where selects the tables.
func checkTransactional(ctx context.Context, conn *client.Conn, where string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, engine FROM information_schema.tables WHERE "+where+
		" AND table_type = 'BASE TABLE' AND engine IN (SELECT engine FROM information_schema.engines WHERE "+
		"transactions = 'NO') ORDER BY 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	names := make([]string, len(rows))
	for i, r := range rows {
		names[i] = fmt.Sprintf("%s (%s)", r[0], r[1])
	}
	return run.Permanent(errcode.New(errcode.RefusedByState,
		fmt.Sprintf("cannot stream tables with a nontransactional engine: %s; convert each of them, as in ALTER "+
			"TABLE %s ENGINE = InnoDB",
			strings.Join(names, ", "), value.Ident(rows[0][0].String()))))
}

// checkPeriodKeys rejects MariaDB tables with a WITHOUT OVERLAPS key, which do not support REPLACE.
// where selects the tables.
func checkPeriodKeys(ctx context.Context, conn *client.Conn, database, where string) error {
	if !conn.IsMariaDB() {
		return nil
	}
	// Only SHOW CREATE TABLE reveals such a key. It has at least three parts: one column and the
	// two ends of the period.
	_, tables, err := conn.QueryAll(ctx, "SELECT DISTINCT table_name FROM information_schema.statistics WHERE "+where+
		" AND non_unique = 0 AND seq_in_index = 3 ORDER BY 1")
	if err != nil {
		return err
	}
	for _, t := range tables {
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(t[0].String()))
		if err != nil {
			return err
		}
		if strings.Contains(rows[0][1].String(), "` WITHOUT OVERLAPS)") {
			return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
				"table %s has a key WITHOUT OVERLAPS, which streams do not support; until the rows are moved, "+
					"replace it with a key on the same columns and the start of the period", t[0])))
		}
	}
	return nil
}

// checkHashedKeys rejects tables with a hashed unique key on MariaDB versions whose REPLACE
// mishandles such keys. It checks the whole database if tables is empty. Sources must pass too,
// because reverse replication writes to them.
func checkHashedKeys(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil || !fl.IsMariaDB() || fl.Has(flavor.ReplacesHashed) {
		return err
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT table_name, index_name FROM information_schema.statistics WHERE table_schema = "+value.String(database)+
			tableFilterSQL("table_name", tables)+
			" AND non_unique = 0 AND index_type = 'HASH' ORDER BY 1, 2 LIMIT 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"key %s of table %s is UNIQUE USING HASH, which REPLACE mishandles in this MariaDB version; upgrade to "+
			"10.5.25, 10.6.18, 10.11.8, 11.4.2 or later, or drop the key until the rows are moved",
		rows[0][1], rows[0][0])))
}

// checkSequenceDefaults rejects tables with a default from a MariaDB sequence, because sequences
// are not moved. where selects the tables.
func checkSequenceDefaults(ctx context.Context, conn *client.Conn, where string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, column_name FROM information_schema.columns WHERE "+where+
		" AND column_default LIKE '%nextval(`%' ORDER BY 1, 2 LIMIT 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	return run.Permanent(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"column %s of table %s takes its default from a sequence on the server, which is not moved; drop the default "+
			"and give the table an `auto_increment` in the vschema", rows[0][1], rows[0][0])))
}
