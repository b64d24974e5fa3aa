package backend

import (
	"context"
	"slices"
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

// canDeferSavepoint reports whether a savepoint of the statement can wait for its next query on p,
// and share that round trip. Most shards of a transaction get no such query.
func (r *Statement) canDeferSavepoint(p *ShardSession) bool {
	// MariaDB refuses a savepoint after a write to an Aria table. That must fail only the
	// statement, whereas the failure of a prepended statement closes the connection.
	mayBeRefused := r.b.cfg.MariaDB && (p.written.unknown || slices.ContainsFunc(p.written.named, r.cannotRollBack))
	// A finisher that is already open uses the connection directly.
	return !mayBeRefused && p.unstamped == 0 && !p.finishedGather
}

// prependSavepoints makes the deferred savepoints precede the next command on p.
func (p *ShardSession) prependSavepoints() {
	for _, sql := range p.takeSavepoints() {
		p.Conn.Prepend(sql)
	}
}

// takeSavepoints returns the statements for the deferred savepoints. The caller must send them, and
// close the connection if one fails.
func (p *ShardSession) takeSavepoints() (statements []string) {
	for _, name := range p.dueSavepoints {
		statements = append(statements, "SAVEPOINT "+name)
	}
	p.dueSavepoints = p.dueSavepoints[:0]
	return statements
}

// cancelSavepoint withdraws a deferred savepoint from the shards that have not needed it.
func (t *Txn) cancelSavepoint(name string) {
	for _, p := range t.shardSessions {
		p.dueSavepoints = slices.DeleteFunc(p.dueSavepoints, func(due string) bool { return due == name })
	}
}

// Validate implements dml.Session.
func (r *Statement) Validate(ctx context.Context, ref exec.ShardRef, sql []byte) error {
	b := r.b
	// The connection would prepare the statement with the caller's privileges.
	if r.usesDefiner() {
		explain := exec.Query{SQL: append([]byte("EXPLAIN "), sql...), Lock: true, Internal: true}
		return exec.ForEachRow(ctx, r, ref, explain, func([][]byte) error { return nil })
	}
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

// HasInfoStrings implements dml.Session.
func (r *Statement) HasInfoStrings() bool { return !r.usesDefiner() }

// CountsMatchedRows implements dml.Session.
func (r *Statement) CountsMatchedRows() bool { return r.b.Class&pool.FoundRows != 0 }

// Prepared implements dml.Session.
func (r *Statement) Prepared() bool { return r.binary }
