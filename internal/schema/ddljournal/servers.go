package ddljournal

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// statementLockWait is how long, in seconds, a statement itself waits for a metadata lock. The
	// lock was free a moment before. But an ALTER TABLE needs it again at its end, and would then
	// lose all its work to a short transaction.
	statementLockWait = 5
	// releaseTimeout limits the cleanup of a connection.
	releaseTimeout = 5 * time.Second
	// runningPollInterval is how often an owner looks whether its predecessor's statement has
	// ended.
	runningPollInterval = 100 * time.Millisecond
)

// withConn calls use with a connection that it must leave without locks or a transaction.
func withConn(
	ctx context.Context, cluster Cluster, as Account, session Session, database, shard string, use func(*Conn) error,
) error {
	c, err := cluster.Connect(ctx, as, session, database, shard)
	if err != nil {
		return err
	}
	// The DDL that Pelorus derives changes nothing that clients see.
	if as == AsSystem {
		ddlnote.Hide(c.Conn)
	}
	err = use(c)
	c.Intercept(nil) // the connection may return to a pool
	c.Release(err == nil || isAnswer(err))
	return err
}

func (j *job) withSystem(ctx context.Context, database, shard string, use func(*Conn) error) error {
	return withConn(ctx, j.cluster, AsSystem, Session{}, database, shard, use)
}

// isAnswer reports whether err is a server's response, after which the statement no longer runs.
func isAnswer(err error) bool {
	_, fromServer := errors.AsType[*wire.MySQLError](err)
	return fromServer && !errno.Is(err, errno.ServerShutdown, errno.MariaDBConnectionKilled, errno.SessionKilled)
}

// isRefusal reports whether a server would give the same error again.
func isRefusal(err error) bool { return isAnswer(err) && !errno.IsTransient(err) }

func permanentIfRefused(err error) error {
	if isRefusal(err) {
		return run.Permanent(err)
	}
	return err
}

// rowsOf returns a table for the FROM clause of AsReader. The index hint fails on a view.
func rowsOf(table string) string { return value.Ident(table) + " USE INDEX ()" }

// countRows returns the number of rows that some tables have on each shard, but at most limit for
// each table.
func countRows(
	ctx context.Context, cluster Cluster, database string, shards, tables []string, limit int,
) ([]int, error) {
	counts := make([]int, len(shards))
	return counts, fanout.All(fanout.Shards, shards, func(i int, shard string) error {
		return withConn(ctx, cluster, AsReader, Session{}, database, shard, func(c *Conn) error {
			for _, table := range tables {
				_, rows, err := c.QueryAll(ctx,
					fmt.Sprintf("SELECT COUNT(*) FROM (SELECT 1 FROM %s LIMIT %d) sample LIMIT 1", rowsOf(table),
						limit))
				if errno.IsMissingTable(err) { // the copy of an unsharded table can be missing
					continue
				}
				if err != nil {
					return err
				}
				n, _ := strconv.Atoi(rows[0][0].String())
				counts[i] += n
			}
			return nil
		})
	})
}

// showCreate returns the definition of a table or view, or "" if there is none.
func showCreate(ctx context.Context, c *Conn, table string) (string, error) {
	_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+table)
	if errno.IsMissingTable(err) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return rows[0][1].String(), nil
}

// definition is the state of an object on one server.
type definition struct {
	// text is empty if the object does not exist. It has no AUTO_INCREMENT counter.
	text string
	// table is nil unless the object is a base table.
	table *ddl.Definition
}

func (d definition) exists() bool { return d.text != "" }

// columns returns the names of a table's columns.
func (d definition) columns() (names []string) {
	if d.table == nil {
		return nil
	}
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.table.Elements) {
		names = append(names, c.Name.Name)
	}
	return names
}

// sql returns the name of an object for a connection to the statement's database.
func (o object) sql() string {
	if o.DBName == "" {
		return value.Ident(o.Name)
	}
	return value.Ident(o.DBName) + "." + value.Ident(o.Name)
}

// schemaSQL returns an expression for the name of an object's database, for the same connection.
func (o object) schemaSQL() string {
	if o.DBName == "" {
		return "DATABASE()"
	}
	return value.String(o.DBName)
}

