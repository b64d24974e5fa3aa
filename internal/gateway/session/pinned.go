package session

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Values returns the session state that can be substituted into statements.
func (s *Session) Values() *rewrite.Values {
	v := &rewrite.Values{
		User: s.user.login.User, Host: s.user.host, Database: s.back.Route.Scope.Database, Version: s.shared.Version,
		ConnectionID: s.id, AccountHost: s.user.account.Name.Host, SystemTable: s.show.SystemTables(),
		ReadAtomicity: string(s.back.Atomicity()),
		ReadSplitting: s.back.ReplicaReads.Mode.String(), MaxReplicaLag: s.back.ReplicaReads.MaxLag,
		LastInsertID: s.last.insertID, FoundRows: s.last.foundRows, RowCount: s.last.rowCount,
		TxnMode:  s.back.Tx.Mode.String(),
		Warnings: len(s.last.warnings), UserVars: s.vars.User(), WaitTimeout: s.client.IdleTimeout(),
		WriteTimeout: s.resp.Conn.WriteTimeout(),
		MaxPacket:    s.shared.Limits.MaxPacket, Completion: s.vars.CompletionType(), LockHolders: s.back.LockHolders,
		DDLStrategy: s.vars.DDLStrategy().String(), HasIndexTables: s.shared.mayHaveIndexTables,
		TypedVars: s.vars.Typed(), OwnCollation: s.vars.OwnCollation, Binlog: s.binlog.Values(),
	}
	v.Role = func() string { return s.user.account.CurrentRole(s.shared.MariaDB) }
	if s.user.client != nil {
		v.Definer = s.user.account.Name.User
	}
	for _, w := range s.last.warnings {
		if w.Level == "Error" {
			v.Errors++
		}
	}
	return v
}

// needsPinnedConn reports whether the statement needs setup or follow-up queries on the same
// connection.
func needsPinnedConn(u *rewrite.Result, p *plan.Plan) bool {
	// The executor counts multi-shard results itself.
	return u.Locks != rewrite.NoLocks || u.CalcFoundRows && p.Fast != nil
}

// readPinned runs a statement that uses named locks or has SQL_CALC_FOUND_ROWS on a single shard.
func (s *Session) readPinned(q *query, sink exec.Sink) (wire.OK, error) {
	p, locks := q.plan, q.uses.Locks
	// Each shard would evaluate the function, and have a lock of its own.
	if p.Fast == nil {
		return wire.OK{}, errcode.New(errcode.Unsupported, "a named lock in a statement over several shards",
			"take the lock in a separate statement")
	}
	to, err := s.pinnedTarget(q)
	if err != nil {
		return wire.OK{}, err
	}
	sql, err := s.shardSQL(to.Shard, q)
	if err != nil {
		return wire.OK{}, err
	}
	// A named lock belongs to the connection that took it.
	if locks == rewrite.AcquiresLock {
		s.back.ReserveConn()
	}
	s.beginPlan(p)
	s.last.setWarnings()
	shardQuery := exec.Query{SQL: sql, Write: p.Writes(), Lock: locks != rewrite.NoLocks}
	r := s.back.LockingStatement(q.snap, locks, backend.LockNames(q.tree, q.sql))
	if s.back.MustHideText() || q.uses.CalcFoundRows && r.NeedsDefiner(p) {
		ok, err := r.RunLocking(to, p, q.sql, q.slots, sink)
		if err != nil {
			return ok, s.back.HandleError(err)
		}
		s.back.AfterPlan(p)
		s.last.setWarnings(r.Warnings...)
		if q.uses.CalcFoundRows && r.HasFound {
			s.last.foundRows = r.Found
		}
		return ok, nil
	}
	sql = r.Labeled(p, to.Shard, shardQuery)
	run := func(ctx context.Context, c *pool.Conn) (wire.OK, error) { return s.queryPinned(ctx, c, p, sql, sink) }
	// A replica needs the fallback to the primary, and only the client's sink tells whether a retry
	// is still possible.
	out, toClient := sink.(*rowWriter)
	if toClient {
		r.AllowReplicas(p)
	}
	ok, err := r.WithConn(to, p, shardQuery, [][]byte{sql}, run)
	if toClient && !out.Started() && r.RetryOnPrimary(err) {
		ok, err = r.WithConn(to, p, shardQuery, [][]byte{sql}, run)
	}
	if err != nil {
		err = s.back.HandleError(err)
	}
	return ok, err
}

