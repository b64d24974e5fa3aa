package copier

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// OnDDL is the policy for a statement that alters or truncates a single copied table. Any other
// statement that affects a copied table stops the copier with ErrAltered.
type OnDDL uint8

// DDL policies.
const (
	// StopAtDDL stops the copier with ErrAltered after the targets have applied all earlier
	// changes.
	StopAtDDL OnDDL = iota
	// ApplyDDL runs the statement on the targets and stops the copier with ErrRestart. A target
	// with several sources runs it once, after it has arrived from every source.
	ApplyDDL
	// IgnoreDDL skips the statement. The first row that no longer matches the target table causes
	// ErrAltered.
	IgnoreDDL
)

// ErrRestart indicates that a DDL statement was applied to the targets, that a table is no longer
// suspended, or that Progress.Frozen has changed. The caller must call Run again with the new table
// definitions.
var ErrRestart = errors.New("the tables have changed")

// DDLError is an ErrAltered that another DDL policy can resolve. IgnoreDDL resolves it after the
// operator has altered the targets. If CanApply is true, so does ApplyDDL.
type DDLError struct {
	error
	CanApply bool
}

// Unwrap returns the cause.
func (e *DDLError) Unwrap() error { return e.error }

// barrierPollInterval is how often a stream checks whether the other sources have reached the same
// DDL statement.
const barrierPollInterval = 100 * time.Millisecond

// DDLState is a target's record of the DDL statements in a stream. DDL cannot commit atomically
// with the position, so each statement is recorded before it runs.
type DDLState struct {
	// Applied describes the executed statements, by table.
	Applied map[string]AppliedDDL `json:"applied_ddl,omitempty"`
	// Pending is the statement at which the stream is waiting, or nil.
	Pending *PendingDDL `json:"pending_ddl,omitempty"`
	// Emptied lists, by table, the partitions that this source has dropped but that still hold rows
	// from other sources.
	Emptied map[string][]string `json:"emptied,omitempty"`
}

// AppliedDDL holds the number of statements executed on a table and the digest of the last one.
type AppliedDDL struct {
	Count int    `json:"count"`
	Last  string `json:"last"`
}

// PendingDDL is a statement that may or may not have been executed.
type PendingDDL struct {
	Table string `json:"table"`
	// Position, Statement and Before are digests of the position before the statement, of its text,
	// and of the table definition before it ran.
	Position  string `json:"position"`
	Statement string `json:"statement"`
	Before    string `json:"before"`
}

// ddlEvent is a DDL statement to apply. It implements error because it must stop all work that uses
// the old table definition.
type ddlEvent struct {
	id    tailer.ID
	at    time.Time
	query tailer.Statement
	// table is an index into Config.Tables. text is the statement rewritten for the targets.
	table int
	text  string
	// note is for a merged binlog, and may be zero.
	note ddlnote.Note
}

func (a *ddlEvent) Error() string { return fmt.Sprintf("%.200s", a.text) }
func (a *ddlEvent) Unwrap() error { return ErrAltered }

// applyDDLPolicy handles a statement that checkStatement rejected with stopErr. It returns nil to
// skip the statement, a *ddlEvent to apply it, or stopErr, wrapped in a *DDLError if another policy
// can resolve it.
func (c *copier) applyDDLPolicy(txn *tailer.Txn[[]Change], q tailer.Statement, stopErr error) error {
	parsed, _ := parse.Parse([]byte(q.Text), q.Mode())
	x, ok := parsed.(*parse.DDLStmt)
	if !ok || len(x.Tables) != 1 || len(txn.Rows) > 0 {
		return stopErr
	}
	if !ddl.AltersTable(x) && x.Verb != "TRUNCATE" {
		return stopErr
	}
	name := x.Tables[0]
	at := slices.IndexFunc(c.Tables, func(t Table) bool {
		return t.Name == name.Name.Name && t.Database == cmp.Or(name.Schema.Name, q.Database)
	})
	switch {
	// A staging table has another name and other constraints than its source.
	case at < 0 || c.Tables[at].TargetName != "":
		return stopErr
	case c.OnDDL == IgnoreDDL:
		return nil
	}
	merges := !c.Tables[at].SingleSource && slices.ContainsFunc(c.Targets, func(t Target) bool {
		return len(t.OtherStreams) > 0
	})
	stream := ddl.Stream{ShardingColumns: c.Tables[at].ShardingColumns, Merges: merges}
	reason := ddl.StreamObstacle([]byte(q.Text), x, stream)
	// Only a control node can tell the consumers to do without the key until the switch.
	if reason == "" && needsUniqueKeys(x) && c.isShardedForConsumers(c.Tables[at]) {
		reason = "adds or needs a unique key, which replicas of the merged binlog cannot have yet"
	}
	if reason != "" {
		return &DDLError{error: fmt.Errorf("%w (it cannot be applied to the targets because it %s)", stopErr, reason)}
	}
	if c.OnDDL == StopAtDDL {
		return &DDLError{error: stopErr, CanApply: true}
	}
	return &ddlEvent{
		id: txn.ID, at: txn.Time, query: q, table: at,
		text: q.Text[:name.Start] + c.targetTables[at].String() + q.Text[name.End:],
	}
}

