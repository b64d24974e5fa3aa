package variables

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/clientcharset"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/misread"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Set runs a SET statement. It validates new settings by applying them to a server connection, and
// returns the server's error if they are rejected.
func (v *Variables) Set(snap *discovery.Snapshot, st *parse.SetStmt, sql []byte) error {
	for _, it := range st.Items {
		assignsMode := it.Var.System && strings.EqualFold(it.Var.Name, "sql_mode")
		v.mayDropEscapes = v.mayDropEscapes || assignsMode && v.dropsEscapes(it.Value, sql)
	}
	return v.set(snap, st, sql)
}

// set is Set for a statement that need not be the client's.
func (v *Variables) set(snap *discovery.Snapshot, st *parse.SetStmt, sql []byte) error {
	switch st.Special {
	case "":
	case "NAMES", "CHARACTER SET":
		next := v.system
		if len(st.Args) > 0 {
			if err := clientcharset.Check(st.Args[0]); err != nil {
				return err
			}
		}
		next.SetNames(NamesClause(st))
		if st.Special == "CHARACTER SET" {
			// The connection gets the collation of the current database. A pooled connection may be
			// in another database when it applies the settings, so they name the collation.
			collation, err := v.databaseCollation(snap)
			if err != nil {
				return err
			}
			next.Set("collation_connection", collation)
		}
		if err := v.applySettings(&next); err != nil {
			return err
		}
		if len(st.Items) == 0 {
			return nil
		}
	case "TRANSACTION":
		return v.setTransaction(st)
	case "PASSWORD", "ROLE", "DEFAULT ROLE":
		return errcode.New(errcode.AccountManaged, "SET "+st.Special)
	default:
		return errcode.New(errcode.PrivilegeNeeded,
			"SUPER (ask the server administrator to run account and role statements)")
	}
	// As on a server, all values are evaluated before any variable is assigned.
	var ch pendingSet
	mayFailLater := len(st.Items) > 1 || len(st.Items) == 1 && st.Items[0].Var.System
	err := v.evaluateAll(snap, st, mayFailLater, func(snap *discovery.Snapshot) error {
		ch = pendingSet{next: v.system}
		for i := range st.Items {
			if err := v.addAssignment(&ch, snap, &st.Items[i], sql); err != nil {
				return err
			}
		}
		if !ch.changed {
			return nil
		}
		return v.applySettings(&ch.next)
	})
	if err != nil {
		return err
	}
	for _, f := range ch.after {
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

// databaseCollation returns the session's collation_database as a string literal.
func (v *Variables) databaseCollation(snap *discovery.Snapshot) (string, error) {
	// A binary result does not depend on character_set_results.
	literal, err := v.evaluateRows(snap, "SELECT CAST(@@collation_database AS BINARY) LIMIT 1")
	return rewrite.String(rewrite.Unquote(literal, v.back.Mode)), err
}

// pendingSet collects the effects of a SET statement, so that all values are evaluated before any
// takes effect.
type pendingSet struct {
	next    SystemVars
	changed bool // next was modified
	after   []func() error
}

// addAssignment evaluates one assignment and adds it to ch.
func (v *Variables) addAssignment(ch *pendingSet, snap *discovery.Snapshot, it *parse.SetItem, sql []byte) error {
	if !it.Var.System {
		value, err := v.assignedValue(snap, it.Var.Name, it.Value, sql)
		if err != nil {
			return err
		}
		ch.after = append(ch.after, func() error { return v.store(it.Var.Name, value) })
		return nil
	}
	if v.isPositionOfDump(it.Var.Name) {
		return nil
	}
	switch it.Var.Scope {
	case "GLOBAL", "PERSIST", "PERSIST_ONLY":
		return errcode.New(errcode.PrivilegeNeeded, "SYSTEM_VARIABLES_ADMIN")
	}
	value, err := v.Value(snap, it.Value, sql)
	if err != nil {
		return err
	}
	return v.assign(ch, strings.ToLower(it.Var.Name), value, it.Var.Scope == "" && sql[it.Start] == '@')
}

// isPositionOfDump reports whether an assignment is one with which the dump of a server with GTIDs
// prepares a replica. A keyspace is no replica, and its own replicas need the rows in the binlog,
// so these are ignored. mysqldump sets its variable just before them.
func (v *Variables) isPositionOfDump(name string) bool {
	_, isLoadingDump := v.user["mysqldump_temp_log_bin"]
	return isLoadingDump && (strings.EqualFold(name, "sql_log_bin") || strings.EqualFold(name, "gtid_purged"))
}

// assign adds the assignment of a system variable to ch. value is SQL, or "" for the default.
// unscoped is true for the form @@name.
func (v *Variables) assign(ch *pendingSet, name, value string, unscoped bool) error {
	switch name {
	case "autocommit":
		on, err := ParseBool(name, value)
		if err != nil {
			return err
		}
		ch.after = append(ch.after, func() error { return v.setAutocommit(on) })
	case "completion_type":
		member, err := parseEnum(name, cmp.Or(value, "0"), "NO_CHAIN", "CHAIN", "RELEASE")
		ch.after = append(ch.after, func() error { v.completion = member; return nil })
		return err
	case "transaction_isolation", "transaction_read_only", "tx_isolation", "tx_read_only":
		return v.addCharacteristic(ch, name, value, unscoped)
	case "read_splitting":
		return v.addSplitMode(ch, value)
	case "read_atomicity":
		atomicity := vschema.ReadAtomicity(strings.ToLower(strings.Trim(value, `'"`)))
		if atomicity.Check() != nil {
			return errcode.New(errcode.BadVariableValue, name, value+" (off, statement or transaction)")
		}
		ch.after = append(ch.after, func() error { v.back.ReadAtomicity.OfSession = atomicity; return nil })
	case "max_replica_lag":
		return v.addMaxLag(ch, value)
	case "ddl_strategy":
		if strings.HasSuffix(value, "'") || strings.HasSuffix(value, `"`) {
			value = rewrite.Unquote(value, v.back.Mode)
		}
		strategy, err := ddl.ParseStrategy(value)
		ch.after = append(ch.after, func() error { v.strategy = strategy; return nil })
		return err
	case "transaction_mode":
		return v.setMode(value)
	case "last_insert_id", "identity":
		n, _ := strconv.ParseUint(value, 10, 64) // 0 if not numeric
		ch.after = append(ch.after, func() error { v.session.SetLastInsertID(n); return nil })
	case "wait_timeout":
		limit, err := parseTimeout(name, value, v.cfg.IdleTimeout)
		if err != nil {
			return err
		}
		ch.after = append(ch.after, func() error { v.client.SetIdleTimeout(limit); return nil })
	case "net_write_timeout":
		limit, err := parseTimeout(name, value, v.cfg.WriteTimeout)
		if err != nil {
			return err
		}
		ch.after = append(ch.after, func() error { v.session.SetWriteTimeout(limit); return nil })
	case "insert_id":
		return errcode.New(errcode.SettingRefused, name, "specify the id in the INSERT statement")
	case "rand_seed1", "rand_seed2": // each connection would start the same numbers again
		return errcode.New(errcode.SettingRefused, name, "pass the seed to the function, as in RAND(3)")
	case "sql_auto_is_null": // IS NULL would find the row that another client has inserted
		on, err := ParseBool(name, cmp.Or(value, "0"))
		if err != nil {
			return err
		}
		if on {
			return errcode.New(errcode.SettingRefused, name+" = 1", "compare the column with LAST_INSERT_ID()")
		}
		ch.next.Set(name, value)
		ch.changed = true
	case "innodb_strict_mode", "sql_require_primary_key":
		return v.addRestrictedSwitch(ch, name, value)
	// These would make a primary and its replicas diverge.
	case "sql_log_bin", "gtid_next", "pseudo_slave_mode", "pseudo_replica_mode", "server_id":
		return errcode.New(errcode.PrivilegeNeeded, "SUPER")
	case "binlog_format": // pt-table-checksum sets it
		return errcode.New(errcode.PrivilegeNeeded,
			"SUPER (no user can set binlog_format; compare replicas with `pelorus verify`)")
	case "character_set_client":
		if strings.HasSuffix(value, "'") {
			value = "'" + rewrite.Unquote(value, v.back.Mode) + "'" // an evaluated value may be a hex literal
		}
		if err := clientcharset.Check(value); err != nil {
			return err
		}
		ch.next.Set(name, value)
		ch.changed = true
	case "character_set_results":
		if err := v.checkResultsCharset(value); err != nil {
			return err
		}
		ch.next.Set(name, value)
		ch.changed = true
	default:
		// The name goes into a SET statement without quotes.
		if strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_.") != "" {
			return wire.Errorf(errno.UnknownVariable, "Unknown system variable '%.64s'", name)
		}
		ch.next.Set(name, value)
		ch.changed = true
	}
	return nil
}

// checkResultsCharset accepts the character sets in which a server sends numbers as ASCII. The
// gateway parses those to sort and add rows, and to check that a server is writable.
func (v *Variables) checkResultsCharset(value string) error {
	if strings.HasSuffix(value, "'") {
		value = rewrite.Unquote(value, v.back.Mode) // an evaluated value may be a hex literal
	}
	switch name := strings.ToLower(strings.Trim(value, "`\"")); name {
	case "null", "armscii8", "big5", "cp932", "gb18030", "gbk", "sjis", "swe7": // valid only for results
		return nil
	case "ucs2", "utf16", "utf16le", "utf32":
		return errcode.New(errcode.BadVariableValue, "character_set_results",
			name+" (the gateway needs numbers in ASCII; use utf8mb4)")
	default:
		return clientcharset.Check(name)
	}
}

// addRestrictedSwitch adds the assignment of a boolean for which MySQL demands
// SESSION_VARIABLES_ADMIN. No user has that privilege, because it can also turn off the binlog.
// Applications often assign the default as a precaution, which the servers need not see.
func (v *Variables) addRestrictedSwitch(ch *pendingSet, name, value string) error {
	hasDefault := v.system.Value(name) == "" && ch.next.Value(name) == ""
	if !v.cfg.MariaDB && hasDefault && value != "" {
		wanted, err := ParseBool(name, value)
		if err != nil {
			return err
		}
		current, err := v.readSwitch(name)
		if err != nil || current == wanted {
			return err
		}
	}
	ch.next.Set(name, value)
	ch.changed = true
	return nil
}

// readSwitch returns the value that a boolean variable has on the session's connections.
func (v *Variables) readSwitch(name string) (on bool, err error) {
	err = v.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		// Counting rows works with any character_set_results.
		_, rows, err := backend.QueryAll(ctx, c, "SELECT 1 FROM DUAL WHERE @@SESSION."+name+" LIMIT 1", 1)
		on = len(rows) == 1
		return err
	})
	return on, err
}

