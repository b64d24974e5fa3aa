package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/split"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

const (
	// maxPassword is the longest password that MySQL clients send without truncation.
	maxPassword = 256
	// maxUserKeyspaces limits the length of a user's keyspace list.
	maxUserKeyspaces = 1000
	// maxSetUserAttempts limits the attempts to update a user record that is being changed
	// concurrently.
	maxSetUserAttempts = 5
)

// userService implements UserService.
type userService struct{ *Server }

// SetUser implements the API.
func (s userService) SetUser(
	ctx context.Context, req *connect.Request[controlv1.SetUserRequest],
) (*connect.Response[controlv1.SetUserResponse], error) {
	m := req.Msg
	if err := topo.ValidateUserName(m.GetName()); err != nil {
		return nil, err
	}
	if len(m.GetPassword()) > maxPassword {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("password exceeds %d bytes", maxPassword))
	}
	if len(m.GetKeyspaces().GetNames()) > maxUserKeyspaces {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			fmt.Errorf("keyspace list exceeds %d entries", maxUserKeyspaces))
	}
	for _, name := range m.GetKeyspaces().GetNames() {
		if err := topo.ValidateKeyspaceName(name); err != nil {
			return nil, err
		}
	}
	if err := checkSplitting(m); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	var err error
	for range maxSetUserAttempts {
		var rec *topov1.User
		if rec, err = s.setUser(ctx, m); err == nil {
			return connect.NewResponse(&controlv1.SetUserResponse{User: userInfo(rec)}), nil
		}
		if !errors.Is(err, topo.ErrConflict) {
			break
		}
	}
	return nil, err
}

func checkSplitting(m *controlv1.SetUserRequest) error {
	if _, err := split.ParseMode(m.GetReadSplitting()); m.ReadSplitting != nil && err != nil {
		return err
	}
	if m.MaxReplicaLagSeconds == nil {
		return nil
	}
	return split.CheckMaxLag(time.Duration(m.GetMaxReplicaLagSeconds()) * time.Second)
}

// setUser updates the fields that are set in the request and keeps the rest.
func (s userService) setUser(ctx context.Context, m *controlv1.SetUserRequest) (*topov1.User, error) {
	rec, rev, err := s.Topo.User(ctx, m.GetName())
	if errors.Is(err, topo.ErrNotFound) {
		rec, rev, err = &topov1.User{Name: m.Name}, 0, nil
	}
	if err != nil {
		return nil, err
	}
	if m.Password != nil {
		rec.NativeHash, rec.Sha2Hash, rec.Ed25519Key = nil, nil, nil
		if m.GetPassword() != "" {
			rec.NativeHash, rec.Sha2Hash = wire.HashNative(m.GetPassword()), wire.HashSHA2(m.GetPassword())
			rec.Ed25519Key = wire.Ed25519PublicKey(m.GetPassword())
		}
	}
	if m.Keyspaces != nil {
		rec.Keyspaces = m.GetKeyspaces().GetNames()
	}
	if m.ReadOnly != nil {
		rec.ReadOnly = m.ReadOnly
	}
	rec.ReadSplitting = cmp.Or(m.ReadSplitting, rec.ReadSplitting)
	rec.MaxReplicaLagSeconds = cmp.Or(m.MaxReplicaLagSeconds, rec.MaxReplicaLagSeconds)
	_, err = s.Topo.PutUser(ctx, rec, rev)
	return rec, err
}

func userInfo(rec *topov1.User) *controlv1.UserInfo {
	return &controlv1.UserInfo{
		Name:        rec.Name,
		HasPassword: proto.Bool(len(rec.GetNativeHash())+len(rec.GetSha2Hash())+len(rec.GetEd25519Key()) > 0),
		Keyspaces:   rec.GetKeyspaces(), ReadOnly: proto.Bool(rec.GetReadOnly()),
		ReadSplitting: rec.ReadSplitting, MaxReplicaLagSeconds: rec.MaxReplicaLagSeconds,
	}
}

// ListUsers implements the API.
func (s userService) ListUsers(
	ctx context.Context, _ *connect.Request[controlv1.ListUsersRequest],
) (*connect.Response[controlv1.ListUsersResponse], error) {
	users, err := s.Topo.Users(ctx)
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ListUsersResponse{}
	for _, rec := range users {
		resp.Users = append(resp.Users, userInfo(rec))
	}
	return connect.NewResponse(resp), nil
}

// DeleteUser implements the API.
func (s userService) DeleteUser(
	ctx context.Context, req *connect.Request[controlv1.DeleteUserRequest],
) (*connect.Response[controlv1.DeleteUserResponse], error) {
	_, rev, err := s.Topo.User(ctx, req.Msg.GetName())
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "user", req.Msg.GetName())
	}
	if err != nil {
		return nil, err
	}
	if err := s.Topo.DeleteUser(ctx, req.Msg.GetName(), rev); err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.DeleteUserResponse{}), nil
}