func readDefinition(ctx context.Context, c *Conn, o object) (definition, error) {
	if o.Kind == ddl.TableKind {
		text, err := showCreate(ctx, c, o.sql())
		if isRefusal(err) { // a damaged table exists, and DROP TABLE must be able to remove it
			return definition{text: fmt.Sprint("error ", errno.Of(err))}, nil
		}
		if table, parseErr := ddl.ParseDefinition(text); parseErr == nil {
			return definition{text: table.Normalized(), table: table}, nil
		}
		return definition{text: text}, err
	}

	schema := o.schemaSQL()
	// Gateways cannot read the bodies of routines, so only a routine's existence counts.
	sql := "SELECT 1 FROM information_schema.ROUTINES WHERE ROUTINE_TYPE LIKE " + value.String(o.Kind+"%") +
		" AND ROUTINE_SCHEMA = " + schema + " AND ROUTINE_NAME = "
	switch o.Kind {
	case "TRIGGER":
		sql = "SELECT CONCAT_WS(' ', EVENT_OBJECT_TABLE, ACTION_TIMING, EVENT_MANIPULATION, HEX(ACTION_STATEMENT)) " +
			"FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = " + schema + " AND TRIGGER_NAME = "
	case "EVENT":
		sql = "SELECT 1 FROM information_schema.EVENTS WHERE EVENT_SCHEMA = " + schema + " AND EVENT_NAME = "
	}
	_, rows, err := c.QueryAll(ctx, sql+value.String(o.Name))
	var d definition
	for _, row := range rows {
		d.text += row[0].String()
	}
	return d, err
}

// readDefinitions returns the state of a statement's objects, in their order.
func readDefinitions(ctx context.Context, c *Conn, s *shardStatement) ([]definition, error) {
	definitions := make([]definition, len(s.Objects))
	for i, o := range s.Objects {
		var err error
		if definitions[i], err = readDefinition(ctx, c, o); err != nil {
			return nil, err
		}
	}
	return definitions, nil
}

// digestOf returns a hash of the definitions that a statement changes.
func digestOf(s *shardStatement, definitions []definition) string {
	h := sha256.New()
	for i, o := range s.Objects {
		switch {
		case !o.IsTarget:
		case s.Keeps: // the table lacks its foreign keys while the trash replaces it
			fmt.Fprint(h, definitions[i].exists())
		default:
			fmt.Fprintf(h, "%q", definitions[i].text)
		}
	}
	return hex.EncodeToString(h.Sum(nil)[:12])
}

// baseline is the state of one shard before a statement, from which any owner can tell whether the
// shard has run it.
type baseline struct {
	Digest string
	// Position is the shard's GTID position, if the statement may leave no trace.
	Position string `json:",omitempty"`
}

// progress is what an owner knows about a statement on one shard.
type progress uint8

const (
	unknown progress = iota
	pending
	done
)

// target is a statement on one shard. During a call of eachShard, it belongs to one goroutine.
type target struct {
	*shardStatement
	shard string
	// lock is the name of the lock that a connection holds while it may run the statement.
	lock     string
	baseline baseline
	progress progress
	// definitions are those that were read last.
	definitions []definition

	// timestamp is the time that the session gets for the statement, or "".
	timestamp string

	// For a merged binlog, note describes the statement. It may be zero. marked is the tree of a
	// statement that needs a mark in place of a seal, or nil.
	note   ddlnote.Note
	marked *parse.DDLStmt
	// mode is that of the client's session.
	mode parse.Mode
	// sealed replaces SQL on conn, unless it is empty.
	sealed string

	conn *Conn
	// restore is the SET statement that gives conn its own settings back.
	restore  string
	ok       wire.OK
	warnings []Warning
}

// read reads the definitions, and returns their digest.
func (t *target) read(ctx context.Context, c *Conn) (digest string, err error) {
	if t.definitions, err = readDefinitions(ctx, c, t.shardStatement); err != nil {
		return "", err
	}
	return digestOf(t.shardStatement, t.definitions), nil
}

// readBaseline reads the state of a shard that has not run the statement.
func (j *job) readBaseline(ctx context.Context, t *target) error {
	return j.withSystem(ctx, t.Database, t.shard, func(c *Conn) (err error) {
		if t.baseline.Digest, err = t.read(ctx, c); err != nil {
			return err
		}
		t.progress = pending
		if !t.NoTrace {
			return nil
		}
		sql := "SELECT @@global.gtid_executed"
		if c.IsMariaDB() {
			sql = "SELECT @@global.gtid_binlog_pos"
		}
		_, rows, err := c.QueryAll(ctx, sql)
		if err == nil {
			t.baseline.Position = rows[0][0].String()
		}
		return err
	})
}

// inspect finds out whether a shard has run a statement, unless that is known.
func (j *job) inspect(ctx context.Context, t *target) error {
	if t.progress != unknown {
		return nil
	}
	t.disconnect(false)
	var digest string
	if err := j.withSystem(ctx, t.Database, t.shard, func(c *Conn) (err error) {
		if err := awaitPredecessor(ctx, c, t.lock); err != nil {
			return err
		}
		digest, err = t.read(ctx, c)
		return err
	}); err != nil {
		return onShard(t.shard, err)
	}
	hasRun := digest != t.baseline.Digest
	if !hasRun && t.NoTrace {
		var err error
		if hasRun, err = j.cluster.HasLogged(ctx, t.Database, t.shard, t.baseline.Position, t.SQL); err != nil {
			return onShard(t.shard, err)
		}
	}
	t.progress = pending
	if hasRun {
		t.progress = done
	}
	return nil
}

