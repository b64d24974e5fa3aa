package cli

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
)

// ControlClient bundles the service clients of the control API.
type ControlClient struct {
	Cluster   controlv1connect.ClusterServiceClient
	Keyspaces controlv1connect.KeyspaceServiceClient
	Shards    controlv1connect.ShardServiceClient
	Fleet     controlv1connect.FleetServiceClient
	Users     controlv1connect.UserServiceClient
	Workflows controlv1connect.WorkflowServiceClient
	// Orchestrator covers findings, recoveries and recovery policy.
	Orchestrator controlv1connect.OrchestratorServiceClient
	// Reshards covers the workflows that move rows between shards.
	Reshards controlv1connect.ReshardServiceClient
}

// Control returns a client for the control API.
func (c *Console) Control() *ControlClient {
	base := c.ControlAddr
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	opt := connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			c.Authorize(req.Header())
			return next(ctx, req)
		}
	}))
	h := http.DefaultClient
	return &ControlClient{
		Cluster:      controlv1connect.NewClusterServiceClient(h, base, opt),
		Keyspaces:    controlv1connect.NewKeyspaceServiceClient(h, base, opt),
		Shards:       controlv1connect.NewShardServiceClient(h, base, opt),
		Fleet:        controlv1connect.NewFleetServiceClient(h, base, opt),
		Users:        controlv1connect.NewUserServiceClient(h, base, opt),
		Workflows:    controlv1connect.NewWorkflowServiceClient(h, base, opt),
		Orchestrator: controlv1connect.NewOrchestratorServiceClient(h, base, opt),
		Reshards:     controlv1connect.NewReshardServiceClient(h, base, opt),
	}
}

// Authorize adds the API token, if any, to a request. Only streaming calls need to call it; an
// interceptor handles unary calls.
func (c *Console) Authorize(h http.Header) {
	if token := cmp.Or(c.Token, EnvOr("PELORUS_TOKEN", "")); token != "" {
		// Not the flag's default, which --help would print.
		h.Set("Authorization", "Bearer "+token)
	}
}

// Call sends one request to the control API with the command's timeout.
func Call[Req, Res any](
	ctx context.Context, c *Console, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error),
	req *Req,
) (*Res, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	res, err := f(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}
