package dump

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// firstEventOffset is the offset of the first event in a binlog file.
const firstEventOffset = 4

// dumpConn is a connection that runs a binlog dump.
type dumpConn struct {
	conn        *client.Conn
	packets     *client.Packets
	locator     *event.Locator
	idleTimer   *time.Timer
	idleTimeout time.Duration
	timedOut    atomic.Bool
	linger      linger
	canceled    <-chan struct{} // closed when the dump's context is done
	// end is where the binlog ended when the connection was opened. The server skips no events
	// after that point. It is queried only if the stream has a hub.
	end event.Coordinates
	// resumed is true if this connection continues an earlier one, so the consumer has already seen
	// the artificial events that start a dump.
	resumed bool
	// searching is true until a MariaDB server has found the requested GTID position.
	searching bool
	// needsFormat is true until a stream that starts within a file has its format description.
	needsFormat bool
	// skipTo is the end of the events that the consumer has, until a dump that had to start
	// before it gets there.
	skipTo event.Coordinates
}

// openAtGTID starts a dump after cfg.From.
func openAtGTID(ctx context.Context, conn *client.Conn, cfg Config) (*dumpConn, error) {
	flavorKind := gtid.MySQL
	if conn.IsMariaDB() {
		flavorKind = gtid.MariaDB
	}
	if cfg.From.Flavor() != flavorKind {
		return nil, fmt.Errorf("cannot use a %v position with a %v server: %w",
			cfg.From.Flavor(), flavorKind, gtid.ErrFlavorMismatch)
	}
	set, ok := cfg.From.Set()
	// MariaDB has no dump command for GTIDs. It takes the position from a user variable.
	if !ok {
		state := ", @slave_gtid_strict_mode=1, @slave_gtid_ignore_duplicates=0, @slave_connect_state='" +
			cfg.From.String() + "'"
		l, err := startDump(ctx, conn, cfg, state, wire.ComBinlogDump,
			encodeBinlogDump(conn, event.Coordinates{Offset: firstEventOffset}, cfg.ServerID))
		if err != nil {
			return nil, err
		}
		l.searching = true
		return l, nil
	}
	return startDump(ctx, conn, cfg, "", wire.ComBinlogDumpGTID, encodeBinlogDumpGTID(set, cfg.ServerID))
}

// openAtCoordinates starts a dump at a binlog file and offset, which may be inside a transaction.
func openAtCoordinates(
	ctx context.Context, dial func(context.Context) (*client.Conn, error), at event.Coordinates, cfg Config,
) (*dumpConn, error) {
	if at.Offset > math.MaxUint32 {
		return nil, fmt.Errorf("binlog offset %d is too large to start a stream at: %w", at.Offset, ErrConnectionLost)
	}
	conn, err := dial(ctx)
	if err != nil {
		return nil, classify(err)
	}
	l, err := startDump(ctx, conn, cfg, "", wire.ComBinlogDump, encodeBinlogDump(conn, at, cfg.ServerID))
	if err != nil {
		conn.Close()
		return nil, err
	}
	l.resumed = true
	return l, nil
}

// startDump sets up the session, including the additional variable assignments, and sends the dump
// command.
func startDump(
	ctx context.Context, conn *client.Conn, cfg Config, variables string, command byte, body []byte,
) (l *dumpConn, err error) {
	if cfg.ServerID == 0 {
		return nil, errors.New("the binlog reader requires a unique, nonzero server ID")
	}
	if cfg.Heartbeat <= 0 {
		cfg.Heartbeat = defaultHeartbeat
	}
	l = &dumpConn{
		conn: conn, locator: event.NewLocator(), idleTimeout: max(maxMissedHeartbeats*cfg.Heartbeat, minIdleTimeout),
		linger: linger{period: cfg.Linger}, canceled: ctx.Done(),
	}
	if cfg.Hub != nil {
		if l.end, err = End(ctx, conn); err != nil {
			return nil, classify(err)
		}
	}
	if _, err := conn.Exec(ctx, sessionSetupSQL(conn, cfg.Heartbeat)+variables); err != nil {
		return nil, classify(err)
	}
	if l.packets, err = conn.Stream(ctx, command, body); err != nil {
		return nil, classify(err)
	}
	l.idleTimer = time.AfterFunc(l.idleTimeout, func() {
		l.timedOut.Store(true)
		conn.Kill()
	})
	// The timer runs only within next, so that a slow consumer is not taken for a silent server.
	l.idleTimer.Stop()
	return l, nil
}

