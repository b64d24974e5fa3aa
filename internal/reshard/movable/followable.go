// Package movable refuses tables whose rows would not arrive as they are, and servers whose logs do not say all about rows. Each refusal says what to do.
//
// It only reads, and does not choose which tables are moved.
package movable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// logging are the variables without which a server's binary log does not say all about rows, and what turns them on while it runs. A server that lacks one of them does what
// is wanted by itself.
var logging = []struct{ name, want, cure string }{
	{"log_bin", "ON", "start the server with log_bin"},
	{"binlog_format", "ROW", "SET GLOBAL binlog_format = 'ROW', and let applications connect again"},
	{"binlog_row_image", "FULL", "SET GLOBAL binlog_row_image = 'FULL', and let applications connect again"},
	{"log_bin_trust_function_creators", "ON", "SET GLOBAL log_bin_trust_function_creators = ON, with which Pelorus' accounts can close tables by triggers"},
	{"binlog_row_value_options", "", "SET GLOBAL binlog_row_value_options = '', and let applications connect again"},
	{"binlog_alter_two_phase", "OFF", "SET GLOBAL binlog_alter_two_phase = OFF, and let applications connect again"},
	{"gtid_mode", "ON", "SET GLOBAL enforce_gtid_consistency = ON, and then gtid_mode = OFF_PERMISSIVE, ON_PERMISSIVE and ON, one after the other"},
}

// errMayNotAsk is MySQL's answer to XA RECOVER if the account lacks XA_RECOVER_ADMIN.
const errMayNotAsk = 1401

// logged refuses a server whose binary log does not say all about rows: one that Pelorus has not started itself.
func logged(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', 'binlog_row_image', 'binlog_row_value_options', 'binlog_alter_two_phase', 'gtid_mode', 'log_bin_trust_function_creators')")
	if err != nil {
		return err
	}
	for _, v := range logging {
		for _, r := range rows {
			if strings.EqualFold(r[0].String(), v.name) && !strings.EqualFold(r[1].String(), v.want) {
				return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("the server's %s is %s, and rows can only be followed with %s: %s", v.name, r[1], cmp.Or(v.want, "none"), v.cure)))
			}
		}
	}
	_, rows, err = conn.QueryAll(ctx, "XA RECOVER")
	if answer, ok := errors.AsType[*wire.MySQLError](err); ok && answer.Errno == errMayNotAsk {
		return nil
	}
	if err == nil && len(rows) > 0 {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"the server has %d prepared XA transactions, whose rows would be missing if they are committed later: end them (XA RECOVER lists them, XA COMMIT or XA ROLLBACK ends one)", len(rows))))
	}
	return err
}

// among is the condition, with its AND, that a column has the name of one of some tables; "" if none are named.
func among(column string, tables []string) string {
	if len(tables) == 0 {
		return ""
	}
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = value.String(t)
	}
	return " AND " + column + " IN (" + strings.Join(names, ", ") + ")"
}

// Followable refuses tables of a database, all if none are named, whose rows change without the binary log having it, or would be changed twice.
func Followable(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	if err := logged(ctx, conn); err != nil {
		return err
	}
	in := value.String(database)
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+in+among("table_name", tables)+" AND table_type = 'SYSTEM VERSIONED' ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"table %[1]s is system-versioned, and the history of its rows would be lost: keep a copy of it if you need it, then ALTER TABLE %[1]s DROP SYSTEM VERSIONING", rows[0][0])))
	}
	if err := transactional(ctx, conn, "table_schema = "+in+among("table_name", tables)); err != nil {
		return err
	}
	if err := periods(ctx, conn, database, "table_schema = "+in+among("table_name", tables)); err != nil {
		return err
	}
	if err := Replaceable(ctx, conn, database, tables); err != nil {
		return err
	}
	if err := sequenced(ctx, conn, "table_schema = "+in+among("table_name", tables)); err != nil {
		return err
	}
	if err := zoned(ctx, conn, "table_schema = "+in+among("table_name", tables)); err != nil {
		return err
	}
	_, rows, err = conn.QueryAll(ctx, "SELECT trigger_name, event_object_table FROM information_schema.triggers WHERE trigger_schema = "+in+among("event_object_table", tables)+
		" AND trigger_name NOT LIKE "+value.String(gate.Prefix+"%")+" ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 && strings.HasPrefix(rows[0][1].String(), move.CopiedPrefix) {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("table %s belongs to a workflow that keeps a query's result up to date: end that with `pelorus materialize cancel`", rows[0][1])))
	}
	if len(rows) > 0 {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("trigger %s of table %s would run again where its rows go: drop it", rows[0][0], rows[0][1])))
	}
	_, rows, err = conn.QueryAll(ctx, "SELECT constraint_name, table_name, delete_rule, update_rule FROM information_schema.referential_constraints WHERE constraint_schema = "+in+
		among("table_name", tables)+" AND (delete_rule IN ('CASCADE', 'SET NULL', 'SET DEFAULT') OR update_rule IN ('CASCADE', 'SET NULL', 'SET DEFAULT')) ORDER BY 1 LIMIT 1")
	if err != nil {
		return err
	}
	if len(rows) > 0 {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
			"foreign key %s of table %s changes rows that the binary log does not have (ON DELETE %s, ON UPDATE %s): make it RESTRICT", rows[0][0], rows[0][1], rows[0][2], rows[0][3])))
	}
	return nil
}

