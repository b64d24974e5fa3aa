package bus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxGuesses is how many random numbers a gateway tries before it lists the registrations.
	maxGuesses = 8
	// RegistrationTTL limits how long a crashed gateway delays broadcasts.
	RegistrationTTL = 10 * time.Second
	// maxQueued limits the requests of one type that wait for their handler.
	maxQueued = 1024
)

// Member is a gateway's end of the bus. It keeps the gateway registered and answers broadcasts.
type Member struct {
	Topo *topo.Topo
	Log  *slog.Logger
	// Describe returns the registration. Changes are published within four seconds.
	Describe func() Gateway
	// Joined receives the member's number, which is below MaxMembers and unique among the members.
	// It is called again after each interruption, with the same number if that is still free. The
	// gateway must take its connection IDs from FirstConnectionID of that number.
	Joined func(number uint32)
	// Renewed, if set, is called whenever etcd has confirmed the registration. That happens every
	// four seconds or less while etcd is reachable.
	Renewed func()
	// Each handler receives its requests one at a time, in the order in which they were sent.
	Handlers []Handler

	number    uint32
	lease     topo.LeaseID
	published Gateway
	// queues is keyed by Handler.kind.
	queues map[protoreflect.FullName]chan received
	// last is the position of the newest request that was queued.
	last topo.Position
}

// received is a broadcast that waits for its handler.
type received struct {
	kv      topo.KV
	request *busv1.Request
	handler Handler
	// number is the member's number when the request arrived.
	number uint32
}

// Run answers requests until ctx ends.
func (m *Member) Run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	// One worker for each type keeps the phases of a cutover in order, and a slow reload of the
	// schema from delaying a KILL. The zero Handler stands for all unknown types.
	m.queues = map[protoreflect.FullName]chan received{}
	for _, h := range append([]Handler{{}}, m.Handlers...) {
		queue := make(chan received, maxQueued)
		defer close(queue)
		m.queues[h.kind] = queue
		workers.Go(func() {
			for r := range queue {
				m.answer(ctx, r)
			}
		})
	}

	backoff := retry.Backoff{Min: 50 * time.Millisecond, Max: 2 * time.Second}
	for attempt := 1; ctx.Err() == nil; attempt++ {
		if err := m.join(ctx); err == nil {
			attempt = 1
			m.serve(ctx)
		} else if attempt == 3 {
			m.Log.Warn("cannot register the gateway, so it misses KILL and changes of accounts and schemas; retrying",
				"error", err)
		}
		_ = retry.Sleep(ctx, backoff.Delay(attempt)) // the loop checks ctx
	}
	leaving, cancel := m.Topo.WithTimeout(context.WithoutCancel(ctx), time.Second, 1)
	defer cancel()
	_ = m.Topo.Revoke(leaving, m.lease) // otherwise it expires
}

// join registers the gateway under a free number and a new lease.
func (m *Member) join(ctx context.Context) error {
	ctx, cancel := m.Topo.WithTimeout(ctx, RegistrationTTL, 8)
	defer cancel()
	// The previous number is part of the IDs of open connections. Checking only that key also keeps
	// thousands of gateways from listing each other when etcd comes back.
	previous, err := m.Topo.Get(ctx, gatewayKey(m.number))
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return err
	}
	// The gateway's own registration may have outlived the interruption.
	available := err != nil || previous.Lease == m.lease
	lease, err := m.Topo.Grant(ctx, m.Topo.LeaseTTL(RegistrationTTL))
	if err != nil {
		return err
	}
	if available {
		if err := m.take(ctx, m.number, previous.ModRevision, lease); !errors.Is(err, topo.ErrConflict) {
			return err
		}
	}

	// In a fixed order, gateways that start together would all compete for each number.
	for range maxGuesses {
		if err := m.take(ctx, uint32(rand.N(MaxMembers)), 0, lease); !errors.Is(err, topo.ErrConflict) {
			return err
		}
	}
	registered, _, err := m.Topo.List(ctx, gatewaysPrefix)
	if err != nil {
		return err
	}
	taken := make(map[string]bool, len(registered))
	for _, kv := range registered {
		taken[kv.Key] = true
	}
	for _, number := range rand.Perm(MaxMembers) {
		if taken[gatewayKey(uint32(number))] {
			continue
		}
		if err := m.take(ctx, uint32(number), 0, lease); !errors.Is(err, topo.ErrConflict) {
			return err
		}
	}
	return fmt.Errorf("all %d gateway numbers are in use", MaxMembers)
}

