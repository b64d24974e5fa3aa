package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// These limit a command without --wait. One with --wait has only its --timeout.
const (
	// controlStallLimit is how long a call stays open while the control node fails a small read
	// too.
	controlStallLimit = 2 * time.Minute
	// restartLimit is how long a control node that has dropped a call may refuse connections.
	restartLimit = 30 * time.Second
	// maxLostAttempts limits the attempts that end without a response. A peer that accepts
	// connections and never answers is probably no control node.
	maxLostAttempts = 20
)

// call sends a request to the control API, and waits for as long as the control node works, or
// until --timeout. If the response is lost, it repeats the request under the same ID.
func call[Req, Res any](
	ctx context.Context, a *app, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error),
	req *Req,
) (*Res, error) {
	var res *connect.Response[Res]
	err := a.send(ctx, any(req).(proto.Message), func(ctx context.Context, id request.Call) (err error) {
		attempt := connect.NewRequest(req)
		id.SetHeaders(attempt.Header())
		res, err = f(ctx, attempt)
		return err
	})
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}

// send calls attempt until the control node has answered. See call.
func (a *app) send(ctx context.Context, msg proto.Message, attempt func(context.Context, request.Call) error) error {
	method := strings.TrimSuffix(string(msg.ProtoReflect().Descriptor().Name()), "Request")
	class := request.ClassOf(method)
	id := new(request.Call)
	if class != request.Reads {
		id = a.newCall()
	}
	wait := progress.Wait{What: awaited(method, msg), Report: a.reportWait}
	if !a.waits {
		wait.StallLimit = controlStallLimit
		wait.Sensor = a.controlWorks
	}
	ctx, cancel := progress.WithTimeout(ctx, a.Timeout)
	defer cancel()
	var lost error // the first error after which the outcome is unknown
	var lostAt time.Time
	lostAttempts := 0
	answered := false
	err := wait.Until(ctx, func(ctx context.Context) error {
		if lost != nil && class == request.Unclassified {
			return progress.Fatal(lost)
		}
		err := attempt(ctx, *id)
		if answered = err == nil || !isUnanswered(err); answered {
			a.reached.Store(true)
			return progress.Fatal(err)
		}
		if !neverSent(err) {
			lostAttempts++
			lostAt = time.Now()
			lost = cmp.Or(lost, err)
			id.MarkUnanswered()
		}
		// A control node that this command has never reached is more likely a wrong address than
		// one that is restarting.
		if a.waits && (a.reached.Load() || lost != nil) {
			return err
		}
		if lost == nil || lostAttempts >= maxLostAttempts || time.Since(lostAt) > restartLimit {
			return progress.Fatal(err)
		}
		return err
	})
	stoppedWaiting := ctx.Err() != nil || errors.Is(err, progress.ErrTimeout)
	outcomeUnknown := stoppedWaiting || lost != nil && !answered
	if err == nil || class == request.Reads || !outcomeUnknown {
		return err
	}
	return fmt.Errorf("%w\nthe control node may still carry out the request: check with `pelorus status` and "+
		"`pelorus workflow list`, or repeat the command with --request-id %s to wait for it and finish it",
		err, a.requestID())
}

// requestID returns the ID of this invocation.
func (a *app) requestID() string {
	a.generateID.Do(func() { a.generatedID = request.NewID() })
	return cmp.Or(a.RequestID, a.generatedID)
}

// newCall returns the identity of the command's next call that changes something. The calls are
// numbered, so that a command that is repeated with the same ID repeats each of them.
func (a *app) newCall() *request.Call {
	id := fmt.Sprintf("%s.%d", a.requestID(), a.calls.Add(1))
	if a.RequestID != "" {
		return &request.Call{ID: id, Retry: true} // an earlier invocation may have sent it
	}
	return request.NewCall(id)
}

// controlWorks is a progress.Sensor. A control node that answers and reaches etcd is working on the
// open call too, which it ends itself if the work stalls.
func (a *app) controlWorks(ctx context.Context) bool {
	_, err := a.control().Keyspaces.ListKeyspaces(ctx, connect.NewRequest(&controlv1.ListKeyspacesRequest{}))
	return err == nil || connect.IsWireError(err) && !isTopologyDown(err)
}

func isTopologyDown(err error) bool {
	code := connect.CodeOf(err)
	return code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded
}

// isUnanswered reports whether an attempt has ended without the control node's verdict.
func isUnanswered(err error) bool {
	if connect.IsWireError(err) {
		return connect.CodeOf(err) == connect.CodeCanceled // a node cancels its calls when it stops
	}
	if errors.Is(err, transport.ErrHandshake) {
		return false
	}
	return connect.CodeOf(err) == connect.CodeUnavailable || errors.Is(err, io.ErrUnexpectedEOF)
}

// neverSent reports whether an attempt has failed before it had a connection.
func neverSent(err error) bool {
	op, isNetwork := errors.AsType[*net.OpError](err)
	return isNetwork && op.Op == "dial"
}

// awaited completes the phrase "waiting until" for a call.
func awaited(method string, msg proto.Message) string {
	switch m := msg.(type) {
	case *controlv1.StartTabletRequest:
		return "the server of " + m.GetAlias() + " has started"
	case *controlv1.StopTabletRequest:
		return "the server of " + m.GetAlias() + " has shut down"
	case *controlv1.InitShardRequest:
		return m.GetKeyspace() + "/" + m.GetName() + " has a primary"
	case *controlv1.ApplySchemaRequest:
		return "the shards of " + m.GetDatabase() + " have run the statements"
	case *controlv1.ApplyVSchemaRequest:
		return "the global indexes of " + m.GetDatabase() + " match the vschema"
	case *controlv1.GetWorkflowRequest:
		return "workflow " + m.GetId() + " has advanced"
	}
	return "the control node has answered " + method
}
