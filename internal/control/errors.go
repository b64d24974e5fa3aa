package control

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// apiError attaches the API status code to err and keeps its full text.
func apiError(err error) error {
	var coded *connect.Error
	if errors.As(err, &coded) && err == error(coded) {
		return err
	}
	out := connect.NewError(apiCode(err), err)
	if coded != nil {
		for _, d := range coded.Details() {
			out.AddDetail(d)
		}
	}
	return out
}

// apiCode returns the API status code for err, or CodeUnknown if it has none.
func apiCode(err error) connect.Code {
	if e, ok := errcode.Of(err); ok {
		if info, known := errcode.Lookup(e.Code()); known {
			return connect.Code(info.RPC)
		}
	}
	for _, m := range []struct {
		err  error
		code connect.Code
	}{
		{topo.ErrInvalid, connect.CodeInvalidArgument},
		{topo.ErrNotFound, connect.CodeNotFound},
		{topo.ErrExists, connect.CodeAlreadyExists},
		{topo.ErrNotEmpty, connect.CodeFailedPrecondition},
		{topo.ErrConflict, connect.CodeAborted},
		{context.DeadlineExceeded, connect.CodeDeadlineExceeded},
		{context.Canceled, connect.CodeCanceled},
	} {
		if errors.Is(err, m.err) {
			return m.code
		}
	}
	if coded, ok := errors.AsType[*connect.Error](err); ok {
		return coded.Code()
	}
	if st, ok := status.FromError(err); ok && st.Code() == codes.Unavailable {
		return connect.CodeUnavailable
	}
	return connect.CodeUnknown
}
