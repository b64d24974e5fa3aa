// Package gatewaybus sends rare administrative requests to all running gateways through etcd, so
// that gateways need no RPC port and need not reach each other. All its keys are attached to
// leases.
//
//	gatewaybus/members/NUMBER      the name of a gateway
//	gatewaybus/info/NUMBER         its Info, as JSON
//	gatewaybus/requests/ID         a topov1.GatewayRequest
//	gatewaybus/replies/ID/NUMBER   a topov1.GatewayReply
package gatewaybus

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	membersPrefix  = topo.GatewayBusPrefix + "members/"
	requestsPrefix = topo.GatewayBusPrefix + "requests/"
	repliesPrefix  = topo.GatewayBusPrefix + "replies/"

	leaseTTL     = 10 * time.Second
	replyTimeout = 3 * time.Second
)

// Result combines the replies to a request.
type Result struct {
	Connections []*topov1.ClientConnection // sorted by ID
	// Warnings name the gateways that did not reply in time or whose replies are incomplete.
	Warnings []error
}

// Ask sends a request to all gateways and waits up to three seconds for their replies. Gateways of
// release 0.2.0, and those that lost contact with etcd more than ten seconds ago, take no part.
func Ask(ctx context.Context, t *topo.Topo, req *topov1.GatewayRequest) (*Result, error) {
	ctx, cancel := context.WithTimeout(ctx, leaseTTL)
	defer cancel()
	members, _, err := t.List(ctx, membersPrefix)
	if err != nil || len(members) == 0 {
		return &Result{}, err
	}
	value, err := proto.Marshal(req)
	if err != nil {
		return nil, err
	}
	lease, err := t.Grant(ctx, leaseTTL)
	if err != nil {
		return nil, err
	}
	defer func() { _ = t.Revoke(ctx, lease) }() // otherwise it expires
	id := rand.Text()
	if _, err := t.Txn(ctx, nil, []topo.Op{{Key: requestsPrefix + id, Value: value, Lease: lease}}); err != nil {
		return nil, err
	}
	return collect(ctx, t, id, members), nil
}

func collect(ctx context.Context, t *topo.Topo, id string, members []topo.KV) *Result {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	res, silent := new(Result), map[string]string{}
	for _, m := range members {
		silent[path.Base(m.Key)] = string(m.Value)
	}
	for replies := range t.WatchRange(ctx, repliesPrefix+id+"/") {
		for key, value := range replies.Records {
			name, awaited := silent[path.Base(key)]
			reply := new(topov1.GatewayReply)
			if !awaited || proto.Unmarshal(value, reply) != nil {
				continue
			}
			delete(silent, path.Base(key))
			for _, c := range reply.GetConnections() {
				c.Gateway, res.Connections = &name, append(res.Connections, c)
			}
			if reply.GetOmitted() > 0 {
				res.Warnings = append(res.Warnings,
					errcode.New(errcode.StatementLimit, "listed connections of "+name, len(reply.GetConnections())))
			}
		}
		if len(silent) == 0 {
			cancel()
		}
	}
	if names := slices.Sorted(maps.Values(silent)); len(names) > 0 {
		res.Warnings = append(res.Warnings, errcode.New(errcode.GatewaysSilent, strings.Join(names, ", ")))
	}
	slices.SortFunc(res.Connections, func(a, b *topov1.ClientConnection) int {
		return cmp.Compare(a.GetId(), b.GetId())
	})
	return res
}

// AwaitUsers waits until all gateways enforce the current records of the users. It returns warnings
// about those that may not.
func AwaitUsers(ctx context.Context, t *topo.Topo, names []string) []error {
	res, err := Ask(ctx, t, &topov1.GatewayRequest{ReloadUsers: names})
	if err != nil {
		return []error{errcode.Wrap(errcode.GatewaysSilent, err, "all")}
	}
	return res.Warnings
}

// Find returns the connection with an ID. gateway, if not empty, selects one gateway. That is
// needed only if a gateway's number was reassigned while it could not reach etcd.
func Find(ctx context.Context, t *topo.Topo, id uint32, gateway string) (*topov1.ClientConnection, error) {
	res, err := Ask(ctx, t, &topov1.GatewayRequest{List: new(true), ConnectionId: &id})
	if err != nil {
		return nil, err
	}
	found := slices.DeleteFunc(res.Connections, func(c *topov1.ClientConnection) bool {
		return gateway != "" && c.GetGateway() != gateway
	})
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		return nil, errcode.New(errcode.AmbiguousConnection, id)
	case len(res.Warnings) > 0:
		return nil, res.Warnings[0]
	}
	return nil, errcode.New(errcode.NoSuchThread, id)
}
