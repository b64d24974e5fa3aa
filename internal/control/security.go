package control

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// The doctor asks up to reportConcurrency processes at once how they are secured. Each has
// reportTimeout to answer, and all together have topoTimeout.
const reportConcurrency, reportTimeout = 64, 3 * time.Second

// Security holds a control node's credentials. The zero value admits every caller.
type Security struct {
	Node   *transport.Node
	Tokens *access.Tokens
	Audit  *audit.Log
	Etcd   etcd.Config
}

// listAudit serves this node's recent audit entries as a JSON array, newest first.
func (s *Server) listAudit(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(append([]audit.Entry{}, s.Security.Audit.Recent()...)) // the client may have left
}

// securedProcess is a process whose transport.Report the doctor fetches.
type securedProcess struct {
	scope, addr string
	dialer      transport.Dialer
}

// checkSecurity reports unsecured processes, and expiring certificates and tokens. Other checks
// report processes that do not respond.
func (s *Server) checkSecurity(ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse) {
	for _, t := range s.Security.Tokens.List() {
		f.CheckToken(t.Name, t.Created, t.Expires, time.Now())
	}
	node := s.Security.Node
	if node == nil {
		return
	}
	f.CheckSecurity(s.Name, doctor.Security(node.Report()), time.Now())
	gateways, _ := s.registeredGateways(ctx) // an unreachable topology has its own finding
	for _, g := range gateways {
		f.CheckSecurity(g.Name, doctor.Security(g.Security), time.Now())
	}
	if node.Mode() == transport.Off {
		return // it has no certificate to ask the others with
	}
	list := s.securedProcesses(ctx, status)
	ctx, cancel := s.Topo.WithTimeout(context.WithoutCancel(ctx), topoTimeout, topoRequests)
	defer cancel()
	found := make([]doctor.Findings, len(list))
	fanout.Do(reportConcurrency, list, func(i int, p securedProcess) {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		if r, err := p.dialer.FetchReport(ctx, p.addr); err == nil {
			found[i].CheckSecurity(p.scope, doctor.Security(r), time.Now())
		} else if transport.Rejected(err) {
			found[i].AddRejection(p.scope, err)
		}
	})
	for _, one := range found {
		f.List = append(f.List, one.List...)
	}
}

func (s *Server) securedProcesses(ctx context.Context, status *controlv1.GetStatusResponse) (list []securedProcess) {
	add := func(role certs.Role, scope, addr string) {
		list = append(list, securedProcess{scope, addr, transport.Dialer{Node: s.Security.Node, Role: role}})
	}
	members, _ := s.Security.Etcd.Resolve() // the store logs an unusable file
	if dialer, err := members.Dialer(s.Log); err == nil {
		for _, e := range members.Endpoints {
			addr := strings.TrimPrefix(strings.TrimPrefix(e, "http://"), "https://")
			list = append(list, securedProcess{"etcd " + addr, addr, dialer})
		}
	}
	nodes, _ := s.Topo.Nodes(ctx) // an unreachable topology has its own finding
	for _, n := range nodes {
		if n.GetName() != s.Name {
			add(certs.Control, n.GetName(), n.GetAddress())
		}
	}
	for _, ks := range status.GetKeyspaces() {
		for _, shard := range ks.GetShards() {
			for _, t := range shard.GetTablets() {
				rec := t.GetTablet()
				add(certs.Tablet, rec.GetAlias(), net.JoinHostPort(rec.GetHost(), fmt.Sprint(rec.GetAgentPort())))
			}
		}
	}
	return list
}
