package preflight

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// CheckTables returns an Obstacle for each reason why the rows of the named tables would not reach
// a target unchanged. It checks the whole database if names is empty.
func CheckTables(ctx context.Context, conn *client.Conn, database string, names []string) error {
	tables, err := tabledef.Definitions(ctx, conn, database, names)
	if err != nil {
		return err
	}
	if len(names) == 0 {
		tables = slices.DeleteFunc(tables, func(t *catalog.Table) bool {
			return strings.HasPrefix(t.Name, reserved.HelperTablePrefix) ||
				strings.HasPrefix(t.Name, reserved.StagingTablePrefix)
		})
	}
	return errors.Join(checkBinlogSettings(ctx, conn), checkVersioning(tables),
		checkTransactional(ctx, conn, tables), checkPeriodKeys(ctx, conn, database, tables),
		checkHashedKeys(conn.ServerVersion(), tables), checkSequenceDefaults(database, tables),
		checkTimeZoneDependence(ctx, conn, database, tables), checkTypedJSON(ctx, conn, database, tables))
}

// CheckTarget returns an Obstacle if the server of a target cannot apply changes to the named
// tables, which must have been created on it.
func CheckTarget(ctx context.Context, conn *client.Conn, database string, names []string) error {
	if !conn.IsMariaDB() { // only MariaDB has hashed keys
		return nil
	}
	tables, err := tabledef.Definitions(ctx, conn, database, names)
	if err != nil {
		return err
	}
	return checkHashedKeys(conn.ServerVersion(), tables)
}

// CheckWithoutParents is like CheckTables for a stream that copies a table apart from its
// parents. It also rejects cascades, and the tables of a materialization.
func CheckWithoutParents(ctx context.Context, conn *client.Conn, database, table string) error {
	errs := []error{CheckGTIDs(ctx, conn), CheckTables(ctx, conn, database, []string{table})}
	if strings.HasPrefix(table, reserved.StagingTablePrefix) {
		errs = append(errs, Obstacle("table "+table, "it belongs to a materialize workflow",
			"end that with `pelorus workflow cancel`"))
	}
	definition, err := tabledef.Normalized(ctx, conn, database, table)
	errs = append(errs, err)
	if len(tabledef.SequenceUses(definition)) > 0 {
		errs = append(errs, Obstacle("table "+table, "a default uses a sequence, which this workflow does not copy",
			"drop the default"))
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

// checkVersioning rejects MariaDB's system-versioned tables.
func checkVersioning(tables []*catalog.Table) error {
	var errs []error
	for _, t := range tables {
		if f := placement.HistoryObstacle(t); f != nil {
			errs = append(errs, Obstacle(f.Object, f.Reason, f.Fix))
		}
	}
	return errors.Join(errs...)
}

// checkTransactional rejects tables that cannot be committed atomically with the stream position.
func checkTransactional(ctx context.Context, conn *client.Conn, tables []*catalog.Table) error {
	_, engines, err := conn.QueryAll(ctx, "SELECT engine FROM information_schema.engines WHERE transactions = 'NO'")
	errs := []error{err}
	for _, t := range tables {
		isEngine := func(row []client.Value) bool { return strings.EqualFold(row[0].String(), t.Engine) }
		if slices.ContainsFunc(engines, isEngine) {
			errs = append(errs, Obstacle("table "+t.Name, "its engine "+t.Engine+" is nontransactional",
				"run ALTER TABLE "+value.Ident(t.Name)+" ENGINE = InnoDB"))
		}
	}
	return errors.Join(errs...)
}

// checkPeriodKeys rejects MariaDB tables with a WITHOUT OVERLAPS key, which do not support REPLACE.
func checkPeriodKeys(ctx context.Context, conn *client.Conn, database string, tables []*catalog.Table) error {
	if !conn.IsMariaDB() {
		return nil
	}
	// Only SHOW CREATE TABLE reveals such a key. It has at least three parts: one column and the
	// two ends of the period.
	mayHavePeriod := func(x catalog.Index) bool { return x.Unique && len(x.Parts) >= 3 }
	var errs []error
	for _, t := range tables {
		if !slices.ContainsFunc(t.Indexes, mayHavePeriod) {
			continue
		}
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(database)+"."+value.Ident(t.Name))
		if err != nil {
			return err
		}
		if strings.Contains(rows[0][1].String(), "` WITHOUT OVERLAPS)") {
			errs = append(errs, Obstacle("table "+t.Name, "it has a key WITHOUT OVERLAPS, which streams do not support",
				"until the rows are moved, replace it with a key on the same columns and the start of the period"))
		}
	}
	return errors.Join(errs...)
}

// checkHashedKeys rejects tables with a hashed unique key on MariaDB versions whose REPLACE
// mishandles such keys. Sources must pass too, because reverse replication writes to them.
func checkHashedKeys(serverVersion string, tables []*catalog.Table) error {
	fl, _, err := flavor.Detect(serverVersion)
	if err != nil || !fl.IsMariaDB() || fl.Has(flavor.ReplacesHashed) {
		return err
	}
	var errs []error
	for _, t := range tables {
		for _, x := range t.Indexes {
			if x.Unique && t.IsHashed(x) {
				errs = append(errs, Obstacle("key "+x.Name+" of table "+t.Name,
					"it is UNIQUE USING HASH, which REPLACE mishandles in this MariaDB version",
					"upgrade to 10.5.25, 10.6.18, 10.11.8, 11.4.2 or later, or drop the key until the rows are moved"))
			}
		}
	}
	return errors.Join(errs...)
}

// checkSequenceDefaults rejects tables with a default from a MariaDB sequence of another database.
// A sequence follows the home of its own.
func checkSequenceDefaults(database string, tables []*catalog.Table) error {
	var errs []error
	isForeign := func(use tabledef.SequenceUse) bool { return use.Database != "" && use.Database != database }
	for _, t := range tables {
		for _, c := range t.Columns {
			if c.DefaultIsExpr && slices.ContainsFunc(tabledef.SequenceUses(c.Default), isForeign) {
				errs = append(errs, Obstacle("column "+c.Name+" of table "+t.Name,
					"it takes its default from a sequence of another database",
					"use a sequence of database "+database+", or drop the default"))
			}
		}
	}
	return errors.Join(errs...)
}
