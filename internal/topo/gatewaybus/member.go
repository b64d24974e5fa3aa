package gatewaybus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// MaxMembers is the number of gateways that can take part.
const MaxMembers = 512

const maxReplyBytes = 1 << 20

// Member is a gateway's end of the bus.
type Member struct {
	Topo *topo.Topo
	Name string // for operators, such as host:port
	Log  *slog.Logger
	// Joined receives the member's number, which is below MaxMembers and unique among the members.
	// It is called again after each interruption, with the same number if that is still free.
	Joined func(number uint32)
	// Handle runs a request and returns the connections that it selected. Calls do not overlap.
	Handle func(context.Context, *topov1.GatewayRequest) ([]*topov1.ClientConnection, error)
	// Describe, if set, returns the registration. Changes are published within four seconds.
	Describe func() Info

	number int
	lease  topo.LeaseID
}

// Run answers requests until ctx ends.
func (m *Member) Run(ctx context.Context) {
	backoff := retry.Backoff{Min: 50 * time.Millisecond, Max: 2 * time.Second}
	for attempt := 1; ctx.Err() == nil; attempt++ {
		if err := m.join(ctx); err == nil {
			attempt = 1
			m.serve(ctx)
		} else if attempt == 3 {
			m.Log.Warn("cannot receive requests for other gateways' KILL and account changes; retrying", "error", err)
		}
		_ = retry.Sleep(ctx, backoff.Delay(attempt)) // the loop checks ctx
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = m.Topo.Revoke(ctx, m.lease) // otherwise it expires
}

// join claims a number under a new lease.
func (m *Member) join(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaseTTL)
	defer cancel()
	members, _, err := m.Topo.List(ctx, membersPrefix)
	if err != nil {
		return err
	}
	lease, err := m.Topo.Grant(ctx, leaseTTL)
	if err != nil {
		return err
	}
	for i := range MaxMembers {
		number := (m.number + i) % MaxMembers
		free := topo.Cmp{Key: membersPrefix + strconv.Itoa(number)}
		if at := slices.IndexFunc(members, func(kv topo.KV) bool { return kv.Key == free.Key }); at >= 0 {
			if members[at].Lease != m.lease {
				continue
			}
			free.Revision = members[at].ModRevision
		}
		_, err := m.Topo.Txn(ctx, []topo.Cmp{free}, []topo.Op{{Key: free.Key, Value: []byte(m.Name), Lease: lease}})
		if err == nil {
			m.number, m.lease = number, lease
			m.Joined(uint32(number))
		}
		if !errors.Is(err, topo.ErrConflict) {
			return err
		}
	}
	return fmt.Errorf("all %d gateway numbers are in use", MaxMembers)
}

// serve returns when the lease or the watch is lost.
func (m *Member) serve(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	renewing := make(chan struct{})
	defer func() { cancel(); <-renewing }()
	go func() {
		defer close(renewing)
		defer cancel()
		var published Info
		_ = retry.Poll(ctx, leaseTTL/3, func() (bool, error) { // after an error, Run joins again
			ctx, cancel := context.WithTimeout(ctx, leaseTTL)
			defer cancel()
			_, err := m.Topo.KeepAlive(ctx, m.lease)
			if err == nil {
				_ = m.publish(ctx, &published) // the next renewal tries again
			}
			return false, err
		})
	}()
	pending, revision, err := m.Topo.List(ctx, requestsPrefix)
	if err != nil {
		return
	}
	events, err := m.Topo.Watch(ctx, requestsPrefix, revision)
	if err != nil {
		return
	}
	for _, kv := range pending {
		m.answer(ctx, kv.Key)
	}
	for batch := range events {
		for _, e := range batch {
			if !e.Deleted {
				m.answer(ctx, e.KV.Key)
			}
		}
	}
}

// answer runs a request unless its sender has given up. The sender reports a missing reply.
func (m *Member) answer(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	req, reply := new(topov1.GatewayRequest), new(topov1.GatewayReply)
	kv, err := m.Topo.Get(ctx, key)
	if err != nil || proto.Unmarshal(kv.Value, req) != nil {
		return
	}
	if req.Gateway == nil || req.GetGateway() == m.Name {
		if reply.Connections, err = m.Handle(ctx, req); err != nil {
			return
		}
	}
	for all := len(reply.Connections); proto.Size(reply) > maxReplyBytes; {
		reply.Connections = reply.Connections[:len(reply.Connections)*3/4]
		reply.Omitted = new(uint32(all - len(reply.Connections)))
	}
	op := topo.Op{Key: repliesPrefix + path.Base(key) + "/" + strconv.Itoa(m.number), Lease: kv.Lease}
	if op.Value, err = proto.Marshal(reply); err == nil {
		_, err = m.Topo.Txn(ctx, nil, []topo.Op{op})
	}
	if err != nil {
		m.Log.Debug("cannot reply to a request", "error", err)
	}
}
