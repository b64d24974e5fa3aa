package audit

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
