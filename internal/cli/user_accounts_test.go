package cli

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// emptyControl has no users and creates any keyspace.
type emptyControl struct {
	controlv1connect.UnimplementedUserServiceHandler
	controlv1connect.UnimplementedKeyspaceServiceHandler
}

func (emptyControl) ListUsers(
	context.Context, *connect.Request[controlv1.ListUsersRequest],
) (*connect.Response[controlv1.ListUsersResponse], error) {
	return connect.NewResponse(&controlv1.ListUsersResponse{}), nil
}

func (emptyControl) CreateKeyspace(
	_ context.Context, req *connect.Request[controlv1.CreateKeyspaceRequest],
) (*connect.Response[controlv1.CreateKeyspaceResponse], error) {
	res := new(controlv1.CreateKeyspaceResponse)
	for _, name := range req.Msg.GetShards() {
		res.Shards = append(res.Shards, &topov1.Shard{Name: &name, Serving: new(true)})
	}
	return connect.NewResponse(res), nil
}

func TestChecksInTheClient(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle(controlv1connect.NewUserServiceHandler(emptyControl{}))
	mux.Handle(controlv1connect.NewKeyspaceServiceHandler(emptyControl{}))
	srv := httptest.NewServer(mux)
	defer srv.Close()
	for command, want := range map[string]string{
		"user set a --read-only":             "--no-password",
		"keyspace create k --shards=-40,80-": "warning: the key ranges have a gap",
		"keyspace create k --shards=-80,80-": "",
	} {
		_, _, got := runAgainst(t.Context(), t, srv.Listener.Addr().String(), strings.Fields(command)...)
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: %q, want %q", command, got, want)
		}
	}
}