// awaitPredecessor returns when no other connection can run the statement. A server goes on with a
// statement whose client has died. An owner that is only paused could still send it, so an idle
// connection is killed.
func awaitPredecessor(ctx context.Context, c *Conn, lock string) error {
	return retry.Poll(ctx, runningPollInterval, func() (bool, error) {
		_, rows, err := c.QueryAll(ctx, "SELECT IS_USED_LOCK("+value.String(lock)+")")
		if err != nil || rows[0][0].IsNull() {
			return true, err
		}
		id, _ := strconv.ParseUint(rows[0][0].String(), 10, 64)
		_, idle, err := c.QueryAll(ctx,
			fmt.Sprintf("SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = %d AND COMMAND = 'Sleep'", id))
		if err == nil && len(idle) > 0 {
			err = c.KillSession(ctx, id, true)
		}
		return false, err
	})
}

// connect gives the targets connections of the client's account that hold their named locks. It
// returns the targets that may run their statements, and the first error of the others.
func (j *job) connect(ctx context.Context, w *run.Work, targets []*target) (connected []*target, _ error) {
	isNew := slices.ContainsFunc(targets, func(t *target) bool { return t.conn == nil })
	err := eachTarget(targets, func(t *target) error {
		if t.conn != nil {
			return nil
		}
		c, err := j.cluster.Connect(ctx, AsClient, j.plan.Session, t.Database, t.shard)
		if err != nil {
			return err
		}
		t.conn = c
		err = t.lockConn(ctx)
		if variables := j.plan.Session.Variables; err == nil && j.first == nil && variables != "" {
			err = c.ExecAll(ctx, variables)
		}
		if err != nil {
			t.disconnect(false)
		}
		return err
	})
	// A successor looks for the named locks after it has taken over. So either it finds them, or
	// this check fails.
	if isNew {
		if lost := j.topo.CheckLocksHeld(ctx, w.Fence()); lost != nil {
			j.disconnect()
			return nil, lost
		}
	}
	return slices.DeleteFunc(slices.Clone(targets), func(t *target) bool { return t.conn == nil }), err
}

func (t *target) lockConn(ctx context.Context) error {
	// The LIMIT overrides the session's sql_select_limit.
	_, rows, err := t.conn.QueryAll(ctx, "SELECT GET_LOCK("+value.String(t.lock)+", 1), @@session.lock_wait_timeout, "+
		"CONCAT(@@global.read_only) IN ('0', 'OFF'), @@session.auto_increment_increment, "+
		"@@session.auto_increment_offset, CAST(DATABASE() AS BINARY) LIMIT 1")
	if err != nil {
		return err
	}
	if rows[0][0].String() != "1" {
		return fmt.Errorf("%w: another connection may be running the statement on shard %s", errStale, t.shard)
	}
	if rows[0][2].String() != "1" {
		return fmt.Errorf("%w: the primary of shard %s does not accept writes", errStale, t.shard)
	}
	seconds, _ := strconv.Atoi(rows[0][1].String())
	set := fmt.Sprint("SET SESSION lock_wait_timeout = ", min(seconds, statementLockWait))
	t.restore = "SET SESSION lock_wait_timeout = " + rows[0][1].String()
	// Marks and seals are valid only on the connection that they are made for.
	session := ddlnote.SessionOf(t.conn.Conn, t.conn.Key)
	session.Mode.ANSIQuotes = t.mode.ANSIQuotes
	switch {
	case t.marked != nil:
		set += ", " + session.Mark(t.note.Scope, t.marked)
		t.restore += ", SESSION auto_increment_increment = " + rows[0][3].String() +
			", SESSION auto_increment_offset = " + rows[0][4].String()
	case !t.note.IsZero():
		t.note.Client = &ddlnote.Client{Database: rows[0][5]}
		t.sealed = session.Seal(string(withoutTerminator(t.SQL, t.mode)), t.note)
	}
	if t.timestamp != "" {
		set += ", SESSION timestamp = " + t.timestamp
		t.restore += ", SESSION timestamp = DEFAULT"
	}
	_, err = t.conn.Exec(ctx, set)
	return err
}

// disconnect gives up the connection, if there is one. Unless it is reusable, it is closed.
func (t *target) disconnect(reusable bool) {
	if t.conn == nil {
		return
	}
	if reusable {
		ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
		defer cancel()
		t.conn.Prepend("DO RELEASE_LOCK(" + value.String(t.lock) + ")")
		reusable = t.conn.ExecAll(ctx, t.restore) == nil
	}
	t.conn.Release(reusable)
	t.conn = nil
}

