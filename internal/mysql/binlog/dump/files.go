package dump

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// fileSIDPrefix starts the SID of every file position. No server generates such a UUID, because
	// its version digit is f.
	fileSIDPrefix = "\xf1\x1e\xf1\x1e\xf1\x1e\xf1\x1e"
	// offsetBits allows for files of 1 TiB, and leaves 8 million file numbers.
	offsetBits    = 40
	maxOffset     = 1<<offsetBits - 1
	maxFileNumber = math.MaxInt64 >> offsetBits
)

// Files converts the binlog coordinates of a MySQL server without GTIDs to file positions.
//
// A file position is the GTID set SID:1-N, as if each byte of the binlog were a transaction. N has
// the file's number and the offset. Such positions are compared and stored like any others, and
// those of different servers have diverged.
type Files struct {
	// SID identifies the server and the name of its files.
	SID gtid.SID
	// base is a file's name without the dot and the number.
	base string
}

// ReadFiles returns the Files of a server, and the end of its binlog. The error wraps ErrDiverged
// for MariaDB, which has no file positions.
func ReadFiles(ctx context.Context, conn *client.Conn) (*Files, event.Coordinates, error) {
	if conn.IsMariaDB() {
		return nil, event.Coordinates{}, fmt.Errorf("the position is one of MySQL: %w", ErrDiverged)
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.server_uuid")
	if err != nil {
		return nil, event.Coordinates{}, fmt.Errorf("read server_uuid: %w", err)
	}
	end, err := End(ctx, conn)
	if err != nil {
		return nil, end, err
	}
	f := &Files{base: end.File[:max(0, strings.LastIndexByte(end.File, '.'))]}
	// Files of another name are numbered from 1 again.
	sum := sha256.Sum256([]byte(rows[0][0].String() + f.base))
	n := copy(f.SID.UUID[:], fileSIDPrefix)
	copy(f.SID.UUID[n:], sum[:])
	return f, end, nil
}

// Number returns the N of the file position at the given coordinates.
func (f *Files) Number(at event.Coordinates) (int64, error) {
	file, err := strconv.ParseUint(strings.TrimPrefix(at.File, f.base+"."), 10, 64)
	if err != nil || file > maxFileNumber || at.Offset > maxOffset {
		return 0, fmt.Errorf("cannot track the binlog at %s:%d without GTIDs; set gtid_mode to ON", at.File, at.Offset)
	}
	return int64(file<<offsetBits | at.Offset), nil
}

// Position returns the file position at the given coordinates.
func (f *Files) Position(at event.Coordinates) (gtid.Position, error) {
	number, err := f.Number(at)
	if err != nil {
		return gtid.Position{}, err
	}
	return gtid.Parse(gtid.MySQL, fmt.Sprintf("%s:1-%d", f.SID, number))
}

// FilePlace is the content of a file position.
type FilePlace struct {
	SID gtid.SID
	// File is the number at the end of the file's name.
	File, Offset uint64
}

// PlaceOf returns the content of p. ok is false unless p is a file position.
func PlaceOf(p gtid.Position) (place FilePlace, ok bool) {
	set, _ := p.Set()
	sids := set.SIDs()
	if len(sids) != 1 || !bytes.HasPrefix(sids[0].UUID[:], []byte(fileSIDPrefix)) {
		return place, false
	}
	number := uint64(set.Last(sids[0]))
	return FilePlace{SID: sids[0], File: number >> offsetBits, Offset: number & maxOffset}, true
}

// IsFilePosition reports whether p is a file position.
func IsFilePosition(p gtid.Position) bool {
	_, ok := PlaceOf(p)
	return ok
}

// openAtFilePosition starts a dump after cfg.From, which is a file position.
func openAtFilePosition(ctx context.Context, conn *client.Conn, cfg Config) (*dumpConn, error) {
	files, end, err := ReadFiles(ctx, conn)
	if err != nil {
		return nil, err
	}
	place, _ := PlaceOf(cfg.From)
	from := event.Coordinates{File: fmt.Sprintf("%s.%06d", files.base, place.File), Offset: place.Offset}
	// The server would report a file that it has yet to write as a purged one.
	if place.SID != files.SID || end.Before(from) {
		return nil, ErrDiverged
	}
	start := from
	if start.Offset > math.MaxUint32 { // the command has only 32 bits for it
		start.Offset = firstEventOffset
	}
	l, err := startDump(ctx, conn, cfg, "", wire.ComBinlogDump, encodeBinlogDump(conn, start, cfg.ServerID))
	if err != nil {
		return nil, err
	}
	l.needsFormat = true
	l.skipTo = from
	return l, nil
}
