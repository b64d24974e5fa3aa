// Package copier copies tables to other servers while they are being written to, and then keeps the
// copies up to date from the binlog. It uses neither locks nor long-lived snapshots, except for
// tables without a key.
//
// Tables are read in chunk batches, each by several sessions. Each batch is reconciled with the
// binlog: a row that changed during the read takes its value from the binlog. A target is therefore
// always a subset of the source at the stream's position, and unique keys hold. Bracketing each
// read with two binlog positions is the approach of Netflix's DBLog (Andreakis and Papapanagiotou,
// 2020). The rows can also come from a replica of the source; see Config.Replicas.
//
// The caller creates the target tables, switches traffic and retries after errors. A new run
// resumes after the last chunk batch that all targets have committed.
package copier

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// readAheadBytes limits the buffered binlog changes, as measured by Change.size.
const readAheadBytes = 8 << 20

// maxBufferedChangeBytes limits the changes that may arrive while a chunk batch is read. They stay
// in memory until the batch is written, so the batch is discarded if they exceed the limit. Two
// write jobs can be in flight while a third is collected, about 100 MB in total.
const maxBufferedChangeBytes = 4 * readAheadBytes

// ErrNoKey indicates that a table has no key that identifies its rows.
var ErrNoKey = errors.New("the table has neither a primary key nor a unique key on NOT NULL columns, so it cannot be " +
	"copied online")

// CopiedProgress is the encoded progress of a stream that skips the copy phase and only replicates
// changes.
const CopiedProgress = `{"part":0,"table":"","copied":true,"done":true}`

// ErrAltered indicates that a copied table was altered on the source, or that a statement changed
// its rows without logging row events.
var ErrAltered = errors.New("cannot replicate a statement from the source")

// SuccessorProgress is like CopiedProgress for a stream whose source took over from the target at
// topology revision since. Change feeds that read the target's binlog use it to find where to
// continue.
func SuccessorProgress(since int64) string {
	return strings.TrimSuffix(CopiedProgress, "}") + `,"since":` + strconv.FormatInt(since, 10) + "}"
}

// InitialProgress is the encoded progress of a stream that starts before its tables were created on
// the targets. The source was at the given position when the last one had been. Whether a target
// has the effect of an earlier statement is unknown, so the stream suspends that statement's
// tables.
func InitialProgress(definedAt gtid.Position) (string, error) {
	return Progress{DefinedAt: definedAt.String()}.encode()
}

// BranchProgress is the encoded progress with which a running stream gets a further target. own is
// its progress on a present target, and peer that of another stream into the new one. Streams into
// one target must agree on the statements that they have applied there.
func BranchProgress(own, peer Progress) (string, error) {
	own.DDLState = DDLState{Applied: peer.Applied}
	// The stream must take part in the index builds of the new target. It resumes with the progress
	// that has the fewest batches.
	if own.Done && !peer.Done {
		own.Done = false
		own.Batches--
	}
	return own.encode()
}

// Target is a server that receives rows.
type Target struct {
	Conn *client.Conn
	// ExtraConns holds additional sessions on the same server, for parallel writes. See
	// applier.Writer.
	ExtraConns []*client.Conn
	// Stream is the stream ID. The stream must already exist (see move.CreateStreamSQL).
	Stream string
	Range  vindex.KeyRange
	// SkipConflictKeys is passed to applier.Writer.
	SkipConflictKeys bool
	// Dial opens another session on the target. It is required for ApplyDDL. OtherStreams holds the
	// IDs of the streams from other sources into this target.
	Dial         func(ctx context.Context) (*client.Conn, error)
	OtherStreams []string
}

