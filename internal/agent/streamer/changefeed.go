package streamer

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// At most maxFeeds change feeds can be open. Each buffers feedReadAheadBytes for reading and as
	// much for sending, 128 MB in total.
	maxFeeds, feedReadAheadBytes = 32, 2 << 20
	// feedHeartbeatInterval is how often an idle feed reports its position.
	feedHeartbeatInterval = 500 * time.Millisecond
	// loggedBatchDelay is the pause after a small batch for a merged binlog. Each batch costs the
	// server a query, which would otherwise follow nearly every commit.
	loggedBatchDelay = 40 * time.Millisecond
	// maxRolledBackRanges limits how many rolled-back ranges of large transactions are retained.
	maxRolledBackRanges = 1000
)

// errNotPrimary indicates that the client must resume the feed on another tablet.
var errNotPrimary = errors.New("the tablet is not its shard's primary")

// Handler returns the path and the HTTP handler of the change feed service.
func (m *Streamer) Handler(opts ...connect.HandlerOption) (string, http.Handler) {
	return changev1connect.NewChangeServiceHandler(m, opts...)
}

// ReadChanges implements the ReadChanges RPC. It returns FailedPrecondition for errors that are not
// retryable.
func (m *Streamer) ReadChanges(
	ctx context.Context, req *connect.Request[changev1.ReadChangesRequest],
	out *connect.ServerStream[changev1.ReadChangesResponse],
) error {
	select {
	case m.feedSlots <- struct{}{}:
		defer func() { <-m.feedSlots }()
	default:
		return connect.NewError(connect.CodeResourceExhausted,
			fmt.Errorf("this tablet has reached its limit of %d open change feeds", maxFeeds))
	}
	err := m.readChanges(ctx, req.Msg, out.Send)
	// The client resumes with a new request, which must skip these events.
	if rollbackErr, ok := errors.AsType[*tailer.RollbackError](err); ok {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.rolledBack = slices.Concat(m.rolledBack[max(0, len(m.rolledBack)-maxRolledBackRanges):], rollbackErr.Ranges)
	}
	if isPermanent(err) || errors.Is(err, cdc.ErrFilter) || errors.Is(err, event.ErrUndefined) {
		return connect.NewError(connect.CodeFailedPrecondition, err)
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// readChanges streams changes until an error occurs.
func (m *Streamer) readChanges(
	ctx context.Context, req *changev1.ReadChangesRequest, send func(*changev1.ReadChangesResponse) error,
) error {
	if !m.canStream() {
		return errNotPrimary
	}
	from, err := m.startPosition(ctx, req)
	if err != nil {
		return err
	}
	filter, err := cdc.NewFilter(req, m.cfg.Shard, func(database, table string) (*move.Table, error) {
		return m.DescribeTable(ctx, database, table)
	})
	if err != nil {
		return err
	}
	checkKeys := func() error { return m.checkCascades(ctx, req, filter) }
	if err := checkKeys(); err != nil {
		return err
	}
	m.mu.Lock()
	rolledBack := m.rolledBack
	m.mu.Unlock()
	cfg := tailer.Config[cdc.Changes]{
		Dial: m.dialSource, From: from, ServerID: m.nextReaderID(), Hub: m.hub, Decode: filter.Decode,
		ReadAhead: feedReadAheadBytes, RolledBack: rolledBack, Acks: m.cfg.Acks,
	}
	if req.GetAsLogged() {
		cfg.Annotate = cdc.Annotate
		cfg.Savepoint = cdc.Savepoint
		cfg.NextPart = cdc.NextPart
		cfg.NeedsKeys = true
		// The hub serves cutovers, so it wakes for every commit and a hundred times in an idle
		// second. This feed runs all the time and sends only batches.
		cfg.Hub = nil
		cfg.Heartbeat = feedHeartbeatInterval
		cfg.Linger = loggedBatchDelay / 2
	}
	f, err := tailer.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer f.Close()
	// Next would block while nothing is written, and the client takes silence for a failure.
	heartbeat := time.AfterFunc(feedHeartbeatInterval, f.Wake)
	defer heartbeat.Stop()
	s := &feedSender{filter: filter, tracker: tailer.NewTracker(from), asLogged: req.GetAsLogged()}
	s.checkKeys = checkKeys
	s.send = func(r *changev1.ReadChangesResponse) error {
		if !m.canStream() { // commits after the primary term may be errant
			return errNotPrimary
		}
		return send(r)
	}
	if len(req.GetSnapshot()) > 0 {
		if s.snapshot, err = cdc.NewSnapshot(filter); err != nil {
			return err
		}
	}
	reader := &snapshotReader{Streamer: m, feedSender: s, tailer: f, database: req.GetDatabase(),
		skipsCopies: req.GetSkipsCopies()}
	defer reader.close()
	for err = s.sendTxns(nil); err == nil; heartbeat.Reset(feedHeartbeatInterval) {
		if reader.isDue() {
			err = reader.step(ctx)
		} else {
			err = reader.forward(ctx)
		}
		if err == nil && s.asLogged && s.lastBatchBytes < feedReadAheadBytes/4 {
			err = retry.Sleep(ctx, loggedBatchDelay)
		}
	}
	return err
}

// checkCascades fails if the request refuses cascades, and a selected table has such a key now.
func (m *Streamer) checkCascades(ctx context.Context, req *changev1.ReadChangesRequest, filter *cdc.Filter) error {
	if !req.GetRefusesCascades() {
		return nil
	}
	conn, err := m.dialSource(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	keys, err := tabledef.CascadingKeysInto(ctx, conn, req.GetDatabase())
	if err != nil {
		return err
	}
	return filter.CheckKeysOnServer(keys)
}

// startPosition returns the GTID position after which the feed starts.
func (m *Streamer) startPosition(ctx context.Context, req *changev1.ReadChangesRequest) (gtid.Position, error) {
	conn, err := m.dialSource(ctx)
	if err != nil {
		return gtid.Position{}, err
	}
	defer conn.Close()
	current, err := tailer.Position(ctx, conn)
	if err != nil {
		return current, err
	}
	if req.Position == nil {
		return current, m.checkAcknowledged(ctx, conn)
	}
	from, err := gtid.Parse(current.Flavor(), req.GetPosition())
	if err != nil {
		return from, fmt.Errorf("%w: parse position: %w", cdc.ErrFilter, err)
	}
	if current.Contains(from).IsFalse() {
		return from, fmt.Errorf("the server is at %.200s: %w", current, dump.ErrDiverged)
	}
	return from, nil
}

// checkAcknowledged fails if a failover would lose a commit that is visible now. A cursor after
// that commit would be valid on no other server.
func (m *Streamer) checkAcknowledged(ctx context.Context, conn *client.Conn) (err error) {
	var isAcknowledged bool
	if conn.IsMariaDB() {
		var mark event.Coordinates
		mark, err = m.cfg.Acks.Mark(ctx, tailer.NewSnapshots(conn))
		isAcknowledged = mark != event.Coordinates{}
	} else {
		_, isAcknowledged, err = m.cfg.Acks.Executed(ctx, conn)
	}
	if err == nil && !isAcknowledged {
		return errors.New("no replica has received the primary's last commits yet")
	}
	return err
}

// DescribeTable returns the current definition of a table, or nil if the table does not exist.
func (m *Streamer) DescribeTable(ctx context.Context, database, table string) (*move.Table, error) {
	conn, err := m.dialSource(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := tabledef.Load(ctx, conn, database, []string{table})
	if errors.Is(err, tabledef.ErrNoTable) {
		return nil, nil
	}
	if at := slices.IndexFunc(list, func(t *move.Table) bool { return t.Name == table }); at >= 0 {
		return list[at], nil
	}
	return nil, err
}

// feedSender converts binlog transactions into change feed responses.
type feedSender struct {
	send    func(*changev1.ReadChangesResponse) error
	filter  *cdc.Filter
	tracker *tailer.Tracker
	// checkKeys is Streamer.checkCascades for the request.
	checkKeys func() error
	// snapshot is nil if the request has none.
	snapshot *cdc.Snapshot
	// inTxn is true if the last transaction was only partly sent. lastSent is the time of the last
	// response.
	inTxn bool
	// hides is true from the start of a hidden transaction to its last part.
	hides    bool
	lastSent time.Time
	// asLogged is that of the request. lastBatchBytes is the size of the last batch.
	asLogged       bool
	lastBatchBytes int
}

// sendTxns sends the changes that match the filter, and periodically the feed's position. A
// transaction that names a successor shard, or has a marker, ends the current response.
func (s *feedSender) sendTxns(txns []tailer.Txn[cdc.Changes]) error {
	if err := s.checkDDL(txns); err != nil {
		return err
	}
	out := &changev1.ReadChangesResponse{}
	s.lastBatchBytes = 0
	for _, t := range txns {
		s.lastBatchBytes += t.Size
		isHidden := s.hides || t.Rows.Hidden
		s.hides = isHidden && t.More
		if s.asLogged {
			out.Logged = append(out.Logged, cdc.Logged(&t, isHidden))
			s.inTxn = t.More
		} else if err := s.addChanges(out, &t, isHidden); err != nil {
			return err
		}
		if !t.More {
			s.tracker.Add(t.ID)
		}
		out.Successor = t.Rows.Successor
		out.Marker = t.Rows.Marker
		if out.Successor != nil || out.Marker != nil {
			if err := s.flush(out); err != nil {
				return err
			}
			out = &changev1.ReadChangesResponse{}
		}
	}
	if len(out.Transactions)+len(out.Logged) == 0 && time.Since(s.lastSent) < feedHeartbeatInterval {
		return nil
	}
	return s.flush(out)
}

// checkDDL fails if a statement gives a selected table a cascade that the request refuses. That
// includes the statements that the feed omits, such as those which make a remote key local.
func (s *feedSender) checkDDL(txns []tailer.Txn[cdc.Changes]) error {
	if s.asLogged {
		return nil
	}
	hasDDL := false
	for _, t := range txns {
		for _, q := range t.Statements {
			if !s.filter.MatchesStatement(q.Database, q.Text) {
				continue
			}
			if err := s.filter.CheckNewKeys(q.Database, q.Text, q.Mode()); err != nil {
				return err
			}
			hasDDL = true
		}
	}
	if !hasDDL {
		return nil
	}
	// A rename can bring a key that its statement does not show.
	return s.checkKeys()
}

// addChanges adds what the filter selects of a transaction to a response.
func (s *feedSender) addChanges(out *changev1.ReadChangesResponse, t *tailer.Txn[cdc.Changes], isHidden bool) error {
	next := &changev1.Transaction{Committed: timestamppb.New(t.Time), More: new(t.More)}
	if !isHidden {
		next.Rows = t.Rows.Rows
	}
	for _, q := range t.Statements {
		if text := s.filter.Statement(q.Database, q.Text); text != "" {
			if err := s.filter.CheckStatement(text, s.snapshot.Running()); err != nil {
				return err
			}
			next.Statements = append(next.Statements, strings.ToValidUTF8(strings.TrimSpace(text), "\uFFFD"))
			s.snapshot.Statement(q.Database, text)
		}
	}
	var err error
	if next.Rows, err = s.snapshot.Admit(next.Rows); err != nil {
		return err
	}
	// The last part of a transaction is sent even if it is empty, because it tells the client of
	// the end.
	if s.inTxn || len(next.Rows)+len(next.Statements) > 0 {
		out.Transactions = append(out.Transactions, next)
		s.inTxn = t.More
	}
	return nil
}

func (s *feedSender) flush(out *changev1.ReadChangesResponse) error {
	// A client cannot resume within a transaction, so it gets no position there.
	if !s.inTxn {
		current, err := s.tracker.Position()
		if err != nil {
			return err
		}
		out.Position = new(current.String())
	}
	s.lastSent, out.Snapshot = time.Now(), s.snapshot.Progress()
	return s.send(out)
}
