package binlog_test

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/iotest"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
)

// FuzzReader checks that the events cover the file without gaps, and that Read and Skip agree on
// where it is cut.
func FuzzReader(f *testing.F) {
	whole := relayFile(relayTxn(5), relayQuery("COMMIT"))
	f.Add(whole)
	f.Add(whole[:len(whole)-1])
	f.Fuzz(func(t *testing.T, file []byte) {
		reading, err := binlog.NewReader(bytes.NewReader(file))
		if err != nil {
			return
		}
		skipping, _ := binlog.NewReader(bytes.NewReader(file))
		for offset := int64(len(binlog.Magic)); ; {
			e, err := reading.Next()
			if err != nil || e.Size > 1<<20 {
				return
			}
			if same, _ := skipping.Next(); same != e || e.Start != offset {
				t.Fatalf("events %+v and %+v at offset %d", e, same, offset)
			}
			raw, readErr := reading.Read(e)
			skipErr := skipping.Skip(e)
			offset = e.EndOffset()
			if offset > int64(len(file)) {
				if !errors.Is(readErr, io.EOF) || !errors.Is(skipErr, io.EOF) {
					t.Fatalf("cut event %+v: errors %v and %v", e, readErr, skipErr)
				}
				return
			}
			if err := errors.Join(readErr, skipErr); err != nil || !bytes.Equal(raw, file[e.Start:offset]) {
				t.Fatalf("event %+v: %x, %v", e, raw, err)
			}
			if !bytes.HasPrefix(raw, e.Append(nil)) {
				t.Fatalf("event %x has the header %+v", raw, e)
			}
		}
	})
}

// TestReadErrorIsNotEndOfFile checks that a failing disk does not look like a file that a crash has
// cut, whose missing transactions would be taken for never written.
func TestReadErrorIsNotEndOfFile(t *testing.T) {
	file := relayFile(relayTxn(5))
	for n := len(binlog.Magic); n < len(file); n++ {
		failing := io.MultiReader(bytes.NewReader(file[:n]), iotest.ErrReader(io.ErrClosedPipe))
		if list, err := binlog.Transactions(failing, 0); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("failure after %d bytes: %v, %v", n, list, err)
		}
	}
}
