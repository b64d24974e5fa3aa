package cli

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
)

// controlClient bundles the service clients of the control API.
type controlClient struct {
	Cluster   controlv1connect.ClusterServiceClient
	Keyspaces controlv1connect.KeyspaceServiceClient
	Shards    controlv1connect.ShardServiceClient
	Fleet     controlv1connect.FleetServiceClient
	Users     controlv1connect.UserServiceClient
	Workflows controlv1connect.WorkflowServiceClient
	Topology  controlv1connect.TopologyServiceClient
	// Orchestrator covers findings, recoveries and recovery policy.
	Orchestrator controlv1connect.OrchestratorServiceClient
	// Reshards covers the workflows that move rows between shards.
	Reshards controlv1connect.ReshardServiceClient
}

// control returns a client for the control API.
func (a *app) control() *controlClient {
	base := a.ControlAddr
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	opt := connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			a.authorize(req.Header())
			return next(ctx, req)
		}
	}))
	h := http.DefaultClient
	return &controlClient{
		Cluster:      controlv1connect.NewClusterServiceClient(h, base, opt),
		Keyspaces:    controlv1connect.NewKeyspaceServiceClient(h, base, opt),
		Shards:       controlv1connect.NewShardServiceClient(h, base, opt),
		Fleet:        controlv1connect.NewFleetServiceClient(h, base, opt),
		Users:        controlv1connect.NewUserServiceClient(h, base, opt),
		Workflows:    controlv1connect.NewWorkflowServiceClient(h, base, opt),
		Orchestrator: controlv1connect.NewOrchestratorServiceClient(h, base, opt),
		Topology:     controlv1connect.NewTopologyServiceClient(h, base, opt),
		Reshards:     controlv1connect.NewReshardServiceClient(h, base, opt),
	}
}

// authorize adds the API token, if any, to a request. Only streaming calls need to call it; an
// interceptor handles unary calls.
func (a *app) authorize(h http.Header) {
	if token := cmp.Or(a.Token, envOr("PELORUS_TOKEN", "")); token != "" {
		// Not the flag's default, which --help would print.
		h.Set("Authorization", "Bearer "+token)
	}
}

// call sends one request to the control API with the command's timeout.
func call[Req, Res any](
	ctx context.Context, a *app, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error),
	req *Req,
) (*Res, error) {
	ctx, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	res, err := f(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}
