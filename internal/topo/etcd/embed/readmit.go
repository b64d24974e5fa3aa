package embed

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	// readmitPath, on the peer port, takes the caller's peer address in the parameter "member".
	readmitPath     = "/pelorus/readmit"
	readmitTimeout  = 15 * time.Second
	readmitInterval = 2 * time.Second
)

// awaitReadmission asks the other members, until ctx is done, to give this one a new member ID. A
// member that has lost its log must not return under its old ID, because Raft relies on it to
// remember its votes and the entries that it has acknowledged.
func (n *Node) awaitReadmission(ctx context.Context, log *slog.Logger) error {
	client := transport.Dialer{Node: n.transport, Role: certs.Topo}.Client()
	client.Timeout = readmitTimeout
	defer client.CloseIdleConnections()
	return retry.Poll(ctx, readmitInterval, func() (bool, error) {
		for _, member := range n.cfg.Members {
			name, addr, _ := strings.Cut(member, "=")
			if name == n.cfg.Name {
				continue
			}
			err := n.requestReadmission(ctx, client, addr)
			if err == nil {
				// etcd takes the new ID from any one member, so let all of them apply the change.
				return true, retry.Sleep(ctx, readmitInterval)
			}
			log.WarnContext(ctx, "this member has no data, and needs a majority of the others to join",
				"asked", name, obs.Err(err))
		}
		return false, nil
	})
}

func (n *Node) requestReadmission(ctx context.Context, client *http.Client, addr string) error {
	target := "http://" + addr + readmitPath + "?member=" + url.QueryEscape(n.cfg.peerAddr())
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(io.LimitReader(resp.Body, 512)) // the status alone also serves
		return fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(reason))
	}
	return nil
}

// serveReadmission answers requestReadmission. A member can ask only for itself.
func (n *Node) serveReadmission(w http.ResponseWriter, r *http.Request) {
	member := n.cfg.url(r.URL.Query().Get("member"))
	caller := transport.PeerOf(r.Context())
	entry := audit.Entry{
		Actor: caller.Identity.String(), Peer: r.RemoteAddr, Action: "ReadmitMember", Object: member.Host,
		Result: audit.OK,
	}
	if caller.Cert != nil && caller.Cert.VerifyHostname(member.Hostname()) != nil {
		entry.Result = audit.Denied
		http.Error(w, "the certificate is for another host", http.StatusUnauthorized)
	} else if err := n.readmit(r.Context(), member); err != nil {
		entry.Result = audit.Failed
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
	n.audit.Record(entry)
}

// readmit replaces the member at a peer URL with one that has never started. It can be repeated
// after a failure between the two steps. etcd refuses either step if it would break the quorum.
func (n *Node) readmit(ctx context.Context, peer url.URL) error {
	server := n.etcd.Server
	members := server.Cluster().Members()
	i := slices.IndexFunc(members, func(m *membership.Member) bool {
		return slices.Contains(m.PeerURLs, peer.String())
	})
	// A member publishes its client URLs when it first starts.
	if i >= 0 && len(members[i].ClientURLs) == 0 {
		return nil
	}
	if !slices.ContainsFunc(n.cfg.Members, func(m string) bool { return strings.HasSuffix(m, "="+peer.Host) }) {
		return fmt.Errorf("%s is not in the --members of %s; add it with etcdctl member add", peer.Host, n.cfg.Name)
	}
	if i >= 0 {
		if _, err := server.RemoveMember(ctx, uint64(members[i].ID)); err != nil {
			return fmt.Errorf("remove the former member at %s: %w", peer.Host, err)
		}
	}
	if _, err := server.AddMember(ctx, *membership.NewMember("", []url.URL{peer}, "", new(time.Now()))); err != nil {
		return fmt.Errorf("add a member at %s: %w", peer.Host, err)
	}
	return nil
}
