// Package tls_test checks authentication, authorization and certificate rotation on real clusters.
package tls_test

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type fixture struct {
	*cluster.Cluster
	t     *testing.T
	addrs map[certs.Role]string
	// clients keeps the connections of send, unless it is nil.
	clients map[route]*http.Client
}

type route struct {
	caller
	to certs.Role
}

func attach(t *testing.T, c *cluster.Cluster) *fixture {
	fx := &fixture{Cluster: c.For(t), t: t, addrs: map[certs.Role]string{}}
	for _, p := range c.Processes() {
		fx.addrs[certs.Role(p.Role)] = fmt.Sprint("127.0.0.1:", cmp.Or(p.HTTPPort, p.Port))
	}
	return fx
}

func (fx *fixture) ca() certs.Authority {
	return certs.Authority(filepath.Join(fx.Dir, "security", "ca"))
}

// caller is one way to present an identity, or to fail to.
type caller struct {
	node  *transport.Node
	token string
}

// send makes a request with the given header names and values. It returns the status and the body.
func (fx *fixture) send(c caller, to certs.Role, method, path, body string, header ...string) (int, string) {
	fx.t.Helper()
	req, err := http.NewRequestWithContext(fx.t.Context(), method, "http://"+fx.addrs[to]+path, strings.NewReader(body))
	must(fx.t, err)
	req.Close = fx.clients == nil
	req.Header.Set("Content-Type", "application/json")
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	for pair := range slices.Chunk(header, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")
	httpClient := cmp.Or(fx.clients[route{c, to}], transport.Dialer{Node: c.node, Role: to}.Client())
	if fx.clients != nil {
		fx.clients[route{c, to}] = httpClient
	}
	resp, err := httpClient.Do(req)
	must(fx.t, err)
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

// withCert returns a node that trusts the cluster and presents the given files, if any.
func (fx *fixture) withCert(cert, key string) *transport.Node {
	node, err := transport.OpenFiles(fx.Access().Certs.CA(), cert, key, slog.Default())
	must(fx.t, err)
	return node
}

// procedures returns the path of every RPC in the linked descriptors, by the role that serves it.
func procedures() map[certs.Role][]string {
	// The harness links the other descriptors.
	_, _ = changev1.File_pelorus_change_v1_change_proto, gatewayv1.File_pelorus_gateway_v1_gateway_proto
	_ = activityv1.File_pelorus_activity_v1_activity_proto
	_ = binlogv1.File_pelorus_binlog_v1_binlog_proto
	_ = undov1.File_pelorus_undo_v1_undo_proto
	_ = hostv1.File_pelorus_host_v1_host_proto
	all := map[certs.Role][]string{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		role := certs.Topo
		if f.Package() == "pelorus.control.v1" || f.Package() == "pelorus.host.v1" {
			role = certs.Control
		} else if f.Package() == "pelorus.gateway.v1" {
			role = certs.Gateway
		} else if strings.HasPrefix(string(f.Package()), "pelorus.") {
			role = certs.Tablet
		}
		for i := range f.Services().Len() {
			switch f.Services().Get(i).Name() { // these share a file
			case "ActivityService", "UndoService", "RehearsalService", "LogService", "WriterService":
				role = certs.Control
			case "AgentActivityService", "AgentUndoService":
				role = certs.Tablet
			case "GatewayActivityService", "GatewayUndoService", "GatewayRehearsalService":
				role = certs.Gateway
			}
			for s, j := f.Services().Get(i), 0; j < s.Methods().Len(); j++ {
				all[role] = append(all[role], fmt.Sprintf("/%s/%s", s.FullName(), s.Methods().Get(j).Name()))
			}
		}
		return true
	})
	return all
}

// scan returns the first submatch of each match in the non-test files below a project directory.
func scan(t *testing.T, dir, ext, pattern string) (found []string) {
	re := regexp.MustCompile(pattern)
	must(t, filepath.WalkDir(filepath.Join("../../..", dir), func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ext) || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range re.FindAllSubmatch(text, -1) {
			found = append(found, string(m[1]))
		}
		return err
	}))
	return found
}

func rules() map[certs.Role]access.Rules {
	return map[certs.Role]access.Rules{
		certs.Control: access.ControlRules(), certs.Tablet: access.AgentRules(), certs.Gateway: access.GatewayRules(),
		certs.Topo: access.TopoRules(),
	}
}

