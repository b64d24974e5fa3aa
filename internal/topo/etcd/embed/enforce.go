package embed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/acl"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// maxHolders limits the cache of lease holders.
const maxHolders = 1 << 16

// enforcer applies package acl to the requests of agents and gateways.
type enforcer struct {
	cfg    Config
	server *etcdserver.EtcdServer
	audit  *audit.Log

	mu sync.Mutex
	// holders caches who may renew a lease, so that a renewal takes no additional request.
	holders map[int64]certs.Identity
}

// check is the authorization of one request.
type check struct {
	*enforcer
	ctx    context.Context
	writer acl.Writer
	prefix string
	// revisions holds the modification revisions of the keys that the writer has read.
	revisions map[string]int64
	// err is the first failed read, which voids the decision.
	err error
}

// begin returns nil if the caller is not restricted.
func (e *enforcer) begin(ctx context.Context) *check {
	caller := transport.PeerOf(ctx)
	if role := caller.Identity.Role; role != certs.Tablet && role != certs.Gateway {
		return nil
	}
	c := &check{
		enforcer: e, ctx: ctx, prefix: cmp.Or(e.cfg.Prefix, etcd.DefaultPrefix) + "/", revisions: map[string]int64{},
	}
	c.writer = acl.Writer{
		Role: caller.Identity.Role, Restricted: e.cfg.RestrictGateways, Get: c.get,
		Covers: func(host string) bool { return caller.Cert.VerifyHostname(host) == nil },
		Shards: certs.ShardsOf(caller.Cert),
	}
	return c
}

func (c *check) get(key string) []byte {
	// Only the first read needs to wait for the quorum.
	resp, err := c.server.Range(c.ctx, &pb.RangeRequest{
		Key: []byte(c.prefix + key), Serializable: len(c.revisions) > 0,
	})
	c.revisions[key], c.err = 0, cmp.Or(c.err, err)
	if err != nil || len(resp.Kvs) == 0 {
		return nil
	}
	c.revisions[key] = resp.Kvs[0].ModRevision
	return resp.Kvs[0].Value
}

// leaseKeys counts the keys of a lease that are the caller's and those that are not.
func (c *check) leaseKeys(id int64) (own, foreign int) {
	resp, err := c.server.LeaseTimeToLive(c.ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
	if !errors.Is(err, lease.ErrLeaseNotFound) {
		c.err = cmp.Or(c.err, err)
	}
	for _, full := range resp.GetKeys() {
		if key, ok := strings.CutPrefix(string(full), c.prefix); ok && c.writer.HoldsLease(key) {
			own++
		} else {
			foreign++
		}
	}
	return own, foreign
}

// authorize returns nil if the request may proceed, and audits a denial.
func (c *check) authorize(allowed bool, action, object string) error {
	if c.err != nil {
		return status.Errorf(codes.Unavailable, "cannot authorize the request: %v", c.err)
	}
	if allowed {
		return nil
	}
	c.record(c.ctx, action, object, audit.Denied)
	return status.Errorf(codes.PermissionDenied, "%s may not change %s", access.Caller(c.ctx), object)
}

func (e *enforcer) record(ctx context.Context, action, object string, result audit.Result) {
	entry := audit.Entry{Actor: access.Caller(ctx).String(), Action: action, Object: object, Result: result}
	if p, ok := peer.FromContext(ctx); ok {
		entry.Peer = p.Addr.String()
	}
	e.audit.Record(entry)
}

func (e *enforcer) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	c := e.begin(ctx)
	if c == nil {
		resp, err := next(ctx, req)
		if access.Caller(ctx).Role == certs.Admin && err == nil {
			for _, key := range writtenKeys(req) {
				e.record(ctx, "Write", key, audit.OK)
			}
		}
		return resp, err
	}
	var err error
	switch r := req.(type) {
	case *pb.RangeRequest, *pb.LeaseTimeToLiveRequest, *pb.StatusRequest:
	case *pb.LeaseGrantRequest:
		err = c.authorize(r.ID == 0, "LeaseGrant", "the ID of a lease")
	case *pb.LeaseRevokeRequest:
		_, foreign := c.leaseKeys(r.ID)
		err = c.authorize(foreign == 0, "LeaseRevoke", fmt.Sprintf("lease %x", r.ID))
	case *pb.TxnRequest:
		object, allowed := c.txn(r)
		if !allowed && c.err == nil {
			// A write that is based on outdated records is a conflict, which the caller retries.
			if resp, err := next(ctx, &pb.TxnRequest{Compare: r.Compare}); err != nil ||
				!resp.(*pb.TxnResponse).Succeeded {
				return resp, err
			}
		}
		if err = c.authorize(allowed, "Txn", object); err == nil {
			return c.commit(r, next)
		}
	default:
		err = c.authorize(false, fmt.Sprintf("%T", req), "etcd")
	}
	if err != nil {
		return nil, err
	}
	return next(ctx, req)
}

