package binlogdump

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// placeError says that no stored event starts at a place, in the words of SHOW BINLOG EVENTS.
type placeError string

// Error implements error.
func (e placeError) Error() string { return string(e) }

// readFrom reads what is stored from a place on. The name of the first file may be empty.
func (c *Client) readFrom(ctx context.Context, log Log, name string, offset uint64, m wire.Meter) (*reader, error) {
	stored, err := c.Describe(ctx, log)
	if err != nil {
		return nil, err
	}
	file := findFile(stored, name)
	if file == nil {
		return nil, placeError("Could not find target log")
	}
	at := place{file.GetNumber(), max(offset, firstOffset)}
	r, err := c.read(ctx, log, &binlogv1.ReadRequest{Start: at.asStart(), StopsAtEnd: new(true)}, m)
	if isVerdict(err) && connect.CodeOf(err) == connect.CodeOutOfRange {
		return nil, placeError("Wrong offset or I/O error")
	}
	return r, err
}

// TransactionsAt counts the transactions that are complete at a place, for BINLOG_GTID_POS. found
// is false if no stored event starts there.
func (c *Client) TransactionsAt(
	ctx context.Context, log Log, file string, offset uint64,
) (transactions uint64, found bool, err error) {
	r, err := c.readFrom(ctx, log, file, offset, nil) // no event is assembled
	if _, isMissing := errors.AsType[placeError](err); isMissing {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	defer r.close()
	return r.first.GetStart().GetTransactions(), true, nil
}

// Listed is a row of SHOW BINLOG EVENTS.
type Listed struct {
	File       string
	Start, End uint64
	Type       string
	Server     uint32
	Info       string
}

// List passes the events of one file from an offset on to visit, until that returns false. The
// name of the first file may be empty.
func (c *Client) List(
	ctx context.Context, log Log, file string, offset uint64, memory wire.Meter, visit func(Listed) bool,
) error {
	r, err := c.readFrom(ctx, log, file, offset, memory)
	if _, isMissing := errors.AsType[placeError](err); isMissing {
		return errcode.New(errcode.BinlogCommand, "SHOW BINLOG EVENTS", err.Error())
	}
	if err != nil {
		return err
	}
	defer r.close()
	number := r.at.file
	if named, ok := mergedlog.ParseFileName(file); ok {
		number = named // the end of a file may be reported as the start of the next
	}
	for {
		raw, start, err := r.next()
		if raw == nil && err == nil {
			err = r.fill(ctx, nil)
		}
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return asRefusal(err)
		case raw == nil:
			continue
		case start.file != number:
			return nil
		}
		row := Listed{
			File: mergedlog.FileName(number), Start: start.offset, End: start.offset + uint64(len(raw)),
			Server: event.ParseHeader(raw).Server,
		}
		row.Type, row.Info = describeEvent(log, raw)
		if !visit(row) {
			return nil
		}
	}
}

// describeEvent returns the columns Event_type and Info for the events that a merged binlog has.
func describeEvent(log Log, raw []byte) (name, info string) {
	const tableIDSize, flagStatementEnd = 6, 1
	const typeTableMap, typeWriteRowsV1, typeWriteRows = 19, 23, 30
	f := fields{rest: bodyOf(raw)}
	start, _ := parseStart(raw)
	switch kind := event.ParseHeader(raw).Type; kind {
	case event.TypeFormat:
		version := f.integer(2)
		return "Format_desc", fmt.Sprintf("Server ver: %s, Binlog ver: %d", beforeZero(f.bytes(50)), version)
	case event.TypeRotate:
		offset := f.integer(8)
		return "Rotate", fmt.Sprintf("%s;pos=%d", f.rest, offset)
	case event.TypePreviousGTIDs:
		set, _ := gtid.ParseBinary(f.rest) // the writer has encoded it
		return "Previous_gtids", set.String()
	case event.TypeMariaGTIDList:
		f.bytes(4 + 4 + 4) // the count, which is 0 or 1, the domain and the server
		return "Gtid_list", "[" + log.GTIDPosition(f.integer(8)) + "]"
	case event.TypeGTID:
		return "Gtid", fmt.Sprintf("SET @@SESSION.GTID_NEXT= '%s:%d'", log.Record.GetUuid(), start.number)
	case event.TypeMariaGTID:
		if start.standalone {
			return "Gtid", "GTID " + log.GTIDPosition(start.number)
		}
		return "Gtid", "BEGIN GTID " + log.GTIDPosition(start.number)
	case event.TypeXID:
		return "Xid", fmt.Sprintf("COMMIT /* xid=%d */", f.integer(8))
	case event.TypeQuery:
		f.bytes(4 + 4) // see queryHeaderSize
		databaseSize := f.integer(1)
		f.bytes(2)
		f.bytes(f.integer(2))
		database := beforeZero(f.bytes(databaseSize + 1))
		if database == "" || event.ParseHeader(raw).Flags&flagSuppressUse != 0 {
			return "Query", string(f.rest)
		}
		return "Query", "use " + value.Ident(database) + "; " + string(f.rest)
	case typeTableMap:
		id := f.integer(tableIDSize)
		f.bytes(2) // flags
		database := beforeZero(f.bytes(f.integer(1) + 1))
		return "Table_map", fmt.Sprintf("table_id: %d (%s.%s)", id, database, f.bytes(f.integer(1)))
	case typeWriteRowsV1, typeWriteRowsV1 + 1, typeWriteRowsV1 + 2, typeWriteRows, typeWriteRows + 1, typeWriteRows + 2:
		info = fmt.Sprint("table_id: ", f.integer(tableIDSize))
		if f.integer(2)&flagStatementEnd != 0 {
			info += " flags: STMT_END_F"
		}
		names := []string{"Write_rows", "Update_rows", "Delete_rows"}
		if kind < typeWriteRows {
			return names[kind-typeWriteRowsV1] + "_v1", info
		}
		return names[kind-typeWriteRows], info
	}
	return "Unknown", ""
}

func beforeZero(b []byte) string {
	text, _, _ := bytes.Cut(b, []byte{0})
	return string(text)
}
