// Package batched is the gateway's part of a batched DELETE or UPDATE. Submit hands a client's
// statement to a control node, which calls a Worker on any gateway for each batch. See
// docs/design/batches.md.
package batched

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// lowPriority makes a statement yield to others on a busy server.
const lowPriority = "/*vt+ PRIORITY=100 */ "

// Link has what a Worker and its session cannot tell each other in SQL. The session uses it only
// between a command and its response, and the worker only at other times.
type Link struct {
	// Position is stored by the next commit that has changed rows.
	Position redo.BatchPosition
	// Checked is the result of the last BATCH statement, which such a session only checks.
	Checked *batchdml.Statement

	// failure is the exception, because a session that ends sends an error without a command.
	failure atomic.Pointer[error]
}

// Fail records the cause of an error that the gateway sends, which has lost its type on the wire.
func (l *Link) Fail(cause error) { l.failure.CompareAndSwap(nil, &cause) }

// Worker runs batches as a client of its own gateway, so that they get the privileges, rules,
// foreign keys and indexes of any other statement. It is not safe for concurrent use.
type Worker struct {
	Conn      *client.Conn
	Link      *Link
	Statement *batchv1.Statement
	Topo      *topo.Topo

	sizer *chunk.Sizer // nil before the first batch
}

// Run commits the batch that follows a position, and returns the new one. After an error, the
// session must be closed, and only the shards know whether the batch was committed. loss is
// batchdml.LossHeader, or "" if the request has none.
func (w *Worker) Run(
	ctx context.Context, workflow string, epoch uint64, from *batchv1.Position, loss string,
) (*batchv1.Position, error) {
	w.Link.Position = redo.BatchPosition{Workflow: workflow, Epoch: epoch}
	next, err := w.run(ctx, from, loss)
	if cause := w.Link.failure.Load(); err != nil && cause != nil {
		err = *cause
	}
	return next, err
}

func (w *Worker) run(ctx context.Context, from *batchv1.Position, loss string) (*batchv1.Position, error) {
	if w.sizer == nil {
		if err := w.begin(ctx); err != nil {
			return nil, err
		}
	}
	next := proto.CloneOf(from)
	sql, err := w.advance(ctx, next)
	if err != nil {
		return nil, err
	}
	if _, err := w.Conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, err
	}
	began := time.Now()
	ok, err := w.Conn.Exec(ctx, lowPriority+sql)
	if err != nil {
		return nil, err
	}
	w.sizer.Observe(w.Link.Checked.Table, chunk.Result{Rows: w.sizer.Rows(), Elapsed: time.Since(began)})
	// DDL may have come before the write. Its metadata locks keep any more away until the commit.
	if err := w.check(ctx); err != nil {
		return nil, err
	}
	if err := w.checkLosses(ctx, loss); err != nil {
		return nil, err
	}
	next.Batches = new(from.GetBatches() + 1)
	next.AffectedRows = new(from.GetAffectedRows() + ok.Affected)
	next.Warnings = new(from.GetWarnings() + uint64(ok.Warnings))
	w.Link.Position.Progress = batchdml.Encode(next, w.Statement.GetPositionKey())
	return next, w.Conn.ExecAll(ctx, "COMMIT")
}

// checkLosses keeps a batch from committing on a new primary that may lack earlier batches, where
// its position would hide the gap. It must follow the write, which selects the servers.
func (w *Worker) checkLosses(ctx context.Context, known string) error {
	const timeout = 2 * time.Second // the batch holds its row locks meanwhile
	if known == "" {
		return nil
	}
	ctx, cancel := w.Topo.WithTimeout(ctx, timeout, 1)
	defer cancel()
	latest, err := w.Topo.LastLoss(ctx, w.Link.Checked.Target.Database.Keyspace)
	if err != nil {
		return errors.New(err.Error()) // without a code, it cannot count as a rejection
	}
	if latest != known {
		return errors.New("the batch was rolled back after " + latest)
	}
	return nil
}

