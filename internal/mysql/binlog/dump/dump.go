// Package dump streams decoded binlog events from a MySQL or MariaDB server, starting at a GTID
// position or at a file position (see Files).
//
// A stream is never a semi-sync replica and sends no ACKs. It may therefore read transactions that
// no replica has acknowledged yet and that are lost if the server fails. The package does not retry
// or store positions. After an error, the caller opens a new connection and resumes after the last
// complete transaction.
package dump

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Sentinel errors.
var (
	// ErrPurged indicates that the server has purged binlogs that the stream needs. The caller must
	// copy the data again or use another server.
	ErrPurged = errors.New("the server has purged the binary logs needed to resume from the position")
	// ErrDiverged indicates that the position contains transactions that the server lacks. Either
	// this is the wrong server or those transactions were lost.
	ErrDiverged = errors.New("the position has transactions that the server lacks")
	// ErrConnectionLost indicates that the connection broke or timed out. A new stream can resume
	// from the last position.
	ErrConnectionLost = errors.New("the replication stream connection was lost")
)

const (
	defaultHeartbeat = 5 * time.Second
	// The connection is considered lost if no event or heartbeat arrives for maxMissedHeartbeats
	// periods, and for at least minIdleTimeout.
	maxMissedHeartbeats = 4
	minIdleTimeout      = 10 * time.Second
	// searchTimeout replaces that limit while MariaDB looks for the requested position. It reads a
	// binlog file from its start without sending heartbeats, and a new connection would start over.
	searchTimeout = 10 * time.Minute
	// netWriteTimeout is how long, in seconds, the server waits for a slow reader. The server
	// default is 60.
	netWriteTimeout = "3600"
)

// Config configures a Stream.
type Config struct {
	// From is the position that the caller already has. An empty position starts at the first
	// binlog. An unknown position is rejected.
	From gtid.Position
	// StartAt, if set, is a result of End on the same server from before From was read. It spares
	// the server the search for From, but the stream may then include transactions of From.
	StartAt event.Coordinates
	// ServerID must be unique among all servers and binlog readers. If two streams have the same
	// ID, the server terminates the older one.
	ServerID uint32
	// Heartbeat is the idle period after which the server sends a heartbeat. The default is 5s.
	Heartbeat time.Duration
	// Linger is how long a stream without a Hub may delay an event, or Close, in order to read
	// several commits at once. It does not limit the rate at which the stream catches up.
	Linger time.Duration
	// Hub is the server's hub. If it is nil, the stream always uses a dedicated connection.
	Hub *Hub
	// KeepPartial is described at event.Decoder.
	KeepPartial bool
}

// Stream is an open binlog stream. It is not safe for concurrent use, except for Close.
type Stream struct {
	cfg     Config
	ctx     context.Context
	cancel  context.CancelFunc
	decoder *event.Decoder
	at      event.Coordinates
	raw     []byte

	// mu is held while waiting for an event. Exactly one of dedicated and shared is set while the
	// stream is open, and neither after Close.
	mu        sync.Mutex
	dedicated *dumpConn
	shared    *subscription
}

// Open starts streaming the events after cfg.From. It takes ownership of conn and closes it on
// failure. The stream ends when ctx is done. The caller must close the stream.
func Open(ctx context.Context, conn *client.Conn, cfg Config) (*Stream, error) {
	ctx, cancel := context.WithCancel(ctx)
	open := openAtGTID
	if IsFilePosition(cfg.From) {
		open = openAtFilePosition
	} else if cfg.StartAt.File != "" && cfg.StartAt.Offset <= math.MaxUint32 {
		open = openAtStart
	}
	dedicated, err := open(ctx, conn, cfg)
	if err != nil {
		cancel()
		conn.Close()
		return nil, fmt.Errorf("open a replication stream: %w", err)
	}
	decoder := event.NewDecoder()
	decoder.KeepPartial = cfg.KeepPartial
	return &Stream{cfg: cfg, ctx: ctx, cancel: cancel, decoder: decoder, dedicated: dedicated}, nil
}

