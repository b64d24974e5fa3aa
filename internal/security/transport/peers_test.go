package transport_test

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// listPeers makes dir accept only the control certificates of the given directories.
func listPeers(t *testing.T, dir certs.Dir, accepted ...certs.Dir) {
	peers := certs.Peers{Keys: map[string]string{}}
	for _, other := range accepted {
		chain, err := certs.Read(other.Cert(certs.Control))
		must(t, err)
		peers.Keys[certs.Fingerprint(chain[0].RawSubjectPublicKeyInfo)] = "control:" + chain[0].Subject.CommonName
	}
	text, err := json.Marshal(peers)
	must(t, err)
	must(t, certs.WriteFile(dir.Peers(), text, 0o600))
}

// TestUnlistedKey has each side of an open call drop the other's key. Both certificates have the
// same CA and subject, as one that a removed host has signed for itself would.
func TestUnlistedKey(t *testing.T) {
	for _, side := range []string{"server", "client"} {
		t.Run(side, func(t *testing.T) {
			t.Parallel()
			ca := certstest.NewCA(t)
			dirs := map[string]certs.Dir{
				"server": certstest.Issue(t, ca, "127.0.0.1"), "client": certstest.Issue(t, ca, "127.0.0.1"),
			}
			nodes := map[string]*transport.Node{}
			for name, dir := range dirs {
				listPeers(t, dir, dirs["server"], dirs["client"])
				node, err := transport.Open(transport.Config{CertsDir: string(dir)}, certs.Control,
					slog.New(slog.DiscardHandler))
				must(t, err)
				nodes[name] = node
			}
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if errors.Is(transport.PeerOf(r.Context()).Err, certs.ErrNotListed) {
					w.WriteHeader(http.StatusUnauthorized)
					return
				}
				w.(http.Flusher).Flush()
				select {
				case <-r.Context().Done():
				case <-time.After(2 * time.Minute):
				}
			})
			go nodes["server"].Serve(t.Context(), listener, handler, 0)
			client := transport.Dialer{Node: nodes["client"], Role: certs.Control}.Client()
			url := "http://" + listener.Addr().String()
			call, err := client.Get(url)
			must(t, err)
			defer call.Body.Close()

			listPeers(t, dirs[side], dirs[side])
			if _, err := io.ReadAll(call.Body); err == nil {
				t.Error("the open call was not interrupted")
			}
			next, err := client.Get(url)
			isRefused := errors.Is(err, certs.ErrNotListed) || err == nil && next.StatusCode == http.StatusUnauthorized
			if !isRefused {
				t.Errorf("a new call: %v, %v", next, err)
			}
		})
	}
}

func FuzzPeers(f *testing.F) {
	f.Add([]byte(`{"keys": {"00": "tablet:db1"}, "evicted": ["10.0.0.1"]}`))
	f.Add([]byte(`null`))
	f.Fuzz(func(t *testing.T, text []byte) {
		if peers, err := certs.ParsePeers(text); err == nil && peers == nil {
			t.Error("a file has turned the check off")
		}
	})
}
