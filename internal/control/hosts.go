package control

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1/hostv1connect"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func errNoHosts() error {
	return errcode.New(errcode.RefusedByState,
		"the cluster has no hosts, because `pelorus host init` did not create it")
}

// hostHandler serves HostService.
func (s *Server) hostHandler(opts []connect.HandlerOption) (string, http.Handler) {
	requireHosts := connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		if s.Hosts != nil {
			return next
		}
		return func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) { return nil, errNoHosts() }
	})
	return hostv1connect.NewHostServiceHandler(s.Hosts, connect.WithHandlerOptions(opts...),
		connect.WithInterceptors(requireHosts), connect.WithReadMaxBytes(hosts.MaxRequestBytes))
}

// checkReporter fails if the caller is a host, and the report is not its own.
func (s *Server) checkReporter(ctx context.Context, report *specv1.Report) error {
	switch {
	case access.Caller(ctx).Role != certs.Host:
		return nil
	case s.Hosts == nil:
		return errNoHosts()
	}
	return s.Hosts.CheckReport(ctx, report)
}

// checkHosts adds the findings about joined hosts. An unreachable etcd has its own.
func (s *Server) checkHosts(ctx context.Context, f *doctor.Findings) {
	if s.Hosts == nil {
		return
	}
	list, err := s.Hosts.ListHosts(ctx, connect.NewRequest(&hostv1.ListHostsRequest{}))
	if err != nil {
		return
	}
	if declared, err := (specService{s}).GetSpec(ctx, connect.NewRequest(&controlv1.GetSpecRequest{})); err == nil {
		f.CheckHosts(list.Msg, declared.Msg.GetProviders())
	}
}

// hostCluster implements hosts.Cluster.
type hostCluster struct{ *Server }

// Tablets implements hosts.Cluster.
func (s hostCluster) Tablets(ctx context.Context) ([]hosts.Tablet, error) {
	if err := s.awaitListed(ctx); err != nil {
		return nil, err
	}
	if s.suspension() != nil {
		return nil, errcode.New(errcode.RefusedByState, "the topology is suspended; see `pelorus doctor`")
	}
	var tablets []hosts.Tablet
	for _, view := range s.Fleet.Keyspaces() {
		for _, t := range view.Tablets {
			status := s.Fleet.Status(t)
			tablets = append(tablets, hosts.Tablet{
				Alias: t.GetAlias(), Address: t.GetHost(), Credentials: status.GetCredentialsFingerprint(),
				IsPrimary: view.Shards[t.GetShard()].GetPrimary() == t.GetAlias(), Responds: status != nil,
			})
		}
	}
	return tablets, nil
}

// AdmitProvider implements hosts.Cluster.
func (s hostCluster) AdmitProvider(ctx context.Context, name string) error {
	return s.Reconciler().Update(ctx, func(rec *reconcilev1.Record) error {
		for _, m := range rec.GetMembers() {
			// The new host would get it as an assignment, and start it without its data.
			if m.GetProvider() == name {
				return errcode.New(errcode.RefusedByState, fmt.Sprintf(
					"%s of the former host %s is not retired yet; see `pelorus cluster spec show`, or choose "+
						"another --name",
					m.GetInstance().GetName(), name))
			}
		}
		if _, isRestricted := rec.GetProviderModes()[name]; isRestricted {
			delete(rec.ProviderModes, name)
			reconcile.ResetStatus(rec)
		}
		return nil
	})
}

// RemoveProvider implements hosts.Cluster.
func (s hostCluster) RemoveProvider(ctx context.Context, name string) error {
	store := s.Reconciler().Store
	rec, _, err := store.Record(ctx)
	if err != nil {
		return err
	}
	reports, err := store.Reports(ctx)
	if err != nil {
		return err
	}
	hasReport := slices.ContainsFunc(reports, func(r *specv1.Report) bool { return r.GetProvider() == name })
	hasMember := slices.ContainsFunc(rec.GetMembers(), func(m *reconcilev1.Member) bool {
		return m.GetProvider() == name
	})
	if !hasReport && !hasMember {
		return topo.ErrNotFound
	}
	_, err = specService(s).SetProviderMode(ctx, connect.NewRequest(&controlv1.SetProviderModeRequest{
		Provider: &name, Mode: specv1.ProviderMode_PROVIDER_MODE_REMOVED.Enum(),
	}))
	return err
}
