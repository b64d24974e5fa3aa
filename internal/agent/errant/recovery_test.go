package errant

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// TestPreserveSkipsUnchangedBinlogs verifies that binlogs are copied again after a failed start
// only if they have changed.
func TestPreserveSkipsUnchangedBinlogs(t *testing.T) {
	dir := t.TempDir()
	log := filepath.Join(dir, "binlog.000001")
	write := func(text string) {
		t.Helper()
		content := logFile(t, text)
		content[4+17] |= 1 // set the in-use flag of the first event
		if err := os.WriteFile(log, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "binlog.index"), []byte("./binlog.000001\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s, logs := Open(t.TempDir()), Binlogs{Dir: dir}
	keep := func(want int) {
		t.Helper()
		if err := s.PreserveBinlogs(logs); err != nil {
			t.Fatal(err)
		}
		if dirs, err := s.Pending(); err != nil || len(dirs) != want {
			t.Errorf("%d copies, want %d (%v)", len(dirs), want, err)
		}
	}
	write("list 0-1-5; 0-1-6; 0-1-7")
	keep(1)
	keep(1)
	write("list 0-1-5; 0-1-6")
	keep(2)
	keep(2)
}

// TestPreserveTailOnLowDiskSpace verifies that only the last transactions are copied when space is
// short, and that truncated transactions are found in them.
func TestPreserveTailOnLowDiskSpace(t *testing.T) {
	run := func(from, to int) string {
		var text strings.Builder
		for i := from; i <= to; i++ {
			fmt.Fprintf(&text, ";0-1-%d", i)
		}
		return text.String()
	}
	const older, cut = 20, 2
	last := older + maxTailTransactions - 5
	logs, s := writeBinlogs(t, "list"+run(1, older), "list 0-1-20"+run(older+1, last)), Open(t.TempDir())
	newest := filepath.Join(logs.Dir, "binlog.000002")
	whole := logFile(t, "list 0-1-20"+run(older+1, last))
	whole[4+17] |= 1 // set the in-use flag
	if err := os.WriteFile(newest, whole, 0o600); err != nil {
		t.Fatal(err)
	}
	s.free = func() (int64, error) { return minFreeBytes, nil }
	for range 2 { // it is copied once
		if err := s.PreserveBinlogs(logs); err != nil {
			t.Fatal(err)
		}
	}
	dirs, err := s.Pending()
	if err != nil || len(dirs) != 1 {
		t.Fatal(dirs, err)
	}
	for name, want := range map[string]int{"binlog.000001": 5, "binlog.000002": maxTailTransactions - 5} {
		if list, err := readTransactions(filepath.Join(dirs[0], name), 0, math.MaxInt64); err != nil ||
			len(list) != want || list[0].Start == 0 {
			t.Errorf("%s: %d transactions, want %d (%v)", name, len(list), want, err)
		}
	}
	if err := os.WriteFile(newest, logFile(t, "list 0-1-20"+run(older+1, last-cut)), 0o600); err != nil {
		t.Fatal(err)
	}
	logs.Tool = filepath.Join(t.TempDir(), "binlog")
	script := fmt.Sprintf("#!/bin/sh\nprintf '#1 \\tGTID 0-1-%d trans\\n#2 \\tGTID 0-1-%d trans\\n'\n", last-1, last)
	if err := os.WriteFile(logs.Tool, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	primary := Primary{
		Executed: position(t, gtid.MariaDB, fmt.Sprintf("0-1-%d", last-cut)),
		State:    parseTriples(t, fmt.Sprintf("0-1-%d", last-cut)),
	}
	f, err := s.SaveTruncated(t.Context(), logs, dirs[0], primary, Cause{Term: 9})
	if want := fmt.Sprintf("0-1-%d,0-1-%d", last-1, last); err != nil || f.GetGtids() != want {
		t.Errorf("saved: %v, %v, want %s", f, err, want)
	}
}

// TestOpenRemovesIncompleteCopies verifies that a restarted agent removes copies interrupted by a
// crash.
func TestOpenRemovesIncompleteCopies(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"recovering-1.new", "recovering-2"} {
		if err := os.MkdirAll(filepath.Join(dir, "errant", name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if dirs, err := Open(dir).Pending(); err != nil || len(dirs) != 1 {
		t.Errorf("%v, %v", dirs, err)
	}
	if left, err := os.ReadDir(filepath.Join(dir, "errant")); err != nil || len(left) != 1 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// TestPreserveSkipsEncryptedBinlogs verifies that encrypted binlogs do not prevent the server from
// starting.
func TestPreserveSkipsEncryptedBinlogs(t *testing.T) {
	encrypted := append(append([]byte("\xfebin"), event(15, 0, make([]byte, 5))...), event(164, 0, make([]byte, 8))...)
	open := logFile(t, "list; 0-1-5")
	encrypted[4+17], open[4+17] = 1, 1 // set the in-use flags
	for name, tt := range map[string]struct {
		older, newest []byte
		kept          int
	}{
		"all":                {encrypted, encrypted, 0},
		"older binlog only":  {encrypted, open, 1},
		"newest binlog only": {open, encrypted, 0},
	} {
		logs, s := writeBinlogs(t, "list", "list"), Open(t.TempDir())
		s.free = func() (int64, error) { return 0, nil }
		err := errors.Join(os.WriteFile(filepath.Join(logs.Dir, "binlog.000001"), tt.older, 0o600),
			os.WriteFile(filepath.Join(logs.Dir, "binlog.000002"), tt.newest, 0o600))
		if err := errors.Join(err, s.PreserveBinlogs(logs)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if kept, err := filepath.Glob(filepath.Join(s.dir, pendingPrefix+"*", binlogPattern)); err != nil ||
			len(kept) != tt.kept {
			t.Errorf("%s: kept %v, %v", name, kept, err)
		}
	}
}

// TestSaveTruncatedAfterPromotion verifies that truncated transactions are compared with the
// server's state at its promotion. A later primary has different transactions with the same GTIDs.
func TestSaveTruncatedAfterPromotion(t *testing.T) {
	later := Primary{Executed: position(t, gtid.MariaDB, "0-1-20"), State: parseTriples(t, "0-1-20")}
	for name, tt := range map[string]struct {
		atPromotion []string // the GTID state at each promotion
		want        string   // the saved GTIDs
		term        uint64
	}{
		"not promoted":            {nil, "", 0},
		"promoted without them":   {[]string{"0-1-6"}, "0-1-7,0-1-8", 1},
		"one was received again":  {[]string{"0-1-7"}, "0-1-8", 1},
		"all were received again": {[]string{"0-1-8,0-2-9"}, "", 0},
		"promoted twice":          {[]string{"0-1-7", "0-1-12"}, "0-1-8", 1},
		"unknown state":           {[]string{""}, "0-1-7,0-1-8", 1},
	} {
		t.Run(name, func(t *testing.T) {
			logs, s := writeBinlogs(t, "list; 0-1-5", "list 0-1-5; 0-1-6; 0-1-7; 0-1-8"), Open(t.TempDir())
			newest := filepath.Join(logs.Dir, "binlog.000002")
			whole := logFile(t, "list 0-1-5; 0-1-6; 0-1-7; 0-1-8")
			whole[4+17] |= 1 // set the in-use flag
			if err := os.WriteFile(newest, whole, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := s.PreserveBinlogs(logs); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(newest, logFile(t, "list 0-1-5; 0-1-6"), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Remove(filepath.Join(logs.Dir, "binlog.000001")); err != nil { // purged
				t.Fatal(err)
			}
			dirs, err := s.Pending()
			if err != nil || len(dirs) != 1 {
				t.Fatal(dirs, err)
			}
			for i, atPromotion := range tt.atPromotion {
				if err := s.RecordPromotion(dirs[0], uint64(i+1),
					Primary{State: parseTriples(t, atPromotion)}); err != nil {
					t.Fatal(err)
				}
			}
			logs.Tool = filepath.Join(t.TempDir(), "binlog")
			if err := os.WriteFile(logs.Tool,
				[]byte("#!/bin/sh\nprintf '#1 \\tGTID 0-1-7 trans\\n#2 \\tGTID 0-1-8 trans\\n'\n"), 0o700); err != nil {
				t.Fatal(err)
			}
			f, err := s.SaveTruncated(t.Context(), logs, dirs[0], later, Cause{Term: 9})
			if err != nil || f.GetGtids() != tt.want || f.GetTerm() != tt.term {
				t.Errorf("saved: %v, %v", f, err)
			}
			if dirs, err := s.Pending(); err != nil || len(dirs) != 0 {
				t.Errorf("the copies are still there: %v, %v", dirs, err)
			}
			if err := s.RecordPromotion(dirs[0], 3, later); err != nil {
				t.Errorf("copies that were compared just now: %v", err)
			}
		})
	}
}
