package mover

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
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/change"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// mostFeeds change feeds may be open, and each keeps feedAhead bytes that it has read and as many that it sends: 128 MB.
	mostFeeds, feedAhead = 32, 2 << 20
	// feedBeat is how often a feed says where it is while nothing happens.
	feedBeat = 500 * time.Millisecond
	// mostUndone is how much is remembered of what large transactions took back.
	mostUndone = 1000
)

// errNoPrimary says that a feed must go on elsewhere.
var errNoPrimary = errors.New("the tablet is not its shard's primary")

// Handler is the service of change feeds, and its path.
func (m *Mover) Handler() (string, http.Handler) { return changev1connect.NewChangeServiceHandler(m) }

// ReadChanges implements the API. Its errors are FailedPrecondition where asking again does not help.
func (m *Mover) ReadChanges(ctx context.Context, req *connect.Request[changev1.ReadChangesRequest], out *connect.ServerStream[changev1.ReadChangesResponse]) error {
	select {
	case m.feeds <- struct{}{}:
		defer func() { <-m.feeds }()
	default:
		return connect.NewError(connect.CodeResourceExhausted, fmt.Errorf("%d change feeds are open on this tablet already", mostFeeds))
	}
	err := m.readChanges(ctx, req.Msg, out.Send)
	if undone, ok := errors.AsType[*feed.UndoneError](err); ok {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.undone = slices.Concat(m.undone[max(0, len(m.undone)-mostUndone):], undone.Undone)
	}
	if neverHeals(err) || errors.Is(err, change.ErrFilter) || errors.Is(err, event.ErrUndefined) {
		return connect.NewError(connect.CodeFailedPrecondition, err)
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// readChanges sends changes until something fails.
func (m *Mover) readChanges(ctx context.Context, want *changev1.ReadChangesRequest, send func(*changev1.ReadChangesResponse) error) error {
	if !m.reads() {
		return errNoPrimary
	}
	from, err := m.beginning(ctx, want)
	if err != nil {
		return err
	}
	filter, err := change.NewFilter(want, func(database, table string) (*move.Table, error) { return m.describe(ctx, database, table) })
	if err != nil {
		return err
	}
	m.mu.Lock()
	undone := m.undone
	m.mu.Unlock()
	f, err := feed.Open(ctx, feed.Config[change.Kept]{Dial: m.dialSource, From: from, ServerID: m.readerID(), Hub: m.hub, Keep: filter.Keep, Ahead: feedAhead, Undone: undone})
	if err != nil {
		return err
	}
	defer f.Close()
	beat := time.AfterFunc(feedBeat, f.Wake)
	defer beat.Stop()
	s := sender{send: send, filter: filter, tally: feed.NewTally(from)}
	for txns := []feed.Txn[change.Kept](nil); err == nil; txns, err = f.Next(ctx) {
		if !m.reads() { // what a server commits after its reign may be nobody else's
			return errNoPrimary
		}
		if err := s.pass(txns); err != nil {
			return err
		}
		beat.Reset(feedBeat)
	}
	return err
}

// beginning is the position behind which changes are wanted.
func (m *Mover) beginning(ctx context.Context, want *changev1.ReadChangesRequest) (gtid.Position, error) {
	conn, err := m.dialSource(ctx)
	if err != nil {
		return gtid.Position{}, err
	}
	defer conn.Close()
	now, err := feed.Position(ctx, conn)
	if err != nil || want.Position == nil {
		return now, err
	}
	from, err := gtid.Parse(now.Family(), want.GetPosition())
	if err != nil {
		return from, fmt.Errorf("%w: the position: %w", change.ErrFilter, err)
	}
	if now.Contains(from).IsFalse() {
		return from, fmt.Errorf("the server is at %.200s: %w", now, dump.ErrDiverged)
	}
	return from, nil
}

// describe says how a table is now; nil if there is none.
func (m *Mover) describe(ctx context.Context, database, table string) (*move.Table, error) {
	conn, err := m.dialSource(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := diff.Tables(ctx, conn, database, []string{table})
	if errors.Is(err, diff.ErrNoTable) {
		return nil, nil
	}
	if at := slices.IndexFunc(list, func(t *move.Table) bool { return t.Name == table }); at >= 0 {
		return list[at], nil
	}
	return nil, err
}

// sender makes responses of transactions.
type sender struct {
	send   func(*changev1.ReadChangesResponse) error
	filter *change.Filter
	tally  *feed.Tally
	// within says that the rest of the last transaction is still to come; sent is when the last response was.
	within bool
	sent   time.Time
}

// pass sends what is wanted of transactions, and now and then where the feed is. A response ends where a successor is named.
func (s *sender) pass(txns []feed.Txn[change.Kept]) error {
	out := &changev1.ReadChangesResponse{}
	for _, t := range txns {
		next := &changev1.Transaction{Committed: timestamppb.New(t.Time), Rows: t.Rows.Rows, More: proto.Bool(t.More)}
		for _, q := range t.Statements {
			if s.filter.Concerns(q.Database, q.Text) {
				next.Statements = append(next.Statements, strings.ToValidUTF8(q.Text, "\uFFFD"))
			}
		}
		if s.within || len(next.Rows)+len(next.Statements) > 0 {
			out.Transactions, s.within = append(out.Transactions, next), t.More
		}
		if !t.More {
			s.tally.Add(t.ID)
		}
		if out.Successor = t.Rows.Successor; out.Successor != nil {
			if err := s.flush(out); err != nil {
				return err
			}
			out = &changev1.ReadChangesResponse{}
		}
	}
	if len(out.Transactions) == 0 && time.Since(s.sent) < feedBeat {
		return nil
	}
	return s.flush(out)
}

func (s *sender) flush(out *changev1.ReadChangesResponse) error {
	if !s.within {
		now, err := s.tally.Position()
		if err != nil {
			return err
		}
		out.Position = proto.String(now.String())
	}
	s.sent = time.Now()
	return s.send(out)
}
