package audit

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"gopkg.in/natefinch/lumberjack.v2"
)

func TestLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	l, err := Open(path, slog.Default())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for i := range maxRecent + 1 {
		l.Record(Entry{Actor: "x\n{}" + strings.Repeat("y", 2*maxField), Object: fmt.Sprint(i), Result: Denied})
	}
	if r := l.Recent(); len(r) != maxRecent || r[0].Object != fmt.Sprint(maxRecent) || len(r[0].Actor) > maxField+3 {
		t.Errorf("%d entries, starting with %v", len(r), r[0])
	}
	if text, err := os.ReadFile(path); strings.Count(string(text), "\n") != maxRecent+1 {
		t.Errorf("the file does not have one line per entry: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("file mode: %v, %v", info, err)
	}
	if _, err := Open(filepath.Join(path, "below"), slog.Default()); err == nil {
		t.Error("an unwritable path was accepted")
	}
}

func TestEntriesOutliveARestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	var l *Log
	restart := func() {
		t.Helper()
		before := l.Recent()
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
		var err error
		if l, err = Open(path, slog.Default()); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(before, l.Recent()); diff != "" {
			t.Fatalf("the restart has changed the entries:\n%.1000s", diff)
		}
	}
	record := func(n int) {
		for i := range n {
			l.Record(Entry{Actor: "ann", Action: "GRANT", Object: fmt.Sprint(i, " of ", n), Result: OK})
		}
	}
	restart()
	defer func() { l.Close() }()
	record(2)
	restart()
	record(maxRecent + 1)
	restart()
	if err := l.file.(*lumberjack.Logger).Rotate(); err != nil {
		t.Fatal(err)
	}
	record(3)
	if _, err := l.file.Write([]byte(`{"time":"20`)); err != nil {
		t.Fatal(err)
	}
	restart()
}
