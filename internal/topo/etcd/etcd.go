// Package etcd implements topo.Store with the etcd v3 API.
//
// Reads are linearizable and uncached, and writes are transactions. The store avoids unresponsive
// members. After any error other than those that package topo defines, the outcome of a write is
// unknown.
package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// DefaultPrefix is the default prefix of all keys of a cluster.
	DefaultPrefix = "/pelorus"
	// listPageSize is the number of keys per list request. 1,000 records of about 200 bytes are
	// well below etcd's message limits.
	listPageSize = 1000
	// txnRetryTimeout limits the retry of a transaction whose response was lost. A healthy etcd
	// responds within milliseconds.
	txnRetryTimeout = 2 * time.Second
	// listAttempts limits how often a list restarts because its revision was compacted between
	// pages.
	listAttempts = 3
	// maxDescribedKeys limits the keys that the error of a conflict names.
	maxDescribedKeys = 8
	// acceptTimeout limits the wait for a TCP connection, which the kernel accepts even for a slow
	// member. It is short, because a new attempt notices the end of a partition sooner.
	acceptTimeout = 3 * time.Second
	// connectTimeout adds the round trips of TLS and HTTP/2. With less, a process that lost its
	// connection could not open another for as long as etcd stayed slow.
	connectTimeout = acceptTimeout + 3*topo.MaxLatency
)

// Config holds the etcd connection settings.
type Config struct {
	// Endpoints are URLs or HOST:PORT. A single file:///PATH names a file that lists them, and
	// whose changes the store follows.
	Endpoints []string
	// Prefix separates clusters that share one etcd; DefaultPrefix if empty.
	Prefix string
	Auth
	// Node, if it has certificates, secures the connection unless Auth names TLS files.
	Node *transport.Node
	// DialTimeout limits the initial connection when a password is used. The default is 5s.
	DialTimeout time.Duration
	// Logger receives the client's warnings. The default is slog.Default.
	Logger *slog.Logger
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if len(c.Endpoints) == 0 {
		return fmt.Errorf("etcd: no endpoint given: %w", topo.ErrInvalid)
	}
	for _, e := range c.Endpoints {
		if strings.TrimSpace(e) == "" {
			return fmt.Errorf("etcd: an endpoint is empty: %w", topo.ErrInvalid)
		}
	}
	if c.Prefix != "" && (!strings.HasPrefix(c.Prefix, "/") || strings.HasSuffix(c.Prefix, "/")) {
		return fmt.Errorf("etcd: prefix %q must begin with a slash and not end with one: %w", c.Prefix, topo.ErrInvalid)
	}
	if (c.Username == "") != (c.PasswordFile == "") {
		return fmt.Errorf("etcd: user and password file must be given together: %w", topo.ErrInvalid)
	}
	if (c.CertFile == "") != (c.KeyFile == "") {
		return fmt.Errorf("etcd: certificate and key must be given together: %w", topo.ErrInvalid)
	}
	return nil
}

// Store is a topo.Store backed by etcd. Create it with Open.
type Store struct {
	client *clientv3.Client
	// members is nil with a single, fixed endpoint.
	members     *memberMonitor
	prefix      string
	connections *connectionCounter
	meter       topo.Meter
}

// Open creates a store without waiting for a connection. An unreachable cluster is reported by the
// first request.
func Open(cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	log := cfg.Logger
	if log == nil {
		log = slog.Default()
	}
	file := cfg.endpointsFile()
	cfg, err := cfg.Resolve()
	if err != nil {
		return nil, err
	}
	dial, err := cfg.dialer(log)
	if err != nil {
		return nil, err
	}
	password, err := cfg.password()
	if err != nil {
		return nil, err
	}
	prefix := cfg.Prefix
	if prefix == "" {
		prefix = DefaultPrefix
	}
	timeout := cfg.DialTimeout
	if timeout == 0 {
		timeout = 5 * time.Second
	}
	config := clientv3.Config{
		Endpoints: cfg.Endpoints, Username: cfg.Username, Password: password,
		DialTimeout: timeout, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 3 * time.Second,
		Logger: ZapLogger(log.With("client", "etcd"), slog.LevelError),
		// Reconnect within a second after a long outage. gRPC's default backoff grows to two
		// minutes.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second,
			},
			MinConnectTimeout: connectTimeout,
		})},
	}
	config.DialOptions = append(config.DialOptions, cfg.credentials())
	members, err := watchMembers(&config, file, dial, log)
	if err != nil {
		return nil, fmt.Errorf("etcd: %w", err)
	}
	connections := new(connectionCounter)
	config.DialOptions = append(config.DialOptions, grpc.WithStatsHandler(connections))
	client, err := clientv3.New(config)
	if err != nil {
		members.close()
		return nil, fmt.Errorf("etcd at %s: %w", strings.Join(cfg.Endpoints, ","), err)
	}
	if members != nil {
		members.storeClient.Store(client)
	}
	return &Store{client: client, members: members, prefix: prefix + "/", connections: connections}, nil
}

