package backend

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// definerCall is a query that runs as the definer on a connection of the caller; see
// redo.DefinerCall.
type definerCall struct {
	identity  *pool.Identity // of the definer
	qualified []byte
	tables    []grant.Object // with the names of their databases on the server
	// A CALL has any number of results. Any other statement has one if hasRows is set.
	isCall, hasRows bool
	oldInsertID     uint64
	// mode is the one in which the gateway has read the text.
	mode parse.Mode
	// leavesValues is true if the statement assigns user variables of the gateway.
	leavesValues bool
}

// prepareCall returns the call for a query on sh, or nil if the caller's privileges suffice.
func (r *Statement) prepareCall(ctx context.Context, sh *discovery.Shard, q exec.Query) (*definerCall, error) {
	b := r.b
	if !r.usesDefiner() {
		return nil, nil
	}
	if sh.Keyspace.IsSource() {
		return nil, b.admitAsCaller(r.plan)
	}
	return r.newCall(ctx, sh, q, b.Mode)
}

// newCall returns the call for a query on sh, whose connection will have the given mode.
func (r *Statement) newCall(
	ctx context.Context, sh *discovery.Shard, q exec.Query, mode parse.Mode,
) (*definerCall, error) {
	b := r.b
	tree, err := parse.Parse(q.SQL, mode)
	if err != nil {
		return nil, b.refuseForDefiner("a statement that the gateway cannot parse")
	}
	call := &definerCall{identity: r.identity(sh.Keyspace.Name), mode: mode}
	switch x := props.Body(tree).(type) {
	case parse.Query, *parse.ExplainStmt, *parse.ShowStmt:
		call.hasRows = true
	case *parse.InsertStmt:
		call.hasRows = len(x.Returning) > 0
	case *parse.UpdateStmt:
		call.hasRows = len(x.Returning) > 0
	case *parse.DeleteStmt:
		call.hasRows = len(x.Returning) > 0
	case *parse.CallStmt:
		call.isCall = true
	case *parse.DoStmt, *parse.SetStmt:
	case *parse.DDLStmt:
		// The binlog would have any other DDL with the default database of the procedure.
		if !x.Temporary {
			return nil, b.refuseForDefiner("this kind of statement")
		}
	default:
		return nil, b.refuseForDefiner("this kind of statement")
	}
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query:
			call.hasRows = call.hasRows && semantics.ClausesOf(x).Into == nil
		case *parse.Variable:
			if isGatewaysOwn := !x.System && strings.HasPrefix(x.Name, "_pelorus"); isGatewaysOwn && q.Write {
				call.leavesValues = true
				r.noteLeftVariable(x.Name)
			}
		}
		return true
	})
	// A procedure has its own default database, which MySQL does not let it change.
	call.qualified, call.tables = rewrite.Qualify(tree, q.SQL, mode, sh.Database.DBName)
	return call, r.awaitDefiner(ctx, sh)
}

// noteLeftVariable records a user variable through which a write passes a value of its row to the
// gateway, such as its new key.
func (r *Statement) noteLeftVariable(name string) {
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	if !slices.Contains(r.leftVariables, name) {
		r.leftVariables = append(r.leftVariables, strings.Clone(name))
	}
}

// clearLeftVariables must follow a statement, whether it fails or not. The caller could otherwise
// read those variables through the dynamic SQL of its own stored code.
func (r *Statement) clearLeftVariables() {
	if len(r.leftVariables) > 0 {
		r.b.ClearVariables(r.leftVariables)
		r.leftVariables = nil
	}
}

// proxyOn returns what runs the statements of a workspace as the definer on c, which is the
// session's connection to sh. It returns nil if the caller's privileges suffice.
func (r *Statement) proxyOn(c *pool.Conn, sh *discovery.Shard) (gather.Proxy, error) {
	b := r.b
	if !r.usesDefiner() {
		return nil, nil
	}
	// The connection then has no default database, and so no place for the tables.
	if !b.mayEnter(sh.Database) {
		return nil, b.refuseForDefiner("a query across shards in a database in which the caller has no privilege")
	}
	return func(ctx context.Context, sql []byte, hasSessionMode bool, f func([][]byte)) (wire.OK, error) {
		mode := b.Mode
		if !hasSessionMode {
			mode = mode.WithSQLMode("")
		}
		q := exec.Query{SQL: sql, Lock: true} // it must not take the transaction's snapshot
		call, err := r.newCall(ctx, sh, q, mode)
		if err != nil {
			return wire.OK{}, err
		}
		text, err := r.textOfCall(ctx, c, sh, q, call)
		if err != nil {
			return wire.OK{}, err
		}
		rows, err := b.openCall(c, call, c.Send(ctx, text))
		if err != nil {
			return wire.OK{}, err
		}
		for rows.Next() {
			f(rows.Values())
		}
		err = rows.Close()
		return rows.OK(), err
	}, nil
}

