package console

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
)

// Client has the services of control.
type Client struct {
	Cluster   controlv1connect.ClusterServiceClient
	Keyspaces controlv1connect.KeyspaceServiceClient
	Shards    controlv1connect.ShardServiceClient
	Fleet     controlv1connect.FleetServiceClient
	Users     controlv1connect.UserServiceClient
	Workflows controlv1connect.WorkflowServiceClient
	// Orchestrator is about what is found and repaired.
	Orchestrator controlv1connect.OrchestratorServiceClient
	// Reshards is about rows on their way between shards.
	Reshards controlv1connect.ReshardServiceClient
}

// Control is the connection to control.
func (c *Console) Control() *Client {
	base := c.ControlAddr
	if !strings.Contains(base, "://") {
		base = "http://" + base
	}
	opt := connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			c.Authorise(req.Header())
			return next(ctx, req)
		}
	}))
	h := http.DefaultClient
	return &Client{
		Cluster: controlv1connect.NewClusterServiceClient(h, base, opt), Keyspaces: controlv1connect.NewKeyspaceServiceClient(h, base, opt),
		Shards: controlv1connect.NewShardServiceClient(h, base, opt), Fleet: controlv1connect.NewFleetServiceClient(h, base, opt),
		Users: controlv1connect.NewUserServiceClient(h, base, opt), Workflows: controlv1connect.NewWorkflowServiceClient(h, base, opt),
		Orchestrator: controlv1connect.NewOrchestratorServiceClient(h, base, opt), Reshards: controlv1connect.NewReshardServiceClient(h, base, opt),
	}
}

// Authorise adds the token to a request, if there is one. Calls that are answered once get it by themselves.
func (c *Console) Authorise(h http.Header) {
	if token := cmp.Or(c.Token, EnvOr("PELORUS_TOKEN", "")); token != "" { // it is no default of the flag, which help would print
		h.Set("Authorization", "Bearer "+token)
	}
}

// Call makes one request to control within the command's time limit.
func Call[Req, Res any](ctx context.Context, c *Console, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), req *Req) (*Res, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	res, err := f(ctx, connect.NewRequest(req))
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}