func (w *Worker) begin(ctx context.Context) error {
	// The first batch is small, because each row may cascade to many.
	limits := chunk.Limits{
		FirstRows: 100, MinRows: 10, MaxRows: 10_000, UnseekableRows: 10_000, Growth: 2,
		Duration: 250 * time.Millisecond,
	}
	if n := int(w.Statement.GetLimit()); n > 0 {
		limits = chunk.Fixed(n, n)
	}
	w.sizer = chunk.NewSizer(limits)
	err := w.Conn.ExecAll(ctx, string(w.Statement.GetSettings()),
		"SET transaction_mode = 'atomic', character_set_results = utf8mb4, sql_safe_updates = 0")
	if err != nil {
		return err
	}
	return w.check(ctx)
}

// check repeats the checks of the submission with the current schema.
func (w *Worker) check(ctx context.Context) error {
	if _, err := w.Conn.Exec(ctx, "BATCH DRY RUN "+string(w.Statement.GetSql())); err != nil {
		return err
	}
	if s := w.Link.Checked; s.ScanID() != w.Statement.GetScan() {
		return batchdml.Refuse("table %s or its key has changed since the statement began", s.Target)
	}
	return nil
}

// advance moves p past the next range, and returns the write for that range.
func (w *Worker) advance(ctx context.Context, p *batchv1.Position) (sql string, _ error) {
	s := w.Link.Checked
	if p.GetBatches() == 0 {
		// Without an end, the scan could follow new rows forever.
		last, found, err := w.readKey(ctx, s.LastKeySQL())
		if err != nil || !found {
			p.Done = new(true)
			return s.EmptyWriteSQL(), err
		}
		p.Last = convert[[]byte](last)
	}
	r := move.Range{After: convert[string](p.GetAfter()), Upto: convert[string](p.GetLast())}
	for _, key := range []move.Key{r.After, r.Upto} {
		if len(key) > 0 && len(key) != len(s.Table.KeyColumns()) {
			return "", batchdml.Refuse("the stored position does not fit the key of %s", s.Target)
		}
	}
	for n := w.sizer.Rows(); ; n *= 2 {
		key, found, err := w.readKey(ctx, s.NthKeySQL(r, n))
		switch {
		case err != nil:
			return "", err
		case !found:
			p.Done = new(true)
			p.After, p.Last = nil, nil
			return s.WriteSQL(r), nil
		case key == nil: // any later row is as good a boundary
		case slices.Equal(key, r.After):
			return "", batchdml.Refuse("the server does not compare the keys of %s as it stores them", s.Target)
		default:
			p.After = convert[[]byte](key)
			p.ScannedRows = new(p.GetScannedRows() + uint64(n))
			return s.WriteSQL(move.Range{After: r.After, Upto: key}), nil
		}
	}
}

// readKey runs a query for batchdml.Statement.KeyOf.
func (w *Worker) readKey(ctx context.Context, query string) (_ move.Key, found bool, _ error) {
	// The transaction keeps the query on the primaries. If it were that of the batch, its snapshot
	// would make MariaDB refuse to write the rows that clients change in the meantime.
	if _, err := w.Conn.Exec(ctx, "BEGIN"); err != nil {
		return nil, false, err
	}
	_, rows, err := w.Conn.QueryAll(ctx, lowPriority+query)
	if err == nil {
		_, err = w.Conn.Exec(ctx, "COMMIT")
	}
	if err != nil || len(rows) == 0 {
		return nil, false, err
	}
	key, err := w.Link.Checked.KeyOf(client.Raw(rows[0]))
	return key, true, err
}

func convert[To, From string | []byte](key []From) (out []To) {
	for _, literal := range key {
		out = append(out, To(literal))
	}
	return out
}

// IsRejection reports whether an error of Worker.Run is due to the statement, its rows or its user,
// so that another attempt would meet it again.
func IsRejection(err error) bool {
	if e, isCoded := errcode.Of(err); isCoded {
		isOutage := e.Retry() || e.RPC() == errcode.Unavailable
		passing := []errcode.Code{errcode.OutcomeUnknown, errcode.OutcomeUnknownClose, errcode.Killed}
		isConflict := e.Errno() == errno.LockWaitTimeout || e.Errno() == errno.Deadlock
		return !isOutage && !isConflict && !slices.Contains(passing, e.Code())
	}
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if !fromServer || pool.StallCause(err) != nil {
		return false
	}
	isOutage := route.IsReadOnly(my) || route.IsUnreachable(my)
	isConflict := errno.Is(err, errno.Deadlock, errno.RecordChanged, errno.CommitFailed, errno.TableDefinitionChanged)
	return !isOutage && !isConflict && !errno.IsTransient(err)
}
