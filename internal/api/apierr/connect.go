package apierr

import (
	"context"
	"errors"
	"maps"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
)

// Typed returns the option that makes errors keep their type across an RPC. A handler attaches an
// errorv1.Error detail, and a client restores the error from it. Give it to a handler before other
// interceptors, so that it sees their errors too.
func Typed() connect.Option { return connect.WithInterceptors(interceptor{}) }

type interceptor struct{}

func (interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if req.Spec().IsClient {
			return resp, received(err)
		}
		return resp, withDetail(err)
	}
}

func (interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return withDetail(next(ctx, conn))
	}
}

func (interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return func(ctx context.Context, spec connect.Spec) connect.StreamingClientConn {
		return clientStream{next(ctx, spec)}
	}
}

type clientStream struct{ connect.StreamingClientConn }

func (s clientStream) Receive(msg any) error { return received(s.StreamingClientConn.Receive(msg)) }

// withDetail returns the error that a handler sends for err.
func withDetail(err error) error {
	m := Detail(err)
	if m == nil {
		return err
	}
	detail, encodeErr := connect.NewErrorDetail(m)
	if encodeErr != nil {
		return err
	}
	// The status and the text are those that Connect itself would send for err.
	var out *connect.Error
	switch coded, ok := errors.AsType[*connect.Error](err); {
	case ok:
		// The handler may return the same value to other callers, so it must not be modified.
		out = connect.NewError(coded.Code(), coded.Unwrap())
		copyExtras(out, coded)
	case errors.Is(err, context.Canceled):
		out = connect.NewError(connect.CodeCanceled, err)
	case errors.Is(err, context.DeadlineExceeded):
		out = connect.NewError(connect.CodeDeadlineExceeded, err)
	default:
		out = connect.NewError(connect.CodeUnknown, err)
	}
	out.AddDetail(detail)
	return out
}

// received returns the error that a client sees for err.
func received(err error) error {
	coded, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	for _, d := range coded.Details() {
		value, _ := d.Value() // nil for a type that this release does not know
		if m, ok := value.(*errorv1.Error); ok {
			out := connect.NewWireError(coded.Code(), Restore(coded.Message(), m))
			copyExtras(out, coded)
			return out
		}
	}
	return err
}

// copyExtras copies the details of other types and, for a client, the response's headers. An error
// that is forwarded thus carries only the errorv1.Error of its last sender.
func copyExtras(to, from *connect.Error) {
	own := string((*errorv1.Error)(nil).ProtoReflect().Descriptor().FullName())
	for _, d := range from.Details() {
		if d.Type() != own {
			to.AddDetail(d)
		}
	}
	// Headers of another RPC's response must not become those of a handler's own.
	if connect.IsWireError(to) == connect.IsWireError(from) {
		maps.Copy(to.Meta(), from.Meta())
	}
}
