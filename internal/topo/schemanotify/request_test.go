package schemanotify

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestRequests(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx, top, out := t.Context(), topo.New(mem.New()), new(controlv1.Migration)
		create := Request{Create: &controlv1.CreateMigrationRequest{By: new("me")}}
		if err := Ask(ctx, top, create, out); !errcode.Has(err, errcode.NoControlNode) {
			t.Errorf("without a control node: %v", err)
		}
		var handled atomic.Int32
		for range 2 {
			go Serve(ctx, top, func(_ context.Context, r Request) (proto.Message, error) {
				handled.Add(1)
				if r.Create == nil {
					return nil, errors.New("no list")
				}
				return &controlv1.Migration{Id: r.Create.By}, nil
			})
		}
		if err := Ask(ctx, top, create, out); err != nil || out.GetId() != "me" {
			t.Errorf("got %v, %v", out, err)
		}
		if err := Ask(ctx, top, Request{}, out); err == nil || err.Error() != "no list" {
			t.Errorf("a refused request: %v", err)
		}
		if keys, _, err := top.List(ctx, topo.MetaPrefix); handled.Load() != 2 || len(keys) > 0 {
			t.Errorf("%d requests were handled; keys left: %v, %v", handled.Load(), keys, err)
		}
	})
}

func FuzzAnswer(f *testing.F) {
	f.Add([]byte("\x12\x02me"))
	f.Fuzz(func(t *testing.T, body []byte) {
		_ = decodeReply(body, new(controlv1.Migration))
		_ = decodeReply(answer(t.Context(), body, func(_ context.Context, r Request) (proto.Message, error) {
			return r.Create, nil
		}), new(controlv1.CreateMigrationRequest))
	})
}
