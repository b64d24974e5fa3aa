package etcd

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// LogPosition returns the revision of the member that answers, and the number of entries that its
// Raft log had committed a moment later. The error wraps errors.ErrUnsupported if etcd does not
// show its status to this client.
func (s *Store) LogPosition(ctx context.Context) (revision, entries int64, err error) {
	maintenance := etcdserverpb.NewMaintenanceClient(s.client.ActiveConnection())
	resp, err := withFailover(ctx, s, func(ctx context.Context) (*etcdserverpb.StatusResponse, error) {
		return maintenance.Status(ctx, new(etcdserverpb.StatusRequest), grpc.WaitForReady(true))
	})
	if code := status.Code(err); code == codes.PermissionDenied || code == codes.Unimplemented {
		err = fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	if err != nil {
		return 0, 0, fmt.Errorf("read the status of etcd: %w", ctxError(ctx, err))
	}
	return resp.GetHeader().GetRevision(), int64(resp.GetRaftIndex()), nil
}