// parseTimeout parses wait_timeout or net_write_timeout in seconds, and clamps it to between one
// second and one year. The gateway enforces both and does not send them to servers.
func parseTimeout(name, value string, byDefault time.Duration) (time.Duration, error) {
	if value == "" {
		return byDefault, nil
	}
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		return 0, wire.Errorf(errno.WrongVariableType, "Incorrect argument type to variable '%s'", name)
	}
	const year = 365 * 24 * 3600
	return time.Duration(min(max(n, 1), year)) * time.Second, nil
}

// applySettings makes next the session's settings if a server accepts them.
func (v *Variables) applySettings(next *SystemVars) error {
	to := v.cfg.Settings.Intern(next)
	if to == v.back.Settings {
		v.system = *next
		return nil
	}
	var sqlMode string
	modeChanged := next.Value("sql_mode") != v.system.Value("sql_mode")
	old := v.back.Settings
	// Taking a pooled connection applies the settings, which is how a server validates them.
	v.back.Settings = to
	err := v.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		if err := v.collectWarnings(ctx, c, next); err != nil || !modeChanged {
			return err
		}
		// The lexer needs the individual modes, into which only a server expands ANSI or an
		// expression.
		_, rows, err := backend.QueryAll(ctx, c, "SELECT CAST(@@sql_mode AS BINARY) LIMIT 1", 1)
		if err == nil && len(rows) == 1 {
			sqlMode = string(rows[0][0])
		}
		if strings.Contains(sqlMode, "MSSQL") {
			return errcode.New(errcode.BadVariableValue, "sql_mode", "MSSQL (the gateway cannot parse [quoted] names)")
		}
		// MariaDB would log the values of unknown options without their quotes; see sql/misread.
		if strings.Contains(sqlMode, misread.UnsafeMode) {
			return errcode.New(errcode.BadVariableValue, "sql_mode",
				misread.UnsafeMode+" (replicas could take an unknown option for code)")
		}
		return err
	})
	v.back.Settings = old
	if err != nil {
		return err
	}
	mode := v.back.Mode
	if modeChanged {
		if err := v.checkReportedMode(next.Value("sql_mode"), sqlMode); err != nil {
			return err
		}
		mode = mode.WithSQLMode(sqlMode)
		// One server has said what DEFAULT means. If that changes how text is read, all must agree.
		if next.Value("sql_mode") != "" || mode != mode.WithSQLMode("") {
			if !v.cfg.MariaDB {
				sqlMode = portableSQLMode(sqlMode)
			}
			next.Set("sql_mode", rewrite.String(sqlMode)) // store the result: the expression may refer to the old value
		}
	}
	mode.Space = next.space()
	if err := v.back.TrySettings(v.change(&v.system, next), v.change(next, &v.system)); err != nil {
		return err
	}
	v.system = *next
	v.back.Mode = mode
	return nil
}

