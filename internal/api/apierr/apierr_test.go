package apierr

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func samples() map[string]error {
	server := wire.Errorf(errno.NoSuchTable, "Table 'shop.t' doesn't exist")
	return map[string]error{
		"plain":                errors.New("no space left"),
		"codes only as text":   errors.New("PLR1301: mysql error 1146 (42S02): in a quoted row"),
		"code":                 errcode.New(errcode.NoPrimary, "shop/-80"),
		"server":               fmt.Errorf("SELECT 1: %w", server),
		"two codes and server": fmt.Errorf("step 1: %w", twoCodes(server)),
	}
}

func twoCodes(cause error) error {
	return errcode.Wrap(errcode.TopoUnreachable, errcode.Wrap(errcode.NoPrimary, cause, "shop/-80"))
}

// classify returns all that a receiver can learn about an error apart from its text.
func classify(err error) string {
	var outer errcode.Code
	if e, ok := errcode.Of(err); ok {
		outer = e.Code()
	}
	return fmt.Sprint(outer, errcode.Has(err, errcode.NoPrimary), errno.Of(err), errno.StateOf(err))
}

func TestProtoRoundTrip(t *testing.T) {
	if ToProto(nil) != nil || FromProto(nil) != nil {
		t.Error("nil must stay nil")
	}
	for name, sent := range samples() {
		got := sent
		for range 2 { // an error is often forwarded
			data, err := proto.Marshal(ToProto(got))
			m := new(errorv1.Error)
			if err = errors.Join(err, proto.Unmarshal(data, m)); err != nil {
				t.Fatal(err)
			}
			got = FromProto(m)
		}
		if got.Error() != sent.Error() || classify(got) != classify(sent) {
			t.Errorf("%s: got %q (%s), want %q (%s)", name, got, classify(got), sent, classify(sent))
		}
	}
	if _, err := proto.Marshal(ToProto(errors.New("Duplicate entry '\xff'"))); err != nil {
		t.Errorf("binary data in the text: %v", err)
	}
}

func TestUnknownCode(t *testing.T) {
	codes := &errorv1.Codes{List: []uint32{9999, uint32(errcode.NoPrimary)}}
	err := Restore("from a newer release", &errorv1.Error{Codes: codes})
	if e, ok := errcode.Of(err); !ok || e.Code() != errcode.NoPrimary || e.Error() != "from a newer release" {
		t.Errorf("got %v", e)
	}
}

func TestRPCRoundTrip(t *testing.T) {
	type request = connect.Request[errorv1.Error]
	fail := func(req *request) error {
		out := connect.NewError(connect.CodeAborted, samples()[req.Msg.GetMessage()])
		other, _ := connect.NewErrorDetail(&emptypb.Empty{})
		out.AddDetail(other)
		return out
	}
	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	defer server.Close()
	client := func(path string) *connect.Client[errorv1.Error, emptypb.Empty] {
		return connect.NewClient[errorv1.Error, emptypb.Empty](server.Client(), server.URL+path, Typed())
	}
	mux.Handle("/t/Unary", connect.NewUnaryHandler("/t/Unary",
		func(_ context.Context, req *request) (*connect.Response[emptypb.Empty], error) {
			return nil, fail(req)
		}, Typed()))
	mux.Handle("/t/Forward", connect.NewUnaryHandler("/t/Forward",
		func(ctx context.Context, req *request) (*connect.Response[emptypb.Empty], error) {
			return client("/t/Unary").CallUnary(ctx, connect.NewRequest(req.Msg))
		}, Typed()))
	mux.Handle("/t/Stream", connect.NewServerStreamHandler("/t/Stream",
		func(_ context.Context, req *request, _ *connect.ServerStream[emptypb.Empty]) error {
			return fail(req)
		}, Typed()))

	for name, sent := range samples() {
		req := func() *request { return connect.NewRequest(&errorv1.Error{Message: &name}) }
		_, unary := client("/t/Unary").CallUnary(t.Context(), req())
		_, forwarded := client("/t/Forward").CallUnary(t.Context(), req())
		stream, err := client("/t/Stream").CallServerStream(t.Context(), req())
		if err != nil || stream.Receive() {
			t.Fatalf("%s: the stream did not start and fail: %v", name, err)
		}
		for path, got := range map[string]error{"unary": unary, "forwarded": forwarded, "stream": stream.Err()} {
			coded, ok := errors.AsType[*connect.Error](got)
			if !ok || coded.Code() != connect.CodeAborted || !connect.IsWireError(got) {
				t.Fatalf("%s, %s: got %v", name, path, got)
			}
			if coded.Message() != sent.Error() || classify(got) != classify(sent) || len(coded.Details()) != 1 {
				t.Errorf("%s, %s: got %q (%s) with %d details", name, path, got, classify(got), len(coded.Details()))
			}
		}
		if err := stream.Close(); err != nil && !errors.Is(err, io.EOF) {
			t.Error(err)
		}
	}
}

func FuzzFromProto(f *testing.F) {
	for _, err := range samples() {
		data, _ := proto.Marshal(ToProto(err))
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m := new(errorv1.Error)
		if proto.Unmarshal(data, m) != nil {
			return
		}
		once := FromProto(m)
		if twice := FromProto(ToProto(once)); classify(twice) != classify(once) {
			t.Errorf("%v became %s, then %s", m, classify(once), classify(twice))
		}
	})
}
