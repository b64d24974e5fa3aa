package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// State is the part of a session that can be copied between server connections.
type State interface {
	// Push copies the state in e to c. It returns the SET statement that it ran, or "".
	Push(ctx context.Context, c *pool.Conn, e *props.Effects) (string, error)
	// PushFoundRows gives c the session's FOUND_ROWS(), until the next query on c.
	PushFoundRows(ctx context.Context, c *pool.Conn) error
	// Pull reads back the state that e may have changed.
	Pull(ctx context.Context, c *pool.Conn, e *props.Effects) error
}

// AdmitEffects must be called before a plan runs. It adds the plan's keyspaces to a consistent
// snapshot, and reserves the connection if stored code may leave named locks or temporary tables on
// it. sh is nil if the plan has no single shard.
func (b *Backend) AdmitEffects(sh *discovery.Shard, p *plan.Plan) error {
	if err := b.Tx.admitCode(sh, p); err != nil {
		return err
	}
	if err := b.admitToView(p); err != nil {
		return err
	}
	// A query that a replica could not run may write, as through a stored function.
	b.noteWrite(!p.ReplicaSafe && p.Class != plan.Show)
	e := p.Effects
	if e != nil && e.Unavailable == props.XAFeature {
		return RefuseXA()
	}
	if e != nil && e.Unavailable != "" {
		hint := "pass the value as an argument or in a user variable"
		switch e.Unavailable {
		case props.RenameFeature:
			hint = "send the rename as a statement of its own"
		case props.PasswordFeature:
			hint = "send it as a statement of its own"
		}
		return errcode.New(errcode.Unsupported, e.Unavailable+" in stored code", hint)
	}
	if e != nil && e.ReachesHidden && b.GuardHidden != nil {
		if err := b.GuardHidden(); err != nil {
			return err
		}
	}
	if err := b.admitSequences(sh, e); err != nil {
		return err
	}
	if e == nil || !e.Locks && !e.TempTables {
		return nil
	}
	// Each shard would have locks and tables of its own.
	if sh == nil {
		return errcode.New(errcode.Unsupported, "stored code with named locks or temporary tables on several shards",
			"restrict the statement to one shard")
	}
	// Locks exclude each other only if all are taken on the same server.
	if e.Locks {
		other, err := b.Route.LockShardBesides(b.Route.Snapshot(), sh, e.LockDatabases)
		if err != nil {
			return err
		}
		if other != nil || !b.Route.Scope.Primary() {
			home := cmp.Or(other, sh)
			return errcode.New(errcode.Unsupported,
				"a named lock in stored code outside the primary of "+home.Keyspace.Name+"/"+home.Name,
				"take the lock in a separate statement, or set own_named_locks in the vschema")
		}
	}
	b.ReserveConn()
	return nil
}

// RefuseXA returns the error for stored code that props.UsesXA finds.
func RefuseXA() error {
	return errcode.New(errcode.Unsupported, props.XAFeature+" in stored code", "use START TRANSACTION and COMMIT")
}

// PushState copies the state that a plan uses to c. p may be nil. An error is a *ConnLostError.
func (b *Backend) PushState(c *pool.Conn, p *plan.Plan) error { return b.pushState(c, p, nil) }

// pushState is PushState with a function that sends the SET statement, unless it is nil.
func (b *Backend) pushState(c *pool.Conn, p *plan.Plan, send client.Interceptor) error {
	if p != nil && b.needsDatabaseDefaults(p) {
		// A connection has the collation that its database had when it was selected. ALTER DATABASE
		// may have run on another connection since. After a refusal, the statement gets its own.
		if err := c.Reselect(b.ctx); err != nil && isConnBroken(err) {
			return &ConnLostError{Err: err}
		}
	}
	if p == nil || p.Effects == nil {
		return nil
	}
	e := p.Effects
	// LAST_INSERT_ID() needs no reset, because it is set for every statement that reads it.
	setsVariables := len(e.Variables)+len(e.Settings) > 0 || e.Dynamic || e.ReadsAll
	leavesObjects := e.Locks || e.TempTables
	c.Dirty = c.Dirty || setsVariables || leavesObjects
	if e.Dynamic && b.cfg.MariaDB { // it accepts EXECUTE IMMEDIATE 'USE other'
		c.MayChangeDatabase()
	}
	// Queries on several shards push concurrently, and share the session's variables.
	b.txMu.Lock()
	defer b.txMu.Unlock()
	if err := b.pushVariables(c, e, send); err != nil || !e.MayShowFoundRows {
		return err
	}
	if err := b.State.PushFoundRows(b.ctx, c); err != nil {
		return &ConnLostError{Err: err}
	}
	return nil
}

func (b *Backend) pushVariables(c *pool.Conn, e *props.Effects, send client.Interceptor) error {
	if send != nil {
		c.Intercept(send)
		defer c.Intercept(nil)
	}
	sql, err := b.State.Push(b.ctx, c, e)
	if err != nil {
		return &ConnLostError{Err: err}
	}
	if owner := b.ShardSessionOf(c); owner != nil {
		owner.pushed = sql // a replay of the next write needs the same state
	}
	return nil
}

