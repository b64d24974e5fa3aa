package control

import (
	"context"
	"path"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
)

// repeatInterceptor passes the identity of a call to its handler, and answers the repeated calls
// whose class needs no handler for that.
func (s *Server) repeatInterceptor() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			procedure := req.Spec().Procedure
			class := request.ClassOf(path.Base(procedure))
			if class == request.Reads {
				return next(ctx, req)
			}
			call, err := request.Read(req.Header(), procedure, parameters(req))
			if err != nil {
				return nil, connect.NewError(connect.CodeInvalidArgument, err)
			}
			ctx = request.With(ctx, call)
			// This comes before the handler, whose checks would find the work of the first attempt
			// in their way: the keyspace of a restore exists by now, or the traffic has switched.
			if class == request.ChangesWorkflow {
				w, err := s.Workflows.Journal().Requested(ctx, "")
				if err != nil {
					return nil, err
				}
				if w != nil {
					return workflowResponse(req, w), nil
				}
			}
			resp, err := next(ctx, req)
			isGone := err != nil && apiCode(err) == connect.CodeNotFound
			if class == request.Deletes && call.Retry && isGone {
				return connect.NewResponse(emptyResponse(req)), nil
			}
			return resp, err
		}
	}
}

// parameters returns a request without the fields that may differ between the attempts of a call:
// an operator who repeats a command often allows it more time, or takes over from a script.
func parameters(req connect.AnyRequest) proto.Message {
	msg := proto.Clone(req.Any().(proto.Message)).ProtoReflect()
	for _, name := range []protoreflect.Name{"timeout", "by"} {
		if field := msg.Descriptor().Fields().ByName(name); field != nil {
			msg.Clear(field)
		}
	}
	return msg.Interface()
}

// workflowResponse returns the response to a call that has already started or changed w.
func workflowResponse(req connect.AnyRequest, w *workflowv1.Workflow) connect.AnyResponse {
	switch req.Any().(type) {
	case *controlv1.CreateBackupRequest:
		return connect.NewResponse(&controlv1.CreateBackupResponse{Workflow: w, Id: w.Id})
	case *controlv1.RestoreBackupRequest:
		return connect.NewResponse(&controlv1.RestoreBackupResponse{Workflow: w, Plan: backups.RestorePlan(w)})
	}
	resp := emptyResponse(req)
	resp.Set(resp.Descriptor().Fields().ByName("workflow"), protoreflect.ValueOfMessage(w.ProtoReflect()))
	return connect.NewResponse(resp)
}

func emptyResponse(req connect.AnyRequest) *dynamicpb.Message {
	return dynamicpb.NewMessage(req.Spec().Schema.(protoreflect.MethodDescriptor).Output())
}

// isRetry reports whether an earlier attempt of the call may have taken effect.
func isRetry(ctx context.Context) bool { return request.From(ctx).Retry }
