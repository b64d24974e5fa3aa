// Package binlog reads MySQL and MariaDB binlog and relay log files. Reader splits a file into
// events, which package event decodes. The other functions use it to report the offsets of
// transactions, the GTIDs that precede a file, and whether the server closed the file cleanly.
//
// Encrypted files are not supported.
package binlog

import (
	"fmt"
	"io"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Head holds the metadata that precedes the first transaction of a binlog file.
type Head struct {
	// InUse is true if the server has not closed the file, because it is still writing to it or has
	// crashed.
	InUse bool
	// Before is the GTID set of all transactions logged before this file (MySQL only).
	Before gtid.Set
	// State is the MariaDB equivalent of Before: the last GTID of each server in each domain. The
	// entries are in the server's order, with the newest of each domain last.
	State []gtid.Triple
	// End is the end offset of the format description event. The bytes before it are sufficient to
	// decode the file's transactions.
	End int64
}

// Transaction is the location of a transaction in a binlog file.
type Transaction struct {
	GTID gtid.Triple
	// Start and End delimit the byte range [Start, End).
	Start, End int64
}

// ReadHead reads the events that precede the first transaction of a file.
func ReadHead(file io.Reader) (Head, error) {
	var h Head
	r, err := NewReader(file)
	if err != nil {
		return h, err
	}
	if err := ignoreEOF(h.read(r)); err != nil {
		return h, err
	}
	if h.End == 0 {
		return h, fmt.Errorf("format description event is missing: %w", ErrFormat)
	}
	return h, nil
}

func (h *Head) read(r *Reader) error {
	for {
		e, err := r.Next()
		if err != nil {
			return err
		}
		switch e.Type {
		case event.TypeFormat, event.TypePreviousGTIDs, event.TypeMariaGTIDList, event.TypeMariaCheckpoint:
		default:
			return nil
		}
		body, err := r.decode(e)
		if err != nil {
			return err
		}
		if e.Type == event.TypeFormat {
			h.InUse = e.InUse()
			h.End = e.EndOffset()
		}
		switch body := body.(type) {
		case *event.PreviousGTIDs:
			h.Before = body.Set
		case *event.GTIDList:
			h.State = body.List
		}
	}
}

// isBetweenTransactions reports whether MariaDB writes events of this type only outside
// transactions.
func isBetweenTransactions(t event.Type) bool {
	switch t {
	case event.TypeStop, event.TypeRotate, event.TypeMariaCheckpoint, event.TypeMariaGTIDList:
		return true
	}
	return false
}

// Transactions lists the transactions in a MariaDB binlog file that start at or after offset from.
// A partially written final transaction ends at its last complete event.
func Transactions(file io.Reader, from int64) ([]Transaction, error) {
	r, err := NewReader(file)
	if err != nil {
		return nil, err
	}
	var out []Transaction
	open := false // the last transaction in out has not ended
	for {
		e, err := r.Next()
		if err != nil {
			return out, ignoreEOF(err)
		}
		var body event.Body
		beginsTransaction := e.Type == event.TypeMariaGTID
		if e.Type == event.TypeFormat || beginsTransaction && e.Start >= from {
			body, err = r.decode(e)
		} else {
			err = r.Skip(e)
		}
		if err != nil {
			return out, ignoreEOF(err)
		}
		if id, ok := body.(*event.MariaDBGTID); ok {
			out = append(out, Transaction{GTID: id.GTID, Start: e.Start})
			open = true
		}
		if isBetweenTransactions(e.Type) {
			open = false
		}
		if open {
			out[len(out)-1].End = e.EndOffset()
		}
	}
}

// PaddingHeader returns the header of an event of size bytes whose body readers ignore. Such an
// event replaces a range omitted from a file.
func PaddingHeader(size uint32) []byte {
	return event.Header{Type: event.TypeStop, Size: size}.Append(nil)
}