// runPinned sends the result of readPinned to the client.
func (s *Session) runPinned(st *statement) error {
	out := s.rowWriter()
	out.names = resultNamesOf(st.snap, st.plan)
	ok, err := s.readPinned(&st.query, out)
	if err != nil {
		return s.fail(err)
	}
	if out.Started() {
		s.last.rowCount = -1
		if !st.uses.CalcFoundRows { // otherwise readPinned has read the server's count
			s.last.foundRows = out.Count()
		}
		return out.Finish(ok, s.stmt.more)
	}
	s.last.rowCount = int64(ok.Affected)
	// An ID that the client gave does not change LAST_INSERT_ID().
	if ok.InsertID != 0 && !s.stmt.explicitID {
		s.last.insertID = ok.InsertID
	}
	return s.sendServerOK(ok)
}

// pinnedTarget returns the shard for runPinned. A statement that uses named locks runs on the named
// lock shard.
func (s *Session) pinnedTarget(q *query) (backend.Target, error) {
	p := q.plan
	if q.uses.Locks == rewrite.NoLocks {
		return s.back.Find(q.snap, p.Fast, q.sql, q.slots, nil)
	}
	// Sessions exclude each other only if all take their locks on the same server.
	lockShard, err := s.back.Route.NamedLockShard(q.snap)
	if err != nil {
		return backend.Target{}, err
	}
	// A plan for one named shard lists no tables, but it has their privileges.
	usesTables := len(p.Tables)+len(p.Needs) > 0
	runsAnywhere := p.Class == plan.Read && !usesTables && p.Uses&props.CallsStored == 0
	if !runsAnywhere {
		to, err := s.back.Find(q.snap, p.Fast, q.sql, q.slots, nil)
		if err != nil {
			return backend.Target{}, err
		}
		if !to.Shard.Is(lockShard) {
			return backend.Target{}, errcode.New(errcode.Unsupported,
				"a named lock in a statement on shard "+to.Shard.Keyspace.Name+"/"+to.Shard.Name,
				"take the lock in a separate statement, or set own_named_locks in the vschema")
		}
		return backend.Target{Shard: to.Shard}, nil // this value has the statement's database
	}
	return backend.Target{Shard: s.back.InSessionDatabase(q.snap, lockShard)}, nil
}

// queryPinned runs a statement on c and reads back the state that it changed.
func (s *Session) queryPinned(
	ctx context.Context, c *pool.Conn, p *plan.Plan, sql []byte, out exec.Sink,
) (ok wire.OK, err error) {
	if err := s.back.PushState(c, p); err != nil {
		return ok, err
	}
	// This comes last because it clears the warnings. A failed statement can have changed state
	// too.
	defer func() {
		s.back.AddConditions(c, err)
		s.back.PullAfter(c, p, err)
	}()
	rows, err := c.QueryBytes(ctx, sql)
	if err != nil {
		return ok, err
	}
	copyErr := backend.CopyResults(rows, out)
	if err := cmp.Or(copyErr, rows.Close()); err != nil {
		return ok, err
	}
	ok = rows.OK()
	// The warnings come first, because other queries can clear them.
	if ok.Warnings > 0 {
		s.last.warnings = s.back.Warnings(c, s.last.warnings[:0])
	}
	// Only this connection knows the count, and the client's next statement may get another.
	if p.Uses&props.CalcsFoundRows != 0 {
		s.pullFoundRows(c)
	}
	if len(rows.Columns()) > 0 {
		ok.Affected = math.MaxUint64 // -1: a result set has no count for a replay to verify
	}
	s.stmt.explicitID = ok.InsertID > 0 && !s.isGeneratedID(c, ok.InsertID)
	return ok, nil
}

