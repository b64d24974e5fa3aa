package databases

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

const (
	// sessionSQL makes a session independent of the server's defaults. A statement that waits for
	// a metadata lock blocks backups and fences, so it gives way now and then.
	sessionSQL = "SET NAMES utf8mb4, sql_mode = '', autocommit = 1, foreign_key_checks = 0, lock_wait_timeout = 10, " +
		"sql_select_limit = 18446744073709551615, sql_big_selects = 1"
	// grantsTimeout limits one wait for the accounts, which are polled every grantsInterval.
	grantsTimeout, grantsInterval = 30 * time.Second, 2 * time.Millisecond
	// namesPerStatement limits the tables in one DROP TABLE, and the counters in one DELETE.
	namesPerStatement = 200
	// maxWarnings limits the warnings in a record.
	maxWarnings = 8
)

// server is the primary of a shard.
type server struct {
	Config
	shard  *topov1.Shard
	flavor *flavor.Flavor
}

func session(ctx context.Context, db *dba.DB, f func(*dba.Conn) error) error {
	return db.Session(ctx, func(c *dba.Conn) error {
		// A merged binlog gets only the statements with a note.
		ddlnote.Hide(c.Client())
		if err := c.Exec(ctx, sessionSQL); err != nil {
			return err
		}
		return f(c)
	})
}

func (s *server) cancel(ctx context.Context, d *topo.Database) error {
	ctx, cancel := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
	defer cancel()
	s.Log.Info("database_operation_abandoned", "database", d.Name, "action", d.Record.GetOperation().GetAction())
	return databases.Cancel(ctx, s.Topo, d)
}

// work runs the current phase of a database's operation and reports the outcome. An error means
// that it must be tried again.
func (s *server) work(ctx context.Context, seen *topo.Database) error {
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	// The watch can be behind by any time. The name may by now belong to another database.
	reading, stopReading := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
	d, err := s.Topo.Database(reading, seen.Name)
	stopReading()
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if d.Keyspace != s.shard.GetKeyspace() || !dbstate.Awaits(d, s.shard) {
		return nil
	}
	report := func(ctx context.Context, outcome dbstate.Outcome) error {
		ctx, cancel := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
		defer cancel()
		return databases.Report(ctx, s.Topo, d, s.shard.GetName(), outcome)
	}

	var heartbeats sync.WaitGroup
	running, stop := context.WithCancel(ctx)
	heartbeats.Go(func() {
		for retry.Sleep(running, databases.HeartbeatInterval) == nil {
			_ = report(running, dbstate.Outcome{IsRunning: true}) // the requester notices if all fail
		}
	})
	var outcome dbstate.Outcome
	op := d.Record.GetOperation()
	if op.GetPhase() == dbstate.Checking {
		outcome, err = s.check(ctx, d)
	} else {
		outcome, err = s.apply(ctx, d)
	}
	stop()
	heartbeats.Wait()

	if err == nil {
		return report(ctx, outcome)
	}
	failure := describeFailure(err)
	// A drop that has failed is tried again, and one report of that is enough.
	if failure == nil || op.GetReport().GetError() != nil {
		return err
	}
	if reportErr := report(ctx, dbstate.Outcome{Error: failure}); reportErr != nil {
		return reportErr
	}
	if op.GetPhase() == dbstate.Applying && drops(op) {
		return err
	}
	return nil
}

// describeFailure returns err for the requester, or nil if it is due to the state of the server.
func describeFailure(err error) *errorv1.Error {
	if _, isRefusal := errcode.Of(err); isRefusal {
		return apierr.ToProto(err)
	}
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	// The accounts of a new server may still lack their grants.
	isUnavailable := errno.IsLoginDenied(err) ||
		errno.Is(err, errno.TooManyConnections, errno.OfflineMode, errno.TableAccessDenied)
	if !fromServer || errno.IsTransient(err) || isUnavailable {
		return nil
	}
	// These statements have no rows, so the message quotes none.
	failure := apierr.Detail(err)
	failure.Message = new(strings.ToValidUTF8(my.Message, "?"))
	return failure
}