// textOfCall prepares c for a call, and returns the call's text. This takes a round trip.
func (r *Statement) textOfCall(
	ctx context.Context, c *pool.Conn, sh *discovery.Shard, q exec.Query, call *definerCall,
) ([]byte, error) {
	b := r.b
	if err := r.checkHiddenTables(ctx, c, sh, call.tables); err != nil {
		return nil, err
	}
	secret, err := r.fetchSecret(ctx, c, call)
	if err != nil {
		return nil, err
	}
	// In autocommit mode, the connection is back in its pool before clearLeftVariables.
	c.Dirty = c.Dirty || call.leavesValues
	key, locks := c.Pool().RecordKey(), q.Write || q.Lock
	var sql []byte
	if needsProcedure(call.identity, sh, q) {
		sql = redo.CallStatement(key, c.ConnectionID(), redo.Conceal(b.portable(sh, q), b.cfg.MariaDB), locks)
		sql = redo.Conceal(sql, b.cfg.MariaDB)
	} else {
		// The label signs the text that the server logs, and shows an undo the readable one.
		plain := q.SQL
		q.SQL = redo.Conceal(call.qualified, b.cfg.MariaDB)
		sql = r.labeledAs(r.plan, sh, q, plain)
	}
	return redo.DefinerCall{
		Account: call.identity.Account, SQL: sql, Locks: locks || len(call.tables) == 0, ListsWarnings: !call.isCall,
	}.Text(key, c.ConnectionID(), secret)
}

// sealedSender returns what sends the user variables of a call to c, or nil if call is. They can
// have the values of the code's own variables.
func (r *Statement) sealedSender(c *pool.Conn, call *definerCall) client.Interceptor {
	if call == nil {
		return nil
	}
	return func(ctx context.Context, sql string, _ client.ExecFunc) (wire.OK, error) {
		c.Intercept(nil) // afterFailedCall uses Exec too
		set := &definerCall{identity: call.identity, mode: call.mode}
		secret, err := r.fetchSecret(ctx, c, set)
		if err != nil {
			return wire.OK{}, err
		}
		text, err := redo.DefinerCall{
			Account: set.identity.Account, SQL: redo.Conceal([]byte(sql), r.b.cfg.MariaDB), Locks: true,
			ListsWarnings: true,
		}.Text(c.Pool().RecordKey(), c.ConnectionID(), secret)
		if err == nil {
			_, err = r.b.openCall(c, set, c.Send(ctx, text))
		}
		return wire.OK{}, err
	}
}

// fetchSecret gives c a new key for one call, and returns it.
func (r *Statement) fetchSecret(ctx context.Context, c *pool.Conn, call *definerCall) ([]byte, error) {
	// Only a change of LAST_INSERT_ID() shows that the statement has generated a value.
	insertID := "LAST_INSERT_ID(0)"
	if readsInsertID(cmp.Or(r.plan, r.described)) {
		insertID = "LAST_INSERT_ID()"
	}
	c.Prepend(redo.NewSecret)
	_, rows, err := c.QueryAll(ctx, "SELECT "+redo.SecretVariable+", CAST(@@SESSION.sql_mode AS BINARY), "+
		"CAST(@@SESSION.character_set_client AS BINARY), CAST("+insertID+" AS BINARY) LIMIT 1")
	if err != nil || len(rows) != 1 {
		return nil, cmp.Or(err, wire.ErrMalformed)
	}
	row := rows[0]
	call.oldInsertID, _ = strconv.ParseUint(row[3].String(), 10, 64) // it has only digits
	// The caller's dynamic SQL can change these settings. The server could then take a part of one
	// of the caller's values for SQL, and run it as the definer.
	sqlMode := row[1].String()
	isForeign := slices.ContainsFunc(strings.Split(sqlMode, ","), func(flag string) bool {
		return flag == "MSSQL" || flag == "ORACLE"
	})
	readsAlike := call.mode.WithSQLMode(sqlMode) == call.mode && clientcharset.Check(row[2].String()) == nil
	if isForeign || !readsAlike {
		return nil, denyCall("the sql_mode or the character set of the server connection is not supported here")
	}
	return row[0], nil
}