// needsDatabaseDefaults reports whether a plan depends on the character set and collation that a
// connection remembers for its default database.
func (b *Backend) needsDatabaseDefaults(p *plan.Plan) bool {
	if p.Class == plan.DDL && b.cfg.MariaDB { // a new table inherits them
		return true
	}
	// Selecting the database would undo the session's own assignment.
	isAssigned := b.Settings != nil && b.Settings.SetsDatabaseCharset
	return p.Uses&props.UsesDatabaseCharset != 0 && !isAssigned
}

// PullState reads back the state that a plan changed on c, which persists even if the statement
// failed. It clears the connection's warnings. If it fails, the session ends at its next command.
func (b *Backend) PullState(c *pool.Conn, p *plan.Plan) {
	if p != nil {
		defer b.noteLevelOfCode(c, p) // after an error, only the queries below bring the status up to date
	}
	if p == nil || !p.Effects.Changes() || c.Broken() {
		return
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	if owner := b.ShardSessionOf(c); owner != nil {
		// A server cannot list temporary tables, so the connection stays reserved if one may exist.
		owner.tempTables = owner.tempTables || p.Effects.TempTables
		owner.tempTablesOfCode = owner.tempTablesOfCode || p.Effects.TempTables || p.Effects.Dynamic
		if p.Effects.Locks {
			b.checkNamedLocks(owner, p.Effects.LockNames, p.Effects.LockDatabases)
		}
	}
	// The session would go on with wrong variables. A kill is no reason to end it, though.
	if err := b.State.Pull(b.ctx, c, p.Effects); err != nil && b.Interrupted() == nil {
		b.cfg.Log.Info("cannot read back session state", "server", c.Pool().Addr(), "error", err)
		b.stateLost.Store(true)
	}
}

// noteLevelOfCode handles what stored code may have done to the isolation level of c. No variable
// shows the level of a running transaction, or one that is pending for the next.
func (b *Backend) noteLevelOfCode(c *pool.Conn, p *plan.Plan) {
	setsLevel := maySetLevel(p)
	if !setsLevel && !MayOpenTxn(p) {
		return
	}
	b.txMu.Lock()
	defer b.txMu.Unlock()
	t := &b.Tx
	isOpen := c.Status()&wire.StatusInTrans != 0
	// A pool resets the connection, but one that stays with the session may begin more
	// transactions. A change that State.Pull has seen is applied again after the statement.
	mayStay := isOpen || b.ShardSessionOf(c) != nil
	if setsLevel && mayStay && !c.Broken() {
		if err := c.RestoreLevel(b.ctx); err != nil {
			_ = c.Kill() // it may be closed already; its next use ends the transaction
		}
	}
	if !MayOpenTxn(p) || t.explicit && p.KeepsTxn {
		return
	}
	// A transaction that the code begins after its COMMIT has the session's level again.
	mayHaveBegunAgain := !p.KeepsTxn && (isOpen || t.Open())
	dropsLevel := t.next.isolation != "" && mayHaveBegunAgain
	if setsLevel && isOpen || dropsLevel {
		t.mayHaveOtherLevel = true
	}
}

// maySetLevel reports whether the stored code of a plan may assign the isolation level.
func maySetLevel(p *plan.Plan) bool {
	if p.Effects == nil {
		return false
	}
	// With KeepsTxn, all dynamic SQL is in literals, whose assignments the effects include.
	hasUnknownSQL := p.Effects.Dynamic && MayOpenTxn(p) && !p.KeepsTxn
	isLevel := func(name string) bool { return name == "transaction_isolation" || name == "tx_isolation" }
	return hasUnknownSQL || slices.ContainsFunc(p.Effects.Settings, isLevel)
}

// PullAfter is PullState for a statement that ended with err, which may be nil.
func (b *Backend) PullAfter(c *pool.Conn, p *plan.Plan, err error) {
	// After any other failure the connection is broken, or the statement runs again elsewhere.
	if my, ok := errors.AsType[*wire.MySQLError](err); err == nil || ok && !route.IsReparentError(my) {
		b.PullState(c, p)
	}
}

// claimState rejects a statement that would change connection state on two shards of a keyspace,
// because the outcome depends on the order of all rows.
func (r *Statement) claimState(sh *discovery.Shard, write bool) error {
	p := r.plan
	if p == nil || !p.Effects.Changes() {
		return nil
	}
	// A gather changes state only in its final query, and a write only where it writes.
	onlyReadsInput := plan.AsGather(p.Root) != nil || p.Class == plan.Write && !write
	if onlyReadsInput {
		return nil
	}
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	if r.stateShards == nil {
		r.stateShards = map[string]string{}
	}
	// The first shard to get here may change state, even if the queries are concurrent.
	first := cmp.Or(r.stateShards[sh.Keyspace.Name], sh.Name)
	r.stateShards[sh.Keyspace.Name] = first
	if first != sh.Name {
		return errcode.New(errcode.Unsupported,
			"assigning variables or LAST_INSERT_ID() on several shards, directly or in stored code",
			"use one statement per shard")
	}
	return nil
}

// finishQuery collects the warnings and connection state of a query that ended with err.
func (r *Statement) finishQuery(c *pool.Conn, rows response, err error) {
	// The warnings come first, because the other queries clear them.
	r.b.AddConditions(c, err)
	if err == nil && rows.OK().Warnings > 0 {
		r.b.txMu.Lock()
		r.Warnings = r.b.warningsOf(c, rows, r.Warnings)
		r.b.txMu.Unlock()
	}
	if r.plan == nil {
		return
	}
	if err == nil && r.plan.Fast != nil && hasHiddenCount(r.plan, rows) {
		found, ferr := r.b.foundRows(c, rows)
		r.Found, r.HasFound = found, ferr == nil
	}
	if plan.AsGather(r.plan.Root) == nil { // otherwise finisher.Final does it
		r.b.PullAfter(c, r.plan, err)
	}
}

// hasHiddenCount reports whether only the server knows FOUND_ROWS() after a response. It counts the
// rows that OFFSET or SQL_CALC_FOUND_ROWS has skipped, and those of a procedure's last query. After
// a procedure without a query, the connection has only the count of some earlier statement.
func hasHiddenCount(p *plan.Plan, rows response) bool {
	if !p.IsCall {
		return p.Offset != nil || p.Uses&props.CalcsFoundRows != 0
	}
	return rows.HadResultSet() || p.Effects != nil && p.Effects.CalcsFoundRows
}

// foundRows returns FOUND_ROWS() of the query on c whose response has just ended.
func (b *Backend) foundRows(c *pool.Conn, rows response) (uint64, error) {
	if call, isCall := rows.(*definerRows); isCall {
		return call.found, nil
	}
	return readFoundRows(b.ctx, c.Conn)
}

// LockHolders maps the server connection IDs that hold named locks to this gateway's client IDs.
func (b *Backend) LockHolders() map[uint32]uint32 {
	out := map[uint32]uint32{}
	for key, value := range b.cfg.lockHolders.Range {
		server, _ := value.(uint32)
		out[server], _ = key.(uint32)
	}
	return out
}

// warningsOf appends the warnings of the response that c has just ended to list.
func (b *Backend) warningsOf(c *pool.Conn, rows response, list []Warning) []Warning {
	call, isCall := rows.(*definerRows)
	if !isCall {
		return b.Warnings(c, list)
	}
	room := max(MaxWarnings-len(list), 0)
	return append(list, call.warnings[:min(len(call.warnings), room)]...)
}

// maxSequences limits Backend.advanced.
const maxSequences = 1000

// admitSequences refuses a LASTVAL if the session's latest NEXTVAL may have run on another
// connection than the statement will, which would return NULL. sh and e may be nil.
func (b *Backend) admitSequences(sh *discovery.Shard, e *props.Effects) error {
	if e == nil {
		return nil
	}
	// The planner takes that for a column, and could choose the copy of the sequence on any shard.
	for _, name := range e.OracleSequencesIn {
		if db := b.Route.Snapshot().VSchema.Database(name); db != nil && db.Sharded {
			return errcode.New(errcode.Unsupported, "Oracle's syntax for a sequence", "write NEXTVAL(s) or LASTVAL(s)")
		}
	}
	var own *ShardSession
	if sh != nil {
		own = b.Tx.find(sh)
	}
	for _, sequence := range e.LastValues {
		mayHaveValue := b.advanced[sequence] || len(b.advanced) >= maxSequences
		if mayHaveValue && (own == nil || !slices.Contains(own.advanced, sequence)) {
			return errcode.New(errcode.Unsupported, "LASTVAL of sequence "+sequence+" without its NEXTVAL",
				"run both in one transaction and on one shard, or keep the value, as in SET @id = NEXTVAL(s)")
		}
	}
	for _, sequence := range e.Advanced {
		if b.advanced == nil {
			b.advanced = map[string]bool{}
		}
		if len(b.advanced) < maxSequences {
			b.advanced[sequence] = true
		}
	}
	// NoteStatement records the connection that gets the newer values, if the session holds it.
	isAdvanced := func(sequence string) bool { return slices.Contains(e.Advanced, sequence) }
	for _, p := range b.Tx.shardSessions {
		if p != own {
			p.advanced = slices.DeleteFunc(p.advanced, isAdvanced)
		}
	}
	return nil
}

// noteSequences records the sequences that a plan for one shard advances on the connection.
func (p *ShardSession) noteSequences(pl *plan.Plan) {
	if pl.Effects == nil || pl.Fast == nil {
		return
	}
	for _, sequence := range pl.Effects.Advanced {
		if !slices.Contains(p.advanced, sequence) && len(p.advanced) < maxSequences {
			p.advanced = append(p.advanced, sequence)
		}
	}
}
