package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

const (
	// maxBarrierWait is how long a stream with a Recovery waits for the same DDL statement from the
	// other sources before it suspends the table.
	maxBarrierWait = 10 * time.Minute
	// maxReasonBytes limits the reason that is saved for each suspended table.
	maxReasonBytes = 160
)

// Recovery lets a stream outlive events that it cannot replicate. The stream suspends the affected
// tables, continues with the others, and copies a table again when that is requested. See
// docs/design/recopy.md.
type Recovery struct {
	// Requests has an entry for each table of the stream, by ID. Config.Tables may omit the tables
	// that are in Suspend or are being prepared. Latest is the number of the movement's last
	// request.
	Requests map[string]Request
	Latest   uint32
	// Suspend lists tables to suspend, with the reasons. See SuspendError.
	Suspend map[string]string
	// SkipBinlog, if not empty, is why the binlog cannot be read from the saved position. The
	// stream suspends all tables and continues at the source's current position.
	SkipBinlog string
	// SuspendsInBulk makes SkipBinlog use Progress.AllSuspended, whose size is fixed.
	SuspendsInBulk bool
	// StopAtAlter is true if the operator wants the stream to fail at an ALTER TABLE statement.
	StopAtAlter bool
}

// Request is the latest request to copy a table again.
type Request struct {
	// Database and Table locate the table on the source.
	Database, Table string
	// Order increases with the table's place in the copy phase.
	Order int
	// Number increases with each request of a movement. It is zero if there was none.
	Number uint32
	// DefersIndexes is true if the table may lack indexes on the targets until the copy phase is
	// complete.
	DefersIndexes bool
	// Preparing is true while the table must not be written on the targets.
	Preparing bool
	// Definition is the tabledef.Digest of the source table for which the targets were prepared.
	Definition string
}

// StaleTable is the saved state of a table whose rows on the targets are out of date.
type StaleTable struct {
	// Suspended is why the stream skips the table. It is empty while the table is copied again.
	Suspended string `json:"suspended,omitempty"`
	// Pruned is true once the rows that the source no longer has are deleted. LastKey is the key of
	// the last copied row, and KeyDigest the move.Table.KeyDigest to which it refers.
	Pruned    bool     `json:"pruned,omitempty"`
	LastKey   move.Key `json:"last_key,omitempty"`
	KeyDigest uint64   `json:"key_digest,omitempty"`
	Rows      uint64   `json:"rows,omitempty"`
}

// AllSuspended suspends every table that has had no request since. An entry in Progress.Stale for
// each of many thousand tables would be written again with every commit.
type AllSuspended struct {
	Reason string `json:"reason"`
	// Request is the last request that the stream had accepted.
	Request uint32 `json:"request"`
}

// Suspension returns why the stream skips a table, or "". request is the number of the table's
// latest request.
func (p Progress) Suspension(table string, request uint32) string {
	if state, stale := p.Stale[table]; stale {
		return state.Suspended
	}
	if all := p.AllSuspended; all != nil && request <= all.Request {
		return all.Reason
	}
	return ""
}

// isSuspended reports whether a table is suspended in p.
func (r *Recovery) isSuspended(p Progress, table string) bool {
	return p.Suspension(table, r.Requests[table].Number) != ""
}

// SuspendError indicates that the stream cannot follow some tables. The caller must call Run again
// with Tables in Recovery.Suspend.
type SuspendError struct {
	// Tables maps table IDs to reasons.
	Tables map[string]string
}

func (e *SuspendError) Error() string { return fmt.Sprintf("cannot follow tables: %v", e.Tables) }

// Unwrap returns ErrAltered.
func (e *SuspendError) Unwrap() error { return ErrAltered }

func suspend(reason string, tables ...Table) *SuspendError {
	e := &SuspendError{Tables: map[string]string{}}
	for _, t := range tables {
		e.Tables[t.ID()] = reason
	}
	return e
}

// statementReason returns the reason for suspending a table at a statement. Reasons are stored, and
// every role can read them.
func statementReason(q tailer.Statement) string {
	text := plainText(q)
	if ddl.ScopeOf([]byte(q.Text), q.Mode()).Unknown { // it may be a write in statement format
		text = rowdata.Statement(text, 200).String()
	}
	return "the source ran " + text
}