// checkHiddenTables fails if a temporary table on c hides one of the permanent tables. The gateway
// would maintain the indexes and foreign keys of that table for rows that the caller has made up.
func (r *Statement) checkHiddenTables(
	ctx context.Context, c *pool.Conn, sh *discovery.Shard, tables []grant.Object,
) error {
	r.b.txMu.Lock()
	owner := r.b.ShardSessionOf(c)
	mayHaveTemporary := c.Dirty || owner != nil && owner.tempTables
	r.b.txMu.Unlock()
	if !mayHaveTemporary {
		return nil
	}
	for _, t := range tables {
		schema := r.b.schemaIn(sh, cmp.Or(r.plan, r.described), t.Database)
		if schema == nil || schema.Table(t.Table) == nil {
			continue
		}
		_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+value.Ident(t.Database)+"."+value.Ident(t.Table))
		// A temporary table needs no privilege.
		if errno.Is(err, errno.TableAccessDenied, errno.NoSuchTable) {
			continue
		}
		if err != nil || len(rows) != 1 {
			return cmp.Or(err, wire.ErrMalformed)
		}
		if bytes.HasPrefix(withoutZeros(rows[0][1]), []byte("CREATE TEMPORARY ")) {
			return denyCall("a temporary table hides table " + t.Table + "; drop the temporary table")
		}
	}
	return nil
}

// denyCall returns an error that counts as the server's, so that only the statement fails.
func denyCall(reason string) error {
	err := wire.Errorf(errno.PrivilegeNeeded, "Access denied to the stored code of another user: %s", reason)
	err.Conditions = []wire.Condition{{Level: "Error", Code: err.Errno, Text: err.Message}}
	return &DeniedCallError{err}
}

// DeniedCallError is the gateway's refusal to run a statement as a definer. The caller can provoke
// it, so a handler of the definer must not go on without that statement.
type DeniedCallError struct{ *wire.MySQLError }

func (e *DeniedCallError) Unwrap() error { return e.MySQLError }

// withoutZeros returns ASCII text that has arrived in a character_set_results such as utf16.
func withoutZeros(text []byte) []byte { return bytes.ReplaceAll(text, []byte{0}, nil) }

// clearConditions empties MariaDB's diagnostics area, which lasts until a statement uses a table.
// A message can quote the values in a call, and the caller's own stored code could read it there.
const clearConditions = "DO (SELECT 1 FROM (SELECT 1) AS t)"

// afterFailedCall removes what a call has left on c, after reading the conditions of its error.
func (b *Backend) afterFailedCall(c *pool.Conn, err error) {
	if isConnBroken(err) {
		_ = c.Kill() // it may be closed already
		return
	}
	b.AddConditions(c, err)
	statements := redo.AfterFailedCall()
	if b.cfg.MariaDB {
		statements = append(statements, clearConditions)
	}
	last := len(statements) - 1
	for _, sql := range statements[:last] {
		c.Prepend(sql)
	}
	if _, err := c.Exec(b.ctx, statements[last]); err != nil {
		_ = c.Kill() // it may be closed already; its next use ends the transaction
	}
}

// definerRows is the response to a definerCall, as the statement alone would have had it. Its OK
// has no info string, and only an insert ID that the server has generated.
type definerRows struct {
	*client.Rows
	b    *Backend
	conn *pool.Conn
	call *definerCall

	columns []wire.Column
	// hadRow and hadResultSet ignore the results that the procedure adds.
	hadRow, hadResultSet bool
	// ended is true once the whole response has been read. The other fields are then set.
	ended    bool
	err      error
	ok       wire.OK
	warnings []Warning
	found    uint64
}

