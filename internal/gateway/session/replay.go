package session

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// avoidReplayConflict keeps a write from making a second shard of the transaction unsafe for
// replay; see backend/conflict.go. It returns errRestart if the write needs another plan.
func (s *Session) avoidReplayConflict(st *statement) error {
	st.guarded = false
	if !s.back.MayConflict(st.plan) {
		return nil
	}
	sh := s.onlyShardOf(st)
	if !st.wantsReplayable && s.back.PrefersReplayable(sh, st.plan) {
		st.wantsReplayable = true
		return errRestart
	}
	// Stored code often fills a temporary table from all shards. It asks from its first write on,
	// which would otherwise leave the home shard unsafe for the later ones.
	mayBeTemporary := s.resp.step != nil && st.plan.Class == plan.Write && !st.plan.AvoidsTemporary
	if (st.wantsReplayable || mayBeTemporary) && s.back.Tx.HasCreatedTemporary() {
		if mayBeTemporary {
			_ = s.parse(st.text) // a cached plan has no tree; without one, the write counts as unsafe
		}
		if err := s.temporary.markWrite(&st.query); err != nil {
			return err
		}
	}
	st.hasRival = s.back.Tx.IsUnsafeBesides(sh)
	st.guarded = s.back.NeedsGuard(sh, st.plan)
	return nil
}

// onlyShardOf returns the one shard that runs st, or nil if there may be several.
func (s *Session) onlyShardOf(st *statement) *discovery.Shard {
	if st.plan.Fast == nil {
		if len(st.plan.Databases) != 1 {
			return nil
		}
		// A sharded database can still have all its rows on one shard.
		if db := st.snap.Databases[st.plan.Databases[0]]; db != nil && len(db.Shards) == 1 {
			return db.Shards[0]
		}
		return nil
	}
	// Running the statement meets the same errors, and reports them.
	var params []vindex.Value
	if st.prepared != nil {
		var err error
		if params, err = st.prepared.Values(&s.buf.execute); err != nil {
			return nil
		}
	}
	to, err := s.back.Find(st.snap, st.plan.Fast, st.sql, st.slots, params)
	if err != nil {
		return nil
	}
	return to.Shard
}

// markWrite sets WritesTemporary if the only target of a write is a temporary table. It asks the
// server, because a table that the catalog lacks could also be a new permanent one.
func (tt *temporaryTables) markWrite(q *query) error {
	var database, table string
	if insert, ok := q.tree.(*parse.InsertStmt); ok {
		database = cmp.Or(insert.Table.Schema.Name, tt.back.Route.Scope.Database)
		table = insert.Table.Name.Name
	} else if len(q.plan.Tables) == 1 {
		database, table, _ = strings.Cut(q.plan.Tables[0], ".")
	} else {
		return nil
	}
	definition, err := tt.showCreate(database, table)
	if definition != nil {
		own := *q.plan // other sessions may have a permanent table of that name
		own.WritesTemporary = true
		q.plan = &own
	}
	return err
}

// runGuarded is runClientPlan, under backend.Statement.GuardReplay if st needs that.
func (s *Session) runGuarded(r *backend.Statement, st *statement, out *rowWriter) (wire.OK, error) {
	if !st.guarded {
		return s.runClientPlan(r, &st.query, out)
	}
	leave, err := r.GuardReplay(s.ctx)
	if err != nil {
		return wire.OK{}, err
	}
	ok, err := s.runClientPlan(r, &st.query, out)
	return ok, leave(err)
}

// prefersReplayable is backend.Backend.PrefersReplayable for a statement that may use any shards.
func (s *Session) prefersReplayable(p *plan.Plan) bool {
	return s.back.MayConflict(p) && s.back.PrefersReplayable(nil, p)
}