// Config configures Run.
type Config struct {
	// Dial opens a session on the source, initialized with move.SessionSQL.
	Dial func(ctx context.Context) (*client.Conn, error)
	// ServerID must be unique among the readers of the source. See dump.Config.
	ServerID uint32
	// Hub, Acks and RolledBack are passed to tailer.Config.
	Hub        *dump.Hub
	Acks       *tailer.AckCheck
	RolledBack []tailer.RolledBackRange
	// OnDDL is the policy for altered tables. Unless it is StopAtDDL, Tables must hold the
	// definitions from the targets, because the source may be ahead.
	OnDDL OnDDL
	// Owner tags DDL statements so that tabledef.Kill can find them. OnWait, if set, is called with
	// a description of what such a statement is waiting for.
	Owner  string
	OnWait func(reason string)
	// Tables lists the tables in copy order. A resumed run must pass the same tables in the same
	// order.
	Tables []Table
	// Cascades is set if foreign keys change rows of the tables.
	Cascades *Cascades
	// IgnoreTriggers skips statements about triggers, because the caller moves those. Their effects
	// are in the binlog.
	IgnoreTriggers bool
	// Readers is the maximum number of chunks read concurrently, each in its own session. Zero
	// means one.
	Readers int
	// Replicas, if set, lists the replicas that may supply the copied rows, best first. It says
	// why it omits others. The source supplies them while none is usable.
	Replicas func(ctx context.Context) (candidates []Replica, unusable []error)
	// OnRead is required with Replicas. It is called before a read with the name of the replica. If
	// the copier turns to the source, it is called once with "" and the reasons.
	OnRead  func(replica string, unusable []error)
	Targets []Target
	// TargetDatabase is the database of all tables on the targets, if it differs from the source's.
	TargetDatabase string
	// Epoch must be greater than the epoch of any previous run.
	Epoch uint64
	// CheckAllowed, if set, is called after the streams are acquired and before the first write. An
	// error stops the copier.
	CheckAllowed func(ctx context.Context) error
	// PostCopy, if set, is called after all rows are copied, concurrently with replication. The
	// copy phase is complete when it returns nil. It may return ErrMustFreeze.
	PostCopy func(ctx context.Context) error
	// WhileFrozen is all that a run does if Progress.Frozen is true. The stream writes rows again
	// only after it has returned nil or ErrBuildUndone.
	WhileFrozen func(ctx context.Context, p Progress, write WriteFunc) error
	// MaxLeadBytes, if not 0, is about how far the copy of a table may get ahead of the other
	// streams into its targets. It requires Target.Dial. See pacer.
	MaxLeadBytes uint64
	// Throttle, if set, is called before the first chunk batch and after each one, and may block.
	// waitIdle returns when the copier has no reads or writes in flight.
	Throttle func(ctx context.Context, waitIdle func()) error
	// ThrottleBacklog, if set, is called before a large set of changes is written, and may block.
	// No transaction is open during the call. It receives the progress before the changes and the
	// binlog timestamp of the first one.
	ThrottleBacklog func(ctx context.Context, before Progress, logged time.Time) error
	// OnProgress, if set, is called after each chunk batch and each batch of changes. An error
	// stops the copier.
	OnProgress func(Progress) error
	// OnCaughtUp, if set, is called once, when the copy phase is complete and the targets have
	// applied the backlog.
	OnCaughtUp func(Progress)
	// OnWrite, if set, is called before each write to a target, and its result afterward. Calls for
	// different targets are concurrent.
	OnWrite func(target int) (done func())
	// Recovery, if set, makes the stream suspend the tables that it cannot follow instead of
	// failing. It requires Target.Dial.
	Recovery *Recovery
	// BeforeDDL, if set, is called before the stream repeats a statement on the targets.
	BeforeDDL func(Table)
	// OnAlter, if set, is called after the stream may have changed a table on the targets.
	OnAlter func(Table)
	// LogsDDL makes the stream maintain Progress.DDL. Hidden is the value for Progress.Hidden.
	LogsDDL, Hidden bool
	// HasConsumers is set if a merged binlog of the targets' keyspace would show the tables as they
	// are filled. It reports whether there may be such a log. Target.Dial must use ddlnote.Sign.
	HasConsumers func() bool
	// WritesToSource is true if the source's binlog also has the commits of this movement's
	// streams.
	WritesToSource bool
}

