// Package sourcecheck finds the privileges and settings that the source of an import lacks, each
// with its fix. It writes nothing, and needs no privilege itself. See
// docs/reference/import-source.md.
package sourcecheck

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
)

// Options describe an import.
type Options struct {
	Databases []string
	// ReplaceDefiners waives the privilege to name another definer for a trigger or an event.
	ReplaceDefiners bool
	// CopiesUsers asks for a warning if the account cannot read the source's users.
	CopiesUsers bool
}

// Result describes a source.
type Result struct {
	// Flavor and ServerVersion are as in topov1.Tablet. They are empty if the check could not run,
	// or if the server is neither MySQL nor MariaDB.
	Flavor, ServerVersion string
	// IsReplica is true if the server is read-only or applies the changes of another. It can serve
	// the copy, but not the switch.
	IsReplica bool
	// NeedsWorkerAccount is true if the account must not open views; see external.WorkerAccount.
	NeedsWorkerAccount bool
	// Identity is equal for two addresses of one running server.
	Identity string
	// NeedGateways has the databases whose stored code calls a props.ClientFunction.
	NeedGateways []string
	Warnings     []string
}

// check is the state of one call of Check.
type check struct {
	Options
	conn     *client.Conn
	flavor   *flavor.Flavor
	settings preflight.Settings
	// account is USER@HOST, as CURRENT_USER() and the definers of objects have it.
	account   string
	grants    *grants
	result    Result
	obstacles []error
}

// Check inspects the server and the account of a session. The error joins one preflight.Obstacle
// for each finding, and the Result is then valid too. Any other error means that the check could
// not run.
func Check(ctx context.Context, conn *client.Conn, o Options) (Result, error) {
	const supported = "use a server of MySQL 5.7.20 to 9 or MariaDB 10.5 to 11.8"
	version := conn.ServerVersion()
	if strings.Contains(strings.ToLower(version), "pelorus") {
		return Result{}, preflight.Obstacle("the server", "it is a Pelorus gateway, which has no binlog",
			"name the MySQL or MariaDB server that has the data")
	}
	fl, _, err := flavor.Detect(version)
	if err != nil {
		return Result{}, preflight.Obstacle("the server", fmt.Sprintf("its version is %.100q", version), supported)
	}
	c := &check{Options: o, conn: conn, flavor: fl, result: Result{Flavor: fl.Name()}}
	if !fl.IsImportable() {
		c.obstacle("the server", "it is "+fl.String(), supported)
	}
	for _, step := range []func(context.Context) error{
		c.identify, c.checkDatabases, c.checkReplication, c.checkPrivileges, c.checkDefiners, c.checkBinlog,
		c.checkRetention, c.checkConnections, c.checkUsers, c.checkClientFunctions,
	} {
		if err := step(ctx); err != nil {
			return Result{}, fmt.Errorf("check the source: %w", err)
		}
	}
	return c.result, errors.Join(c.obstacles...)
}

// identify reads what the other steps share.
func (c *check) identify(ctx context.Context) (err error) {
	if c.settings, err = preflight.ReadSettings(ctx, c.conn); err != nil {
		return err
	}
	c.result.ServerVersion = c.settings.Variables["version"]
	_, rows, err := c.conn.QueryAll(ctx, "SELECT CURRENT_USER(), CONCAT_WS(' ', @@server_id, @@hostname, @@port)")
	if err != nil {
		return err
	}
	c.account = rows[0][0].String()
	// This is not server_uuid, which MariaDB lacks and a copy of a data directory keeps.
	c.result.Identity = rows[0][1].String()
	c.grants, err = readGrants(ctx, c.conn, c.settings.Variables["partial_revokes"] != "ON")
	c.result.NeedsWorkerAccount = err == nil && c.flavor.IsMariaDB() && c.grants.callsFunctions
	return err
}

func (c *check) obstacle(object, problem, fix string) {
	c.obstacles = append(c.obstacles, preflight.Obstacle(object, problem, fix))
}

func (c *check) warn(format string, args ...any) {
	c.result.Warnings = append(c.result.Warnings, fmt.Sprintf(format, args...))
}

// grantee returns the account as a statement names it.
func (c *check) grantee() string {
	at := strings.LastIndexByte(c.account, '@')
	return value.String(c.account[:max(at, 0)]) + "@" + value.String(c.account[at+1:])
}

// records returns the rows of a query by column name. allowed is false if the account lacks a
// privilege for it.
func (c *check) records(ctx context.Context, query string) (all []map[string]string, allowed bool, _ error) {
	columns, rows, err := c.conn.QueryAll(ctx, query)
	if isDenied(err) {
		return nil, false, nil
	}
	for _, row := range rows {
		record := make(map[string]string, len(row))
		for i, column := range columns {
			record[column.Name] = row[i].String()
		}
		all = append(all, record)
	}
	return all, err == nil, err
}

// column returns the first column of a query's rows.
func (c *check) column(ctx context.Context, query string) (values []string, _ error) {
	err := c.conn.EachRow(ctx, query, func(row []string) { values = append(values, row[0]) })
	return values, err
}

// inDatabases returns the condition that a column names one of the databases.
func (c *check) inDatabases(column string) string {
	names := []string{"''"} // the list must not be empty
	for _, name := range c.Databases {
		names = append(names, value.String(name))
	}
	return column + " IN (" + strings.Join(names, ", ") + ")"
}

func isDenied(err error) bool {
	return errno.Is(err, errno.PrivilegeNeeded, errno.DatabaseAccessDenied, errno.TableAccessDenied,
		errno.ColumnAccessDenied, errno.RoutineAccessDenied)
}
