package cli

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/access/accesstest"
)

func TestLogin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("PELORUS_TOKEN", "")
	issuer, log := accesstest.NewIssuer(t), audit.New(slog.New(slog.DiscardHandler))
	mux := http.NewServeMux()
	access.NewLogin(nil, issuer.Tokens, log).Register(mux)
	const procedure = controlv1connect.ClusterServiceGetStatusProcedure
	mux.Handle(procedure, connect.NewUnaryHandlerSimple(procedure,
		func(ctx context.Context, _ *controlv1.GetStatusRequest) (*controlv1.GetStatusResponse, error) {
			return &controlv1.GetStatusResponse{ControlVersion: new(access.Caller(ctx).String())}, nil
		}))
	guarded := access.NewGuard(nil, access.ControlRules(), issuer.Tokens, nil).Wrap(mux)
	var polls atomic.Int64
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/login/token" && polls.Add(1) == 2 { // the first poll finds the login pending
			issuer.Confirm("interns")
		}
		guarded.ServeHTTP(w, r)
	})
	control, other := httptest.NewServer(handler), httptest.NewServer(handler)
	defer control.Close()
	defer other.Close()
	expect := func(address, command string, succeeds bool, want string) {
		t.Helper()
		code, out, errOut := runAgainst(t.Context(), t, address, strings.Fields(command)...)
		if (code == 0) != succeeds || !strings.Contains(errOut+out, want) {
			t.Fatalf("%s: exit code %d, want %q in:\n%s%s", command, code, want, errOut, out)
		}
	}
	const anonymous = "a token or client certificate is required"
	expect(control.URL, "security login", false, "is mapped to a role")
	expect(control.URL, "status", false, anonymous)

	issuer.Confirm("dba")
	expect(control.URL, "security login", true, accesstest.UserCode+"\nlogged in to "+control.URL+" as admin:oidc/ann")
	path, _ := (&app{ControlAddr: control.URL}).loginPath()
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file of the login: %v, %v", info, err)
	}
	before := issuer.Issued()
	expect(control.URL, "status --json", true, "admin:oidc/ann")
	expect(control.URL, "status --json", true, "admin:oidc/ann")
	if n := issuer.Issued() - before; n != 2 {
		t.Errorf("two commands have renewed the login %d times", n)
	}
	if e := log.Recent(); len(e) != 2 || e[0].Actor != "admin:oidc/ann" || e[1].Result != audit.Denied {
		t.Errorf("audit log: %v", e)
	}
	expect(other.URL, "status", false, anonymous)
	expect(control.URL, "status --token wrong", false, "unknown, revoked or expired")

	if err := writeLogin(path, access.LoginResult{IDToken: "old", RefreshToken: "revoked"}); err != nil {
		t.Fatal(err)
	}
	expect(control.URL, "status", false, "run pelorus security login")
	expect(control.URL, "security login", true, "logged in")
	expect(control.URL, "security logout", true, "")
	expect(control.URL, "status", false, anonymous)
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestLoginIsNotSentInPlaintext covers a user who has logged in with --control-ca, and omits it.
func TestLoginIsNotSentInPlaintext(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("PELORUS_TOKEN", "")
	defer func(previous http.RoundTripper) { http.DefaultClient.Transport = previous }(http.DefaultClient.Transport)
	var sent []string
	http.DefaultClient.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
		sent = append(sent, r.URL.Path+r.Header.Get("Authorization"))
		return nil, errors.New("no network")
	})
	a := &app{ControlAddr: "db1.invalid:15000"}
	path, _ := a.loginPath()
	for _, seconds := range []int{0, 3600} {
		login := access.LoginResult{IDToken: "id", RefreshToken: "r", ExpiresIn: seconds}
		if err := writeLogin(path, login); err != nil {
			t.Fatal(err)
		}
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, a.controlURL()+"/audit", nil)
		_, _ = controlHTTP{a}.Do(req)
	}
	code, _, _ := runAgainst(t.Context(), t, a.ControlAddr, "security", "login")
	if got := strings.Join(sent, " "); code == 0 || got != "/audit /audit" {
		t.Errorf("exit code %d, requests %q", code, got)
	}
}