// withStale returns p with the state of one table replaced, or removed if state is nil. It counts
// as a batch, so that a resumed run prefers the progress of a target that has not saved it.
func (p Progress) withStale(table string, state *StaleTable) Progress {
	p.Batches, p.Stale = p.Batches+1, maps.Collect(maps.All(p.Stale))
	delete(p.Stale, table)
	if state != nil {
		p.Stale[table] = *state
	}
	return p
}

func (p Progress) withSuspended(table, reason string) Progress {
	return p.withStale(table, &StaleTable{Suspended: shortReason(reason)})
}

func shortReason(reason string) string {
	if len(reason) > maxReasonBytes {
		reason = reason[:maxReasonBytes] + "..."
	}
	return strings.ToValidUTF8(reason, "")
}

// withSuspensions returns p with the suspensions that r calls for, and without the tables that are
// no longer moved. A change counts as a batch, as in withStale.
func (p Progress) withSuspensions(r *Recovery) Progress {
	p.Stale = maps.Collect(maps.All(p.Stale))
	before := len(p.Stale)
	maps.DeleteFunc(p.Stale, func(table string, _ StaleTable) bool {
		_, isMoved := r.Requests[table]
		return !isMoved
	})
	changed := len(p.Stale) != before
	if r.SkipBinlog != "" && r.SuspendsInBulk {
		clear(p.Stale)
		p.AllSuspended = &AllSuspended{Reason: shortReason(r.SkipBinlog), Request: p.Request}
		changed = true
	}
	bulkRemains := false
	for table, request := range r.Requests {
		bulkRemains = bulkRemains || p.AllSuspended != nil && request.Number <= p.AllSuspended.Request
		reason := cmp.Or(r.Suspend[table], r.SkipBinlog)
		// The binlog may still hold rows of the old definition, so the table is skipped until
		// acceptRequests has caught up.
		if request.Preparing || request.Number > p.Request {
			reason = cmp.Or(reason, "a new copy was requested")
		}
		if reason != "" && !r.isSuspended(p, table) {
			p.Stale[table] = StaleTable{Suspended: shortReason(reason)}
			changed = true
		}
	}
	if p.AllSuspended != nil && !bulkRemains {
		p.AllSuspended = nil
		changed = true
	}
	if changed {
		p.Batches++
	}
	return p
}

// applyRecovery saves the new suspensions and removes the tables that this run skips. It returns
// the position at which the run starts.
func (c *copier) applyRecovery(ctx context.Context, source *client.Conn, from gtid.Position) (gtid.Position, error) {
	r, next := c.Recovery, c.progress
	if r == nil {
		return from, nil
	}
	next = c.skipSuspended(c.Cascades.suspendDescendants(next.withSuspensions(r), r))
	c.Cascades = c.Cascades.among(c.Tables, c.TargetDatabase)
	if next.Batches != c.progress.Batches || r.SkipBinlog != "" {
		// Batch counts must be comparable before they advance.
		if err := c.alignProgress(ctx); err != nil {
			return from, err
		}
		if r.SkipBinlog != "" {
			var err error
			if from, err = tailer.Position(ctx, source); err != nil {
				return from, err
			}
			// All tables are suspended and will be copied again, so the skipped changes are not
			// needed.
			c.startPositions = slices.Repeat([]gtid.Position{from}, len(c.writers))
			next.PendingXA, c.startPendingXA = nil, nil
			if c.LogsDDL {
				next.DDL = next.DDL.withGap()
			}
		}
		if err := c.saveAtStart(ctx, next); err != nil {
			return from, err
		}
	}
	c.progress = next
	if isCurrent := len(next.Stale) == 0 && next.AllSuspended == nil; isCurrent || c.OnProgress == nil {
		return from, nil
	}
	return from, c.OnProgress(next)
}

// skipSuspended removes the suspended tables from the run. If the copy phase was at such a table,
// it continues with the next, because a recopy is complete by itself. If its table is no longer
// moved at all, it starts again.
func (c *copier) skipSuspended(p Progress) Progress {
	var tables []Table
	var onTargets []*move.Table
	for i, t := range c.Tables {
		if !c.Recovery.isSuspended(p, t.ID()) {
			tables, onTargets = append(tables, t), append(onTargets, c.targetTables[i])
		}
	}
	c.Tables, c.targetTables = tables, onTargets
	// The recopy brings the new definition, so the other streams must not wait at this statement.
	for i, s := range c.ddlStates {
		if s.Pending != nil && c.Recovery.isSuspended(p, s.Pending.Table) {
			c.ddlStates[i].Pending = nil
		}
	}
	if p.Table == "" || slices.ContainsFunc(tables, func(t Table) bool { return t.ID() == p.Table }) {
		return p
	}
	current, known := c.Recovery.Requests[p.Table]
	at := slices.IndexFunc(tables,
		func(t Table) bool { return !known || c.Recovery.Requests[t.ID()].Order > current.Order })
	p.Batches, p.Table, p.LastKey, p.TableRows, p.Copied = p.Batches+1, "", nil, 0, at < 0
	if at >= 0 {
		p.Table = tables[at].ID()
	}
	return p
}