// disconnect gives up all connections of the client's account.
func (j *job) disconnect() {
	for _, targets := range j.targets {
		_ = eachTarget(targets, func(t *target) error {
			t.disconnect(true)
			return nil
		})
	}
}

// exec runs the statement. After an error, t.progress says what has become of it.
func (j *job) exec(ctx context.Context, t *target) error {
	sql := cmp.Or(t.sealed, string(t.SQL))
	// The account of schema apply has the privileges on routines itself.
	if j.plan.Session.User != nil {
		var err error
		if sql, err = routineddl.Call(ctx, t.conn.Conn, t.conn.ProofKey, sql, &j.plan.Mode); err != nil {
			t.disconnect(false)
			return err
		}
	}
	t.progress = unknown
	ok, err := t.conn.Exec(j.statementContext(ctx), sql)
	if err == nil {
		t.progress = done
		t.ok = ok
		if ok.Warnings > 0 {
			t.warnings = append(t.warnings, t.conditions(ctx)...)
		}
		return nil
	}
	if !isAnswer(err) {
		t.disconnect(false)
		return err
	}
	// On MariaDB, only a warning says why a foreign key is "incorrectly formed".
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		for _, w := range t.conditions(ctx) {
			server.Conditions = append(server.Conditions, wire.Condition(w))
		}
	}
	// MariaDB's DROP TABLE and CREATE OR REPLACE can fail after they have dropped a table.
	if readErr := j.withSystem(ctx, t.Database, t.shard, func(c *Conn) error {
		hadEffect, err := j.failedWithEffect(ctx, c, t)
		if err == nil && hadEffect {
			t.progress = done
		} else if err == nil {
			t.progress = pending
		}
		return err
	}); readErr != nil {
		t.disconnect(true)
	}
	return err
}

// failedWithEffect reports whether a statement has changed a shard although its server has returned
// an error. c is a connection of AsSystem.
func (j *job) failedWithEffect(ctx context.Context, c *Conn, t *target) (bool, error) {
	changesTables := t.Object == "TABLE" || t.Object == "INDEX"
	if !j.holdsLocks() || !changesTables {
		digest, err := t.read(ctx, c)
		return digest != t.baseline.Digest, err
	}
	// Under LOCK TABLES, a failed statement can keep its exclusive metadata lock until UNLOCK
	// TABLES, so a read of the definition would wait for the client. The only effect that such a
	// statement can have had is a dropped table, which the list of names shows without a lock.
	for i, o := range t.Objects {
		if !o.IsTarget || o.Kind != ddl.TableKind || !t.definitions[i].exists() {
			continue
		}
		// MariaDB would open the table for a plain comparison of its name.
		_, rows, err := c.QueryAll(ctx, fmt.Sprintf("SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = %s "+
			"AND IF(@@lower_case_table_names = 0, CAST(TABLE_NAME AS BINARY) = %s, LOWER(TABLE_NAME) = LOWER(%[2]s))",
			o.schemaSQL(), value.String(o.Name)))
		if err != nil || len(rows) == 0 {
			return err == nil, err
		}
	}
	return false, nil
}

// conditions returns those of the last statement. It ignores an error, which costs the client only
// the text of its warnings.
func (t *target) conditions(ctx context.Context) (list []Warning) {
	_, rows, _ := t.conn.QueryAll(ctx, "SHOW WARNINGS")
	for _, row := range rows {
		code, _ := strconv.ParseUint(row[1].String(), 10, 16)
		list = append(list, Warning{Level: row[0].String(), Code: uint16(code), Text: row[2].String()})
	}
	return list
}

func eachTarget(targets []*target, fn func(*target) error) error {
	return fanout.All(fanout.Shards, shardsOf(targets), func(i int, _ string) error { return fn(targets[i]) })
}

func shardsOf(targets []*target) (shards []string) {
	for _, t := range targets {
		shards = append(shards, t.shard)
	}
	return shards
}

func withProgress(targets []*target, p progress) []*target {
	return slices.DeleteFunc(slices.Clone(targets), func(t *target) bool { return t.progress != p })
}

// lockName returns the named lock of one statement of a workflow on one shard. A server allows 64
// characters.
func lockName(workflow string, statement int, shard string) string {
	sum := sha256.Sum256([]byte(strings.Join([]string{workflow, strconv.Itoa(statement), shard}, " ")))
	return "_pelorus_ddl_" + hex.EncodeToString(sum[:16])
}

func onShard(shard string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("shard %s: %w", shard, err)
}