// transactional refuses tables that can't be written together with the position of their stream. where chooses the tables.
func transactional(ctx context.Context, conn *client.Conn, where string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, engine FROM information_schema.tables WHERE "+where+
		" AND table_type = 'BASE TABLE' AND engine IN (SELECT engine FROM information_schema.engines WHERE transactions = 'NO') ORDER BY 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	names := make([]string, len(rows))
	for i, r := range rows {
		names[i] = fmt.Sprintf("%s (%s)", r[0], r[1])
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("these tables have an engine without transactions, and can't be followed: %s. ALTER TABLE %s ENGINE = InnoDB, and so on",
		strings.Join(names, ", "), value.Ident(rows[0][0].String()))))
}

// periods refuses tables with a key of MariaDB that has a period in it, in which servers let no row take the place of another. where chooses the tables of a database.
func periods(ctx context.Context, conn *client.Conn, database, where string) error {
	if !conn.IsMariaDB() {
		return nil
	}
	// Only its definition tells. It has three parts at least: one of its own, and the period's two.
	_, tables, err := conn.QueryAll(ctx, "SELECT DISTINCT table_name FROM information_schema.statistics WHERE "+where+" AND non_unique = 0 AND seq_in_index = 3 ORDER BY 1")
	if err != nil {
		return err
	}
	for _, t := range tables {
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(t[0].String()))
		if err != nil {
			return err
		}
		if strings.Contains(rows[0][1].String(), "` WITHOUT OVERLAPS)") {
			return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
				"table %s has a key WITHOUT OVERLAPS, into which streams can't write: make it a key of the same columns and the period's beginning until the rows are moved", t[0])))
		}
	}
	return nil
}

// Replaceable refuses tables of a database, all if none are named, with a unique key of hashes on releases of MariaDB that can't replace rows by one. Streams write into sources too, on the way back.
func Replaceable(ctx context.Context, conn *client.Conn, database string, tables []string) error {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil || !fl.IsMariaDB() || fl.Has(flavor.ReplacesHashed) {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, index_name FROM information_schema.statistics WHERE table_schema = "+value.String(database)+among("table_name", tables)+
		" AND non_unique = 0 AND index_type = 'HASH' ORDER BY 1, 2 LIMIT 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"key %s of table %s is unique USING HASH, by which this release of MariaDB replaces rows wrongly: upgrade it (10.5.25, 10.6.18, 10.11.8, 11.4.2 or later), or drop the key until the rows are moved", rows[0][1], rows[0][0])))
}

// sequenced refuses tables with a default that is drawn from one of MariaDB's sequences, which stays where it is. where chooses the tables.
func sequenced(ctx context.Context, conn *client.Conn, where string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, column_name FROM information_schema.columns WHERE "+where+" AND column_default LIKE '%nextval(`%' ORDER BY 1, 2 LIMIT 1")
	if err != nil || len(rows) == 0 {
		return err
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf(
		"column %s of table %s takes its default from a sequence of the server, which is not moved: drop the default, and give the table an `auto_increment` in the vschema", rows[0][1], rows[0][0])))
}