// Progress describes the progress of a stream.
type Progress struct {
	// Batches counts the copied chunk batches. Table is the ID of the table being copied, and
	// LastKey is the key of its last copied row. Copied is true once all rows are copied. Done is
	// true once Config.PostCopy has also finished.
	Batches int      `json:"batches"`
	Table   string   `json:"table"`
	LastKey move.Key `json:"last_key,omitempty"`
	Copied  bool     `json:"copied,omitempty"`
	Done    bool     `json:"done,omitempty"`
	// Frozen promises that the stream writes no rows until Config.WhileFrozen allows it.
	Frozen bool `json:"frozen,omitempty"`
	// OutrunsBuilds is true while the stream is frozen because of ErrOutrunsBuilds.
	OutrunsBuilds bool `json:"outruns_builds,omitempty"`
	// Descending is the scan order to which LastKey refers. See move.Table.Descending.
	Descending uint64 `json:"descending,omitempty"`
	// Rows counts all copied rows, and TableRows those of the current table. Bytes counts the bytes
	// read, including rows that were copied twice.
	Rows      uint64 `json:"rows"`
	Bytes     uint64 `json:"bytes,omitempty"`
	TableRows uint64 `json:"table_rows"`
	// ReplicaRows counts the rows that came from replicas, including rows that were copied again.
	ReplicaRows uint64 `json:"replica_rows,omitempty"`
	// Since is the revision passed to SuccessorProgress.
	Since int64 `json:"since,omitempty"`
	// PendingXA lists the XA transactions that are prepared at the saved position. See
	// tailer.Config.
	PendingXA tailer.PendingXA `json:"pending_xa,omitempty"`
	// Stale holds the tables that are suspended or being copied again. Request is the last
	// Recovery.Latest that the stream has accepted.
	Stale   map[string]StaleTable `json:"stale,omitempty"`
	Request uint32                `json:"request,omitempty"`
	// AllSuspended, if set, suspends further tables. Use Suspension to consider both.
	AllSuspended *AllSuspended `json:"all_suspended,omitempty"`
	// DefinedAt is the position passed to InitialProgress, until the stream has passed it.
	DefinedAt string `json:"defined_at,omitempty"`
	// DDL is maintained only with Config.LogsDDL.
	DDL DDLLog `json:"ddl,omitzero"`
	// Hidden makes change feeds omit the transactions that save this progress.
	Hidden bool `json:"hidden,omitempty"`
	// Orphans is true if a cascade may have left rows on the targets. See removeOrphans.
	Orphans bool `json:"orphans,omitempty"`
	// DDLState is stored separately for each target.
	DDLState
	// Changes counts the row changes replicated by this run. Committed is the commit time of the
	// latest one, by the source's clock.
	Changes   uint64    `json:"-"`
	Committed time.Time `json:"-"`
	// Position is the source GTID position that the targets have applied.
	Position gtid.Position `json:"-"`
}

// copier holds the state of one call to Run.
type copier struct {
	Config
	router   *Router
	tailer   *tailer.Tailer[[]Change]
	tracker  *tailer.Tracker
	progress Progress
	writers  []*applier.Writer
	queues   []chan *writeJob
	// lastJob is the most recently queued write job.
	lastJob *writeJob
	// inTxn is true if only part of the last transaction has been read.
	inTxn bool
	// departures counts the departing rows that this transaction has yet to delete, by table.
	departures map[int]int
	// targetTables holds the tables under their names on the targets.
	targetTables []*move.Table
	// startPositions holds the position of each target when the run started. A target skips the
	// transactions in its position.
	startPositions []gtid.Position
	// startPendingXA is the union of the pending XA transactions saved with those positions.
	startPendingXA tailer.PendingXA
	// definedAt is the parsed Progress.DefinedAt, or unknown.
	definedAt gtid.Position
	// ddlStates holds the DDLState of each target.
	ddlStates []DDLState
	// sizer chooses the row count of the next chunk batch.
	sizer *chunk.Sizer
	// nextReadAt is the earliest time at which to read the next changes.
	nextReadAt time.Time
	// replicas belongs to the goroutine of a chunk batch while that is being read.
	replicas replicaSet
}