// Latency returns how slowly etcd responds; see topo.Meter.
func (s *Store) Latency() time.Duration { return s.meter.Latency() }

// measure sends a request and records its response time.
func measure[T any](ctx context.Context, meter *topo.Meter, request func(context.Context) (T, error)) (T, error) {
	sent := time.Now()
	out, err := request(ctx)
	if err == nil {
		meter.Observe(sent)
	}
	return out, err
}

// Get implements topo.Store.
func (s *Store) Get(ctx context.Context, key string) (topo.KV, error) {
	resp, err := s.get(ctx, s.prefix+key)
	if err != nil {
		return topo.KV{}, fmt.Errorf("etcd get %s: %w", key, ctxError(ctx, err))
	}
	if len(resp.Kvs) == 0 {
		return topo.KV{}, fmt.Errorf("%s: %w", key, topo.ErrNotFound)
	}
	return s.kv(resp.Kvs[0]), nil
}

func (s *Store) get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return withFailover(ctx, s, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return s.client.Get(ctx, key, opts...)
	})
}

// List implements topo.Store. Long lists are read in pages at a single revision.
func (s *Store) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	var err error
	for range listAttempts {
		var kvs []topo.KV
		var rev int64
		if kvs, rev, err = s.list(ctx, prefix); err == nil {
			return kvs, rev, nil
		}
		if !errors.Is(err, rpctypes.ErrCompacted) {
			break
		}
	}
	return nil, 0, fmt.Errorf("etcd list %s: %w", prefix, ctxError(ctx, err))
}

func (s *Store) list(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	from, end := s.prefix+prefix, clientv3.GetPrefixRangeEnd(s.prefix+prefix)
	var kvs []topo.KV
	var rev int64
	for {
		resp, err := s.get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(listPageSize), clientv3.WithRev(rev))
		if err != nil {
			return nil, 0, err
		}
		if rev == 0 {
			rev = resp.Header.Revision
		}
		for _, kv := range resp.Kvs {
			kvs = append(kvs, s.kv(kv))
		}
		if !resp.More || len(resp.Kvs) == 0 {
			return kvs, rev, nil
		}
		from = string(resp.Kvs[len(resp.Kvs)-1].Key) + "\x00"
	}
}

// Txn implements topo.Store.
func (s *Store) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if err := topo.CheckTxn(cmps, ops); err != nil {
		return 0, err
	}
	ifs := make([]clientv3.Cmp, len(cmps))
	for i, c := range cmps {
		ifs[i] = clientv3.Compare(clientv3.ModRevision(s.prefix+c.Key), "=", c.Revision)
		if c.Prefix {
			ifs[i] = clientv3.Compare(clientv3.ModRevision(s.prefix+c.Key), "<", c.Revision+1).WithPrefix()
		}
	}
	thens := make([]clientv3.Op, len(ops))
	for i, op := range ops {
		if op.Delete {
			thens[i] = clientv3.OpDelete(s.prefix + op.Key)
		} else {
			thens[i] = clientv3.OpPut(s.prefix+op.Key, string(op.Value), clientv3.WithLease(clientv3.LeaseID(op.Lease)))
		}
	}
	if len(ifs) > maxFlatOps || len(thens) > maxFlatOps {
		thens = s.nest(ifs, thens)
		ifs = nil
	}
	resp, err := s.commit(ctx, ifs, thens)
	outcomeUnknown := err != nil && isAmbiguous(err)
	canRetry := ctx.Err() == nil && s.members != nil
	if outcomeUnknown && canRetry && appliesAtMostOnce(cmps, ops) {
		retryCtx, cancel := context.WithTimeout(ctx, txnRetryTimeout+s.Latency())
		// A failed comparison is inconclusive, because the first attempt may have succeeded. The
		// outcome then remains unknown.
		if second, err2 := s.commit(retryCtx, ifs, thens); err2 == nil && second.Succeeded {
			resp, err = second, nil
		}
		cancel()
	}
	switch {
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return 0, fmt.Errorf("etcd transaction: lease %w", topo.ErrNotFound)
	case errors.Is(err, rpctypes.ErrNoSpace):
		return 0, topo.ErrFull
	case errors.Is(err, rpctypes.ErrDuplicateKey):
		return 0, fmt.Errorf("etcd transaction changes a key twice: %w", topo.ErrInvalid)
	case errors.Is(err, rpctypes.ErrKeyNotFound): // see nest
		return 0, fmt.Errorf("%s: %w", describe(cmps), topo.ErrConflict)
	case errors.Is(err, rpctypes.ErrTooManyOps), errors.Is(err, rpctypes.ErrRequestTooLarge):
		return 0, fmt.Errorf("etcd transaction: %w; its --max-txn-ops and --max-request-bytes must not be below "+
			"their defaults: %w", err, topo.ErrInvalid)
	case status.Code(err) == codes.PermissionDenied, errors.Is(err, rpctypes.ErrPermissionDenied):
		return 0, fmt.Errorf("etcd transaction: %w%s", err, denialHint(ops))
	case err != nil:
		return 0, fmt.Errorf("etcd transaction: %w", ctxError(ctx, err))
	case !resp.Succeeded:
		return 0, fmt.Errorf("%s: %w", describe(cmps), topo.ErrConflict)
	}
	return resp.Header.Revision, nil
}