// check looks for a reason to refuse d's operation.
func (s *server) check(ctx context.Context, d *topo.Database) (outcome dbstate.Outcome, _ error) {
	op, where := d.Record.GetOperation(), d.Keyspace+"/"+s.shard.GetName()
	err := session(ctx, s.Admin(), func(c *dba.Conn) (err error) {
		// A server reports a mistake in the options before anything else.
		if outcome.Warnings, err = checkOptions(ctx, c, d); err != nil {
			return err
		}
		if err := readDefaults(ctx, c, d, &outcome); err != nil {
			return err
		}
		exists := outcome.Collation != ""
		isNew := op.GetAction() == dbstate.ActionCreate && !d.IsPermanent()
		isNewHere := op.GetAction() == dbstate.ActionAddShards && slices.Contains(op.GetShards(), s.shard.GetName())
		switch {
		case exists && (isNew || isNewHere):
			return errcode.New(errcode.UnmanagedDatabase, d.DBName, where)
		case !exists && op.GetAction() == dbstate.ActionAdopt:
			return errcode.New(errcode.RecordMissing, "database "+d.DBName+" on the primary of", where)
		case isNew, isNewHere, op.GetAction() == dbstate.ActionAdopt:
			return s.checkGrantable(ctx, c, d)
		case op.GetAction() != dbstate.ActionDrop:
			return nil
		}
		if err := s.checkWritable(ctx, c, d); err != nil {
			return err
		}
		tables, err := listTables(ctx, c, d)
		for name := range tables {
			if !reserved.IsIndexTable(name) && !strings.HasPrefix(name, reserved.HelperTablePrefix) {
				outcome.Tables++
			}
		}
		if err != nil || op.GetSkipForeignKeyChecks() {
			return err
		}
		return s.checkUnreferenced(ctx, c, d)
	})
	return outcome, err
}

// optionsSQL returns the options of CREATE DATABASE with a leading space.
func optionsSQL(options []*topov1.DatabaseOption) (sql string, _ error) {
	for _, o := range options {
		// The name comes from a gateway, which must not choose the SQL that the agent runs.
		if !slices.Contains([]string{"CHARSET", "COLLATE", "ENCRYPTION", "COMMENT"}, o.GetName()) {
			return "", errcode.New(errcode.SyntaxError, fmt.Sprintf("a database has no option %.64q", o.GetName()))
		}
		sql += " " + o.GetName() + " " + value.String(o.GetValue())
	}
	return sql, nil
}

// checkOptions has the server parse the options of d's operation, and returns its warnings.
func checkOptions(ctx context.Context, c *dba.Conn, d *topo.Database) (warnings []*errorv1.Error, _ error) {
	options, err := optionsSQL(d.Record.GetOperation().GetOptions())
	if err != nil || options == "" {
		return nil, err
	}
	err = c.Exec(ctx, "PREPARE options FROM "+value.String("CREATE DATABASE "+value.Ident(d.DBName)+options))
	if err != nil {
		return nil, err
	}
	r, err := c.Query(ctx, "SHOW WARNINGS", maxWarnings)
	if err != nil {
		return nil, err
	}
	for i := range r.Rows {
		number, _ := strconv.ParseUint(r.Text(i, 1), 10, 16) // a server sends a number
		warnings = append(warnings, &errorv1.Error{
			ServerErrno: new(uint32(number)), SqlState: new(errno.State(uint16(number))),
			Message: new(strings.ToValidUTF8(r.Text(i, 2), "?")),
		})
	}
	return warnings, nil
}

// readDefaults sets the character set and the collation, if the server has the database.
func readDefaults(ctx context.Context, c *dba.Conn, d *topo.Database, outcome *dbstate.Outcome) error {
	r, err := c.Query(ctx, "SELECT DEFAULT_CHARACTER_SET_NAME, DEFAULT_COLLATION_NAME FROM "+
		"information_schema.SCHEMATA WHERE SCHEMA_NAME = "+value.String(d.DBName), 1)
	if err != nil {
		return err
	}
	outcome.CharacterSet = r.Text(0, 0)
	outcome.Collation = r.Text(0, 1)
	return nil
}

// listTables returns the TABLE_TYPE of the database's tables, views and sequences by name.
func listTables(ctx context.Context, c *dba.Conn, d *topo.Database) (map[string]string, error) {
	tables := map[string]string{}
	err := c.EachRow(ctx, "SHOW FULL TABLES FROM "+value.Ident(d.DBName), func(f []string) { tables[f[0]] = f[1] })
	if errno.Is(err, errno.NoSuchDatabase) {
		return nil, nil
	}
	return tables, err
}

