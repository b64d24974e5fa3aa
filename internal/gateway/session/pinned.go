package session

import (
	"context"
	"math"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Values returns the session state that can be substituted into statements.
func (s *Session) Values() *rewrite.Values {
	v := &rewrite.Values{
		User: s.login.User, Host: s.host, Keyspace: s.back.Route.Scope.Keyspace, Version: s.shared.Version,
		ConnectionID: s.id, AccountHost: s.account.Name.Host, SystemTable: s.systemTables(),
		ReadSplitting: s.back.ReplicaReads.Mode.String(), MaxReplicaLag: s.back.ReplicaReads.MaxLag,
		LastInsertID: s.lastInsertID, FoundRows: s.foundRows, RowCount: s.rowCount, TxnMode: s.back.Tx.Mode.String(),
		Warnings: len(s.warnings), UserVars: s.vars.User(), WaitTimeout: s.client.IdleTimeout(),
		MaxPacket: s.shared.Limits.MaxPacket, Completion: s.vars.CompletionType(), LockHolders: s.back.LockHolders,
		DDLStrategy: s.vars.DDLStrategy().String(),
	}
	for _, w := range s.warnings {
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
func (s *Session) readPinned(snap *discovery.Snapshot, b *bound, sink exec.Sink) (wire.OK, error) {
	p, locks, sql := b.plan, b.uses.Locks, b.sql
	if p.Fast == nil {
		return wire.OK{}, errcode.New(errcode.Unsupported, "a named lock in a statement over several shards",
			"take the lock in a separate statement")
	}
	sh, err := s.pinnedShard(snap, p, b.uses, sql, b.slots)
	if err == nil {
		err = s.authorize(p)
	}
	if err != nil {
		return wire.OK{}, err
	}
	if p.Fast.Rewrite != nil {
		sql = p.Fast.Rewrite.Append(nil, sql, b.slots)
	}
	if sql, err = s.back.ForServer(sh, sql); err != nil {
		return wire.OK{}, err
	}
	if locks == rewrite.AcquiresLock {
		s.back.ReserveConn()
	}
	s.beginPlan(p)
	s.warnings = s.warnings[:0]
	q := exec.Query{SQL: sql, Write: p.Writes(), Lock: locks != rewrite.NoLocks}
	query := func(ctx context.Context, c *pool.Conn) (wire.OK, error) { return s.queryPinned(ctx, c, p, sql, sink) }
	r := s.back.LockingStatement(snap, locks)
	out, toClient := sink.(*rowWriter)
	if toClient {
		r.AllowReplicas(p)
	}
	ok, err := r.WithConn(sh, p, q, [][]byte{sql}, query)
	if toClient && !out.Started() && r.RetryOnPrimary(err) {
		ok, err = r.WithConn(sh, p, q, [][]byte{sql}, query)
	}
	if err != nil {
		err = s.back.HandleError(err)
	}
	return ok, err
}

// runPinned sends the result of readPinned to the client.
func (s *Session) runPinned(snap *discovery.Snapshot, b *bound, more bool) error {
	out := s.resp.Rows(s.binary, more)
	out.names = resultNamesOf(snap, b.plan)
	ok, err := s.readPinned(snap, b, out)
	if err != nil {
		return s.fail(err)
	}
	if out.Started() {
		s.rowCount = -1
		if !b.uses.CalcFoundRows {
			s.foundRows = out.Count()
		}
		return out.Finish(ok, more)
	}
	s.rowCount = int64(ok.Affected)
	if ok.InsertID != 0 && !s.explicitID {
		s.lastInsertID = ok.InsertID
	}
	ok.Status = 0
	return s.resp.OK(ok, more)
}

// pinnedShard returns the shard for runPinned. A statement that uses named locks runs on the named
// lock shard.
func (s *Session) pinnedShard(
	snap *discovery.Snapshot, p *plan.Plan, u *rewrite.Result, sql []byte, slots []parse.Slot,
) (*discovery.Shard, error) {
	if u.Locks == rewrite.NoLocks {
		return s.back.Route.Find(snap, p.Fast, sql, slots, nil)
	}
	lockShard, err := route.NamedLockShard(snap)
	// A plan for one named shard lists no tables, but it has their privileges.
	if err != nil || len(p.Tables)+len(p.Needs) == 0 && p.Class == plan.Read && p.Uses&props.CallsStored == 0 {
		return lockShard, err
	}
	sh, err := s.back.Route.Find(snap, p.Fast, sql, slots, nil)
	if err == nil && (sh.Keyspace.Name != lockShard.Keyspace.Name || sh.Name != lockShard.Name) {
		return nil, errcode.New(errcode.Unsupported, "a named lock in a statement on shard "+sh.Keyspace.Name+"/"+
			sh.Name, "take the lock in a separate statement")
	}
	return sh, err
}

// queryPinned runs a statement on c and reads back the state that it changed.
func (s *Session) queryPinned(
	ctx context.Context, c *pool.Conn, p *plan.Plan, sql []byte, out exec.Sink,
) (ok wire.OK, err error) {
	if err := s.back.PushState(c, p); err != nil {
		return ok, err
	}
	defer func() { s.back.PullAfter(c, p, err) }()
	rows, err := c.QueryBytes(ctx, sql)
	if err != nil {
		return ok, err
	}
	err = backend.CopyResults(rows, out)
	cerr := rows.Close()
	if err == nil {
		err = cerr
	}
	if err != nil {
		return ok, err
	}
	ok = rows.OK()
	if ok.Warnings > 0 {
		s.warnings = s.back.Warnings(c, s.warnings[:0])
	}
	if p.Uses&props.CalcsFoundRows != 0 {
		s.pullFoundRows(c)
	}
	if len(rows.Columns()) > 0 {
		ok.Affected = math.MaxUint64 // -1: a result set has no count for a replay to verify
	}
	s.explicitID = ok.InsertID > 0 && !s.isGeneratedID(c, ok.InsertID)
	return ok, nil
}

// pullFoundRows reads FOUND_ROWS() from c. The next use of c detects a broken connection.
func (s *Session) pullFoundRows(c *pool.Conn) {
	if _, rows, err := backend.QueryAll(s.ctx, c, "SELECT FOUND_ROWS() LIMIT 1", 1); err == nil && len(rows) == 1 {
		s.foundRows = parseUint(rows[0][0])
	}
}

// Read runs a query with the user's permissions and sends its rows to sink.
func (s *Session) Read(snap *discovery.Snapshot, sql []byte, sink exec.Sink) error {
	_, slots, _ := parse.Fingerprint(sql, s.back.Mode, nil)
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	b, err := s.bind(snap, stmt, sql, slots)
	if err == nil {
		err = s.authorize(b.plan)
	}
	if err != nil {
		return err
	}
	if needsPinnedConn(b.uses, b.plan) {
		_, err := s.readPinned(snap, b, sink)
		return err
	}
	r := s.back.Statement(snap)
	if _, err = s.runPlan(r, b.plan, b.sql, b.slots, sink); err != nil {
		return s.back.HandleError(err)
	}
	s.back.AfterPlan(b.plan)
	if len(b.plan.Tables) > 0 {
		s.warnings = s.warnings[:0]
	}
	s.AddWarnings(r.Warnings)
	return nil
}

// AddWarnings adds to the warnings of a statement that the session runs itself.
func (s *Session) AddWarnings(list []backend.Warning) {
	s.evaluated = append(s.evaluated, list[:min(len(list), backend.MaxWarnings-len(s.evaluated))]...)
}

// SetLastInsertID sets the value of LAST_INSERT_ID().
func (s *Session) SetLastInsertID(n uint64) { s.lastInsertID = n }