// saveAtStart saves p on every target, with the target's start position.
func (c *copier) saveAtStart(ctx context.Context, p Progress) error {
	progress, err := c.encodeProgress(p)
	if err != nil {
		return err
	}
	return fanout.UntilError(ctx, len(c.writers), c.writers, func(ctx context.Context, i int, w *applier.Writer) error {
		return w.Write(ctx, nil, c.startPositions[i].String(), progress[i])
	})
}

// acceptRequests ends the suspension of the tables with new requests and returns ErrRestart. It
// returns nil if there are no new requests.
//
// The binlog may still hold rows of earlier definitions, so it first catches up while the tables
// are skipped. A later change of a definition is either in the digest or ahead in the binlog.
func (c *copier) acceptRequests(ctx context.Context) error {
	r := c.Recovery
	if r == nil || r.Latest <= c.progress.Request {
		return nil
	}
	if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
		return err
	}
	source, err := c.Dial(ctx)
	if err != nil {
		return err
	}
	defer source.Close()
	next := c.progress
	for name, request := range r.Requests {
		if request.Preparing || request.Number <= next.Request {
			continue
		}
		definition, err := tabledef.Normalized(ctx, source, request.Database, request.Table)
		// The privileges on a database go when it is dropped. That must not stall the other tables.
		isDenied := errno.Is(err, errno.TableAccessDenied, errno.DatabaseAccessDenied)
		if err != nil && !isDenied {
			return err
		}
		next = next.withStale(name, &StaleTable{})
		// The targets were prepared for another definition, so the adapter must look at the table
		// again.
		if tabledef.Digest(definition) != request.Definition {
			next = next.withSuspended(name, "its definition changed on the source")
		}
		for i := range c.ddlStates { // all streams start counting again
			c.ddlStates[i] = c.ddlStates[i].without(name)
		}
	}
	next.Batches, next.Request = next.Batches+1, r.Latest
	if err := c.send(ctx, c.newBatches(), next); err != nil {
		return err
	}
	// The next run reads the saved progress, and would otherwise accept the request again.
	if err := c.waitWritten(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: request %d to copy tables again", ErrRestart, r.Latest)
}

// without returns s without its records of a table.
func (s DDLState) without(table string) DDLState {
	s.Applied, s.Emptied = maps.Clone(s.Applied), maps.Clone(s.Emptied)
	delete(s.Applied, table)
	delete(s.Emptied, table)
	return s
}

// decode is like Router.Decode but suspends a table whose row events do not fit its definition.
func (c *copier) decode(decoded []Change, rows *event.Rows) (all []Change, size int, err error) {
	all, size, err = c.router.Decode(decoded, rows)
	if err == nil || c.Recovery == nil {
		return all, size, err
	}
	_, altered := errors.AsType[*DDLError](err)
	followsAlter := !c.Recovery.StopAtAlter && c.OnDDL != IgnoreDDL || reserved.IsIndexTable(rows.Table.Name)
	undecodable := errors.Is(err, move.ErrRowMismatch) || errors.Is(err, event.ErrUndefined)
	if altered && followsAlter || undecodable {
		err = &SuspendError{Tables: map[string]string{c.router.idOf(rows.Table): err.Error()}}
	}
	return nil, 0, err
}