// pullFoundRows reads FOUND_ROWS() from c. The next use of c detects a broken connection.
func (s *Session) pullFoundRows(c *pool.Conn) {
	if _, rows, err := backend.QueryAll(s.ctx, c, "SELECT FOUND_ROWS() LIMIT 1", 1); err == nil && len(rows) == 1 {
		s.last.foundRows = parseUint(rows[0][0])
	}
}

// Read runs a query with the user's permissions and sends its rows to sink.
func (s *Session) Read(snap *discovery.Snapshot, sql []byte, sink exec.Sink) error {
	// The query evaluates one expression. The statement's others must see the same counts.
	defer func(rows int64, found uint64) {
		s.last.rowCount, s.last.foundRows = rows, found
	}(s.last.rowCount, s.last.foundRows)
	q, err := compileExpression(s, snap, sql)
	if err == nil {
		// A restart of SET or DO would evaluate their earlier expressions twice.
		if err = admitUnknownCode(s, q, snap); planIsStale(err) {
			return s.Read(s.back.Route.Snapshot(), sql, sink)
		}
	}
	if err != nil {
		return err
	}
	if needsPinnedConn(q.uses, q.plan) && !isInterpreted(q.plan) {
		if _, err = s.readPinned(q, sink); err == nil {
			s.back.EndPart(s.back.ChangeOf(q.plan))
		}
		return err
	}
	r := s.back.Statement(q.snap)
	if _, err = s.runPlan(r, q, sink); err != nil {
		return s.back.HandleError(err)
	}
	s.back.AfterPlan(q.plan)
	s.back.EndPart(s.back.ChangeOf(q.plan))
	// MariaDB clears the previous warnings only if a statement uses a table. For MySQL, sendOK
	// does.
	if len(q.plan.Tables) > 0 {
		s.last.setWarnings()
	}
	s.AddWarnings(r.Warnings)
	return nil
}

// compileExpression is compile for a query that evaluates a part of SET or DO. In those statements,
// a server reads the latest rows and takes shared locks, whereas a query would read its snapshot.
func compileExpression(s *Session, snap *discovery.Snapshot, sql []byte) (*query, error) {
	// Stored code has chosen the locks of its own statements, and a replica serves no locking read.
	if s.resp.step != nil || s.env(snap).Replica || s.back.Tx.IsSplit() {
		return s.compile(snap, sql)
	}
	t, err := s.parseDerived(sql)
	if err != nil {
		return nil, err
	}
	// Outside a transaction, the query gets a new snapshot, and its locks would end with it. They
	// matter there only if a function writes what it has read.
	if s.autocommits() && !s.code.CallsWriter(t.tree) {
		return s.compile(snap, sql)
	}
	var edits parse.Edits
	semantics.AddSharedLocks(&edits, t.tree, s.back.Route.Scope.Database, s.back.Mode)
	return s.compileAs(query{snap: snap, isExpression: true}, edits.Apply(nil, sql))
}

// AsOneStatement implements variables.Session.
func (s *Session) AsOneStatement(tree parse.Statement, run func() error) error {
	return s.code.AsOneStatement(tree, run)
}

// AddWarnings adds to the warnings of a statement that the session runs itself.
func (s *Session) AddWarnings(list []backend.Warning) {
	s.stmt.conditions = append(s.stmt.conditions, list[:min(len(list), backend.MaxWarnings-len(s.stmt.conditions))]...)
}

// SetWriteTimeout sets the value of net_write_timeout.
func (s *Session) SetWriteTimeout(d time.Duration) { s.resp.Conn.SetWriteTimeout(d) }

// SetLastInsertID sets the value of LAST_INSERT_ID().
func (s *Session) SetLastInsertID(n uint64) { s.last.insertID = n }

// mayHaveIndexTables implements rewrite.Values.HasIndexTables. The catalog cannot tell, because a
// query of information_schema does not load the databases that it is about.
func (sh *Shared) mayHaveIndexTables() bool {
	return slices.ContainsFunc(sh.Targets.Current().VSchema.Databases(),
		func(db *vschema.Database) bool { return db.Sharded })
}