func TestRulesMatchDescriptors(t *testing.T) {
	all := procedures()
	if declared, linked := len(scan(t, "proto", ".proto", `(?m)^\s*rpc (\w+)`)),
		len(all[certs.Control])+len(all[certs.Tablet])+len(all[certs.Gateway]); declared != linked {
		t.Errorf("the proto files declare %d RPCs, but %d are linked; import the new package", declared, linked)
	}
	for role, rules := range rules() {
		for _, path := range all[role] {
			if _, ok := rules[path]; !ok && role != certs.Topo {
				t.Errorf("%s has no rule in package access", path)
			}
		}
		for path := range rules {
			if strings.Contains(path, ".") && !strings.HasPrefix(path, "/console/") &&
				!slices.Contains(all[role], path) {
				t.Errorf("the rule for %s matches no RPC", path)
			}
		}
	}
}

func TestLocalClusterIsSecured(t *testing.T) {
	t.Setenv("PELORUS_GATEWAY_PROFILING", "true")
	c := cluster.Start(t, cluster.Options{Args: []string{"--shards=-", "--replicas=0"}})
	t.Run("agent SQL", func(t *testing.T) { attach(t, c).checkAgentSQL() })
	t.Run("switchover", func(t *testing.T) { attach(t, c).checkSwitchover() })
	t.Run("foreign logins", func(t *testing.T) { attach(t, c).checkForeignLogins() })
	t.Run("command line", func(t *testing.T) { attach(t, c).checkCommandLine() })
	// This runs last, because it exhausts the rate at which anonymous denials are audited.
	t.Run("every route", func(t *testing.T) { attach(t, c).checkRoutes() })
}

// checkRoutes requests every RPC, every pattern that the source registers with a mux, and the paths
// of a standard etcd. The expectations are written here, independently of the rules.
func (fx *fixture) checkRoutes() {
	// Thousands of TLS handshakes would take most of the time.
	fx.clients = map[route]*http.Client{}
	defer func() {
		for _, c := range fx.clients {
			c.CloseIdleConnections()
		}
		fx.clients = nil
	}()
	const public = `^/(healthz|health|metrics|console/(app.js|app.css|icon.svg|licenses.txt))?$` +
		`|^/login(/start|/token)?$|HostService/(GetTrust|JoinHost)$`
	const kv = `^/etcdserverpb.(KV/(Range|Txn)|Watch/Watch|Lease/Lease(Grant|Revoke|KeepAlive|TimeToLive))$`
	const viewer = `^/pelorus.control.*/(Get|List|RunDoctor|ExplainQuery)|/(ListHosts|GetActivity)$` +
		`|/(ListRehearsals|GetRehearsal)$`
	foreign := certstest.Issue(fx.t, certstest.NewCA(fx.t), "127.0.0.1")
	// The length of etcd's log shows a process that the topology was restored.
	const etcdStatus = `|^/etcdserverpb.Maintenance/Status$`
	callers := map[string]struct {
		caller
		may string
	}{
		"plaintext":             {caller{}, public},
		"plaintext admin token": {caller{token: fx.Access().AdminToken}, public},
		"no certificate":        {caller{node: fx.withCert("", "")}, public},
		"wrong token":           {caller{fx.withCert("", ""), "wrong"}, public},
		"foreign CA": {caller{node: fx.withCert(foreign.Cert(certs.Admin), foreign.Key(certs.Admin))},
			public},
		"topo": {caller{node: fx.Node(certs.Topo)}, public},
		"gateway": {caller{node: fx.Node(certs.Gateway)},
			kv + etcdStatus +
				`|InsightService/(GetDigests|GetTraffic|GetDatabaseLoads|GetSlowQueries|GetRuleCounts|Explain)$` +
				`|^/pelorus.binlog.v1.LogService/`},
		"agent": {caller{node: fx.Node(certs.Tablet)},
			kv + etcdStatus + `|TabletService/(GetFullStatus|WatchStatus|ConfirmLeadership|SendData|SortIndexes)$` +
				`|TabletService/GetStreamPassword$`},
		"viewer":                 {caller{fx.withCert("", ""), fx.Access().ViewerToken}, viewer},
		"plaintext viewer token": {caller{token: fx.Access().ViewerToken}, viewer},
		"plaintext console token": {caller{token: fx.Access().ConsoleToken},
			`^/audit$|^/pelorus.control.v1.([^T]|T[^o])|^/pelorus.(activity.v1.Activity|undo.v1.Undo)Service/` +
				`|^/pelorus.rehearsal.v1.RehearsalService/`},
	}
	pages := scan(fx.t, "internal", ".go", `(?:Handle|HandleFunc|mount)\("(?:[A-Z]+ )?(/[^"{]*)`)
	if !slices.Contains(pages, "/debug/pprof/trace") {
		fx.t.Fatalf("the scan for routes found only %v", pages)
	}
	pages = append(pages, "/v3/kv/range", "/version", "/debug/vars", "/members", "/healthz/../security", "//security",
		"/%73ecurity")
	for role, rules := range rules() {
		paths := slices.Concat(procedures()[role], pages, slices.Collect(maps.Keys(rules)))
		slices.Sort(paths)
		for _, path := range slices.Compact(paths) {
			method := http.MethodGet
			if slices.Contains(procedures()[role], path) || strings.HasPrefix(path, "/v3") {
				method = http.MethodPost
			}
			for name, c := range callers {
				if regexp.MustCompile(public + "|" + c.may).MatchString(path) {
					continue
				}
				status, body := fx.send(c.caller, role, method, path, "{}")
				if status != http.StatusUnauthorized && status != http.StatusForbidden &&
					body != "404 page not found\n" {
					fx.t.Errorf("%s answers %s for caller %s: %d %.100s", role, path, name, status, body)
				}
			}
		}
	}
}

