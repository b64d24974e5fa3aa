package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
)

const stamp = "2026-01-02  3:04:05 7 "

func TestRedaction(t *testing.T) {
	for _, tt := range []struct {
		redact      func(string) string
		text, keeps string
	}{
		{Redact, "the server's row (<sealed:4111>) is locked", "the server's row (<hidden>) is locked"},
		{Redact, `DEFAULT _utf8mb4'a''4111\'4111' NOT NULL, x'4111`, "NOT NULL"},
		{Redact, "wsrep_sst_auth = root:a 4111", "wsrep_sst_auth"},
		{Redact, "Post https://u:a@4111@host/path", "@host/path"},
		{redactSQL, "ADD `it's` CHAR(9) DEFAULT \"4111\" COMMENT'4111'", "`it's` CHAR(9)"},
		{RedactLog, "msg=definition_saved sql=\"SET a = 4111\"\nmsg=next", "msg=next"},
		{RedactLog, `{"msg":"definition_saved","sql":"SET a = 4111"}`, "definition_saved"},
		{RedactLog, "main.(*T).f({0xc000, 0x4111?}, ...)", "main.(*T).f(...)"},
		{RedactServerLog, stamp + "[ERROR] Slave SQL: 4111, Internal MariaDB error code: 1062", "code: 1062"},
		{RedactServerLog, stamp + "[ERROR] Replica SQL for channel '': 4111\n4111\n" + stamp + "next", "next"},
		{RedactServerLog, stamp + "[Warning] Sort aborted, query: SELECT 4111", "Sort aborted"},
		{RedactServerLog, stamp + "[ERROR] Event Scheduler: [a@b][d.e] 4111", "Event Scheduler"},
		{RedactServerLog, "Query (0x7f): DO 4111\n/usr/sbin/mariadbd(f+0x2e)[0x55]\n", "mariadbd(f+0x2e)"},
	} {
		if got := tt.redact(tt.text); strings.Contains(got, "4111") || !strings.Contains(got, tt.keeps) {
			t.Errorf("%q became %q, which must have %q and no value", tt.text, got, tt.keeps)
		}
	}
}

func TestRedactMessage(t *testing.T) {
	spec, err := anypb.New(&workflowv1.Workflow{Id: new("inner"), Facts: map[string]*workflowv1.Value{
		"cursor":     {Kind: &workflowv1.Value_Data{Data: []byte("4111")}},
		"difference": {Kind: &workflowv1.Value_Text{Text: "<sealed:4111>"}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	m := &workflowv1.Workflow{Spec: spec}
	before := proto.Clone(m)
	got, err := RedactMessage(m)
	leaks := strings.Contains(got, "4111") || strings.Contains(got, `"data"`)
	if leaks || !strings.Contains(got, "inner") || !proto.Equal(m, before) {
		t.Errorf("got %s, %v, and the argument is now %v", got, err, m)
	}
}

func TestLogKeepsLastWholeLines(t *testing.T) {
	log, _ := NewLogger(io.Discard, obs.DefaultLogConfig())
	for i := range 400 {
		log.Info(strings.Repeat("x", 10000), "n", i)
	}
	got := recentLog(log.With("a", 1).WithGroup("g"), 15000).Text
	if !strings.HasPrefix(got, "time=") || !strings.HasSuffix(got, "n=399\n") || len(got) > 15000 {
		t.Errorf("got %d bytes: %.50s", len(got), got)
	}
	if n := len(log.Handler().(bufferedHandler).recent.lines); n > 2*MaxLogBytes {
		t.Errorf("the buffer has %d bytes", n)
	}
	if recentLog(slog.Default(), 1).Missing == "" {
		t.Error("a log that is not kept counts as empty")
	}
}

func TestReadTail(t *testing.T) {
	file := t.TempDir() + "/log"
	if err := os.WriteFile(file, []byte("one\ntwo\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for n, want := range map[int]string{3: "", 4: "two\n", 7: "two\n", 8: "one\ntwo\n"} {
		if got, err := ReadTail(file, n); got != want || err != nil {
			t.Errorf("%d bytes: got %q, %v", n, got, err)
		}
	}
}

func TestOlderProcessIsMissing(t *testing.T) {
	old := httptest.NewServer(http.NotFoundHandler())
	defer old.Close()
	_, err := FetchReport(t.Context(), old.Client(), old.Listener.Addr().String(), nil, 1)
	if !strings.Contains(fmt.Sprint(err), "does not serve") {
		t.Error(err)
	}
}

func TestCutStreamAndSizeLimit(t *testing.T) {
	archive := NewArchive(io.Discard, 5)
	err := readStream(strings.NewReader(
		`{"name":"a","text":"123"}`+"\n"+`{"name":"b","text":"123"}`+"\n"+`{"name":"c","text":"12"}`), archive.Add)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a stream without an end gives %v", err)
	}
	if m, err := archive.Close(); m.Files != 2 || len(m.Missing) != 1 || m.Missing[0].Name != "b" {
		t.Errorf("got %+v, %v", m, err)
	}
}

// FuzzArchive checks that no peer can break the archive, or name a file outside its directory.
func FuzzArchive(f *testing.F) {
	for _, name := range []string{"a/b", "../../x", "/etc/x", "a/", "", `\u0000`, "."} {
		f.Add(`{"name":"` + name + `","text":"x"}`)
	}
	f.Fuzz(func(t *testing.T, input string) {
		var file bytes.Buffer
		archive := NewArchive(&file, 1000)
		_ = readStream(strings.NewReader(input), archive.Add)
		var inbox Inbox
		_ = inbox.Receive("db1", strings.NewReader("["+input+"]"))
		for _, e := range inbox.Entries() {
			archive.Add(e)
		}
		manifest, err := archive.Close()
		if err != nil {
			t.Fatal(err)
		}
		unzipped, _ := gzip.NewReader(&file)
		files := tar.NewReader(unzipped)
		for range manifest.Files + 1 {
			if h, err := files.Next(); err != nil || !strings.HasPrefix(path.Clean(h.Name)+"/", "pelorus-support/") {
				t.Fatal(h, err)
			}
		}
	})
}

// FuzzServerLog checks that no character of a value ends its redaction.
func FuzzServerLog(f *testing.F) {
	f.Add("a'\n\"b")
	f.Fuzz(func(t *testing.T, value string) {
		entry := stamp + "[ERROR] Slave SQL: Duplicate entry '" + value + " canary'"
		lines := strings.Split(entry, "\n")
		for _, line := range lines[1:] {
			if serverEntry.MatchString(line) || serverFrame.MatchString(line) {
				return // the guide names this limit
			}
		}
		if got := RedactServerLog(entry); strings.Contains(got, "canary") {
			t.Error(got)
		}
	})
}