// checkGrantable refuses a database on which the agent could not give the accounts their
// privileges. After the decision, the operation would wait for them without end.
func (s *server) checkGrantable(ctx context.Context, c *dba.Conn, d *topo.Database) error {
	if !s.IsAdopted {
		return nil
	}
	// No such account exists. The server checks the privileges first, with patterns and roles.
	object := "`" + flavor.GrantPattern(d.DBName) + "`.*"
	err := c.Exec(ctx, s.flavor.NoBinlog(), "REVOKE ALL ON "+object+" FROM 'plr_none'@'localhost'")
	switch {
	case errno.Is(err, errno.DatabaseAccessDenied):
		return errcode.Refused("the agent's account has no privileges on database %s; on the servers of %s/%s, "+
			"grant it ALL ON %s WITH GRANT OPTION", d.DBName, d.Keyspace, s.shard.GetName(), object)
	case errno.Is(err, errno.NoSuchGrant):
		return nil
	}
	return err
}

// checkWritable refuses to drop a database with MySQL's option READ ONLY. After the decision, no
// client could lift it.
func (s *server) checkWritable(ctx context.Context, c *dba.Conn, d *topo.Database) error {
	if s.flavor.IsMariaDB() {
		return nil
	}
	r, err := c.Query(ctx, "SELECT 1 FROM information_schema.SCHEMATA_EXTENSIONS WHERE SCHEMA_NAME = "+
		value.String(d.DBName)+" AND OPTIONS = 'READ ONLY=1'", 1)
	switch {
	case errno.Is(err, errno.UnknownTable): // it came with the option, in 8.0.22
		return nil
	case err == nil && len(r.Rows) > 0:
		return wire.Errorf(errno.SchemaReadOnly, "Schema '%s' is in read only mode.", d.Name)
	}
	return err
}

// checkUnreferenced refuses to drop the parent of another database's foreign key. MariaDB would
// find that out only after it has dropped the other tables.
func (s *server) checkUnreferenced(ctx context.Context, c *dba.Conn, d *topo.Database) error {
	query := "SELECT name, child_database, child_table FROM " + flavor.KeysInto(d.DBName, s.flavor.IsMariaDB()) +
		" WHERE child_database <> parent_database LIMIT 1"
	r, err := c.Query(ctx, query, 1)
	if err != nil || len(r.Rows) == 0 {
		return err
	}
	return errcode.New(errcode.DatabaseReferenced, d.Name, r.Text(0, 0), r.Text(0, 1)+"."+r.Text(0, 2))
}

// apply changes the server. Every statement can be repeated, and goes through the binlog.
func (s *server) apply(ctx context.Context, d *topo.Database) (outcome dbstate.Outcome, _ error) {
	op := d.Record.GetOperation()
	if drops(op) {
		s.Log.Info("database_dropping", "database", d.Name)
		return outcome, s.drop(ctx, d)
	}
	if !d.IsPermanent() {
		waiting, cancel := context.WithTimeout(ctx, grantsTimeout)
		defer cancel()
		err := retry.Poll(waiting, grantsInterval, func() (bool, error) { return s.IsGranted(op.GetId()), nil })
		if err != nil {
			return outcome, fmt.Errorf("wait for the grants on database %s: %w", d.Name, err)
		}
	}
	options, err := optionsSQL(op.GetOptions())
	if err != nil {
		return outcome, err
	}
	if op.GetAction() == dbstate.ActionAddShards {
		options = defaultsSQL(d)
	}
	var statements []string
	if op.GetAction() != dbstate.ActionAdopt {
		statements = append(statements, createSQL(d, options))
	}
	if d.IsPermanent() && options != "" {
		statements = append(statements, "ALTER DATABASE "+value.Ident(d.DBName)+options)
	}
	if op.GetAction() == dbstate.ActionCreate {
		last := &statements[len(statements)-1]
		*last = s.note(d, "CREATE DATABASE "+value.Ident(d.Name)+options).On(*last)
	}
	err = session(ctx, s.Owner(), func(c *dba.Conn) error {
		if err := c.Exec(ctx, statements...); err != nil {
			return err
		}
		return readDefaults(ctx, c, d, &outcome)
	})
	return outcome, err
}

