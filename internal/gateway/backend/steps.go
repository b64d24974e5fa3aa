package backend

import (
	"context"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

// EnterStep implements dml.Session.
func (r *Statement) EnterStep(ctx context.Context) (func(error) error, error) {
	exit, err := r.enterSavepoint(ctx)
	warnings := len(r.Warnings)
	return func(err error) error {
		if err != nil {
			// The warnings of an undone step are about rows that were never written.
			r.Warnings = r.Warnings[:min(warnings, len(r.Warnings))]
		}
		return exit(err)
	}, err
}

// savepointName returns the name of the savepoint for the current nesting depth.
func (r *Statement) savepointName() string {
	// A savepoint replaces one of the same name, so each depth needs its own.
	if r.depth == 0 {
		return "pelorus_stmt"
	}
	return "pelorus_step" + strconv.Itoa(r.depth)
}

// Validate implements dml.Session.
func (r *Statement) Validate(ctx context.Context, ref exec.ShardRef, sql []byte) error {
	b := r.b
	to, err := r.target(ref)
	if err == nil {
		sql, err = b.ForServer(to.Shard, sql)
	}
	if err != nil {
		return err
	}
	p, err := b.Join(b.WaitContext(), to, true)
	if err != nil {
		return err
	}
	b.track(p.Conn, true)
	// Preparing checks names and privileges without running anything.
	s, err := p.Conn.Conn.Prepare(ctx, string(sql))
	if err == nil {
		err = s.Close(ctx)
	}
	b.track(p.Conn, false)
	if err != nil {
		return r.handleTxnError(p, err, false)
	}
	return nil
}

// Diagnostics implements dml.Session.
func (r *Statement) Diagnostics() *[]Warning { return &r.Warnings }

// CountsMatchedRows implements dml.Session.
func (r *Statement) CountsMatchedRows() bool { return r.b.Class&pool.FoundRows != 0 }

// Prepared implements dml.Session.
func (r *Statement) Prepared() bool { return r.binary }
