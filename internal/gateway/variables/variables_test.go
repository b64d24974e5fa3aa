package variables

import (
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// fakeSession is a Session without servers.
type fakeSession struct{ lastID uint64 }

func (s *fakeSession) Values() *rewrite.Values { return &rewrite.Values{} }
func (s *fakeSession) Read(*discovery.Snapshot, []byte, exec.Sink) error {
	return errcode.New(errcode.NotReady, "no server")
}
func (s *fakeSession) AsOneStatement(_ parse.Statement, run func() error) error { return run() }

func (s *fakeSession) AddWarnings([]backend.Warning) {}
func (s *fakeSession) SetWriteTimeout(time.Duration) {}
func (s *fakeSession) SetLastInsertID(n uint64)      { s.lastID = n }
func (s *fakeSession) CheckClient()                  {}
func (s *fakeSession) Kill(bool)                     {}
func (s *fakeSession) TimeOut(time.Duration)         {}

// newTestVariables returns variables for a session without servers, so any SET that needs a server
// fails.
func newTestVariables(t *testing.T) (*Variables, *fakeSession) {
	t.Helper()
	s := &fakeSession{}
	back := backend.New(t.Context(), &backend.Config{}, 1, &route.Scope{})
	v := New(&Config{Settings: NewSettingsTable(), MaxUser: 2, IdleTimeout: time.Hour}, s, back,
		clients.New().Add(1, s))
	back.Reset()
	v.Reset("", false)
	return v, s
}

func runSet(t *testing.T, v *Variables, sql string) error {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return v.Set(nil, stmt.(*parse.SetStmt), []byte(sql))
}

func TestSetNeedsNoServer(t *testing.T) {
	v, s := newTestVariables(t)
	for _, sql := range []string{
		"SET @A = 1, @b = 'x'", "SET @a = -2", "SET last_insert_id = 77", "SET wait_timeout = 30", "SET autocommit = 0",
		"SET transaction_mode = 'single'", "SET TRANSACTION READ ONLY",
	} {
		if err := runSet(t, v, sql); err != nil {
			t.Errorf("%s: %v", sql, err)
		}
	}
	if got := v.User(); len(got) != 2 || got["a"] != "-2" || got["b"] != "'x'" {
		t.Errorf("the user variables are %v", got)
	}
	if s.lastID != 77 || v.client.IdleTimeout() != 30*time.Second || v.back.Tx.Autocommit ||
		v.back.Tx.Mode != txn.Single {
		t.Errorf("last id %d, idle limit %v, autocommit %v, mode %v",
			s.lastID, v.client.IdleTimeout(), v.back.Tx.Autocommit, v.back.Tx.Mode)
	}
	if sql := v.back.Settings.SQL; !strings.Contains(sql, "autocommit = 0") {
		t.Errorf("connection settings are %s", sql)
	}
	v.Reset("NAMES 'latin1'", true)
	if len(v.User()) != 0 || v.client.IdleTimeout() != time.Hour ||
		v.back.Settings.SQL != "SET NAMES 'latin1', SESSION sql_mode = concat(@@sql_mode,',IGNORE_SPACE')" {
		t.Errorf("after a reset: %v, %v, %s", v.User(), v.client.IdleTimeout(), v.back.Settings.SQL)
	}
}

func TestSetRefused(t *testing.T) {
	for sql, want := range map[string]errcode.Code{
		"SET GLOBAL max_connections = 1":   errcode.PrivilegeNeeded,
		"SET GLOBAL TRANSACTION READ ONLY": errcode.PrivilegeNeeded,
		"SET sql_log_bin = 0":              errcode.PrivilegeNeeded,
		"SET PASSWORD = 'x'":               errcode.AccountManaged,
		"SET insert_id = 4":                errcode.SettingRefused,
		"SET SQL_AUTO_IS_NULL = 1":         errcode.SettingRefused,
		"SET transaction_mode = 'maybe'":   errcode.BadVariableValue,
		"SET @a = 1, @b = 1, @c = 1":       errcode.StatementLimit,
	} {
		v, _ := newTestVariables(t)
		err := runSet(t, v, sql)
		if e, ok := errcode.Of(err); !ok || e.Code() != want {
			t.Errorf("%s: %v, want code %d", sql, err, want)
		}
	}
}

// A SET computes all values before the first of them takes effect.
func TestSetAllOrNothing(t *testing.T) {
	v, s := newTestVariables(t)
	if err := runSet(t, v, "SET @a = 1, last_insert_id = 5, wait_timeout = 7, autocommit = 'maybe'"); err == nil {
		t.Fatal("an invalid autocommit value was accepted")
	}
	if len(v.User()) != 0 || s.lastID != 0 || v.client.IdleTimeout() != time.Hour {
		t.Errorf("a SET that failed has set %v, %d, %v", v.User(), s.lastID, v.client.IdleTimeout())
	}
}

func TestParseTimeout(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"": time.Minute, "30": 30 * time.Second, "0": time.Second, "-5": time.Second, "99999999": 365 * 24 * time.Hour,
		"'x'": -1, "1.5": -1,
	} {
		got, err := parseTimeout("wait_timeout", value, time.Minute)
		if err != nil {
			got = -1
		}
		if got != want {
			t.Errorf("%q: %v (%v), want %v", value, got, err, want)
		}
	}
}