// handleStatement is like applyDDLPolicy. With a Recovery it can also return a *rotation or a
// *SuspendError.
func (c *copier) handleStatement(txn *tailer.Txn[[]Change], q tailer.Statement, stopErr error) error {
	if c.Recovery == nil {
		return c.applyDDLPolicy(txn, q, stopErr)
	}
	var affected []Table
	at := 0
	indexes, _ := c.affectedTables(q)
	for _, at = range indexes {
		affected = append(affected, c.Tables[at])
	}
	suspension := suspend(statementReason(q), affected...)
	if c.definedAt.Known() && txn.ID.In(c.definedAt) { // see InitialProgress
		return suspension
	}
	parsed, _ := parse.Parse([]byte(q.Text), q.Mode())
	x, ok := parsed.(*parse.DDLStmt)
	// Only DDL on one table can be repeated on the targets, and only without rows in its
	// transaction.
	isSingleTableDDL := ok && len(x.Tables) == 1 && len(affected) == 1
	if !isSingleTableDDL || len(txn.Rows) > 0 {
		return suspension
	}
	if x.Object == "TRIGGER" && affected[0].TargetName != "" {
		return nil // the binlog has the rows that a trigger writes
	}
	// An operator's policy is for the application's DDL. No operator would repeat the change of an
	// index table on the targets.
	if reserved.IsIndexTable(affected[0].Name) && c.OnDDL != ApplyDDL {
		return suspension
	}
	if found, ok := ddl.RotationOf(x); ok && c.OnDDL != IgnoreDDL {
		// Maintenance changes neither the rows nor the definition.
		if found.Kind == ddl.Maintenance {
			return nil
		}
		name := x.Tables[0]
		r := rotation{Rotation: found}
		r.ddlEvent = ddlEvent{
			id: txn.ID, at: txn.Time, query: q, table: at,
			text: q.Text[:name.Start] + c.targetTables[at].String() + q.Text[name.End:],
		}
		return &r
	}
	err := c.applyDDLPolicy(txn, q, stopErr)
	_, applies := errors.AsType[*ddlEvent](err)
	_, isAlter := errors.AsType[*DDLError](err)
	_, recopying := c.progress.Stale[affected[0].ID()]
	// The statement could name an index that the targets do not have yet. Even if it is ignored,
	// the recorded indexes may no longer fit the table.
	lacksIndexes := c.Recovery.Requests[affected[0].ID()].DefersIndexes && !c.progress.Done
	isIgnored := err == nil
	// A table that is being copied again is suspended instead, which gets it the new definition.
	runsOnTargets := applies && !recopying
	followsPolicy := (isIgnored || runsOnTargets) && !lacksIndexes
	switch {
	case followsPolicy:
		return err
	case isAlter && c.Recovery.StopAtAlter:
		return &DDLError{error: stopErr, CanApply: true}
	}
	return suspension
}

// haltOrRecover is like halt. With a Recovery it also applies a rotation, and suspends the table if
// the targets cannot run a statement.
func (c *copier) haltOrRecover(ctx context.Context, reason error) error {
	a, isDDL := errors.AsType[*ddlEvent](reason)
	if isDDL {
		c.BeforeDDL(c.Tables[a.table])
	}
	err := c.halt(ctx, reason)
	if r, ok := errors.AsType[*rotation](err); ok {
		a, isDDL = &r.ddlEvent, true
		c.BeforeDDL(c.Tables[a.table])
		if err = c.rotate(ctx, r); err == nil {
			return fmt.Errorf("%w: %.200s", ErrRestart, r.text)
		}
	}
	_, diverged := errors.AsType[*DDLError](err)
	targetCannotApply := diverged || isMismatch(err)
	if isDDL && targetCannotApply && c.Recovery != nil {
		return suspend(statementReason(a.query), c.Tables[a.table])
	}
	return err
}

// isMismatch reports whether a server rejected a DDL statement because of its own version or the
// table's definition.
func isMismatch(err error) bool {
	// The errors about partitioning have consecutive numbers.
	if n := errno.Of(err); errno.PartitionNeedsValues <= n && n <= errno.NoPartitionForValue {
		return true
	}
	// Whether a statement can be instant depends on the earlier changes of each server's table.
	if errno.Is(err, errno.MethodNotSupported, errno.AlterNotSupported, errno.TooManyRowVersions) {
		return true
	}
	// A new foreign key can need an index that its parent gets only after the copy.
	if errno.Is(err, errno.NoParentIndex, errno.NoUniqueParentKey, errno.CannotCreateTable) {
		return true
	}
	return errno.Is(err, errno.BadField, errno.DuplicateColumn, errno.DuplicateIndex, errno.Syntax,
		errno.DropMissingColumnOrKey, errno.UnknownCollation, errno.UnknownPartition, errno.NotPartitioned)
}