func (fx *fixture) wantLog(process, pattern string) {
	fx.t.Helper()
	fx.WaitFor("an audit entry", func() error {
		text, err := os.ReadFile(filepath.Join(fx.Dir, "logs", process+".log"))
		if bytes.Contains(text, []byte("s3cret")) || bytes.Contains(text, []byte(fx.Access().AdminToken)) {
			fx.t.Fatalf("the log of %s contains a secret", process)
		}
		if err == nil && !regexp.MustCompile(pattern).Match(text) {
			return fmt.Errorf("the log of %s does not match %s", process, pattern)
		}
		return err
	})
}

// checkSwitchover checks that an agent can only move the primary role away from its own host.
func (fx *fixture) checkSwitchover() {
	own := caller{node: fx.Node(certs.Tablet)}
	other := caller{node: certstest.Node(fx.t, certstest.Issue(fx.t, fx.ca(), "192.0.2.1"), certs.Tablet)}
	for _, tt := range []struct {
		caller caller
		extra  string
		status int
	}{
		{own, "", http.StatusNotFound}, // it is admitted, but there is no such shard
		{other, "", http.StatusForbidden},
		{own, `,"force":true`, http.StatusForbidden},
		{own, `,"newPrimary":"zone1-102"`, http.StatusForbidden},
	} {
		body := `{"keyspace":"absent","name":"-","oldPrimary":"zone1-101"` + tt.extra + "}"
		const path = "/pelorus.control.v1.ShardService/ReparentPlanned"
		if status, text := fx.send(tt.caller, certs.Control, http.MethodPost, path, body); status != tt.status {
			fx.t.Errorf("%s: got %d %s, want %d", body, status, text, tt.status)
		}
	}
}

func (fx *fixture) checkAgentSQL() {
	const path, body = "/pelorus.tablet.v1.TabletService/ExecuteSql", `{"sql":"SELECT 's3cret'"}`
	for want, c := range map[int]caller{
		401: {}, 403: {node: fx.Node(certs.Gateway)}, 200: {node: fx.Node(certs.Control)},
	} {
		if status, text := fx.send(c, certs.Tablet, http.MethodPost, path, body); status != want {
			fx.t.Errorf("got %d %s, want %d", status, text, want)
		}
	}
	fx.wantLog("tablet-zone1-101", `actor=control:local .*action=ExecuteSql object=zone1-101 result=ok .*SELECT`)
	fx.wantLog("tablet-zone1-101", `actor=gateway:local .*action=ExecuteSql .*result=denied`)
}