// denialHint returns the likely causes of a denied transaction, or "". An external etcd is easily
// set up without the keys that gateways write for databases and journaled DDL.
func denialHint(ops []topo.Op) string {
	isWrittenForDDL := func(op topo.Op) bool {
		isWorkflowLock := strings.HasPrefix(op.Key, topo.LocksRange+"workflows/")
		return isWorkflowLock || topo.IsJournalKey(op.Key) || topo.Classify(op.Key) == topo.ClassDatabase
	}
	if !slices.ContainsFunc(ops, isWrittenForDDL) {
		return ""
	}
	return "; check --restrict-gateways of `pelorus run topo`, or the permissions of an external etcd"
}

// commit sends a transaction once. It waits until ctx is done or the member is found to be
// unresponsive.
func (s *Store) commit(ctx context.Context, ifs []clientv3.Cmp, thens []clientv3.Op) (*clientv3.TxnResponse, error) {
	if s.members != nil {
		defer time.AfterFunc(s.suspectAfter(), s.members.triggerProbe).Stop()
	}
	return measure(ctx, &s.meter, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).If(ifs...).Then(thens...).Commit()
	})
}

// appliesAtMostOnce reports whether a transaction is safe to resend. That is the case if it
// modifies a key that it requires to be at a specific revision, because revisions never repeat.
// Requiring a key to be absent is not enough, since the key may be deleted again.
func appliesAtMostOnce(cmps []topo.Cmp, ops []topo.Op) bool {
	return slices.ContainsFunc(cmps, func(c topo.Cmp) bool {
		return c.Revision != 0 && slices.ContainsFunc(ops, func(op topo.Op) bool { return op.Key == c.Key })
	})
}

func describe(cmps []topo.Cmp) string {
	keys := make([]string, len(cmps))
	for i, c := range cmps {
		keys[i] = c.Key
	}
	return prose.List(keys, maxDescribedKeys)
}

// Watch implements topo.Store. After a lost connection, the client resumes on another member from
// its last revision. memberMonitor closes connections to stalled members to trigger this. A member
// without a leader ends the watch, so that callers do not rely on a partitioned minority.
func (s *Store) Watch(ctx context.Context, prefix string, revision int64) (<-chan []topo.Event, error) {
	// For topo.CurrentRevision, this asks for revision 0, which has the same meaning in etcd.
	in := s.client.Watch(clientv3.WithRequireLeader(ctx), s.prefix+prefix, clientv3.WithPrefix(),
		clientv3.WithRev(revision+1))
	out := make(chan []topo.Event)
	go s.forward(ctx, in, out)
	return out, nil
}

// forward sends the events of each revision as one batch.
func (s *Store) forward(ctx context.Context, in clientv3.WatchChan, out chan<- []topo.Event) {
	defer close(out)
	for resp := range in {
		if resp.Err() != nil {
			return
		}
		for events := resp.Events; len(events) > 0; {
			n := 1
			for n < len(events) && events[n].Kv.ModRevision == events[0].Kv.ModRevision {
				n++
			}
			select {
			case out <- s.events(events[:n]):
			case <-ctx.Done():
				return
			}
			events = events[n:]
		}
	}
}

