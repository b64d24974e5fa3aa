package apierr

import (
	"context"
	"errors"
	"reflect"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// SealRowData returns the interceptor for handlers that other processes call. It seals the row
// values in their errors, which would otherwise be lost. Give it to a handler after Typed.
func SealRowData(sealer rowdata.Sealer) connect.Interceptor {
	return rowFilter{errorText: func(_ context.Context, err error) string { return sealer.Seal(err) }}
}

// FilterRowData returns the interceptor for handlers that people call. A caller for whom mayRead
// is true gets the row values in errors and responses, and any other gets rowdata.Hidden. Give it
// to a handler after Typed, and before interceptors that log errors.
func FilterRowData(sealer rowdata.Sealer, mayRead func(context.Context) bool) connect.Interceptor {
	return rowFilter{
		errorText: func(ctx context.Context, err error) string {
			if mayRead(ctx) {
				return sealer.Open(rowdata.Reveal(err))
			}
			return rowdata.Strip(err.Error())
		},
		responseStyle: func(ctx context.Context) rowdata.Style {
			if mayRead(ctx) {
				return sealer.Open
			}
			return rowdata.Strip
		},
	}
}

type rowFilter struct {
	errorText func(context.Context, error) string
	// responseStyle is nil if responses stay as they are.
	responseStyle func(context.Context) rowdata.Style
}

func (f rowFilter) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if err != nil || f.responseStyle == nil {
			return resp, f.filterError(ctx, err)
		}
		if m, ok := resp.Any().(proto.Message); ok && hasSealed(m.ProtoReflect()) {
			// Parts of the response may belong to a cache that other callers read too. So the
			// values are opened in a deep copy.
			filtered := proto.Clone(m).ProtoReflect()
			mapStrings(filtered, f.responseStyle(ctx))
			return withMessage(resp, filtered.Interface()), nil
		}
		return resp, nil
	}
}

// withMessage returns a response like resp with another message of the same type. Connect accepts
// only its own generic type as a response, which cannot be named here.
func withMessage(resp connect.AnyResponse, m proto.Message) connect.AnyResponse {
	out := reflect.New(reflect.TypeOf(resp).Elem())
	out.Elem().Set(reflect.ValueOf(resp).Elem())
	out.Elem().FieldByName("Msg").Set(reflect.ValueOf(m))
	return out.Interface().(connect.AnyResponse)
}

// WrapStreamingHandler filters only the error. The messages of a stream are rows, which a caller
// may read as they are.
func (f rowFilter) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return f.filterError(ctx, next(ctx, conn))
	}
}

func (rowFilter) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// filterError returns err with the text that the caller gets. Its codes stay the same.
func (f rowFilter) filterError(ctx context.Context, err error) error {
	// Connect sends the text of what the outermost *connect.Error wraps.
	sent := err
	coded, isCoded := errors.AsType[*connect.Error](err)
	if isCoded {
		sent = coded.Unwrap()
	}
	if sent == nil {
		return err
	}
	text := strings.ToValidUTF8(f.errorText(ctx, sent), "?")
	if text == sent.Error() {
		return err
	}
	filtered := &remoteError{text: text, cause: sent}
	if !isCoded {
		return filtered
	}
	out := connect.NewError(coded.Code(), filtered)
	copyExtras(out, coded)
	return out
}

func hasSealed(m protoreflect.Message) (found bool) {
	mapStrings(m, func(text string) string {
		found = found || rowdata.Strip(text) != text
		return text
	})
	return found
}

// mapStrings replaces each string in m, at any depth. It does not write to m unless a string
// changes.
func mapStrings(m protoreflect.Message, replace rowdata.Style) {
	visit := func(v protoreflect.Value, set func(protoreflect.Value)) {
		switch x := v.Interface().(type) {
		case protoreflect.Message:
			mapStrings(x, replace)
		case string:
			if text := replace(x); text != x {
				set(protoreflect.ValueOfString(text))
			}
		}
	}
	m.Range(func(field protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case field.IsList():
			for i := range v.List().Len() {
				visit(v.List().Get(i), func(text protoreflect.Value) { v.List().Set(i, text) })
			}
		case field.IsMap():
			v.Map().Range(func(key protoreflect.MapKey, item protoreflect.Value) bool {
				visit(item, func(text protoreflect.Value) { v.Map().Set(key, text) })
				return true
			})
		default:
			visit(v, func(text protoreflect.Value) { m.Set(field, text) })
		}
		return true
	})
}
