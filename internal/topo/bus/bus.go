// Package bus carries rare administrative requests through etcd, so that gateways need no RPC port
// and no route to each other or to the control nodes.
//
// A request is a protobuf message, and its type selects the receiver's Handler. A broadcast goes to
// the registered gateways, each of which replies. A call goes to the first control node that takes
// it. All keys are attached to leases, so a process that dies leaves nothing for good.
//
//	bus/gateways/NUMBER         a gateway's registration, as JSON      the gateway's lease
//	bus/sightings/HASH          a Sighting, as JSON                    a lease of up to 25 hours
//	bus/broadcasts/ID           a busv1.Request for gateways           the sender's lease
//	bus/calls/ID                a busv1.Request for a control node     the sender's lease
//	bus/replies/ID/NUMBER       a busv1.Reply                          the sender's lease
//	bus/schemas/KEYSPACE/ALIAS  a busv1.SchemaVersions                 the agent's lease
//	  and /PAGE below it        more of them, with some databases      the agent's lease
package bus

import (
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	gatewaysPrefix   = topo.BusPrefix + "gateways/"
	sightingsPrefix  = topo.BusPrefix + "sightings/"
	broadcastsPrefix = topo.BusPrefix + "broadcasts/"
	callsPrefix      = topo.BusPrefix + "calls/"
	repliesPrefix    = topo.BusPrefix + "replies/"

	// requestTTL is the lease of a request, and the longest time that a sender waits.
	requestTTL = 14 * time.Second
	// exchangeRequests is the number of consecutive etcd requests between sending a request and
	// receiving its reply: two by the sender, up to three by the receiver, and the two watches.
	// totalRequests adds those of the sender before and after, and those of a call's handler.
	exchangeRequests, totalRequests = 7, 16
)

// Handler answers the requests of one message type.
type Handler struct {
	kind protoreflect.FullName
	run  func(ctx context.Context, body []byte) (proto.Message, error)
	// late means that a broadcast must be handled even after its sender has stopped waiting.
	late bool
}

// Handle returns the Handler for requests of type Request. The sender receives the response, or
// the error with its codes.
func Handle[Request, Response proto.Message](f func(context.Context, Request) (Response, error)) Handler {
	var none Request
	messageType := none.ProtoReflect().Type()
	return Handler{
		kind: messageType.Descriptor().FullName(),
		run: func(ctx context.Context, body []byte) (proto.Message, error) {
			request := messageType.New().Interface().(Request)
			if err := proto.Unmarshal(body, request); err != nil {
				return nil, fmt.Errorf("decode the request %s: %w", messageType.Descriptor().Name(), err)
			}
			return f(ctx, request)
		},
	}
}

// handlerFor returns the handler of a request, or one that refuses it with errcode.UnknownRequest.
// A sender from a later release can thus tell an old receiver from a dead one.
func handlerFor(handlers []Handler, request *busv1.Request) Handler {
	kind := request.GetBody().MessageName()
	for _, h := range handlers {
		if h.kind == kind {
			return h
		}
	}
	return Handler{run: func(context.Context, []byte) (proto.Message, error) {
		return nil, errcode.New(errcode.UnknownRequest, kind)
	}}
}

// answer runs a request and returns the encoded busv1.Reply.
func (h Handler) answer(ctx context.Context, request *busv1.Request) ([]byte, error) {
	reply := new(busv1.Reply)
	response, err := h.run(ctx, request.GetBody().GetValue())
	if err == nil {
		reply.Body, err = proto.Marshal(response)
	}
	if err != nil {
		reply = &busv1.Reply{Error: apierr.ToProto(err)}
	}
	return proto.Marshal(reply)
}

// writeReply stores the reply to a request. It fails if the sender has stopped waiting, because
// the sender's lease is then gone.
func writeReply(ctx context.Context, t *topo.Topo, request topo.KV, from string, reply []byte) error {
	key := repliesPrefix + path.Base(request.Key) + "/" + from
	_, err := t.Txn(ctx, nil, []topo.Op{{Key: key, Value: reply, Lease: request.Lease}})
	return err
}

// decodeReply fills response from an encoded busv1.Reply, or returns the handler's error.
func decodeReply(value []byte, response proto.Message) error {
	reply := new(busv1.Reply)
	if err := proto.Unmarshal(value, reply); err != nil {
		return fmt.Errorf("decode a reply: %w", err)
	}
	if reply.Error != nil {
		return apierr.FromProto(reply.Error)
	}
	return proto.Unmarshal(reply.GetBody(), response)
}

// pending is a request that has been written. The sender must call withdraw.
type pending struct {
	key      string
	revision int64
	lease    topo.LeaseID
	// replies is the prefix of the keys of its replies.
	replies string
	// isAnswered is true once every recipient has replied.
	isAnswered bool
}

// newPending chooses the keys of a request below prefix.
func newPending(prefix string) *pending {
	id := rand.Text()
	return &pending{key: prefix + id, replies: repliesPrefix + id + "/"}
}

// write stores the request under a new lease.
func (p *pending) write(ctx context.Context, t *topo.Topo, body proto.Message, recipients []uint32) error {
	packed, err := anypb.New(body)
	if err != nil {
		return fmt.Errorf("encode the request: %w", err)
	}
	value, err := proto.Marshal(&busv1.Request{Body: packed, Recipients: recipients})
	if err != nil {
		return fmt.Errorf("encode the request: %w", err)
	}
	if p.lease, err = t.Grant(ctx, t.Allow(requestTTL, totalRequests)); err != nil {
		return err
	}
	p.revision, err = t.Txn(ctx, nil, []topo.Op{{Key: p.key, Value: value, Lease: p.lease}})
	return err
}

// withdraw deletes the request and its replies. It does not wait for etcd if the request is
// answered.
func (p *pending) withdraw(ctx context.Context, t *topo.Topo) {
	if p.lease == 0 {
		return
	}
	// A recipient could still run the request, so it must be gone when the sender gives up.
	if !p.isAnswered {
		_ = t.Revoke(ctx, p.lease) // otherwise it expires
		return
	}
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTTL)
		defer cancel()
		_ = t.Revoke(ctx, p.lease) // otherwise it expires
	}()
}