func (s *Store) events(in []*clientv3.Event) []topo.Event {
	out := make([]topo.Event, len(in))
	for i, e := range in {
		out[i] = topo.Event{KV: s.kv(e.Kv), Deleted: e.Type == clientv3.EventTypeDelete}
	}
	return out
}

// Grant implements topo.Store. The ttl is rounded up to whole seconds.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (topo.LeaseID, error) {
	if ttl <= 0 {
		return 0, fmt.Errorf("lease TTL %s: %w", ttl, topo.ErrInvalid)
	}
	// Retrying is safe, because a lease whose response was lost simply expires.
	resp, err := withFailover(ctx, s, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return s.client.Grant(ctx, int64((ttl+time.Second-1)/time.Second))
	})
	if errors.Is(err, rpctypes.ErrNoSpace) {
		return 0, topo.ErrFull
	}
	if err != nil {
		return 0, fmt.Errorf("etcd lease: %w", ctxError(ctx, err))
	}
	return topo.LeaseID(resp.ID), nil
}

// KeepAlive implements topo.Store.
func (s *Store) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	resp, err := withFailover(ctx, s, func(ctx context.Context) (*etcdserverpb.LeaseKeepAliveResponse, error) {
		return s.keepAlive(ctx, id)
	})
	if err != nil {
		return 0, leaseError(ctx, "keep alive", id, err)
	}
	if resp.TTL <= 0 {
		return 0, fmt.Errorf("lease %x: %w", int64(id), topo.ErrNotFound)
	}
	return time.Duration(resp.TTL) * time.Second, nil
}

// keepAlive sends one renewal on a dedicated stream and waits for a connection until ctx is done.
// The etcd client's own method retries in a busy loop while etcd is unreachable.
func (s *Store) keepAlive(ctx context.Context, id topo.LeaseID) (*etcdserverpb.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithCancel(ctx) // ends the stream
	defer cancel()
	stream, err := etcdserverpb.NewLeaseClient(s.client.ActiveConnection()).LeaseKeepAlive(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	if err := stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil {
		return nil, err
	}
	return stream.Recv()
}

// TimeToLive implements topo.Store.
func (s *Store) TimeToLive(ctx context.Context, id topo.LeaseID) (left, granted time.Duration, err error) {
	resp, err := withFailover(ctx, s, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return s.client.TimeToLive(ctx, clientv3.LeaseID(id))
	})
	if err != nil {
		return 0, 0, leaseError(ctx, "time to live", id, err)
	}
	if resp.TTL < 0 {
		return 0, 0, fmt.Errorf("lease %x: %w", int64(id), topo.ErrNotFound)
	}
	return time.Duration(resp.TTL) * time.Second, time.Duration(resp.GrantedTTL) * time.Second, nil
}

// Revoke implements topo.Store.
func (s *Store) Revoke(ctx context.Context, id topo.LeaseID) error {
	_, err := withFailover(ctx, s, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
		return s.client.Revoke(ctx, clientv3.LeaseID(id))
	})
	if err != nil {
		return leaseError(ctx, "revoke", id, err)
	}
	return nil
}

// Close ends the connection and all watches.
func (s *Store) Close() error {
	s.members.close()
	if err := s.client.Close(); err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("close the etcd client: %w", err)
	}
	return nil
}

// Compact discards history up to and including revision. It is meant for tests, since etcd compacts
// automatically.
func (s *Store) Compact(ctx context.Context, revision int64) error {
	if _, err := s.client.Compact(ctx, revision, clientv3.WithCompactPhysical()); err != nil {
		return fmt.Errorf("etcd compact at %d: %w", revision, err)
	}
	return nil
}

func (s *Store) kv(kv *mvccpb.KeyValue) topo.KV {
	return topo.KV{
		Key: strings.TrimPrefix(string(kv.Key), s.prefix), Value: kv.Value, ModRevision: kv.ModRevision,
		Lease: topo.LeaseID(kv.Lease),
	}
}

func leaseError(ctx context.Context, what string, id topo.LeaseID, err error) error {
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return fmt.Errorf("lease %x: %w", int64(id), topo.ErrNotFound)
	}
	return fmt.Errorf("etcd %s of lease %x: %w", what, int64(id), ctxError(ctx, err))
}

// ctxError wraps the context's error, if there is one, in addition to gRPC's version of it.
func ctxError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("%w (%w)", ctx.Err(), err)
	}
	return err
}