// note returns the note that makes a merged binlog show d's operation as sql. It is zero if the
// shard has only a copy that a workflow has made.
func (s *server) note(d *topo.Database, sql string) ddlnote.Note {
	op := d.Record.GetOperation()
	if op.GetAction() == dbstate.ActionRemoveShards || !d.BelongsOn(s.shard.GetName()) {
		return ddlnote.Note{}
	}
	note := ddlnote.Note{
		Scope: ddlnote.Alone, ID: fmt.Sprint(op.GetId(), " ", op.GetAction()),
		Subject: &ddlnote.Subject{Database: d.DBName}, SQL: [][]byte{[]byte(sql)}, Database: d.Name,
	}
	if d.IsOnEveryShard() {
		note.Scope = ddlnote.Shared
	}
	// Another shard may have dropped an earlier database of this name.
	if created := d.Record.GetCreatedAt(); created != nil && !d.IsPermanent() && !drops(op) {
		note.Stamp = created.AsTime().UnixMicro()
	}
	return note
}

func createSQL(d *topo.Database, options string) string {
	return "CREATE DATABASE IF NOT EXISTS " + value.Ident(d.DBName) + options
}

// defaultsSQL returns the options for another copy of a database. A collation implies its character
// set.
func defaultsSQL(d *topo.Database) string {
	if d.Record.GetCollation() == "" {
		return ""
	}
	return " COLLATE " + value.String(d.Record.GetCollation())
}

// drop removes a database from the server.
func (s *server) drop(ctx context.Context, d *topo.Database) error {
	return session(ctx, s.Owner(), func(c *dba.Conn) error {
		tables, err := listTables(ctx, c, d)
		if err != nil {
			return err
		}
		// Afterward, a crash would leave no trace of the tables' names. A copy that is only removed
		// from this shard leaves the counters alone, since its database goes on.
		endsDatabase := d.Record.GetOperation().GetAction() == dbstate.ActionDrop
		if endsDatabase {
			if err := s.keep(ctx, d); err != nil {
				return err
			}
			if err := s.deleteCounters(ctx, d, tables); err != nil {
				return err
			}
		}
		// The operation may undo a creation that has failed everywhere.
		note := s.note(d, "DROP DATABASE IF EXISTS "+value.Ident(d.Name))
		if d.IsPermanent() {
			err = empty(ctx, c, d, tables, note)
		} else {
			err = c.Exec(ctx, note.On("DROP DATABASE IF EXISTS "+value.Ident(d.DBName)))
		}
		if err != nil || !endsDatabase {
			return err
		}
		// A statement that was still running may have created a counter again.
		return s.deleteCounters(ctx, d, tables)
	})
}

// keep moves the tables of a database that is being dropped into the trash, if that is in use.
func (s *server) keep(ctx context.Context, d *topo.Database) error {
	reading, cancel := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
	defer cancel()
	keyspace, _, keyspaceErr := s.Topo.Keyspace(reading, d.Keyspace)
	shards, err := s.Topo.Shards(reading, d.Keyspace)
	if err := cmp.Or(err, keyspaceErr); err != nil {
		return err
	}
	// The rows of a shard that does not serve are copies.
	if trash.Period(keyspace) == 0 || !s.shard.GetServing() {
		return nil
	}
	op, now := d.Record.GetOperation(), time.Now()
	record := &tabletv1.TrashRecord{
		Id: new(trash.ID(strconv.FormatUint(op.GetId(), 10))), Kind: new(trash.DropDatabase), User: op.User,
		Statement: new("DROP DATABASE " + value.Ident(d.DBName)),
		Time:      timestamppb.New(now), Expires: timestamppb.New(now.Add(trash.Period(keyspace))),
		Database: trash.DatabaseRecord(d), Databases: []string{d.Name}, Vschema: &d.VSchema,
	}
	for _, shard := range shards {
		if shard.GetServing() && d.BelongsOn(shard.GetName()) {
			record.Shards = append(record.Shards, shard.GetName())
		}
	}
	if !slices.Contains(record.GetShards(), s.shard.GetName()) {
		return nil
	}
	warnings, err := s.Keep(ctx, record)
	if err != nil || len(warnings) == 0 {
		return err
	}
	// The last shard's report removes the operation, so the requester would not see these in it.
	outcome := dbstate.Outcome{IsRunning: true}
	for _, warning := range warnings[:min(len(warnings), maxWarnings)] {
		outcome.Warnings = append(outcome.Warnings, apierr.ToProto(warning))
	}
	reporting, cancel := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
	defer cancel()
	return databases.Report(reporting, s.Topo, d, s.shard.GetName(), outcome)
}

