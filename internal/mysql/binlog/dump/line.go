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

// firstEvent is where the events of a file begin.
const firstEvent = 4

// line is a connection on which a server sends its log.
type line struct {
	conn    *client.Conn
	packets *client.Packets
	locator *event.Locator
	watch   *time.Timer
	silence time.Duration
	silent  atomic.Bool
	// end is where the log ended when it was opened: behind that the server passes over nothing. It is asked for only where there is a hub.
	end event.Mark
	// resumed says that it goes on where another has ended, whose reader knows already what the server says first.
	resumed bool
}

// begin opens a line behind cfg.From.
func begin(ctx context.Context, conn *client.Conn, cfg Config) (*line, error) {
	family := gtid.MySQL
	if conn.IsMariaDB() {
		family = gtid.MariaDB
	}
	if cfg.From.Family() != family {
		return nil, fmt.Errorf("a %v position for a %v server: %w", cfg.From.Family(), family, gtid.ErrFamily)
	}
	set, ok := cfg.From.Set()
	if !ok {
		state := ", @slave_gtid_strict_mode=1, @slave_gtid_ignore_duplicates=0, @slave_connect_state='" + cfg.From.String() + "'"
		return ask(ctx, conn, cfg, state, wire.ComBinlogDump, fromMark(conn, event.Mark{At: firstEvent}, cfg.ServerID))
	}
	return ask(ctx, conn, cfg, "", wire.ComBinlogDumpGTID, fromSet(set, cfg.ServerID))
}

// resume opens a line at a place in the server's files, which may be within a transaction.
func resume(ctx context.Context, dial func(context.Context) (*client.Conn, error), at event.Mark, cfg Config) (*line, error) {
	if at.At > math.MaxUint32 {
		return nil, fmt.Errorf("no stream begins %d bytes into a file: %w", at.At, ErrLost)
	}
	conn, err := dial(ctx)
	if err != nil {
		return nil, classify(err)
	}
	l, err := ask(ctx, conn, cfg, "", wire.ComBinlogDump, fromMark(conn, at, cfg.ServerID))
	if err != nil {
		conn.Close()
		return nil, err
	}
	l.resumed = true
	return l, nil
}

// ask prepares the session, with further variables, and sends a command.
func ask(ctx context.Context, conn *client.Conn, cfg Config, variables string, command byte, body []byte) (l *line, err error) {
	if cfg.ServerID == 0 {
		return nil, errors.New("the reader needs a server id that nobody else has")
	}
	if cfg.Heartbeat <= 0 {
		cfg.Heartbeat = defaultHeartbeat
	}
	l = &line{conn: conn, locator: event.NewLocator(), silence: max(silentBeats*cfg.Heartbeat, minSilence)}
	if cfg.Hub != nil {
		if l.end, err = End(ctx, conn); err != nil {
			return nil, classify(err)
		}
	}
	if _, err := conn.Exec(ctx, session(conn, cfg.Heartbeat)+variables); err != nil {
		return nil, classify(err)
	}
	if l.packets, err = conn.Stream(ctx, command, body); err != nil {
		return nil, classify(err)
	}
	l.watch = time.AfterFunc(l.silence, func() {
		l.silent.Store(true)
		conn.Kill()
	})
	l.watch.Stop()
	return l, nil
}

// End asks where a server's binary log ends now. Whatever can be read on the server is before it.
func End(ctx context.Context, conn *client.Conn) (event.Mark, error) {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return event.Mark{}, err
	}
	_, rows, err := conn.QueryAll(ctx, fl.BinlogStatusQuery())
	if err != nil || len(rows) != 1 {
		return event.Mark{}, fmt.Errorf("ask where the binary log ends: %w", cmp.Or(err, errors.New("the server has none")))
	}
	at, err := strconv.ParseUint(rows[0][1].String(), 10, 64)
	return event.Mark{File: rows[0][0].String(), At: at}, err
}

// session is the statement that prepares the session: a server sends checksums only to those who say that they know them. A
// MariaDB server is told that the reader knows all events (capability 4).
func session(conn *client.Conn, heartbeat time.Duration) string {
	beat := strconv.FormatInt(heartbeat.Nanoseconds(), 10)
	sql := "SET SESSION net_write_timeout=" + patience
	for _, side := range []string{"master", "source"} { // MySQL has both words, and will lose the first
		sql += ", @" + side + "_binlog_checksum=@@global.binlog_checksum, @" + side + "_heartbeat_period=" + beat
	}
	if conn.IsMariaDB() {
		sql += ", @mariadb_slave_capability=4"
	}
	return sql
}

// fromMark makes the body of COM_BINLOG_DUMP: the offset (4), flags (2), the server id (4) and the file's name. (MySQL's and MariaDB's pages on that command.)
func fromMark(conn *client.Conn, at event.Mark, id uint32) []byte {
	const annotate = 2 // MariaDB would leave these events out
	var flags uint16
	if conn.IsMariaDB() {
		flags = annotate
	}
	body := binary.LittleEndian.AppendUint32(nil, uint32(at.At))
	body = binary.LittleEndian.AppendUint16(body, flags)
	return append(binary.LittleEndian.AppendUint32(body, id), at.File...)
}

// fromSet makes the body of COM_BINLOG_DUMP_GTID: flags (2), the server id (4), an empty file name (4 for its length), an offset in it (8) and the set with its length
// before it (4). (MySQL's page on that command.)
func fromSet(set gtid.Set, id uint32) []byte {
	data := set.AppendBinary(nil)
	body := binary.LittleEndian.AppendUint16(nil, 0)
	body = binary.LittleEndian.AppendUint32(body, id)
	body = binary.LittleEndian.AppendUint32(body, 0)
	body = binary.LittleEndian.AppendUint64(body, firstEvent)
	body = binary.LittleEndian.AppendUint32(body, uint32(len(data)))
	return append(body, data...)
}

// next returns the next event's bytes, which are valid until the next call.
func (l *line) next() ([]byte, event.Origin, error) {
	for {
		l.watch.Reset(l.silence)
		p, err := l.packets.Next()
		l.watch.Stop()
		switch {
		case err != nil && l.silent.Load():
			return nil, 0, fmt.Errorf("the server sent nothing for %v: %w", l.silence, ErrLost)
		case err != nil:
			return nil, 0, classify(err)
		case p[0] != 0:
			return nil, 0, fmt.Errorf("the server ended the stream: %w", ErrLost)
		}
		if origin, err := l.locator.Pass(p[1:]); err != nil || origin != event.Made || !l.resumed {
			return p[1:], origin, err
		}
	}
}

// upToDate says that any other line of the server has the same events behind this one's, and can begin there.
func (l *line) upToDate() bool {
	at := l.locator.Mark()
	return !at.Before(l.end) && at.At <= math.MaxUint32
}

func (l *line) close() {
	l.watch.Stop()
	_ = l.conn.Kill() // the server would go on sending
}
