package session

import (
	"context"
	"math"
	"slices"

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
)

// Values returns the session state that can be substituted into statements.
func (s *Session) Values() *rewrite.Values {
	v := &rewrite.Values{
		User: s.login.User, Host: s.host, Keyspace: s.back.Route.Scope.Keyspace, Version: s.shared.Version,
		ConnectionID: s.id,
		LastInsertID: s.lastInsertID, FoundRows: s.foundRows, RowCount: s.rowCount, TxnMode: s.back.Tx.Mode.String(),
		Warnings: len(s.warnings), UserVars: s.vars.User(), WaitTimeout: s.client.IdleTimeout(),
		MaxPacket: s.shared.Limits.MaxPacket,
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
	return len(u.Assigns) > 0 || u.Locks != rewrite.NoLocks || u.CalcFoundRows && p.Fast != nil
}

// runPinned runs a statement that assigns user variables, uses named locks or has
// SQL_CALC_FOUND_ROWS. It runs on a single shard. The variables are set beforehand and read back
// afterwards on the same connection.
func (s *Session) runPinned(
	snap *discovery.Snapshot, p *plan.Plan, stmt parse.Statement, u *rewrite.Result, sql []byte,
	slots []parse.Slot, more bool,
) error {
	if p.Fast == nil {
		if u.Locks != rewrite.NoLocks {
			return s.fail(errcode.New(errcode.Unsupported, "a named lock in a statement over several shards",
				"take the lock in a separate statement"))
		}
		return s.fail(errcode.New(errcode.Unsupported, "assigning user variables in a statement over several shards",
			"select the values and set the variables with SET"))
	}
	sh, err := s.pinnedShard(snap, p, u, sql, slots)
	if err != nil {
		return s.fail(err)
	}
	if err := s.authorize(p); err != nil {
		return s.fail(err)
	}
	if u.Locks == rewrite.AcquiresLock {
		s.back.ReserveConn()
	}
	s.applyQueryTimeout(p)
	out := s.resp.Rows(s.binary, more)
	s.warnings = s.warnings[:0]
	var replay [][]byte
	if set := s.setUserVarsSQL(u); set != "" {
		replay = append(replay, []byte(set))
	}
	replay = append(replay, sql)
	q := exec.Query{SQL: sql, Write: p.Writes(), Lock: u.Locks != rewrite.NoLocks}
	ok, err := s.back.LockingStatement(snap, u.Locks).WithConn(sh, p, q,
		replay, func(ctx context.Context, c *pool.Conn) (wire.OK, error) {
			return s.queryPinned(ctx, c, u, sql, out)
		})
	if err != nil {
		return s.fail(s.back.HandleError(err))
	}
	if out.Started() {
		s.rowCount = -1
		if !u.CalcFoundRows {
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
	if err != nil || len(p.Tables) == 0 {
		return lockShard, err
	}
	sh, err := s.back.Route.Find(snap, p.Fast, sql, slots, nil)
	if err == nil && (sh.Keyspace.Name != lockShard.Keyspace.Name || sh.Name != lockShard.Name) {
		return nil, errcode.New(errcode.Unsupported, "a named lock in a statement on shard "+sh.Keyspace.Name+"/"+
			sh.Name, "take the lock in a separate statement")
	}
	return sh, err
}

// queryPinned sets the user variables on c, runs the statement and reads the variables back.
func (s *Session) queryPinned(
	ctx context.Context, c *pool.Conn, u *rewrite.Result, sql []byte, out *rowWriter,
) (ok wire.OK, err error) {
	c.Dirty = c.Dirty || len(u.Assigns) > 0
	if set := s.setUserVarsSQL(u); set != "" {
		if _, err := c.Exec(ctx, set); err != nil {
			return ok, err
		}
	}
	rows, err := c.QueryBytes(ctx, sql)
	if err != nil {
		return ok, err
	}
	err = backend.CopyResults(rows, out)
	if cerr := rows.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return ok, err
	}
	ok = rows.OK()
	if ok.Warnings > 0 && !u.CalcFoundRows { // SHOW WARNINGS would change FOUND_ROWS()
		s.warnings = s.back.Warnings(c, s.warnings[:0])
	}
	if out.Started() {
		ok.Affected = math.MaxUint64 // -1: a result set has no count for a replay to verify
	}
	s.explicitID = ok.InsertID > 0 && !s.isGeneratedID(c, ok.InsertID)
	return ok, s.pullUserVars(ctx, c, u)
}

// setUserVarsSQL returns the SET statement that copies the statement's defined user variables to a
// connection.
func (s *Session) setUserVarsSQL(u *rewrite.Result) string {
	return s.vars.PushSQL(slices.Concat(u.Reads, u.Assigns)...)
}

// pullUserVars reads back the assigned user variables and FOUND_ROWS().
func (s *Session) pullUserVars(ctx context.Context, c *pool.Conn, u *rewrite.Result) error {
	if u.CalcFoundRows {
		_, rows, err := backend.QueryAll(ctx, c, "SELECT FOUND_ROWS()", 1)
		if err != nil {
			return err
		}
		s.foundRows = parseUint(rows[0][0])
	}
	return s.vars.Pull(ctx, c, u.Assigns)
}

// Read runs a query with the user's permissions and sends its rows to sink.
func (s *Session) Read(snap *discovery.Snapshot, sql []byte, sink exec.Sink) error {
	_, slots, _ := parse.Fingerprint(sql, s.back.Mode, nil)
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return err
	}
	p, err := s.buildPlan(sql, slots, stmt, s.env(snap))
	if err != nil {
		return err
	}
	if err := s.authorize(p); err != nil {
		return err
	}
	_, err = s.runPlan(s.back.Statement(snap), p, sql, slots, sink)
	if err != nil {
		return s.back.HandleError(err)
	}
	return nil
}

// SetLastInsertID sets the value of LAST_INSERT_ID().
func (s *Session) SetLastInsertID(n uint64) { s.lastInsertID = n }
