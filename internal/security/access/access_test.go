package access

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) { return cond(), nil }) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

func openFile(t *testing.T, edit func(*File)) (path string, _ *Tokens) {
	path = filepath.Join(t.TempDir(), "access.yaml")
	must(t, EditFile(path, func(f *File) error { edit(f); return nil }))
	tokens, err := OpenTokens(path, "", slog.New(slog.DiscardHandler))
	must(t, err)
	return path, tokens
}

func who(t *testing.T, tokens *Tokens, token string) string {
	id, _ := tokens.authenticate(t.Context(), token)
	return id.String()
}

func TestRevocation(t *testing.T) {
	var ann, bob, expired string
	path, tokens := openFile(t, func(f *File) {
		ann, bob = f.Add("ann", certs.Admin, time.Time{}), f.Add("bob", certs.Viewer, time.Now().Add(time.Hour))
		expired = f.Add("old", certs.Admin, time.Now())
	})
	for token, want := range map[string]string{
		ann: "admin:ann", bob: "viewer:bob", expired: "anonymous", hash(ann): "anonymous",
	} {
		if got := who(t, tokens, token); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	log := audit.New(slog.New(slog.DiscardHandler))
	feed := NewGuard(nil, ControlRules(), tokens, log).Wrap(
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			must(t, EditFile(path, func(f *File) error { f.Remove("ann"); return nil }))
			eventually(t, "the running call is canceled", func() bool { return r.Context().Err() != nil })
		}))
	req := httptest.NewRequest(http.MethodPost, "http://localhost/pelorus.control.v1.ReshardService/WatchChanges", nil)
	req.Header.Set("Authorization", "Bearer "+ann)
	feed.ServeHTTP(httptest.NewRecorder(), req)
	feed.ServeHTTP(httptest.NewRecorder(), req)
	if e := log.Recent(); len(e) != 2 || e[0].Result != audit.Denied || e[1].Actor != "admin:ann" {
		t.Errorf("audit log: %v", e)
	}
	must(t, os.WriteFile(path, []byte("tokns: []"), 0o600))
	eventually(t, "an invalid file admits no token", func() bool { return who(t, tokens, bob) == "anonymous" })
}

func TestFeedRole(t *testing.T) {
	const watch = "/pelorus.control.v1.ReshardService/WatchChanges"
	for _, rules := range []Rules{ControlRules(), AgentRules(), GatewayRules(), TopoRules()} {
		for _, path := range rules.Allowed(certs.Feed) {
			if !rules[path].Public && path != watch {
				t.Errorf("the role feed may request %s", path)
			}
		}
	}
	for _, bad := range []string{"role: feed", "role: admin, keyspaces: [a]"} {
		if _, err := ParseFile([]byte("tokens: [{name: a, sha256: " + hash("a") + ", " + bad + "}]")); err == nil {
			t.Errorf("a token with %s is accepted", bad)
		}
	}
	if _, err := ParseFile([]byte("oidc: {issuer: 'https://a', audience: b, roles: {c: feed}}")); err == nil {
		t.Error("an OIDC group can have the role feed")
	}

	var feed, admin string
	path, tokens := openFile(t, func(f *File) {
		feed = f.Add("indexer", certs.Feed, time.Time{}, "shop", "blog")
		admin = f.Add("ann", certs.Admin, time.Time{})
	})
	serve := func(token string, handle func(context.Context)) {
		t.Helper()
		req := httptest.NewRequest(http.MethodPost, "http://localhost"+watch, nil)
		req.Header.Set("Authorization", "Bearer "+token)
		w := httptest.NewRecorder()
		NewGuard(nil, ControlRules(), tokens, audit.New(slog.New(slog.DiscardHandler))).Wrap(
			http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { handle(r.Context()) })).ServeHTTP(w, req)
		if w.Code != http.StatusOK {
			t.Fatalf("status %d", w.Code)
		}
	}
	serve(admin, func(ctx context.Context) { must(t, CheckKeyspace(ctx, "payroll")) })
	serve(feed, func(ctx context.Context) {
		allowed := map[string]bool{"shop": true, "blog": true, "payroll": false, "Shop": false, "": false}
		for keyspace, want := range allowed {
			if err := CheckKeyspace(ctx, keyspace); (err == nil) != want {
				t.Errorf("keyspace %q: %v", keyspace, err)
			}
		}
		must(t, EditFile(path, func(f *File) error {
			f.Tokens[0].Keyspaces = []string{"blog"}
			return nil
		}))
		eventually(t, "the running feed is canceled", func() bool { return ctx.Err() != nil })
	})
}

