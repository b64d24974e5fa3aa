package backend

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Run executes a fast-path or general plan and sends its rows to sink. If it returns
// exec.ErrNeedsScatter, nothing was executed, and the caller must plan the statement again without
// relying on its literals.
func (r *Statement) Run(p *plan.Plan, sql []byte, slots []parse.Slot, sink exec.Sink) (wire.OK, error) {
	ctx := r.b.ctx
	r.plan, r.authorized = p, p
	r.source = sql
	defer func() { r.source = nil }()
	defer r.clearLeftVariables()
	defer r.resetClocks()
	// Binary rows need FLOAT values with all their digits; see readsBinary.
	if s, ok := sink.(interface{ Binary() bool }); ok {
		r.binary = s.Binary()
	}
	if err := r.admitDefiner(); err != nil {
		return wire.OK{}, err
	}
	if p.Fast == nil {
		if err := r.b.AdmitEffects(nil, p); err != nil {
			return wire.OK{}, err
		}
		ok, err := r.runRestartable(ctx, p, exec.Input{Src: sql, Slots: slots}, sink)
		// A query is not atomic, so the other shards keep what its function has written.
		if err != nil && p.CallsWriter && r.hasSent.Load() {
			r.b.EndPart(r.b.ChangeOf(p))
		}
		return ok, err
	}
	to, err := r.b.Find(r.snap, p.Fast, sql, slots, nil)
	// These values do not select a single shard, although the plan's usually do. The executor
	// then uses one shard at most, so it needs no watch for rows that move.
	if errors.Is(err, route.ErrNotFast) {
		if err := r.b.admitToView(p); err != nil {
			return wire.OK{}, err
		}
		return exec.Run(ctx, p, exec.Input{Src: sql, Slots: slots}, r, sink)
	}
	if err == nil {
		err = r.b.AdmitEffects(to.Shard, p)
	}
	if err != nil {
		return wire.OK{}, err
	}
	return r.runOn(to, sql, slots, sink)
}

// RunLocking runs the query of a LockingStatement on to, as the definer of the running code. Unlike
// WithConn, it keeps the names of the locks from the caller.
func (r *Statement) RunLocking(
	to Target, p *plan.Plan, sql []byte, slots []parse.Slot, sink exec.Sink,
) (wire.OK, error) {
	r.plan, r.authorized = p, p
	defer r.resetClocks()
	if err := r.admitDefiner(); err != nil {
		return wire.OK{}, err
	}
	if err := r.b.AdmitEffects(to.Shard, p); err != nil {
		return wire.OK{}, err
	}
	// The query that checks a lock by its name is not encrypted.
	if len(r.lockNames) > 0 {
		r.lockNames = []string{untrackedLock}
	}
	ok, err := r.runOn(to, sql, slots, sink)
	if session := r.b.Tx.find(to.Shard); session != nil {
		r.refreshNamedLocks(session) // a failed statement keeps the locks it already acquired
	}
	return ok, err
}

// runOn runs r.plan, which has a fast path, on its shard, and sends its rows to sink.
func (r *Statement) runOn(to Target, sql []byte, slots []parse.Slot, sink exec.Sink) (wire.OK, error) {
	p := r.plan
	if p.Fast.Rewrite != nil {
		sql = p.Fast.Rewrite.Append(nil, sql, slots)
	}
	// A named lock needs the primary just as a write does.
	rows, err := r.queryOn(r.b.ctx, to, exec.Query{SQL: sql, Write: p.Writes(), Lock: r.locks != rewrite.NoLocks})
	if err != nil {
		return wire.OK{}, err
	}
	defer rows.Close()
	if err := CopyResults(rows, sink); err != nil {
		r.b.EndPart(r.b.ChangeOf(p)) // only the delivery of the result has failed
		return wire.OK{}, err
	}
	// An error in the middle of the rows appears only here.
	if err := rows.Close(); err != nil {
		return wire.OK{}, err
	}
	return rows.OK(), nil
}

// CopyResults copies a response's rows to sink. It copies all result sets if sink supports more
// than one.
func CopyResults(rows exec.Rows, sink exec.Sink) error {
	multiRows, ok := rows.(interface{ NextResult() bool })
	multiSink, sinkIsMulti := sink.(interface{ NextResult(wire.OK) error })
	for {
		if cols := rows.Columns(); len(cols) > 0 {
			if err := sink.Columns(cols); err != nil {
				return err
			}
		}
		for rows.Next() {
			if err := sink.RawRow(rows.Raw()); err != nil {
				return err
			}
		}
		end := rows.OK()
		// Only CALL returns several results.
		if !ok || !sinkIsMulti || end.Status&wire.StatusMoreResults == 0 {
			return nil
		}
		if !multiRows.NextResult() {
			return nil // Close returns the error
		}
		if err := multiSink.NextResult(end); err != nil {
			return err
		}
	}
}

// AdmitScatter implements exec.Session.
func (r *Statement) AdmitScatter() error {
	// ANALYZE TABLE and the like cannot have a key.
	isExempt := r.plan != nil && r.plan.Class == plan.DDL
	if isExempt {
		_, readsAllRows := r.plan.Root.(*plan.Checksum)
		isExempt = !readsAllRows
	}
	if r.b.Ticket == nil || isExempt {
		return nil
	}
	// The routes of one statement can open concurrently.
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	// This depends on the literals, so the plan cannot tell.
	if r.b.Ticket.AwaitsScatter() && rules.IsProbe(r.source, r.b.Mode) {
		return nil
	}
	return r.b.Ticket.AdmitScatter()
}