func (s *server) deleteCounters(ctx context.Context, d *topo.Database, tables map[string]string) error {
	var counters []*autoinc.Table
	for name := range tables {
		counters = append(counters, &autoinc.Table{Database: d.Name, DBName: d.DBName, Name: name})
	}
	if len(counters) == 0 {
		return nil
	}
	return session(ctx, s.Stream(), func(c *dba.Conn) error {
		for some := range slices.Chunk(counters, namesPerStatement) {
			if err := c.Exec(ctx, autoinc.DeleteSQL(some)); err != nil {
				return err
			}
		}
		return nil
	})
}

// empty makes a first database look as if it had been dropped and created again. Really dropping
// it would fail or block the logins that select it, which also serve the other databases. note
// follows the last statement.
func empty(ctx context.Context, c *dba.Conn, d *topo.Database, tables map[string]string, note ddlnote.Note) error {
	database, name := value.Ident(d.DBName), value.String(d.DBName)
	// Events come first, because they could create tables. The header of a package takes its body
	// with it, and a table its triggers.
	statements := []string{createSQL(d, "")}
	err := c.EachRow(ctx, "SELECT 'EVENT', EVENT_NAME FROM information_schema.EVENTS WHERE EVENT_SCHEMA = "+name+
		" UNION ALL SELECT ROUTINE_TYPE, ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = "+name+
		" AND ROUTINE_TYPE <> 'PACKAGE BODY'", func(f []string) {
		drop := "DROP " + f[0] + " IF EXISTS " + database + "." + value.Ident(f[1])
		if f[0] == "PACKAGE" { // MariaDB 10 knows this statement only in that mode
			statements = append(statements, "SET sql_mode = 'ORACLE'", drop, "SET sql_mode = ''")
		} else {
			statements = append(statements, drop)
		}
	})
	if err != nil {
		return err
	}
	byKind := map[string][]string{}
	for table, kind := range tables {
		if kind != "VIEW" {
			kind = "TABLE" // DROP TABLE also drops MariaDB's sequences
		}
		byKind[kind] = append(byKind[kind], database+"."+value.Ident(table))
	}
	for _, kind := range []string{"VIEW", "TABLE"} {
		for some := range slices.Chunk(byKind[kind], namesPerStatement) {
			statements = append(statements, "DROP "+kind+" IF EXISTS "+strings.Join(some, ", "))
		}
	}
	r, err := c.Query(ctx, "SELECT @@GLOBAL.collation_server", 1)
	if err != nil {
		return err
	}
	reset := "ALTER DATABASE " + database + " COLLATE " + value.String(r.Text(0, 0))
	return c.Exec(ctx, append(statements, note.On(reset))...)
}

// createMissing creates the serving databases that belong on the server and that it lacks. A
// failover without semi-sync can lose a CREATE DATABASE, and a restore can end just before one.
func (s *server) createMissing(ctx context.Context) error {
	ctx, cancel := s.Topo.WithTimeout(ctx, etcdTimeout, etcdRequests)
	defer cancel()
	all, err := s.Topo.Databases(ctx, s.shard.GetKeyspace())
	if err != nil {
		return err
	}
	exists := map[string]bool{}
	err = session(ctx, s.Admin(), func(c *dba.Conn) error {
		return c.EachRow(ctx, "SHOW DATABASES", func(f []string) { exists[f[0]] = true })
	})
	if err != nil {
		return err
	}
	for _, d := range all {
		isExpected := d.IsCreatedOn(s.shard.GetName())
		// With lower_case_table_names, the server lists the name in lower case, and the statement
		// does nothing.
		if !isExpected || exists[d.DBName] {
			continue
		}
		s.Log.Warn("database_missing", "database", d.Name, "next", "creating it without tables")
		err := session(ctx, s.Owner(), func(c *dba.Conn) error { return c.Exec(ctx, createSQL(d, defaultsSQL(d))) })
		if err != nil {
			return fmt.Errorf("create database %s: %w", d.Name, err)
		}
	}
	return nil
}
