package rejoin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// TestReport verifies that the status reports saved files from a cache, because the disk may hang,
// and that listing the files refreshes the cache.
func TestReport(t *testing.T) {
	dir := t.TempDir()
	files := filepath.Join(dir, "errant")
	if err := os.Mkdir(files, 0o700); err != nil {
		t.Fatal(err)
	}
	const older, newer = "20261121T150405.000000-term3", "20261121T150406.000000-term4"
	for _, name := range []string{older, newer} {
		if err := os.WriteFile(filepath.Join(files, name+".json"), []byte("{}"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r, err := New(Config{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	report := func(what string, number uint32, newest string) {
		t.Helper()
		s := &tabletv1.FullStatus{Unknowns: map[string]string{}}
		r.Report(s)
		if s.Errant == nil || s.Errant.GetFiles() != number || s.Errant.GetNewest() != newest ||
			(s.Unknowns["errant.newest"] == "") != (number > 0) {
			t.Errorf("%s: %v, %v", what, s.Errant, s.Unknowns)
		}
	}
	report("files saved by a previous agent", 2, newer)
	if err := os.RemoveAll(files); err != nil {
		t.Fatal(err)
	}
	report("before the cache is refreshed", 2, newer)
	if _, err := r.ListErrant(context.Background(), connect.NewRequest(&tabletv1.ListErrantRequest{})); err != nil {
		t.Fatal(err)
	}
	report("removed", 0, "")
	if err := os.WriteFile(files, nil, 0o600); err != nil { // a directory that cannot be read
		t.Fatal(err)
	}
	if r, err = New(Config{Dir: dir}); err != nil {
		t.Fatal(err)
	}
	s := &tabletv1.FullStatus{Unknowns: map[string]string{}}
	r.Report(s)
	if s.Errant != nil || s.Unknowns["errant"] == "" {
		t.Errorf("an unreadable directory is reported as %v", s.Errant)
	}
}

// TestReleaseError verifies that a failed final check aborts the clone unless the check was
// canceled.
func TestReleaseError(t *testing.T) {
	ended, end := context.WithCancel(t.Context())
	end()
	late, cancel := context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	failure := errors.New("injected failure")
	for name, tt := range map[string]struct {
		ctx         context.Context
		err         error
		fails, kept bool
	}{
		"saved":                         {t.Context(), nil, false, false},
		"cannot be saved":               {t.Context(), failure, true, true},
		"canceled":                      {ended, failure, true, false},
		"timed out":                     {late, failure, true, true},
		"saved before the cancellation": {ended, nil, false, false},
	} {
		if err := releaseError(tt.ctx, tt.err); (err != nil) != tt.fails ||
			errors.Is(err, clone.ErrMustKeepData) != tt.kept {
			t.Errorf("%s: %v", name, err)
		}
	}
}
