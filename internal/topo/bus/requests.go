package bus

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxReplyBytes keeps a reply below etcd's limit of 1.5 MiB for a request.
	maxReplyBytes = 1 << 20
	// maxRepliesBytes limits all replies to one broadcast together. They count toward etcd's quota
	// until its next compaction.
	maxRepliesBytes = 16 << 20
)

// recipientsKey is the key under which a handler's context has the number of recipients.
type recipientsKey struct{}

// Notify broadcasts a request that is answered with busv1.Done, such as busv1.ReloadUsers. It waits
// up to three seconds for the replies, and returns warnings about the gateways that may not have
// handled it.
func Notify(ctx context.Context, t *topo.Topo, request proto.Message) (warnings []error) {
	out, err := broadcast{request: request}.send(ctx, t)
	if err != nil {
		return []error{errcode.Wrap(errcode.GatewaysSilent, err, "all")}
	}
	return gather[*busv1.Done](out, nil)
}

// Connections combines the gateways' replies to a request about client connections.
type Connections struct {
	List []*topov1.ClientConnection // sorted by ID
	// Warnings name the gateways that did not reply in time or whose replies are incomplete.
	Warnings []error
}

// ConnectionRequest is a *busv1.ListConnections or a *busv1.KillConnections.
type ConnectionRequest interface {
	proto.Message
	GetFilter() *busv1.ConnectionFilter
}

// AskConnections broadcasts a request and waits up to three seconds for the replies.
func AskConnections(ctx context.Context, t *topo.Topo, request ConnectionRequest) (Connections, error) {
	filter := cmp.Or(request.GetFilter(), new(busv1.ConnectionFilter))
	out, err := broadcast{request: request, to: func(g Gateway) bool {
		if filter.GetGateway() != "" {
			return g.Name == filter.GetGateway()
		}
		// Drivers cancel a statement with KILL, which must not cost a write for every gateway.
		return filter.Id == nil || g.mayHaveConnection(filter.GetId())
	}}.send(ctx, t)
	if err != nil {
		return Connections{}, err
	}
	var all Connections
	failures := gather(out, func(gateway string, r *busv1.Connections) {
		for _, c := range r.GetConnections() {
			c.Gateway = &gateway
			all.List = append(all.List, c)
		}
		if r.GetOmitted() > 0 {
			all.Warnings = append(all.Warnings,
				errcode.New(errcode.StatementLimit, "listed connections of "+gateway, len(r.GetConnections())))
		}
	})
	all.Warnings = append(all.Warnings, failures...)
	slices.SortFunc(all.List, func(a, b *topov1.ClientConnection) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return all, nil
}

// FindConnection returns the connection with an ID. gateway, if not empty, selects one gateway.
// That is needed only if a gateway's number was reassigned while it could not reach etcd.
func FindConnection(ctx context.Context, t *topo.Topo, id uint32, gateway string) (*topov1.ClientConnection, error) {
	found, err := AskConnections(ctx, t,
		&busv1.ListConnections{Filter: &busv1.ConnectionFilter{Id: &id, Gateway: &gateway}})
	switch {
	case err != nil:
		return nil, err
	case len(found.List) == 1:
		return found.List[0], nil
	case len(found.List) > 1:
		return nil, errcode.New(errcode.AmbiguousConnection, id)
	case len(found.Warnings) > 0:
		return nil, found.Warnings[0] // the connection may be on the gateway that did not answer
	}
	return nil, errcode.New(errcode.NoSuchThread, id)
}

// ConnectionsReply returns a gateway's reply with as many of the connections as fit into its share
// of the replies. ctx is the context of the handler.
func ConnectionsReply(ctx context.Context, list []*topov1.ClientConnection) *busv1.Connections {
	recipients, _ := ctx.Value(recipientsKey{}).(int)
	limit := min(maxReplyBytes, maxRepliesBytes/max(recipients, 1))
	r := &busv1.Connections{Connections: list}
	for len(r.Connections) > 0 && proto.Size(r) > limit {
		r.Connections = r.Connections[:len(r.Connections)*3/4]
		r.Omitted = new(uint32(len(list) - len(r.Connections)))
	}
	return r
}
