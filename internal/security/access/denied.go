package access

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

// These limit the body of a denied request that is read for its audit entry.
const maxDeniedBytes, deniedReadTimeout = 1 << 20, 2 * time.Second

// objectOfDenied returns the object that a denied RPC names, or "" if its body cannot be read. It
// consumes the body and writes nothing to w.
//
// The request must never reach its real handler. A handler that only decodes it therefore takes
// that place, which covers all protocols, encodings and compressions of the API.
func objectOfDenied(w http.ResponseWriter, r *http.Request) (object string) {
	name := strings.ReplaceAll(strings.TrimPrefix(r.URL.Path, "/"), "/", ".")
	descriptor, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)) // nil if unknown
	method, isRPC := descriptor.(protoreflect.MethodDescriptor)
	if !isRPC || method.IsStreamingClient() {
		return ""
	}
	// A caller who withholds the body must not delay the entry. Some writers have no deadlines.
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(deniedReadTimeout))

	type message = dynamicpb.Message
	decoded := func(req *connect.Request[message]) error {
		var d description
		d.add(req.Msg)
		object = strings.Join(d.object, "/")
		return errors.ErrUnsupported // the response is discarded
	}
	options := connect.WithHandlerOptions(connect.WithReadMaxBytes(maxDeniedBytes),
		connect.WithRequestInitializer(func(_ connect.Spec, msg any) error {
			*msg.(*message) = *dynamicpb.NewMessage(method.Input())
			return nil
		}))
	decoder := connect.NewUnaryHandler(r.URL.Path,
		func(_ context.Context, req *connect.Request[message]) (*connect.Response[message], error) {
			return nil, decoded(req)
		}, options)
	if method.IsStreamingServer() {
		decoder = connect.NewServerStreamHandler(r.URL.Path,
			func(_ context.Context, req *connect.Request[message], _ *connect.ServerStream[message]) error {
				return decoded(req)
			}, options)
	}
	decoder.ServeHTTP(discardedResponse{header: http.Header{}}, r)
	return object
}

// discardedResponse is a response that the caller does not receive.
type discardedResponse struct{ header http.Header }

// Header implements http.ResponseWriter.
func (d discardedResponse) Header() http.Header { return d.header }

// Write implements http.ResponseWriter.
func (discardedResponse) Write(b []byte) (int, error) { return len(b), nil }

// WriteHeader implements http.ResponseWriter.
func (discardedResponse) WriteHeader(int) {}

// Flush implements http.Flusher, which a stream needs.
func (discardedResponse) Flush() {}
