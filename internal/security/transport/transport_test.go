package transport_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const local = "127.0.0.1"

var quiet = slog.New(slog.DiscardHandler)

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

// serve answers each request with the caller's identity.
func serve(t *testing.T, node *transport.Node) (addr string) {
	ln, err := net.Listen("tcp", local+":0")
	must(t, err)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		if err := node.Serve(t.Context(), ln, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, transport.PeerOf(r.Context()).Identity)
		}), 0); err != nil {
			t.Error(err)
		}
	})
	return ln.Addr().String()
}

// call returns the identity that the agent at addr sees, or "rejected".
func call(node *transport.Node, addr string, http2 bool) string {
	client := transport.Dialer{Node: node, Role: certs.Tablet, HTTP2: http2}.Client()
	defer client.CloseIdleConnections()
	resp, err := client.Get("http://" + addr)
	if transport.Rejected(err) {
		return "rejected"
	} else if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}

func TestPeersVerifyEachOther(t *testing.T) {
	ca := certstest.NewCA(t)
	dir := certstest.Issue(t, ca, local)
	agent, control := certstest.Node(t, dir, certs.Tablet), certstest.Node(t, dir, certs.Control)
	foreign := certstest.Node(t, certstest.Issue(t, certstest.NewCA(t), local), certs.Tablet)
	permissive, err := transport.Open(transport.Config{CertsDir: string(dir), Mode: transport.Permissive},
		certs.Control, quiet)
	must(t, err)
	must(t,
		ca.Issue(dir, certs.Request{Identity: certs.Identity{Role: certs.Admin, Name: "a"}, Validity: -time.Minute}))
	expired, err := transport.OpenFiles(dir.CA(), dir.Cert(certs.Admin), dir.Key(certs.Admin), quiet)
	must(t, err)
	for name, c := range map[string]struct {
		client, server *transport.Node
		want           string
	}{
		"mutual":         {control, agent, "control:" + local},
		"plain client":   {nil, agent, "anonymous"},
		"expired client": {expired, agent, "anonymous"},
		"plain server":   {control, nil, "rejected"},
		"wrong role":     {control, certstest.Node(t, dir, certs.Gateway), "rejected"},
		"wrong host": {control, certstest.Node(t, certstest.Issue(t, ca, "other"), certs.Tablet),
			"rejected"},
		"wrong CA":                  {control, foreign, "rejected"},
		"permissive":                {permissive, agent, "control:" + local},
		"fallback":                  {permissive, nil, "anonymous"},
		"no fallback on a wrong CA": {permissive, foreign, "rejected"},
	} {
		for _, http2 := range []bool{false, true} {
			if got := call(c.client, serve(t, c.server), http2); got != c.want {
				t.Errorf("%s, HTTP/2 %v: got %s, want %s", name, http2, got, c.want)
			}
		}
	}
}

func TestUnusableFilesAreNotLoaded(t *testing.T) {
	dir := certstest.Issue(t, certstest.NewCA(t), local)
	agent, cfg := certstest.Node(t, dir, certs.Tablet), transport.Config{CertsDir: string(dir)}
	if _, err := transport.Open(cfg, certs.Tablet, quiet, "other"); err == nil {
		t.Error("a certificate for another host was loaded")
	}
	must(t, os.Rename(dir.Cert(certs.Gateway), dir.Cert(certs.Tablet)))
	must(t, os.Rename(dir.Key(certs.Gateway), dir.Key(certs.Tablet)))
	eventually(t, "the reload fails", func() bool { return strings.Contains(agent.Report().ReloadError, "gateway") })
	if got := call(certstest.Node(t, dir, certs.Control), serve(t, agent), true); got != "control:"+local {
		t.Errorf("the previous certificate gives %s", got)
	}
}

func TestListeningNeedsTLSOrAFlag(t *testing.T) {
	for addr, loopback := range map[string]bool{
		"127.0.0.2:1": true, "[::1]:1": true, "localhost:1": true, ":1": false, "0.0.0.0": false, "[::]:1": false,
		"db1:1": false,
	} {
		if err := (transport.Config{}).Validate(addr); (err == nil) != loopback {
			t.Errorf("%s: %v", addr, err)
		}
		must(t, transport.Config{Insecure: true}.Validate(addr))
		must(t, transport.Config{CertsDir: "d"}.Validate(addr))
	}
}

func TestOutsideCAWithIntermediate(t *testing.T) {
	cmd := exec.Command("sh", "-ec", `
new() { n=$1; shift; openssl req -x509 -newkey rsa:2048 -nodes -keyout $n-key.pem -out $n.pem "$@"; }
new ca -subj /CN=root
new mid -subj /CN=mid -CA ca.pem -CAkey ca-key.pem
new tablet -subj /O=Example/OU=pelorus-tablet/CN=db1 -CA mid.pem -CAkey mid-key.pem \
  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
cat mid.pem >>tablet.pem`)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	node := certstest.Node(t, certs.Dir(cmd.Dir), certs.Tablet)
	if got := call(node, serve(t, node), true); got != "tablet:db1" {
		t.Error(got)
	}
}