// openCall reads the start of the response to a call.
func (b *Backend) openCall(c *pool.Conn, call *definerCall, p client.Pending) (response, error) {
	rows, err := p.Rows()
	if err != nil {
		b.afterFailedCall(c, err)
		return nil, err
	}
	r := &definerRows{Rows: rows, b: b, conn: c, call: call}
	r.beginResult()
	return r, r.err
}

// beginResult handles the result that the response has reached.
func (r *definerRows) beginResult() {
	r.columns = nil
	if r.call.hasRows || r.call.isCall && !r.isAtOutcome() {
		r.columns = r.Rows.Columns()
		r.hadResultSet = r.hadResultSet || len(r.columns) > 0
		return
	}
	r.end()
}

func (r *definerRows) isAtOutcome() bool {
	columns := r.Rows.Columns()
	return len(columns) == 3 && string(withoutZeros([]byte(columns[0].Name))) == redo.OutcomeColumn
}

// end reads the results that the procedure adds to those of the statement.
func (r *definerRows) end() {
	r.ended = true
	isComplete := (r.call.isCall || r.readWarnings()) && r.readOutcome()
	r.err = r.Rows.Close()
	r.ok.Status = r.Rows.OK().Status
	if r.err == nil && !isComplete {
		r.err = fmt.Errorf("read the response to a statement of stored code: %w", wire.ErrMalformed)
	}
	if r.err != nil {
		r.b.afterFailedCall(r.conn, r.err)
		return
	}
	hasConditions := len(r.warnings) > 0 || r.Rows.OK().Warnings > 0
	if r.b.cfg.MariaDB && hasConditions {
		if _, err := r.conn.Exec(r.b.ctx, clearConditions); err != nil {
			_ = r.conn.Kill() // it may be closed already; its next use ends the transaction
		}
	}
}

func (r *definerRows) readWarnings() bool {
	if len(r.Rows.Columns()) != 3 {
		return false
	}
	r.warnings = appendWarnings(nil, r.Rows)
	r.ok.Warnings = uint16(len(r.warnings))
	return r.Rows.NextResult()
}

func (r *definerRows) readOutcome() bool {
	if !r.isAtOutcome() || !r.Rows.Next() {
		return false
	}
	values := r.Rows.Values()
	affected, affectedErr := strconv.ParseInt(string(values[0]), 10, 64)
	insertID, insertIDErr := strconv.ParseUint(string(values[1]), 10, 64)
	found, foundErr := strconv.ParseUint(string(values[2]), 10, 64)
	if !r.call.hasRows {
		r.ok.Affected = uint64(max(affected, 0))
	}
	if insertID != r.call.oldInsertID && !r.call.hasRows && !r.call.isCall {
		r.ok.InsertID = insertID
	}
	r.found = found
	return errors.Join(affectedErr, insertIDErr, foundErr) == nil
}

// Columns returns the columns of the current result, or nil.
func (r *definerRows) Columns() []wire.Column { return r.columns }

// Next advances to the next row of the current result.
func (r *definerRows) Next() bool {
	if r.ended {
		return false
	}
	if r.Rows.Next() {
		r.hadRow = true
		return true
	}
	if !r.call.isCall {
		r.Rows.NextResult() // end reports its failure
		r.end()
	}
	return false
}

// NextResult discards the rest of the current result and advances to the next one.
func (r *definerRows) NextResult() bool {
	for r.Next() {
	}
	if r.ended {
		return false
	}
	if r.Rows.NextResult() {
		r.beginResult()
	} else {
		r.end()
	}
	return r.err == nil
}

// Close discards the rest of the response and returns the error that ended it, if any.
func (r *definerRows) Close() error {
	for r.NextResult() {
	}
	return r.err
}

// OK returns the packet that has ended the current result.
func (r *definerRows) OK() wire.OK {
	if r.ended {
		return r.ok
	}
	return r.Rows.OK()
}

// Err returns the error that ended the response, if any.
func (r *definerRows) Err() error { return cmp.Or(r.err, r.Rows.Err()) }

// HadRow reports whether the statement has returned a row so far.
func (r *definerRows) HadRow() bool { return r.hadRow }

func (r *definerRows) HadResultSet() bool { return r.hadResultSet }
