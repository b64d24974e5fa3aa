package bus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// acceptTimeout is how long a call waits for a control node to take it.
	acceptTimeout      = 5 * time.Second
	maxConcurrentCalls = 8
)

// ErrNoReply means that a control node took a call and did not reply in time. The request may have
// had its effect.
var ErrNoReply = errors.New("the control node did not reply")

// Call sends a request to one control node and fills response. It returns the handler's error,
// ErrNoReply, or errcode.NoControlNode if the request was certainly not handled.
func Call(ctx context.Context, t *topo.Topo, request, response proto.Message) error {
	ctx, cancel := t.WithTimeout(ctx, requestTTL, totalRequests)
	defer cancel()
	call := newPending(callsPrefix)
	defer call.withdraw(ctx, t)
	// WatchRange starts from a revision that the control node's first write has usually replaced,
	// and is then delayed. It is still needed, because only it survives an interruption.
	prompt, _ := t.Watch(ctx, call.replies, topo.CurrentRevision)
	if err := call.write(ctx, t, request, nil); err != nil {
		return err
	}
	replies := t.WatchRange(ctx, call.replies)
	unaccepted := time.After(t.Allow(acceptTimeout, exchangeRequests))
	for {
		select {
		case <-unaccepted:
			// Only one process can take the request. If the sender does, no control node ever will.
			if take(ctx, t, call.key, call.revision) {
				return errcode.New(errcode.NoControlNode)
			}
		case batch, ok := <-prompt:
			if !ok {
				prompt = nil
			} else if len(batch) > 0 && !batch[0].Deleted {
				call.isAnswered = true
				return decodeReply(batch[0].KV.Value, response)
			}
		case found, ok := <-replies:
			if !ok {
				return fmt.Errorf("%w: %w", ErrNoReply, ctx.Err())
			}
			for _, value := range found.Records {
				call.isAnswered = true
				return decodeReply(value, response)
			}
		}
	}
}

// take deletes a call and reports whether this process did so.
func take(ctx context.Context, t *topo.Topo, key string, revision int64) bool {
	_, err := t.Txn(ctx, []topo.Cmp{{Key: key, Revision: revision}}, []topo.Op{{Key: key, Delete: true}})
	return err == nil
}

// Serve answers calls until ctx is done. Every control node runs it, and each call is handled by at
// most one of them. Handlers run concurrently.
func Serve(ctx context.Context, t *topo.Topo, handlers ...Handler) {
	var running errgroup.Group
	running.SetLimit(maxConcurrentCalls)
	for calls := range t.WatchRange(ctx, callsPrefix) {
		for key := range calls.Records {
			running.Go(func() error {
				serveCall(ctx, t, key, handlers)
				return nil
			})
		}
	}
	_ = running.Wait() // the functions return nil
}

// serveCall reports no errors, because the sender notices a missing reply.
func serveCall(ctx context.Context, t *topo.Topo, key string, handlers []Handler) {
	ctx, cancel := t.WithTimeout(ctx, requestTTL, totalRequests)
	defer cancel()
	kv, err := t.Get(ctx, key)
	if err != nil {
		return
	}
	request := new(busv1.Request)
	if proto.Unmarshal(kv.Value, request) != nil {
		return
	}
	if !take(ctx, t, key, kv.ModRevision) {
		return
	}
	if reply, err := handlerFor(handlers, request).answer(ctx, request); err == nil {
		_ = writeReply(ctx, t, kv, "control", reply)
	}
}
