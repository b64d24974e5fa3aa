package bus

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// listTimeout is short because DDL is announced before it is acknowledged, and must not stall
	// while etcd is down.
	listTimeout = 2 * time.Second
	// replyTimeout is how long a broadcast waits for replies, unless it has a limit of its own.
	replyTimeout = 3 * time.Second
	// maxListedGateways limits the gateways that a warning names.
	maxListedGateways = 16
)

// ReplyTime returns the time that a broadcast allows etcd for storing the replies of that many
// gateways, in addition to its timeout. Each reply is one write.
func ReplyTime(gateways int) time.Duration { return time.Duration(gateways) * 500 * time.Microsecond }

// broadcast is a request to the registered gateways. A gateway that lost contact with etcd more
// than RegistrationTTL ago takes no part.
type broadcast struct {
	request proto.Message
	// to selects the recipients. If it is nil, all gateways receive the request.
	to func(Gateway) bool
	// listWait limits the read of the registrations, and replyWait the wait for replies. Zero
	// selects requestTTL and replyTimeout.
	listWait, replyWait time.Duration
}

// outcome is the result of a broadcast.
type outcome struct {
	// replies holds an encoded busv1.Reply from each gateway that answered.
	replies []reply
	// silent names the gateways that are still registered and did not answer in time.
	silent []string
}

type reply struct {
	gateway string
	value   []byte
}

// send returns once each recipient has replied or left, or replyWait has passed. It writes nothing
// if there is no recipient.
func (b broadcast) send(ctx context.Context, t *topo.Topo) (outcome, error) {
	ctx, cancel := t.WithTimeout(ctx, requestTTL, totalRequests)
	defer cancel()
	listing, cancelListing := t.WithTimeout(ctx, cmp.Or(b.listWait, requestTTL), 2)
	defer cancelListing()
	registered, listed, err := t.List(listing, gatewaysPrefix)
	if err != nil {
		return outcome{}, fmt.Errorf("list the gateways: %w", err)
	}
	awaited := map[uint32]string{}
	for _, kv := range registered {
		number, ok := numberOf(kv.Key)
		gateway := decodeGateway(kv)
		selected := b.to == nil || b.to(gateway)
		if ok && selected {
			awaited[number] = gateway.Name
		}
	}
	if len(awaited) == 0 {
		return outcome{}, nil
	}

	request := newPending(broadcastsPrefix)
	defer request.withdraw(ctx, t)
	replyWait := cmp.Or(b.replyWait, replyTimeout) + ReplyTime(len(awaited))
	// The etcd client creates one watch at a time. While the store is slow, those of other
	// goroutines can therefore delay these by several requests.
	waiting, stopWaiting := t.WithTimeout(ctx, replyWait, totalRequests)
	defer stopWaiting()
	replies, err := t.Watch(waiting, request.replies, topo.CurrentRevision)
	if err != nil {
		return outcome{}, fmt.Errorf("watch for the gateways' replies: %w", err)
	}
	registrations, err := t.Watch(waiting, gatewaysPrefix, listed)
	if err != nil {
		return outcome{}, fmt.Errorf("watch the gateways: %w", err)
	}
	if err := request.write(waiting, t, b.request, slices.Sorted(maps.Keys(awaited))); err != nil {
		return outcome{}, fmt.Errorf("send a request to the gateways: %w", err)
	}

	var out outcome
	recipients := len(awaited)
	tooLate := time.After(t.Allow(replyWait, exchangeRequests))
	for open := true; open && len(awaited) > 0; {
		var batch []topo.Event
		select {
		case batch, open = <-replies:
		case batch, open = <-registrations:
		case <-tooLate:
			open = false
		}
		for _, e := range batch {
			number, ok := numberOf(e.KV.Key)
			name, isAwaited := awaited[number]
			isReply := strings.HasPrefix(e.KV.Key, repliesPrefix)
			switch {
			case !ok || !isAwaited:
			case isReply && !e.Deleted:
				out.replies = append(out.replies, reply{gateway: name, value: e.KV.Value})
				delete(awaited, number)
			case !isReply && e.Deleted:
				// A gateway that stops during a rolling restart must not delay a cutover.
				delete(awaited, number)
			}
		}
	}
	request.isAnswered = len(out.replies) == recipients
	out.silent = slices.Sorted(maps.Values(awaited))
	return out, nil
}

// gather passes each successful response to use, which may be nil. It returns a warning for each
// gateway that failed, and one for all that were silent.
func gather[Response proto.Message](o outcome, use func(gateway string, r Response)) (warnings []error) {
	var none Response
	for _, r := range o.replies {
		response := none.ProtoReflect().New().Interface().(Response)
		if err := decodeReply(r.value, response); err != nil {
			warnings = append(warnings, fmt.Errorf("gateway %s: %w", r.gateway, err))
		} else if use != nil {
			use(r.gateway, response)
		}
	}
	if len(o.silent) > 0 {
		warnings = append(warnings, errcode.New(errcode.GatewaysSilent, prose.List(o.silent, maxListedGateways)))
	}
	return warnings
}