func (fx *fixture) checkForeignLogins() {
	fx.send(caller{}, certs.Topo, http.MethodPost, "/v3/kv/put",
		`{"key":"L3BlbG9ydXMvdXNlcnMvZXZl","value":"CgNldmU="}`)
	admin := caller{fx.withCert("", ""), fx.Access().AdminToken}
	const setUser = "/pelorus.control.v1.UserService/SetUser"
	for _, header := range [][]string{
		{"Host", "evil.example"}, {"Host", "evil.example", "Origin", "http://evil.example"},
		{"Origin", "http://evil.example"},
		{"Origin", "null"}, {"Origin", "http://127.0.0.1:1"}, {"Host", "localhost.evil.example"},
		{"Content-Type", "text/plain"},
	} {
		fx.send(admin, certs.Control, http.MethodPost, setUser, `{"name":"eve","password":"x"}`, header...)
		if status, _ := fx.send(caller{node: fx.Node(certs.Control)}, certs.Tablet, http.MethodPost,
			"/pelorus.tablet.v1.TabletService/GetFullStatus", "{}", header...); status == http.StatusOK {
			fx.t.Errorf("the agent accepts %v", header)
		}
	}
	fx.send(admin, certs.Control, http.MethodPost, setUser, `{"name":"bob","password":"s3cret"}`, "Origin",
		"https://"+fx.Control)
	if out := fx.Pelorus("user", "list"); regexp.MustCompile(`\beve\b`).MatchString(out) ||
		!strings.Contains(out, "bob") {
		fx.t.Errorf("want bob but not eve:\n%s", out)
	}
	fx.Pelorus("user", "delete", "bob")
	fx.wantLog("control-1", `actor=admin:local .*action=DeleteUser object=bob result=ok`)
}

func (fx *fixture) checkCommandLine() {
	_, err := fx.Try("status", "--token", "bad")
	if text := fmt.Sprint(err); !strings.Contains(text, "--token") || !strings.Contains(text, "PELORUS_TOKEN") {
		fx.t.Errorf("a bad token gives %v", err)
	}
	fx.wantLog("control-1", `actor=anonymous .*result=denied .*token is unknown`)
	if out := fx.Pelorus("local", "env", "--dir", fx.Dir); !strings.Contains(out, fx.Access().AdminToken) {
		fx.t.Errorf("local env prints %s", out)
	}
	fx.Pelorus("sql", "--gateway-ca", fx.Access().Certs.CA(), "-e", "SELECT REPEAT('x', 200000)")
	_, link, _ := strings.Cut(fx.Pelorus("up", "--detach", "--dir", fx.Dir), "/#token=")
	if status, text := fx.send(caller{token: strings.Fields(link)[0]}, certs.Control, http.MethodPost,
		"/pelorus.control.v1.ConsoleService/GetSession", "{}"); !strings.Contains(text, `"admin"`) {
		fx.t.Errorf("the token in the printed link gives %d %s", status, text)
	}
	token := strings.TrimSpace(fx.Pelorus("security", "token", "create", "ops", "--role=operator", "--access-file",
		fx.Access().AccessFile))
	fx.WaitFor("the new token", func() error {
		_, err := fx.Try("orchestrator", "mode", "act", "--token", token)
		return err
	})
	if _, err := fx.Try("schema", "apply", "commerce", "--sql", "CREATE TABLE t (id INT PRIMARY KEY)", "--token",
		token); !strings.Contains(fmt.Sprint(err), "operator:ops may not") {
		fx.t.Errorf("an operator's schema change gives %v", err)
	}
	if out := fx.Pelorus("security", "audit",
		"list"); !regexp.MustCompile(`operator:ops +SetMode +cluster +ok`).MatchString(out) {
		fx.t.Errorf("audit list prints %.1000s", out)
	}
	fx.waitSecurityFindings()
	must(fx.t, fx.ca().Renew(time.Hour, fx.Access().Certs))
	fx.waitSecurityFindings("certificate_expiring")
}

// waitSecurityFindings waits until the doctor's security findings are exactly want.
func (fx *fixture) waitSecurityFindings(want ...string) {
	fx.t.Helper()
	codes := regexp.MustCompile(
		`role_unsecured|certificate_\w+|server_without_tls|replication_unverified|authentication_failed`)
	fx.WaitFor(fmt.Sprint("the findings ", want), func() error {
		out, err := fx.Try("doctor", "--json")
		if got := slices.Compact(codes.FindAllString(out, -1)); out == "" || !slices.Equal(got, want) {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
}