// needsUniqueKeys reports whether a statement adds a unique key, or may fail on a table that has
// plain indexes in their place.
func needsUniqueKeys(x *parse.DDLStmt) bool {
	usesKey := func(clause parse.AlterClause) bool {
		drop, isDrop := clause.(*parse.DropClause)
		_, partitions := clause.(*parse.Partitioning) // PARTITION BY KEY () uses the primary key
		return partitions || isDrop && drop.Part == parse.PartConstraint
	}
	return slices.ContainsFunc(x.Clauses, usesKey) ||
		slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](x.Elements()), (*parse.IndexDef).Unique) ||
		slices.ContainsFunc(parse.ElementsOf[*parse.ColumnDef](x.Elements()),
			func(c *parse.ColumnDef) bool { return c.Unique })
}

// isShardedForConsumers reports whether a merged binlog may get rows of t from several targets.
func (c *copier) isShardedForConsumers(t Table) bool {
	isSharded := len(c.Targets) > 1 && t.Placement != nil && len(t.ShardingColumns) > 0
	return isSharded && c.HasConsumers != nil && c.HasConsumers()
}

// halt stops the copier for the given reason. If a table was altered, it first flushes all queued
// work, so that the targets are positioned just before the statement.
func (c *copier) halt(ctx context.Context, reason error) error {
	if !errors.Is(reason, ErrAltered) {
		return reason
	}
	a, applied := errors.AsType[*ddlEvent](reason)
	if applied && c.progress.LastKey != nil && c.progress.Table == c.Tables[a.table].ID() {
		// The statement may change the scan order.
		if err := c.send(ctx, c.newBatches(), c.progress.restartTable()); err != nil {
			return err
		}
	}
	if err := c.waitWritten(ctx); err != nil || !applied {
		return cmp.Or(err, reason)
	}
	defer c.OnAlter(c.Tables[a.table])
	if err := c.alterTargets(ctx, a); err != nil {
		return fmt.Errorf("%.200s: %w", a.text, err)
	}
	return fmt.Errorf("%w: %.200s", ErrRestart, a.text)
}

// alterTargets runs a statement on the targets that have not applied it. Every target is positioned
// just before or just after it. A restarted copier therefore reads this statement first and needs
// no table definition until then.
func (c *copier) alterTargets(ctx context.Context, a *ddlEvent) error {
	before, err := c.tracker.Position()
	if err != nil {
		return err
	}
	c.tracker.Add(a.id)
	after, err := c.tracker.Position()
	if err != nil {
		return err
	}
	var work errgroup.Group // a failure does not cancel the other targets
	for i := range c.Targets {
		// A target that an earlier run has moved past the statement must not run it twice.
		if !a.id.In(c.startPositions[i]) {
			work.Go(func() error { return c.alterTarget(ctx, a, i, before.String(), after.String()) })
		}
	}
	return work.Wait()
}