// Run copies the tables and then replicates changes until ctx is done or an error occurs. The error
// wraps ErrAltered, ErrRestart, ErrUnroutable, a server error, or an error of package tailer or
// applier.
func Run(ctx context.Context, cfg Config) error {
	c := &copier{Config: cfg}
	c.replicas.cfg = &c.Config
	if c.OnWrite == nil {
		c.OnWrite = func(int) func() { return func() {} }
	}
	if c.BeforeDDL == nil {
		c.BeforeDDL = func(Table) {}
	}
	if c.OnAlter == nil {
		c.OnAlter = func(Table) {}
	}
	for _, t := range cfg.Tables {
		if !t.Streamable() {
			return fmt.Errorf("%s: %w", t, ErrNoKey)
		}
		c.targetTables = append(c.targetTables, t.WithName(cfg.TargetDatabase, t.TargetName))
	}
	source, err := cfg.Dial(ctx)
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	defer source.Close()
	from, err := c.acquireStreams(ctx, source)
	if err != nil {
		return err
	}
	c.progress.Hidden = cfg.Hidden
	if c.progress.DefinedAt != "" {
		if c.definedAt, err = gtid.Parse(from.Flavor(), c.progress.DefinedAt); err != nil {
			return fmt.Errorf("parse progress of stream %s: %w", c.Targets[0].Stream, err)
		}
		if from.Contains(c.definedAt).IsTrue() {
			c.progress.DefinedAt = ""
		}
	}
	// A workflow changes the topology before it fences a stream. Checking after the acquisition
	// therefore sees every stop that the acquisition has overridden.
	if cfg.CheckAllowed != nil {
		if err := cfg.CheckAllowed(ctx); err != nil {
			return err
		}
	}
	if from, err = c.applyRecovery(ctx, source, from); err != nil {
		return err
	}
	at, err := c.currentTable()
	if err != nil {
		return err
	}
	if c.progress.LastKey != nil && c.progress.Descending != c.Tables[at].Descending() {
		// Some server versions ignore DESC in an index.
		c.progress = c.progress.restartTable()
	}
	if err := c.checkSourceHistory(ctx, source); err != nil {
		return err
	}
	// The copy can take hours, during which this session would be idle.
	_ = source.Close() // read-only session
	if err := c.alignProgress(ctx); err != nil {
		return err
	}
	if c.progress.Frozen {
		return c.runFrozen(ctx, from)
	}
	var ranges []vindex.KeyRange
	for _, t := range cfg.Targets {
		ranges = append(ranges, t.Range)
	}
	c.router = NewRouter(c.Tables, ranges)
	c.router.cascades = c.Cascades
	c.tracker = tailer.NewTracker(from)
	if c.tailer, err = tailer.Open(ctx, tailer.Config[[]Change]{
		Dial: cfg.Dial, From: from, PendingXA: c.progress.PendingXA, ServerID: cfg.ServerID, Decode: c.decode,
		ReadAhead: readAheadBytes, Hub: cfg.Hub, Acks: cfg.Acks, RolledBack: cfg.RolledBack,
	}); err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	defer c.tailer.Close()
	for range c.writers {
		c.queues = append(c.queues, make(chan *writeJob, 1))
	}
	g, ctx := errgroup.WithContext(ctx)
	for i, w := range c.writers {
		g.Go(func() error { return c.writeLoop(ctx, i, w) })
		g.Go(func() error { return keepAlive(ctx, w) })
	}
	g.Go(func() error {
		// Each phase returns at once if the saved progress is past it.
		err := c.acceptRequests(ctx)
		if err == nil {
			err = c.copyAll(ctx, at)
		}
		if err == nil {
			err = c.recopyAll(ctx)
		}
		c.replicas.close() // a later copy starts another run
		if err == nil {
			err = c.removeOrphans(ctx)
		}
		if err == nil {
			err = c.finishCopy(ctx)
		}
		if err == nil && c.OnCaughtUp != nil {
			err = c.reportCaughtUp(ctx)
		}
		for err == nil {
			err = c.replicate(ctx)
		}
		return c.haltOrRecover(ctx, err)
	})
	return g.Wait()
}

// checkSourceHistory rejects a source that lacks transactions that a target has applied. This
// happens after a failover that lost transactions.
func (c *copier) checkSourceHistory(ctx context.Context, source *client.Conn) error {
	current, err := tailer.Position(ctx, source)
	if err != nil {
		return fmt.Errorf("copy: %w", err)
	}
	for i, at := range c.startPositions {
		if current.Contains(at).IsFalse() {
			return fmt.Errorf("stream %s for key range %s: %w", c.Targets[i].Stream, c.Targets[i].Range.Name(),
				dump.ErrDiverged)
		}
	}
	return nil
}