func TestTokensWithoutTLS(t *testing.T) {
	var admin, viewer, console, guest string
	_, tokens := openFile(t, func(f *File) {
		admin, viewer = f.Add("ann", certs.Admin, time.Time{}), f.Add("bob", certs.Viewer, time.Time{})
		console = f.Add("console", certs.Admin, time.Time{})
		f.AllowLoopbackHTTP("console")
		guest = f.Add("guest", certs.Viewer, time.Time{})
		f.AllowLoopbackHTTP("guest")
	})
	node := certstest.Node(t, certstest.Issue(t, certstest.NewCA(t), "127.0.0.1"), certs.Control)
	guard := NewGuard(node, ControlRules(), tokens, nil).Wrap(
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	const local, remote = "127.0.0.1:1", "192.0.2.1:1"
	const read, change = "ClusterService/GetStatus", "UserService/SetUser"
	for i, c := range []struct {
		token, peer, call string
		want              int
	}{
		{console, local, change, 200}, {console, remote, read, 401},
		{console, local, "TopologyService/ExportTopology", 401},
		{guest, local, read, 200}, {guest, local, change, 403}, {guest, remote, read, 401},
		{viewer, local, read, 401}, {admin, local, read, 401}, {"", local, read, 401},
	} {
		req := httptest.NewRequest(http.MethodPost, "http://localhost/pelorus.control.v1."+c.call, nil)
		req.RemoteAddr = c.peer
		req.Header.Set("Authorization", "Bearer "+c.token)
		w := httptest.NewRecorder()
		guard.ServeHTTP(w, req)
		if w.Code != c.want {
			t.Errorf("case %d: status %d, want %d", i, w.Code, c.want)
		}
	}
}

func TestReverseProxyIsNotLocal(t *testing.T) {
	var viewer string
	_, tokens := openFile(t, func(f *File) {
		viewer = f.Add("bob", certs.Viewer, time.Time{})
		f.AllowLoopbackHTTP("bob")
	})
	node := certstest.Node(t, certstest.Issue(t, certstest.NewCA(t), "127.0.0.1"), certs.Control)
	control := httptest.NewServer(NewGuard(node, ControlRules(), tokens, nil).Wrap(
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
	defer control.Close()
	target, err := url.Parse(control.URL)
	must(t, err)
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(target))
	defer proxy.Close()
	for server, want := range map[*httptest.Server]int{control: 200, proxy: 401} {
		req, err := http.NewRequest(http.MethodPost, server.URL+"/pelorus.control.v1.ClusterService/GetStatus", nil)
		must(t, err)
		req.Header.Set("Authorization", "Bearer "+viewer)
		resp, err := server.Client().Do(req)
		must(t, err)
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("status %d, want %d", resp.StatusCode, want)
		}
	}
}

func TestDenialNamesObject(t *testing.T) {
	var viewer string
	_, tokens := openFile(t, func(f *File) { viewer = f.Add("bob", certs.Viewer, time.Time{}) })
	log := audit.New(slog.New(slog.DiscardHandler))
	srv := httptest.NewServer(NewGuard(nil, ControlRules(), tokens, log).Wrap(
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a denied call was served") })))
	defer srv.Close()
	check := func(what string, err error, code connect.Code, object string) {
		t.Helper()
		if e := log.Recent()[0]; connect.CodeOf(err) != code || e.Object != object || e.Result != audit.Denied {
			t.Errorf("%s: got %v and the entry %+v, want %s and the object %s", what, err, e, code, object)
		}
	}
	deleteShard := func(token, name string, option connect.ClientOption) error {
		req := connect.NewRequest(&controlv1.DeleteShardRequest{Keyspace: new("shop"), Name: &name})
		req.Header().Set("Authorization", "Bearer "+token)
		_, err := controlv1connect.NewShardServiceClient(srv.Client(), srv.URL, option).DeleteShard(t.Context(), req)
		return err
	}
	const denied = connect.CodePermissionDenied
	for name, option := range map[string]connect.ClientOption{
		"JSON": connect.WithProtoJSON(), "gzip": connect.WithSendGzip(), "gRPC": connect.WithGRPC(),
	} {
		check(name, deleteShard(viewer, "-80", option), denied, "shop/-80")
		check(name+", anonymous", deleteShard("guess", "-80", option), connect.CodeUnauthenticated, "cluster")
	}
	check("too large", deleteShard(viewer, strings.Repeat("0", maxDeniedBytes), connect.WithSendGzip()),
		denied, "cluster")

	req := connect.NewRequest(&controlv1.WatchChangesRequest{Database: new("payroll")})
	req.Header().Set("Authorization", "Bearer "+viewer)
	feed, err := controlv1connect.NewReshardServiceClient(srv.Client(), srv.URL).WatchChanges(t.Context(), req)
	must(t, err)
	defer feed.Close()
	feed.Receive()
	check("a stream", feed.Err(), denied, "payroll")
}

func TestReadsOfRowValuesAreAudited(t *testing.T) {
	var ann, cy, bob string
	_, tokens := openFile(t, func(f *File) {
		ann, cy = f.Add("ann", certs.Admin, time.Time{}), f.Add("cy", certs.Admin, time.Time{})
		bob = f.Add("bob", certs.Viewer, time.Time{})
	})
	log := audit.New(slog.New(slog.DiscardHandler))
	guard := NewGuard(nil, ControlRules(), tokens, log)
	handler := guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, token := range []string{bob, ann, ann, cy} {
		for _, call := range []string{
			"activity.v1.ActivityService/GetActivity", "control.v1.QueryService/GetHotSpots",
			"rehearsal.v1.RehearsalService/GetRehearsal", "control.v1.ClusterService/GetStatus",
		} {
			req := httptest.NewRequest(http.MethodPost, "http://localhost/pelorus."+call, nil)
			req.Header.Set("Authorization", "Bearer "+token)
			handler.ServeHTTP(httptest.NewRecorder(), req)
		}
	}
	var got []string
	for _, e := range slices.Backward(log.Recent()) {
		got = append(got, e.Actor+" "+e.Action)
	}
	want := []string{
		"admin:ann GetActivity", "admin:ann GetHotSpots", "admin:ann GetRehearsal",
		"admin:cy GetActivity", "admin:cy GetHotSpots", "admin:cy GetRehearsal",
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got the entries %q, want %q", got, want)
	}
	if !guard.rowReads.isDue(log.Recent()[0], time.Now().Add(rowReadInterval)) {
		t.Error("a later read gets no entry")
	}
}

// TestOwnSecret covers a cluster with API tokens, whose gateways have none.
func TestOwnSecret(t *testing.T) {
	var admin string
	_, tokens := openFile(t, func(f *File) { admin = f.Add("ann", certs.Admin, time.Time{}) })
	withTLS := certstest.Node(t, certstest.Issue(t, certstest.NewCA(t), "127.0.0.1"), certs.Control)
	const read, status = "/pelorus.binlog.v1.LogService/Read", "/pelorus.control.v1.BinlogService/GetBinlog"
	for i, c := range []struct {
		node        *transport.Node
		token, path string
		want        int
	}{
		{nil, "", read, 200}, {nil, "", status, 401}, {nil, admin, read, 403}, {withTLS, "", read, 401},
	} {
		req := httptest.NewRequest(http.MethodPost, "http://localhost"+c.path, nil)
		req.Header.Set("Authorization", "Bearer "+c.token)
		w := httptest.NewRecorder()
		NewGuard(c.node, ControlRules(), tokens, nil).Wrap(
			http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, req)
		if w.Code != c.want {
			t.Errorf("case %d: status %d, want %d", i, w.Code, c.want)
		}
	}
}

func TestOIDC(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	issuer := &oidctest.Server{
		PublicKeys: []oidctest.PublicKey{{PublicKey: key.Public(), KeyID: "k", Algorithm: oidc.RS256}},
	}
	srv := httptest.NewTLSServer(issuer)
	defer srv.Close()
	issuer.SetIssuer(srv.URL)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(ca, certs.Encode(srv.Certificate()), 0o600))
	_, tokens := openFile(t, func(f *File) {
		f.OIDC = &OIDC{
			Issuer: srv.URL, Audience: "pelorus", CAFile: ca, NameClaim: "email",
			Roles: map[string]certs.Role{"dev": certs.Viewer, "dba": certs.Admin},
		}
	})
	sign := func(claim string, value any) string {
		claims := map[string]any{
			"iss": srv.URL, "aud": "pelorus", "exp": time.Now().Add(time.Hour).Unix(), "email": "a@b",
			"email_verified": true, "groups": []string{"dev", "dba"},
		}
		claims[claim] = value
		text, err := json.Marshal(claims)
		must(t, err)
		return oidctest.SignIDToken(key, "k", oidc.RS256, string(text))
	}
	admin, viewer := sign("sub", "1"), sign("groups", "dev")
	if a, v := who(t, tokens, admin), who(t, tokens, viewer); a != "admin:oidc/a@b" || v != "viewer:oidc/a@b" {
		t.Errorf("got %s and %s", a, v)
	}
	parts := strings.Split(admin, ".")
	for name, token := range map[string]string{
		"audience": sign("aud", "other"), "issuer": sign("iss", "https://other"), "expired": sign("exp", 1),
		"unmapped group": sign("groups", "admin"), "unverified email": sign("email_verified", false),
		"signature": parts[0] + "." + parts[1] + "." + strings.Split(viewer, ".")[2],
		"unsigned":  base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + parts[1] + ".",
	} {
		if got := who(t, tokens, token); got != "anonymous" {
			t.Errorf("%s: accepted as %s", name, got)
		}
	}

	// The schema change begins first, so it would also be canceled first.
	brief := sign("exp", time.Now().Add(4*time.Second).Unix())
	call := func(procedure string, handle func(context.Context)) {
		req := httptest.NewRequest(http.MethodPost, "http://localhost/pelorus.control.v1."+procedure, nil)
		req.Header.Set("Authorization", "Bearer "+brief)
		NewGuard(nil, ControlRules(), tokens, nil).Wrap(
			http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { handle(r.Context()) }),
		).ServeHTTP(httptest.NewRecorder(), req)
	}
	call("KeyspaceService/ApplySchema", func(change context.Context) {
		call("ReshardService/WatchChanges", func(feed context.Context) {
			eventually(t, "the feed ends with its token", func() bool { return context.Cause(feed) == ErrRevoked })
		})
		if change.Err() != nil {
			t.Error("a schema change has ended with its ID token")
		}
	})
}

func FuzzParseFile(f *testing.F) {
	f.Add("tokens: [{name: a, role: control, sha256: " + hash("a") + "}]")
	f.Add("oidc: {issuer: 'https://a', audience: b, roles: {c: admin}}")
	f.Fuzz(func(t *testing.T, text string) {
		file, err := ParseFile([]byte(text))
		for _, token := range file.Tokens {
			if err == nil && !slices.Contains(append(certs.UserRoles(), certs.Feed), token.Role) {
				t.Errorf("a token has role %q", token.Role)
			}
		}
	})
}

func TestLoginRequiresTLS(t *testing.T) {
	_, tokens := openFile(t, func(f *File) {
		f.OIDC = &OIDC{Issuer: "http://127.0.0.1:1", Audience: "a", Roles: map[string]certs.Role{"dba": certs.Admin}}
	})
	node := certstest.Node(t, certstest.Issue(t, certstest.NewCA(t), "127.0.0.1"), certs.Control)
	mux := http.NewServeMux()
	NewLogin(node, tokens, nil).Register(mux)
	for _, path := range []string{"/login/start", "/login/token"} {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost"+path, strings.NewReader("{}")))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), "requires TLS") {
			t.Errorf("%s: status %d, %s", path, w.Code, w.Body)
		}
	}
}