// alterTarget records a statement as pending on one target and waits for the target's other
// sources. It then runs the statement, unless it has already run, and advances the stream past it.
func (c *copier) alterTarget(ctx context.Context, a *ddlEvent, at int, before, after string) error {
	t, table, progress := c.Targets[at], c.targetTables[a.table], c.progress
	progress.DDLState = c.ddlStates[at]
	// The next run starts at the position of the least advanced target, so all must pass the
	// statement.
	if !c.Tables[a.table].isOn(at) {
		return c.saveProgress(ctx, at, after, progress)
	}
	conn, err := t.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	// The definition is recorded only once. After a crash, a different one shows that the statement
	// has run.
	if progress.Pending == nil {
		digestBefore, err := definitionDigest(ctx, conn, table)
		if err != nil {
			return err
		}
		rewritten := a.query
		rewritten.Text = a.text
		progress.Pending = &PendingDDL{
			Table: table.ID(), Position: digest(before),
			Statement: digest(plainText(rewritten)), Before: digestBefore,
		}
		if err := c.saveProgress(ctx, at, before, progress); err != nil {
			return err
		}
	}
	if c.Tables[a.table].SingleSource {
		t.OtherStreams = nil
	}
	// This wait precedes the lock, which the other streams may need on their way to the statement.
	if _, err := c.waitAtBarrier(ctx, conn, t.OtherStreams, progress.DDLState); err != nil {
		return err
	}
	// Hold the lock in the session that runs the statement, because the server keeps running it if
	// this process dies.
	if _, rows, err := conn.QueryAll(ctx, move.LockStreamsSQL(t.Stream)); err != nil || rows[0][0].String() != "1" {
		return fmt.Errorf("wait for other streams: %w", cmp.Or(err, errors.New("the server did not grant the lock")))
	}
	// Another stream may have run the statement while this one waited for the lock.
	done, err := c.waitAtBarrier(ctx, conn, t.OtherStreams, progress.DDLState)
	if err != nil {
		return err
	}
	current, err := definitionDigest(ctx, conn, table)
	if err != nil {
		return err
	}
	// A statement that leaves the definition unchanged, such as TRUNCATE, can safely run again. No
	// stream has written to the table since.
	if !done && current == progress.Pending.Before {
		if err := c.execDDL(ctx, conn, t.Stream, a); err != nil {
			return err
		}
	}
	// Only the other sources of a table read the count. Without them it would just make the
	// progress grow with each table of each database that is migrated.
	if c.Tables[a.table].OnlyOn == nil {
		// The copy keeps the map of c.ddlStates unchanged, and is never nil.
		progress.Applied = maps.Collect(maps.All(progress.Applied))
		progress.Applied[table.ID()] = AppliedDDL{progress.Applied[table.ID()].Count + 1, progress.Pending.Statement}
	}
	progress.Pending = nil
	return c.saveProgress(ctx, at, after, progress)
}

// saveProgress saves a position and progress on one target.
func (c *copier) saveProgress(ctx context.Context, at int, position string, p Progress) error {
	text, err := p.encode()
	if err != nil {
		return err
	}
	return c.writers[at].Write(ctx, nil, position, text)
}

// barrierState is the state of another stream into the same target, relative to this stream's
// pending DDL statement.
type barrierState uint8

const (
	beforeBarrier barrierState = iota // may still reach the statement
	atBarrier                         // is waiting at the same statement
	pastBarrier                       // has applied the statement
	divergedDDL                       // has a different sequence of statements
)

// peerState returns the state of another stream. shared reports whether both streams write to a
// table.
func (s DDLState) peerState(other DDLState, shared func(table string) bool) barrierState {
	table, statement := s.Pending.Table, s.Pending.Statement
	ahead := func(table string) int { return other.Applied[table].Count - s.Applied[table].Count }
	switch at := other.Pending; {
	case ahead(table) == 1 && other.Applied[table].Last == statement:
		return pastBarrier
	// A stream cannot pass a statement before the others arrive, so it is at most one ahead or
	// behind.
	case ahead(table) > 0, ahead(table) < -1:
		return divergedDDL
	// A statement on a table with a single source waits for no other stream.
	case at == nil, !shared(at.Table):
		return beforeBarrier
	case ahead(at.Table) == -1 && s.Applied[at.Table].Last == at.Statement:
		// The peer will find that its statement has already run.
		return beforeBarrier
	case ahead(table) == 0 && at.Table == table && at.Statement == statement:
		return atBarrier
	}
	return divergedDDL
}

