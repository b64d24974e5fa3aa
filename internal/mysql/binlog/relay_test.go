package binlog_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func relayFile(events ...[]byte) []byte {
	return slices.Concat([]byte("\xfebin"), format(), slices.Concat(events...))
}

func relayGTID(seq uint64, flags byte) []byte {
	return event(162, append(binary.LittleEndian.AppendUint64(nil, seq), 0, 0, 0, 0, flags)...)
}

func relayQuery(text string) []byte { return event(2, append(make([]byte, 14), text...)...) }

func relayTxn(seq uint64) []byte { return slices.Concat(relayGTID(seq, 0), event(23, 1), event(16, 1)) }

// scanRelay scans files for a replica at sequence number 5.
func scanRelay(files ...[]byte) (*binlog.RelayScan, error) {
	s := &binlog.RelayScan{Applied: gtid.Domains{{Seq: 5}}}
	for i, b := range files {
		if err := s.Read(strconv.Itoa(i), bytes.NewReader(b), int64(len(b))); err != nil {
			return s, err
		}
	}
	return s, nil
}

func TestRelayScan(t *testing.T) {
	for _, tt := range []struct {
		name          string
		first, second []byte
		pending       string
		discontinuous bool
	}{
		{"all applied", relayTxn(4), relayTxn(5), "", false},
		{"spans files", relayGTID(6, 0), event(16), "0-0-6", false},
		{"begins in a purged file", event(16), relayTxn(6), "0-0-6", false},
		{"DDL", relayGTID(6, 1), relayQuery("DROP TABLE t"), "0-0-6", false},
		{"nontransactional", relayGTID(6, 0), relayQuery("COMMIT"), "0-0-6", false},
		{"savepoint", relayGTID(6, 0), relayQuery("SAVEPOINT COMMIT"), "", false},
		{"prepared XA", relayGTID(6, 0), event(38), "0-0-6", false},
		{"sent again", relayGTID(6, 0), relayTxn(6), "0-0-6", false},
		{"gap on the source", relayTxn(5), relayTxn(8), "0-0-8", false},
		{"missing transaction", nil, relayTxn(7), "0-0-7", true},
		{"repeated transaction", relayTxn(6), relayTxn(6), "0-0-6", true},
	} {
		s, err := scanRelay(relayFile(tt.first), relayFile(tt.second))
		if err != nil || s.Pending.String() != tt.pending || s.Discontinuous != tt.discontinuous {
			t.Errorf("%s: %+v, %v", tt.name, s, err)
		}
	}
}

func TestRelayScanOfTornTail(t *testing.T) {
	start := binlog.RelayOffset{File: "0", Offset: int64(len(relayFile(relayTxn(5))))}
	for n := range len(relayTxn(7)) {
		file := relayFile(relayTxn(5), relayTxn(6), relayTxn(7)[:n])
		s, err := scanRelay(file, relayFile())
		atBoundary := n == 0 || n == 32 || n == 52
		if err != nil || s.Pending.String() != "0-0-6" || s.Start != start || (len(s.Torn) == 0) != atBoundary {
			t.Errorf("%d bytes: %+v, %v", n, s, err)
		}
		if _, err := scanRelay(file, relayFile(relayTxn(8))); !atBoundary && !errors.Is(err, binlog.ErrFormat) {
			t.Errorf("%d bytes and a later transaction: %v", n, err)
		}
	}
}

func FuzzRelayScan(f *testing.F) {
	f.Add(relayFile(relayTxn(5), relayGTID(6, 0), relayQuery("COMMIT"), event(3)))
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := binlog.EndsWithStop(bytes.NewReader(b), int64(len(b))); err != nil {
			t.Error(err)
		}
		if s, err := scanRelay(b); err == nil && len(s.Pending) > 0 && b[s.Start.Offset+4] != 162 {
			t.Errorf("no GTID event at %+v", s.Start)
		}
	})
}
