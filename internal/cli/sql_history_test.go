package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

func TestHistoryEntry(t *testing.T) {
	for statement, want := range map[string]string{
		"SELECT  1;":          "SELECT  1;",
		"SELECT a\n\tFROM t;": "SELECT a FROM t;",
		"DELETE FROM t -- it's old\nWHERE a = 1;": "DELETE FROM t WHERE a = 1;",
		"# note\nSELECT 1--1 --\n;":               "SELECT 1--1 ;",
		"SELECT 'a  -- \\'\nb', \"#\", `#`;":      "SELECT 'a  -- \\'\\nb', \"#\", `#`;",
		"SELECT 'a\\\\\nb\\\nc';":                 `SELECT 'a\\\nb\nc';`,
		"SELECT /*+ it's\n# */ 1;":                "SELECT /*+ it's # */ 1;",
		"SELECT `a\nb`;":                          "",
		"SELECT /*! 1 -- a\n*/;":                  "",
		"CREATE USER u\nidentified BY 's';":       "",
		"CHANGE MASTER TO MASTER_PASSWORD = 's';": "",
	} {
		if got := historyEntry(statement); got != want {
			t.Errorf("%q: got %q, want %q", statement, got, want)
		}
	}
}

func TestHistoryFileIsSharedBoundedAndPrivate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "history")
	if err := os.WriteFile(path, []byte(strings.Repeat("old entry\n", maxHistoryEntries)), 0o644); err != nil {
		t.Fatal(err)
	}
	const sessions = 8
	var wg sync.WaitGroup
	for i := range sessions {
		wg.Go(func() {
			h := &historyFile{path: path, warnings: t.Output()}
			h.add(strconv.Itoa(i))
			h.add(strings.Repeat("x", maxHistoryEntryBytes+1))
		})
	}
	wg.Wait()
	entries := (&historyFile{path: path, warnings: t.Output()}).load()
	if len(entries) != maxHistoryEntries {
		t.Fatalf("got %d entries, want %d", len(entries), maxHistoryEntries)
	}
	if latest := slices.Sorted(slices.Values(entries[len(entries)-sessions:])); strings.Join(latest, "") != "01234567" {
		t.Errorf("the latest entries are %.20q, want one from each session", latest)
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v; want mode 0600", info, err)
	}
}

func TestHistoryFileWarnsOnce(t *testing.T) {
	var warnings strings.Builder
	h := &historyFile{path: t.TempDir(), warnings: &warnings}
	h.add("SELECT 1;")
	h.add("SELECT 2;")
	if len(h.load()) > 0 || strings.Count(warnings.String(), "cannot save the history") != 1 {
		t.Errorf("entries %q, warnings %q", h.load(), &warnings)
	}
}
