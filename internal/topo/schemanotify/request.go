package schemanotify

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Gateways have no connection to control nodes, so they pass requests through leased keys. A
// control node accepts a request by deleting its key.
const (
	requestsPrefix = topo.MetaPrefix + "schema/requests/"
	repliesPrefix  = topo.MetaPrefix + "schema/replies/"

	acceptTimeout, replyTimeout = 5 * time.Second, 14 * time.Second
	maxConcurrentRequests       = 8
)

// Request asks a control node to start an online schema change or, if Create is nil, to list them.
type Request struct {
	Create *controlv1.CreateMigrationRequest
}

// reply is encoded as JSON. Body is a protobuf message.
type reply struct {
	Body  []byte `json:"body,omitempty"`
	Error string `json:"error,omitempty"`
}

// Ask sends a request and decodes the response into out. It returns errcode.NoControlNode if no
// control node accepts the request. Of a control node's error, only the text is preserved.
func Ask(ctx context.Context, t *topo.Topo, r Request, out proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	body, err := proto.Marshal(r.Create)
	if err != nil {
		return err
	}
	lease, err := t.Grant(ctx, replyTimeout)
	if err != nil {
		return err
	}
	defer func() { _ = t.Revoke(ctx, lease) }() // otherwise it expires
	id := rand.Text()
	revision, err := t.Txn(ctx, nil, []topo.Op{{Key: requestsPrefix + id, Value: body, Lease: lease}})
	if err != nil {
		return err
	}
	replies := t.WatchRange(ctx, repliesPrefix+id)
	for unaccepted := time.After(acceptTimeout); ; {
		select {
		case <-unaccepted:
			if take(ctx, t, requestsPrefix+id, revision) {
				return errcode.New(errcode.NoControlNode)
			}
		case found, ok := <-replies:
			if !ok {
				return fmt.Errorf("the control node did not reply, so check `pelorus migration list`: %w", ctx.Err())
			}
			if text := found.Records[repliesPrefix+id]; text != nil {
				return decodeReply(text, out)
			}
		}
	}
}

func decodeReply(text []byte, out proto.Message) error {
	var r reply
	if err := json.Unmarshal(text, &r); err != nil {
		return fmt.Errorf("decode the control node's reply: %w", err)
	}
	if r.Error != "" {
		return errors.New(r.Error)
	}
	return proto.Unmarshal(r.Body, out)
}

// take deletes a request and reports whether this call did so.
func take(ctx context.Context, store topo.Store, key string, revision int64) bool {
	_, err := store.Txn(ctx, []topo.Cmp{{Key: key, Revision: revision}}, []topo.Op{{Key: key, Delete: true}})
	return err == nil
}

// Serve answers requests until ctx is done. Each request is handled by one control node.
func Serve(ctx context.Context, t *topo.Topo, handle func(context.Context, Request) (proto.Message, error)) {
	var g errgroup.Group
	g.SetLimit(maxConcurrentRequests)
	defer func() { _ = g.Wait() }() // the handlers return nil
	for pending := range t.WatchRange(ctx, requestsPrefix) {
		for key := range pending.Records {
			g.Go(func() error {
				ctx, cancel := context.WithTimeout(ctx, replyTimeout)
				defer cancel()
				if kv, err := t.Get(ctx, key); err == nil && take(ctx, t, key, kv.ModRevision) {
					// If this fails, the gateway times out.
					_, _ = t.Txn(ctx, nil, []topo.Op{{
						Key: repliesPrefix + strings.TrimPrefix(key, requestsPrefix), Lease: kv.Lease,
						Value: answer(ctx, kv.Value, handle),
					}})
				}
				return nil
			})
		}
	}
}

func answer(ctx context.Context, body []byte, handle func(context.Context, Request) (proto.Message, error)) []byte {
	var request Request
	var response proto.Message
	var r reply
	var err error
	if len(body) > 0 {
		request.Create = new(controlv1.CreateMigrationRequest)
		err = proto.Unmarshal(body, request.Create)
	}
	if err == nil {
		response, err = handle(ctx, request)
	}
	if err == nil {
		r.Body, err = proto.Marshal(response)
	}
	if err != nil {
		r = reply{Error: err.Error()}
	}
	text, _ := json.Marshal(r) // cannot fail
	return text
}