// take registers the gateway under a number, if that key is still at revision.
func (m *Member) take(ctx context.Context, number uint32, revision int64, lease topo.LeaseID) error {
	g := m.Describe()
	first := m.lease == 0
	g.OneNumber = first || m.published.OneNumber && number == m.number
	if err := m.publish(ctx, g, number, lease, topo.Cmp{Key: gatewayKey(number), Revision: revision}); err != nil {
		return err
	}
	m.number = number
	m.lease = lease
	m.Joined(number)
	return nil
}

func gatewayKey(number uint32) string { return gatewaysPrefix + strconv.Itoa(int(number)) }

// publish writes the registration.
func (m *Member) publish(ctx context.Context, g Gateway, number uint32, lease topo.LeaseID, conds ...topo.Cmp) error {
	value, err := json.Marshal(g)
	if err != nil {
		return err
	}
	if _, err := m.Topo.Txn(ctx, conds, []topo.Op{{Key: gatewayKey(number), Value: value, Lease: lease}}); err != nil {
		return err
	}
	m.published = g
	return nil
}

// serve queues broadcasts until the lease or the watch is lost.
func (m *Member) serve(ctx context.Context) {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	renewing.Go(func() {
		defer cancel() // Run joins again
		_ = retry.Poll(ctx, RegistrationTTL/3, func() (bool, error) { return false, m.renew(ctx) })
	})

	// Requests that were sent during a short interruption are still there.
	waiting, revision, err := m.Topo.List(ctx, broadcastsPrefix)
	if err != nil {
		return
	}
	events, err := m.Topo.Watch(ctx, broadcastsPrefix, revision)
	if err != nil {
		return
	}
	slices.SortFunc(waiting, func(a, b topo.KV) int { return cmp.Compare(a.ModRevision, b.ModRevision) })
	for _, kv := range waiting {
		m.enqueue(kv)
	}
	for batch := range events {
		for _, e := range batch {
			if !e.Deleted {
				m.enqueue(e.KV)
			}
		}
	}
}

// renew keeps the registration alive and current.
func (m *Member) renew(ctx context.Context) error {
	ctx, cancel := m.Topo.WithTimeout(ctx, RegistrationTTL, 2)
	defer cancel()
	if _, err := m.Topo.KeepAlive(ctx, m.lease); err != nil {
		return err
	}
	if m.Renewed != nil {
		m.Renewed()
	}
	g := m.Describe()
	g.OneNumber = m.published.OneNumber
	if g != m.published {
		_ = m.publish(ctx, g, m.number, m.lease) // the next renewal tries again
	}
	return nil
}

// enqueue passes a broadcast to its worker, if it is for this gateway.
func (m *Member) enqueue(kv topo.KV) {
	// After an interruption, serve also lists the requests that it has queued before.
	at := topo.Position{Epoch: m.Topo.Epoch(), Revision: kv.ModRevision}
	if !at.After(m.last) {
		return
	}
	m.last = at
	request := new(busv1.Request)
	if proto.Unmarshal(kv.Value, request) != nil || !slices.Contains(request.GetRecipients(), m.number) {
		return
	}
	handler := handlerFor(m.Handlers, request)
	select {
	case m.queues[handler.kind] <- received{kv: kv, request: request, handler: handler, number: m.number}:
	default: // the sender reports the missing reply
	}
}

// answer runs a request and writes the reply. If that fails, the sender reports the missing reply.
func (m *Member) answer(ctx context.Context, r received) {
	if ctx.Err() != nil {
		return
	}
	recipients := len(r.request.GetRecipients())
	timeout := replyTimeout + ReplyTime(recipients)
	handling := context.WithValue(ctx, recipientsKey{}, recipients)
	if !r.handler.late {
		var cancel context.CancelFunc
		handling, cancel = m.Topo.WithTimeout(handling, timeout, 2)
		defer cancel()
		// A gateway that wakes from a pause must not run a KILL that was given up long ago.
		if _, err := m.Topo.Get(handling, r.kv.Key); err != nil {
			return
		}
	}
	reply, err := r.handler.answer(handling, r.request)
	if handling.Err() != nil {
		return // "did not answer" describes this better than the handler's error
	}
	if err == nil {
		writing, cancel := m.Topo.WithTimeout(ctx, timeout, 2)
		defer cancel()
		err = writeReply(writing, m.Topo, r.kv, strconv.Itoa(int(r.number)), reply)
	}
	if err != nil {
		m.Log.Debug("cannot reply to a request", "error", err)
	}
}
