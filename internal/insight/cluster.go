// Package insight merges the query statistics of all gateways, and validates query rules.
//
// Statistics stay in the gateways' memory. A control node, or a gateway that runs SHOW PELORUS
// DIGESTS, fetches them from each gateway's HTTP port when it needs them. etcd holds a gateway's
// address and a random key, which callers must present. The key keeps the statistics from callers
// that cannot read the topology, even in a cluster without certificates.
//
// One control node also collects the digests of each minute into a history of a week, which is in
// etcd and has a fixed maximum size. See docs/design/statistics.md.
package insight

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1/rehearsalv1connect"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	keyHeader = "Pelorus-Gateway-Key"
	// callTimeout limits the wait for one gateway, or for the list of gateways.
	callTimeout      = 3 * time.Second
	maxParallelCalls = 64
	maxResponseBytes = 32 << 20
)

// RequireKey returns a handler that passes only the requests with a gateway's key to h.
func RequireKey(key string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get(keyHeader)), []byte(key)) == 1 {
			h.ServeHTTP(w, r)
			return
		}
		err := connect.NewError(connect.CodeUnauthenticated, errors.New("the request lacks this gateway's key"))
		_ = connect.NewErrorWriter().Write(w, r, err) // the client may have disconnected
	})
}

// KeyHeader returns the header that passes a gateway's RequireKey.
func KeyHeader(g bus.Gateway) http.Header { return http.Header{keyHeader: {g.InsightKey}} }

// Gateway is the source of one gateway's statistics.
type Gateway struct {
	Name    string
	Service gatewayv1connect.InsightServiceClient
	// Activity is nil for the caller itself.
	Activity activityv1connect.GatewayActivityServiceClient
	// Undo is nil for the caller itself too.
	Undo undov1connect.GatewayUndoServiceClient
	// Rehearsal is nil for the caller itself too.
	Rehearsal rehearsalv1connect.GatewayRehearsalServiceClient
	id        string // see bus.Gateway.ID; empty for the caller itself
	hint      string // added to the reason for a failure
}

// Cluster reads the statistics of all registered gateways. It is safe for concurrent use.
type Cluster struct {
	topo    *topo.Topo
	client  *http.Client
	self    *Gateway
	history history
}

// NewCluster creates a Cluster. A gateway passes itself as self, and then needs neither etcd nor
// the network for its own statistics. Other callers pass nil.
func NewCluster(t *topo.Topo, node *transport.Node, self *Gateway) *Cluster {
	return &Cluster{
		topo: t, self: self, client: transport.Dialer{Node: node, Role: certs.Gateway}.Client(),
		history: history{topo: t, cached: map[string][]byte{}},
	}
}

// Close closes the idle connections to gateways.
func (c *Cluster) Close() { c.client.CloseIdleConnections() }

// survey is a series of calls to the gateways. A gateway that fails one call gets no further ones.
type survey struct {
	gateways []Gateway
	missing  []*controlv1.MissingGateway
}

func (c *Cluster) survey(ctx context.Context) (*survey, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s := new(survey)
	registered, err := bus.Gateways(ctx, c.topo)
	switch {
	case err != nil && c.self == nil:
		return nil, fmt.Errorf("list the gateways: %w", err)
	case err != nil:
		s.miss("all others", "cannot list the gateways: "+err.Error())
	}
	if c.self != nil {
		s.gateways = append(s.gateways, *c.self)
	}
	for i, info := range registered {
		switch {
		case c.self != nil && info.Name == c.self.Name:
		case i > 0 && info.Name == registered[i-1].Name && info.Started.Before(registered[i-1].Started):
			// A gateway that crashed stays registered beside its successor for a few seconds.
		case info.InsightKey == "":
			s.miss(info.Name, "it has not registered a key for its statistics")
		default:
			s.gateways = append(s.gateways, c.dial(info))
		}
	}
	return s, nil
}

// Gateways returns the registered gateways, and those of them that cannot be called. It fails if
// the topology cannot be read.
func (c *Cluster) Gateways(ctx context.Context) ([]Gateway, []*controlv1.MissingGateway, error) {
	s, err := c.survey(ctx)
	if err != nil {
		return nil, nil, err
	}
	return s.gateways, s.missing, nil
}

func (c *Cluster) dial(info bus.Gateway) Gateway {
	addKey := connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			req.Header().Set(keyHeader, info.InsightKey)
			return next(ctx, req)
		}
	})
	g := Gateway{Name: info.Name, Service: gatewayv1connect.NewInsightServiceClient(c.client, "http://"+info.HTTP,
		apierr.Typed(), connect.WithInterceptors(addKey), connect.WithReadMaxBytes(maxResponseBytes))}
	g.id = info.ID
	g.Activity = activityv1connect.NewGatewayActivityServiceClient(c.client, "http://"+info.HTTP,
		apierr.Typed(), connect.WithInterceptors(addKey), connect.WithReadMaxBytes(maxResponseBytes))
	g.Undo = undov1connect.NewGatewayUndoServiceClient(c.client, "http://"+info.HTTP,
		apierr.Typed(), connect.WithInterceptors(addKey), connect.WithReadMaxBytes(undo.MaxMessageBytes),
		connect.WithAcceptCompression("gzip", nil, nil))
	g.Rehearsal = rehearsalv1connect.NewGatewayRehearsalServiceClient(c.client, "http://"+info.HTTP,
		apierr.Typed(), connect.WithInterceptors(addKey), connect.WithReadMaxBytes(maxResponseBytes))
	if transport.IsLoopback(info.HTTP) {
		g.hint = "; its --http address " + info.HTTP + " is reachable only from its own host"
	}
	return g
}

func (s *survey) miss(name, reason string) {
	s.missing = append(s.missing, &controlv1.MissingGateway{Name: &name, Reason: &reason})
}

func (s *survey) coverage() *controlv1.GatewayCoverage {
	out := &controlv1.GatewayCoverage{Missing: s.missing}
	for _, g := range s.gateways {
		out.Answered = append(out.Answered, g.Name)
	}
	slices.Sort(out.Answered)
	return out
}

// method is a method of the InsightService client.
type method[Req, Res any] func(
	gatewayv1connect.InsightServiceClient, context.Context, *connect.Request[Req],
) (*connect.Response[Res], error)

// ask calls all gateways. The responses correspond to the elements of s.gateways afterwards.
func ask[Req, Res any](ctx context.Context, s *survey, call method[Req, Res], req *Req) []*Res {
	return askEach(ctx, s, call, func(Gateway) *Req { return req })
}

// askEach is like ask, with a request for each gateway.
func askEach[Req, Res any](ctx context.Context, s *survey, call method[Req, Res], request func(Gateway) *Req) []*Res {
	responses, errs := make([]*connect.Response[Res], len(s.gateways)), make([]error, len(s.gateways))
	fanout.Do(maxParallelCalls, s.gateways, func(i int, g Gateway) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		responses[i], errs[i] = call(g.Service, ctx, connect.NewRequest(request(g)))
	})
	var out []*Res
	var answered []Gateway
	for i, g := range s.gateways {
		if errs[i] != nil {
			s.miss(g.Name, fmt.Sprintf("%.300v%s", errs[i], g.hint))
		} else {
			out, answered = append(out, responses[i].Msg), append(answered, g)
		}
	}
	s.gateways = answered
	return out
}
