package devcluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	// probeTimeout limits one small request of a wait. It only replaces a connection that is stuck:
	// if it were shorter than a starved process needs to answer, no probe would ever succeed.
	probeTimeout = time.Minute
	// glanceTimeout limits a request that `local ps` or a report can do without.
	glanceTimeout = 2 * time.Second
)

// controlClient is the subset of the control API that this package uses.
type controlClient struct {
	base      string
	cluster   controlv1connect.ClusterServiceClient
	keyspaces controlv1connect.KeyspaceServiceClient
	shards    controlv1connect.ShardServiceClient
	fleet     controlv1connect.FleetServiceClient
	users     controlv1connect.UserServiceClient
	workflows controlv1connect.WorkflowServiceClient
	backups   controlv1connect.BackupServiceClient
	specs     controlv1connect.SpecServiceClient
}

func (d *directory) newControlClient(addr string) *controlClient {
	base := "http://" + addr
	c := adminClient{d, certs.Control}
	return &controlClient{
		base:      base,
		cluster:   controlv1connect.NewClusterServiceClient(c, base, apierr.Typed()),
		keyspaces: controlv1connect.NewKeyspaceServiceClient(c, base, apierr.Typed()),
		shards:    controlv1connect.NewShardServiceClient(c, base, apierr.Typed()),
		fleet:     controlv1connect.NewFleetServiceClient(c, base, apierr.Typed()),
		users:     controlv1connect.NewUserServiceClient(c, base, apierr.Typed()),
		workflows: controlv1connect.NewWorkflowServiceClient(c, base, apierr.Typed()),
		specs:     controlv1connect.NewSpecServiceClient(c, base, apierr.Typed()),
		backups:   controlv1connect.NewBackupServiceClient(c, base, apierr.Typed()),
	}
}

// ready returns nil if the control node responds to requests.
func (a *controlClient) ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := a.keyspaces.ListKeyspaces(ctx, connect.NewRequest(&controlv1.ListKeyspacesRequest{}))
	return err
}

func (d *directory) agentClient(p *member) tabletv1connect.TabletServiceClient {
	return tabletv1connect.NewTabletServiceClient(adminClient{d, certs.Tablet}, "http://"+addr(p), apierr.Typed())
}

// agentStatus fetches an agent's full status.
func (d *directory) agentStatus(ctx context.Context, p *member) (*tabletv1.FullStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	res, err := d.agentClient(p).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, err
	}
	return res.Msg.GetStatus(), nil
}

// checkServer returns nil if the MySQL server responds to its agent. If the agent does not report
// this, the agent's /healthz must pass instead.
func (d *directory) checkServer(ctx context.Context, p *member) error {
	st, err := d.agentStatus(ctx, p)
	switch server := st.GetServer(); {
	case err != nil:
		return err
	case server == nil || server.Responding == nil:
		return checkHealth(ctx, p)
	case !server.GetResponding():
		return fmt.Errorf("the server does not respond to its agent: %s", server.GetLastError())
	}
	return nil
}

// startServer asks an agent to start its server and returns once the server sends a handshake.
// The code is Aborted if the start has failed.
func (d *directory) startServer(ctx context.Context, p *member) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := d.agentClient(p).StartServer(ctx, connect.NewRequest(&tabletv1.StartServerRequest{})); err != nil {
		return fmt.Errorf("start the server of %s: %w", p.Tablet, err)
	}
	return nil
}

// checkHealth returns nil if a member's health endpoint responds with 200 OK.
func checkHealth(ctx context.Context, p *member) error {
	port, path := p.Port, "/healthz"
	switch p.Role {
	case RoleTopo:
		path = "/health"
	case RoleGateway:
		port = p.SidePort
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d%s", port, path), nil)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s returned %s for %s", p.Name, res.Status, path)
	}
	return nil
}

// createRoot creates the gateway user root, without a password, in a cluster without users. It
// does not bring back a root that an administrator has dropped.
func (st *starter) createRoot(ctx context.Context, a *controlClient) error {
	list, err := callControl(ctx, st, a.users.ListUsers, &controlv1.ListUsersRequest{})
	if err != nil {
		return fmt.Errorf("list the gateway's users: %w", err)
	}
	if len(list.GetUsers()) > 0 {
		return nil
	}
	if _, err := callControl(ctx, st, a.users.SetUser,
		&controlv1.SetUserRequest{Name: new("root"), Password: new("")}); err != nil {
		return fmt.Errorf("create gateway user root: %w", err)
	}
	return nil
}

// checkShard runs a query on one shard through a gateway.
func checkShard(ctx context.Context, gateway, keyspace, shard string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := client.Dial(ctx, client.Config{Addr: gateway, User: "root", ConnectTimeout: probeTimeout})
	if err != nil {
		return unlessRootRefused(err)
	}
	defer conn.Close()
	if err := conn.InitDB(ctx, keyspace+":"+shard); err != nil {
		return unlessRootRefused(err)
	}
	// The gateway cannot answer this query itself, so success proves that it reaches a server.
	_, rows, err := conn.QueryAll(ctx, "SELECT @@server_id")
	if err != nil {
		return err
	}
	if len(rows) != 1 {
		return errors.New("the query returned no row")
	}
	return nil
}

// unlessRootRefused returns nil if a gateway refused root, which an administrator may have secured.
// The refusal shows that the gateway is serving.
func unlessRootRefused(err error) error {
	if errno.Is(err, errno.DatabaseAccessDenied, errno.AccessDenied) || errno.IsAccountLocked(err) {
		return nil
	}
	return err
}