// End returns the current end of the server's binlog. Every change that is visible on the server
// precedes it.
func End(ctx context.Context, conn *client.Conn) (event.Coordinates, error) {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return event.Coordinates{}, err
	}
	_, rows, err := conn.QueryAll(ctx, fl.BinlogStatusQuery())
	if err != nil || len(rows) != 1 {
		return event.Coordinates{}, fmt.Errorf("query binary log status: %w",
			cmp.Or(err, errors.New("binary logging is disabled")))
	}
	at, err := strconv.ParseUint(rows[0][1].String(), 10, 64)
	return event.Coordinates{File: rows[0][0].String(), Offset: at}, err
}

// sessionSetupSQL returns the statement that prepares a session for a dump. The server sends
// checksums only to clients that declare support for them. On MariaDB, capability 4 declares
// support for all event types.
func sessionSetupSQL(conn *client.Conn, heartbeat time.Duration) string {
	period := strconv.FormatInt(heartbeat.Nanoseconds(), 10)
	sql := "SET SESSION net_write_timeout=" + netWriteTimeout
	for _, prefix := range []string{"master", "source"} { // MySQL accepts both; "master" is deprecated
		sql += ", @" + prefix + "_binlog_checksum=@@global.binlog_checksum, @" + prefix + "_heartbeat_period=" + period
	}
	if conn.IsMariaDB() {
		sql += ", @mariadb_slave_capability=4"
	}
	return sql
}

// encodeBinlogDump encodes the body of COM_BINLOG_DUMP: offset (4 bytes), flags (2), server ID (4)
// and file name. See the MySQL and MariaDB protocol documentation.
func encodeBinlogDump(conn *client.Conn, at event.Coordinates, id uint32) []byte {
	const annotate = 2 // MariaDB omits Annotate_rows events by default
	var flags uint16
	if conn.IsMariaDB() {
		flags = annotate
	}
	body := binary.LittleEndian.AppendUint32(nil, uint32(at.Offset))
	body = binary.LittleEndian.AppendUint16(body, flags)
	return append(binary.LittleEndian.AppendUint32(body, id), at.File...)
}

// encodeBinlogDumpGTID encodes the body of COM_BINLOG_DUMP_GTID: flags (2 bytes), server ID (4),
// the length of an empty file name (4), offset (8), the length of the GTID set (4) and the set. See
// the MySQL protocol documentation.
func encodeBinlogDumpGTID(set gtid.Set, id uint32) []byte {
	data := set.AppendBinary(nil)
	body := binary.LittleEndian.AppendUint16(nil, 0)
	body = binary.LittleEndian.AppendUint32(body, id)
	body = binary.LittleEndian.AppendUint32(body, 0)
	body = binary.LittleEndian.AppendUint64(body, firstEventOffset)
	body = binary.LittleEndian.AppendUint32(body, uint32(len(data)))
	return append(body, data...)
}

// next returns the next event's bytes, which are valid until the next call.
func (l *dumpConn) next() ([]byte, event.Origin, error) {
	for {
		timeout := l.idleTimeout
		if l.searching {
			timeout = max(timeout, searchTimeout)
		}
		if l.linger.period > 0 && l.conn.Wire().CheckIdle() == nil {
			select {
			case <-time.After(l.linger.pause(time.Now())):
			case <-l.canceled: // the read below reports it
			}
		}
		l.idleTimer.Reset(timeout)
		p, err := l.packets.Next()
		l.linger.bytes += len(p)
		l.idleTimer.Stop()
		switch {
		case err != nil && l.timedOut.Load():
			return nil, 0, fmt.Errorf("the server sent nothing for %v: %w", timeout, ErrConnectionLost)
		case err != nil:
			return nil, 0, classify(err)
		case p[0] != 0:
			return nil, 0, fmt.Errorf("the server ended the stream: %w", ErrConnectionLost)
		}
		origin, err := l.locator.Advance(p[1:])
		if err == nil && l.searching {
			// The events at the start of the file are sent before the search, so they prove
			// nothing.
			l.searching = origin != event.OriginHeartbeat && event.ParseHeader(p[1:]).Type != event.TypeMariaGTID
		}
		if err == nil && event.ParseHeader(p[1:]).Type == event.TypeFormat {
			l.needsFormat = false
		} else if err == nil && origin == event.OriginBinlog && l.skipTo.File != "" {
			if at := l.locator.Coordinates(); at == l.skipTo {
				l.skipTo = event.Coordinates{}
			} else if l.skipTo.Before(at) { // no event ends there
				return nil, 0, ErrDiverged
			}
			continue
		}
		if err != nil || origin != event.OriginArtificial || !l.resumed {
			return p[1:], origin, err
		}
	}
}

// upToDate reports whether another connection to the server can start at this one's coordinates and
// would receive the same events.
func (l *dumpConn) upToDate() bool {
	at := l.locator.Coordinates()
	return !l.needsFormat && !at.Before(l.end) && at.Offset <= math.MaxUint32
}

func (l *dumpConn) close() {
	l.idleTimer.Stop()
	_ = l.conn.Kill() // the server would otherwise keep sending
}