// change returns what takes a connection that the session holds from one state to another.
func (v *Variables) change(from, to *SystemVars) backend.SettingsChange {
	return backend.SettingsChange{
		To:       v.cfg.Settings.Intern(to),
		SQL:      from.ChangeSQL(to),
		OlderSQL: from.forOlderServer().ChangeSQL(to.forOlderServer()),
	}
}

// collectWarnings repeats the changed assignments on c, which already has the settings next, and
// reports their warnings. A server warns when it adjusts a value that is out of range.
func (v *Variables) collectWarnings(ctx context.Context, c *pool.Conn, next *SystemVars) error {
	var changed []string
	for _, s := range next.list {
		// The pool may have overridden the access mode, which never causes a warning.
		if s.value != v.system.Value(s.name) && !strings.HasSuffix(s.name, "_read_only") {
			changed = append(changed, "SESSION "+s.name+" = "+s.value)
		}
	}
	if changed == nil {
		return nil
	}
	ok, err := c.Exec(ctx, "SET "+strings.Join(changed, ", "))
	if my, rejected := errors.AsType[*wire.MySQLError](err); rejected && !route.IsReparentError(my) {
		return nil // the value is not valid syntax under the new sql_mode
	}
	if ok.Warnings > 0 {
		v.session.AddWarnings(v.back.Warnings(c, nil))
	}
	return err
}