// openAtStart starts a dump at cfg.StartAt.
func openAtStart(ctx context.Context, conn *client.Conn, cfg Config) (*dumpConn, error) {
	l, err := startDump(ctx, conn, cfg, "", wire.ComBinlogDump, encodeBinlogDump(conn, cfg.StartAt, cfg.ServerID))
	if err != nil {
		return nil, err
	}
	l.needsFormat = true
	return l, nil
}

// Next waits for the next event, which may be a heartbeat and is valid until the next call. Any
// error closes the stream. The error wraps ErrPurged, ErrDiverged, ErrConnectionLost, or an error
// from the decoder, the context or the server.
func (s *Stream) Next() (*event.Event, error) {
	for s.raw = nil; ; {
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
		s.raw = p
		s.decoder.Feed(p)
	}
}

// Raw returns the last event as the server sent it. It is valid until the next call of Next. For a
// compressed transaction, it returns the whole payload with the first event and nil with the
// others.
func (s *Stream) Raw() []byte { return s.raw }

// read returns the next raw event, using the hub's shared connection when possible.
func (s *Stream) read() ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dedicated != nil && s.cfg.Hub != nil && s.dedicated.upToDate() {
		if s.shared = s.cfg.Hub.join(s.dedicated.locator.Coordinates()); s.shared != nil {
			s.dedicated.close()
			s.dedicated = nil
		}
	}
	if s.shared != nil {
		p, err := s.shared.next(s.ctx)
		if !errors.Is(err, errFellBehind) {
			s.at = s.shared.at
			return p, err
		}
		s.shared.leave()
		s.shared = nil
		if s.dedicated, err = openAtCoordinates(s.ctx, s.cfg.Hub.cfg.Dial, s.at, s.cfg); err != nil {
			return nil, err
		}
	}
	if s.dedicated == nil {
		return nil, fmt.Errorf("stream is closed: %w", ErrConnectionLost)
	}
	p, _, err := s.dedicated.next()
	s.at = s.dedicated.locator.Coordinates()
	return p, err
}

// Coordinates returns the binlog file and offset just after the last event. For an event in a
// compressed transaction, that is the end of the whole transaction.
func (s *Stream) Coordinates() event.Coordinates { return s.at }

// Format returns the most recent format description in the stream.
func (s *Stream) Format() event.Format { return s.decoder.Format() }

// Close ends the stream and closes its connection. Next then returns an error.
func (s *Stream) Close() {
	// This ends a read that holds mu while it waits for an event.
	s.cancel()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dedicated != nil {
		s.dedicated.close()
	}
	if s.shared != nil {
		s.shared.leave()
	}
	s.dedicated, s.shared = nil, nil
}

// classify wraps a server or connection error in the matching sentinel error.
func classify(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	var mysqlErr *wire.MySQLError
	if !errors.As(err, &mysqlErr) {
		return fmt.Errorf("%w: %w", ErrConnectionLost, err)
	}
	failure := flavor.ReceiverFailure(uint32(mysqlErr.Errno), mysqlErr.Message)
	if strings.Contains(mysqlErr.Message, "is missing the GTID") {
		failure = flavor.Diverged // MariaDB has earlier and later GTIDs, but not the requested one
	}
	// A crash has cut off the end of a file, or gtid_mode has changed since a position was taken.
	if strings.Contains(mysqlErr.Message, "position > file size") ||
		strings.Contains(mysqlErr.Message, "Cannot replicate anonymous") ||
		strings.Contains(mysqlErr.Message, "Cannot replicate GTID") ||
		strings.Contains(mysqlErr.Message, "GTID_MODE = OFF instead") {
		failure = flavor.Diverged
	}
	switch failure {
	case flavor.Purged:
		return fmt.Errorf("%w: %w", ErrPurged, err)
	case flavor.Diverged:
		return fmt.Errorf("%w: %w", ErrDiverged, err)
	case flavor.Unreachable:
		return fmt.Errorf("%w: %w", ErrConnectionLost, err)
	}
	return err
}