// commit runs an authorized transaction. It audits changes to users, databases and vschemas, which
// a stolen gateway key could otherwise make without a trace.
func (c *check) commit(r *pb.TxnRequest, next grpc.UnaryHandler) (any, error) {
	resp, err := next(c.ctx, r)
	for _, key := range writtenKeys(r) {
		switch class := topo.Classify(strings.TrimPrefix(key, c.prefix)); {
		case class != topo.ClassUser && class != topo.ClassVSchema && class != topo.ClassDatabase:
		case err == nil && resp.(*pb.TxnResponse).Succeeded:
			c.record(c.ctx, "Write", key, audit.OK)
		default:
			c.record(c.ctx, "Write", key, audit.Failed)
		}
	}
	return resp, err
}

// writtenKeys returns the keys that a request may write, or the start of a range.
func writtenKeys(req any) (keys []string) {
	switch r := req.(type) {
	case *pb.PutRequest:
		keys = append(keys, string(r.GetKey()))
	case *pb.DeleteRangeRequest:
		keys = append(keys, string(r.GetKey()))
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
			keys = slices.Concat(keys, writtenKeys(op.GetRequestPut()), writtenKeys(op.GetRequestDeleteRange()),
				writtenKeys(op.GetRequestTxn()))
		}
	}
	return slices.DeleteFunc(keys, func(key string) bool { return key == "" })
}

// txn accepts only what topo.Store sends: plain puts and single deletes, without an else branch.
// It makes the transaction fail if a record changes between the decision and the write.
func (c *check) txn(r *pb.TxnRequest) (deniedObject string, allowed bool) {
	if len(r.Failure) > 0 || uint(len(r.Success)) > c.server.Cfg.MaxTxnOps {
		return "keys with this form of transaction", false
	}
	ops := make([]topo.Op, len(r.Success))
	for i, op := range r.Success {
		switch put, del := op.GetRequestPut(), op.GetRequestDeleteRange(); {
		case put != nil && !put.IgnoreValue && !put.IgnoreLease:
			ops[i] = topo.Op{Key: string(put.Key), Value: put.Value, Lease: topo.LeaseID(put.Lease)}
		case del != nil && len(del.RangeEnd) == 0:
			ops[i] = topo.Op{Key: string(del.Key), Delete: true}
		default:
			return "keys with this form of transaction", false
		}
		if ops[i].Key, allowed = strings.CutPrefix(ops[i].Key, c.prefix); !allowed {
			return ops[i].Key + ", which is outside the --etcd-prefix of `pelorus run topo`", false
		}
	}
	for _, op := range ops {
		if !c.writer.Allows(op, ops) {
			return c.prefix + op.Key, false
		}
		if revision, read := c.revisions[op.Key]; read {
			r.Compare = append(r.Compare, &pb.Compare{
				Key: []byte(c.prefix + op.Key), Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
				TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
			})
		}
		if op.Lease != 0 {
			if _, foreign := c.leaseKeys(int64(op.Lease)); foreign > 0 {
				return fmt.Sprintf("lease %x", int64(op.Lease)), false
			}
		}
	}
	return "", true
}

func (e *enforcer) stream(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, checkedStream{s, e})
}

// checkedStream keeps a caller from renewing another's lease, which would delay a failover.
type checkedStream struct {
	grpc.ServerStream
	enforcer *enforcer
}

// RecvMsg implements grpc.ServerStream.
func (s checkedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if r, ok := m.(*pb.LeaseKeepAliveRequest); ok && err == nil {
		if c := s.enforcer.begin(s.Context()); c != nil {
			return c.renewal(r.ID)
		}
	}
	return err
}

func (c *check) renewal(id int64) error {
	c.mu.Lock()
	known := c.holders[id] == access.Caller(c.ctx)
	c.mu.Unlock()
	if known {
		return nil
	}
	own, foreign := c.leaseKeys(id)
	if own > 0 {
		c.mu.Lock()
		if len(c.holders) >= maxHolders {
			clear(c.holders)
		}
		c.holders[id] = access.Caller(c.ctx)
		c.mu.Unlock()
	}
	return c.authorize(own > 0 || foreign == 0, "LeaseKeepAlive", fmt.Sprintf("lease %x", id))
}