// waitAtBarrier waits until the other streams into a target reach this stream's pending statement.
// It reports whether one of them has already applied it.
func (c *copier) waitAtBarrier(
	ctx context.Context, conn *client.Conn, others []string, local DDLState,
) (done bool, err error) {
	table := local.Pending.Table
	shared := func(name string) bool {
		return slices.ContainsFunc(c.Tables, func(t Table) bool { return t.ID() == name && !t.SingleSource })
	}
	for began := time.Now(); len(others) > 0; {
		other, err := ReadProgress(ctx, conn, others[0])
		if err != nil {
			return false, err
		}
		switch local.peerState(other.DDLState, shared) {
		case pastBarrier:
			return true, nil
		case divergedDDL:
			return false, &DDLError{error: fmt.Errorf(
				"%w: stream %s has different DDL statements, or the same ones in a different order",
				ErrAltered, others[0])}
		case atBarrier:
			others = others[1:]
			continue
		}
		// The other source may never run the statement. With a Recovery, the error suspends only
		// this table. A frozen stream may be waiting for this one.
		if c.Recovery != nil && (other.Frozen || time.Since(began) > maxBarrierWait) {
			return false, &DDLError{error: fmt.Errorf("%w: stream %s has not reached it", ErrAltered, others[0])}
		}
		if c.OnWait != nil {
			c.OnWait(fmt.Sprintf("the same DDL on table %s in stream %s", table, others[0]))
		}
		if err := retry.Sleep(ctx, barrierPollInterval); err != nil {
			return false, err
		}
	}
	return false, nil
}

// execDDL runs a statement with the session settings that it had on the source, if this copier
// still owns the stream.
func (c *copier) execDDL(ctx context.Context, conn *client.Conn, stream string, a *ddlEvent) error {
	if _, rows, err := conn.QueryAll(ctx, move.CheckStreamOwnerSQL(stream, c.Epoch)); err != nil || len(rows) != 1 {
		return cmp.Or(err, applier.ErrSuperseded)
	}
	if c.OnWait != nil {
		c.OnWait(fmt.Sprintf("the targets to run %.100s", a.text))
	}
	// Bits 8 to 17 and 28 are MySQL 5.7 modes that later versions reject.
	const removed = 0x3ff<<8 | 1<<28
	sourceSession := a.query.Session
	// The server parses a double and may truncate it.
	settings := fmt.Sprintf("SET timestamp = %d.%06d3", a.at.Unix(), sourceSession.Microseconds)
	if !conn.IsMariaDB() {
		sourceSession.SQLMode &^= removed
	}
	if sourceSession.HasMode {
		settings += fmt.Sprintf(", sql_mode = %d", sourceSession.SQLMode)
	}
	if sourceSession.TimeZone != nil {
		settings += ", time_zone = " + value.String(string(sourceSession.TimeZone))
	}
	if sourceSession.Client != 0 {
		settings += fmt.Sprintf(", character_set_client = %d, collation_connection = %d",
			sourceSession.Client, sourceSession.Connection)
	}
	if _, err := conn.Exec(ctx, settings); err != nil {
		return err
	}
	if err := conn.InitDB(ctx, c.targetTables[a.table].Database); err != nil {
		return err
	}
	return tabledef.Exec(ctx, c.Owner, notedConn{conn, a.note}, a.text)
}

// notedConn adds a note, unless it is zero, to the statements of Exec.
type notedConn struct {
	*client.Conn
	note ddlnote.Note
}

func (c notedConn) Exec(ctx context.Context, sql string) (wire.OK, error) {
	if !c.note.IsZero() {
		sql = c.note.On(sql)
	}
	return c.Conn.Exec(ctx, sql)
}

// definitionDigest returns the digest of a table's definition.
func definitionDigest(ctx context.Context, conn *client.Conn, t *move.Table) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+t.String())
	if err != nil {
		return "", err
	}
	// The counter changes with inserts, and not only with DDL.
	return digest(tabledef.StripCounter(rows[0][1].String())), nil
}

func digest(text string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(text))) }