// portableSQLMode removes MySQL 5.7 modes that newer servers reject, because the session may later
// run on a newer server.
func portableSQLMode(mode string) string {
	words := strings.Split(mode, ",")
	return strings.Join(slices.DeleteFunc(words, func(w string) bool { return w == "NO_AUTO_CREATE_USER" }), ",")
}

// setAutocommit behaves as MySQL does: enabling autocommit commits, and disabling it leaves an open
// transaction unchanged.
func (v *Variables) setAutocommit(on bool) error {
	if on == v.back.Tx.Autocommit {
		return nil
	}
	next := v.system
	sql := "SET autocommit = 0"
	if on {
		v.back.Tx.KeepSnapshot(false) // the statement ends it on the servers in any case
		if err := v.back.Commit(); err != nil {
			return err
		}
		next.Set("autocommit", "")
		sql = "SET autocommit = 1"
	} else {
		next.Set("autocommit", "0")
	}
	v.back.Tx.Autocommit = on
	v.system = next
	return v.back.ImposeSettings(backend.SettingsChange{To: v.cfg.Settings.Intern(&next), SQL: sql, OlderSQL: sql})
}

// setMode sets transaction_mode, which controls how multi-shard transactions commit.
func (v *Variables) setMode(value string) error {
	if v.back.Tx.Open() {
		return errcode.New(errcode.TxnStateChange)
	}
	switch strings.ToLower(strings.Trim(value, "'\"")) {
	case "atomic", "twopc", "":
		v.back.Tx.Mode = txn.Atomic
	case "multi":
		v.back.Tx.Mode = txn.Multi
	case "single":
		v.back.Tx.Mode = txn.Single
	default:
		return errcode.New(errcode.BadVariableValue, "transaction_mode", value+" (atomic, multi or single)")
	}
	return nil
}

// setTransaction runs SET [SESSION] TRANSACTION ...
func (v *Variables) setTransaction(st *parse.SetStmt) error {
	scope := ""
	if len(st.Items) > 0 {
		scope = st.Items[0].Var.Scope
	}
	v.back.KeepLevel()
	switch scope {
	case "GLOBAL":
		return errcode.New(errcode.PrivilegeNeeded, "SYSTEM_VARIABLES_ADMIN")
	case "":
		// The transaction of a read lock is not the client's.
		if v.back.Tx.Open() && !v.back.Tx.KeepsSnapshot() {
			return errcode.New(errcode.TxnStateChange)
		}
		for _, c := range st.Args {
			v.back.Tx.SetNext(c)
		}
		return nil
	}
	for _, c := range st.Args {
		v.overrideNext(c)
	}
	next := v.system
	next.SetTransaction(st.Args, v.cfg.MariaDB)
	return v.applySettings(&next)
}