// alignProgress saves the common resume point on every target. Each run chooses its own chunk
// boundaries, so batch counts are comparable only within a run.
func (c *copier) alignProgress(ctx context.Context) error {
	if len(c.writers) == 1 {
		return nil
	}
	return c.saveAtStart(ctx, c.progress)
}

// encodeProgress encodes the progress for each target.
func (c *copier) encodeProgress(all Progress) ([]string, error) {
	out := make([]string, len(c.writers))
	for i := range out {
		p := all
		p.DDLState = c.ddlStates[i]
		if c.startPositions[i].Known() { // the target keeps its position and its pending XA state
			p.PendingXA = p.PendingXA.Union(c.startPendingXA)
		}
		var err error
		if out[i], err = p.encode(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (p Progress) encode() (string, error) {
	text, err := json.Marshal(p)
	return string(text), err
}

// ReadProgress reads the progress of a stream from its target. It returns applier.ErrSuperseded if
// the stream does not exist.
func ReadProgress(ctx context.Context, conn *client.Conn, id string) (p Progress, err error) {
	_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
	if err != nil || len(rows) != 1 {
		return p, fmt.Errorf("read progress of stream %s: %w", id, cmp.Or(err, applier.ErrSuperseded))
	}
	return ParseProgress(id, rows[0][1].String(), rows[0][2].String())
}

// ParseProgress decodes the position and the progress of a result of move.ReadStreamSQL.
func ParseProgress(id, position, text string) (p Progress, err error) {
	if text == "" {
		return p, nil
	}
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return p, fmt.Errorf("parse progress of stream %s: %w", id, err)
	}
	if p.Pending != nil && p.Pending.Position != digest(position) { // the statement was later skipped
		p.Pending = nil
	}
	return p, nil
}

// restartTable returns the progress from which the current table is copied again from the start.
func (p Progress) restartTable() Progress {
	p.Batches++
	p.LastKey = nil
	p.Rows -= p.TableRows
	p.TableRows = 0
	return p
}

// currentTable returns the index of the table being copied.
func (c *copier) currentTable() (int, error) {
	if c.progress.Table == "" {
		return 0, nil
	}
	for i, t := range c.Tables {
		if t.ID() == c.progress.Table {
			return i, nil
		}
	}
	return 0, fmt.Errorf("cannot resume the copy at table %s: it is not among the tables to copy", c.progress.Table)
}

// acquireStreams acquires the stream on every target. It returns the position that all targets have
// reached and sets c.progress to that of the least advanced target.
func (c *copier) acquireStreams(ctx context.Context, source *client.Conn) (from gtid.Position, err error) {
	for i, t := range c.Targets {
		done := c.OnWrite(i)
		w, position, progress, err := applier.Acquire(ctx, t.Conn, t.Stream, c.Epoch)
		done()
		if err != nil {
			return from, err
		}
		flavor := gtid.MySQL
		if source.IsMariaDB() { // the position has the source's flavor
			flavor = gtid.MariaDB
		}
		at, err := gtid.Parse(flavor, position)
		if err != nil {
			return from, fmt.Errorf("parse position of stream %s: %w", t.Stream, err)
		}
		p, err := ParseProgress(t.Stream, position, progress)
		if err != nil {
			return from, err
		}
		// Another stream may already rely on the promise that only one target has saved.
		isFrozen := c.progress.Frozen || p.Frozen
		// Copying rows twice is harmless, so all targets resume where the slowest one stopped.
		if i == 0 || p.Batches < c.progress.Batches {
			c.progress = p
		}
		c.progress.Frozen = isFrozen
		c.startPendingXA = c.startPendingXA.Union(p.PendingXA)
		c.progress.PendingXA = c.startPendingXA
		// All targets replicate the same history, so their positions are totally ordered.
		if i == 0 || gtid.Compare(at, from) == gtid.Behind {
			from = at
		}
		w.ExtraConns = t.ExtraConns
		w.SkipConflictKeys = t.SkipConflictKeys
		c.writers = append(c.writers, w)
		c.startPositions = append(c.startPositions, at)
		c.ddlStates = append(c.ddlStates, p.DDLState)
	}
	return from, nil
}
