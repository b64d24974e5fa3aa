// Package dump reads the replication stream of a server of either family, from a position, as typed events.
//
// It never counts as a replica that acknowledges commits: it sets no variable of semi-synchronous replication, so what it
// reads may not be acknowledged by anybody yet, and may be lost with the server. It does not try again,
// and keeps no position: after an error the caller opens a new connection and goes on from the last transaction that it has
// taken whole.
package dump

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Errors by which callers decide.
var (
	// ErrPurged says that the server has thrown away binary logs that the stream would need: the data must be copied anew,
	// or another server be asked.
	ErrPurged = errors.New("the server no longer has the binary logs behind the position")
	// ErrDiverged says that the position has transactions that the server lacks: another server is the right one, or the
	// position is of a lost history.
	ErrDiverged = errors.New("the position has transactions that the server lacks")
	// ErrLost says that the connection broke, or that the server was silent for too long. A new stream may go on from the
	// last position.
	ErrLost = errors.New("the connection of the replication stream was lost")
)

const (
	defaultHeartbeat = 5 * time.Second
	// A server that sent neither an event nor a heartbeat for silentBeats periods, and at least minSilence, is gone.
	silentBeats = 4
	minSilence  = 10 * time.Second
	// patience is how many seconds the server waits for a reader that is busy with what it has; its own default is 60.
	patience = "3600"
)

// Config says where a stream begins.
type Config struct {
	// From is what the reader has already. An empty position is the beginning of all binary logs, an unknown one is refused.
	From gtid.Position
	// ServerID must be nobody else's, neither a server's nor another reader's: the server ends the older of two streams
	// with the same id.
	ServerID uint32
	// Heartbeat is after how long without an event the server says that it lives; 0 means 5 s.
	Heartbeat time.Duration
	// Hub is that of the server, or nil if the stream is to keep its own connection.
	Hub *Hub
}

// Stream is an open stream, for one goroutine at a time; only Close may come from another.
type Stream struct {
	cfg     Config
	ctx     context.Context
	cancel  context.CancelFunc
	decoder *event.Decoder
	at      event.Mark

	// mu is held while an event is waited for. The events come by one of own and shared; neither once it is closed.
	mu     sync.Mutex
	own    *line
	shared *tail
}

// Open asks the server for everything behind a position. The stream owns the connection from then on, and closes it if Open
// fails. It ends with ctx, and must be closed.
func Open(ctx context.Context, conn *client.Conn, cfg Config) (*Stream, error) {
	ctx, cancel := context.WithCancel(ctx)
	own, err := begin(ctx, conn, cfg)
	if err != nil {
		cancel()
		conn.Close()
		return nil, fmt.Errorf("open a replication stream: %w", err)
	}
	return &Stream{cfg: cfg, ctx: ctx, cancel: cancel, decoder: event.NewDecoder(), own: own}, nil
}

// Next waits for the next event, which is valid until the next call. Heartbeats are events too. After an error the stream
// is closed; errors wrap ErrPurged, ErrDiverged, ErrLost, the decoder's, the context's, or are the server's own.
func (s *Stream) Next() (*event.Event, error) {
	for {
		e, err := s.decoder.Next()
		if e != nil && err == nil {
			return e, nil
		}
		var p []byte
		if err == nil {
			p, err = s.read()
		}
		if err != nil {
			s.Close()
			return nil, fmt.Errorf("read the replication stream: %w", err)
		}
		s.decoder.Feed(p)
	}
}

// read returns the next event's bytes, by the hub's connection if it can.
func (s *Stream) read() ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.own != nil && s.cfg.Hub != nil && s.own.upToDate() {
		if s.shared = s.cfg.Hub.join(s.own.locator.Mark()); s.shared != nil {
			s.own.close()
			s.own = nil
		}
	}
	if s.shared != nil {
		p, err := s.shared.next(s.ctx)
		if !errors.Is(err, errOvertaken) {
			s.at = s.shared.at
			return p, err
		}
		s.shared.leave()
		s.shared = nil
		if s.own, err = resume(s.ctx, s.cfg.Hub.cfg.Dial, s.at, s.cfg); err != nil {
			return nil, err
		}
	}
	if s.own == nil {
		return nil, fmt.Errorf("it was closed: %w", ErrLost)
	}
	p, _, err := s.own.next()
	s.at = s.own.locator.Mark()
	return p, err
}

// Mark is behind the last event in the server's files; behind all of a compressed transaction.
func (s *Stream) Mark() event.Mark { return s.at }

// Format returns what the stream has said last about its server.
func (s *Stream) Format() event.Format { return s.decoder.Format() }

// Close ends the stream and closes its connection; Next returns an error.
func (s *Stream) Close() {
	s.cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.own != nil {
		s.own.close()
	}
	if s.shared != nil {
		s.shared.leave()
	}
	s.own, s.shared = nil, nil
}

// classify adds one of the package's errors to those of the server and the connection.
func classify(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	var my *wire.MySQLError
	if !errors.As(err, &my) {
		return fmt.Errorf("%w: %w", ErrLost, err)
	}
	failure := flavor.ReceiverFailure(uint32(my.Errno), my.Message)
	if strings.Contains(my.Message, "is missing the GTID") {
		failure = flavor.Diverged // a MariaDB that has transactions before and after the position's, and not that one
	}
	switch failure {
	case flavor.Purged:
		return fmt.Errorf("%w: %w", ErrPurged, err)
	case flavor.Diverged:
		return fmt.Errorf("%w: %w", ErrDiverged, err)
	case flavor.Unreachable:
		return fmt.Errorf("%w: %w", ErrLost, err)
	}
	return err
}
