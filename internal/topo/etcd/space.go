package etcd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pelorusdb/pelorus/internal/topo"
)

// Space returns the use of the quota on the member that answers. The members have the same records,
// and one that is full makes all of them refuse writes.
func (s *Store) Space(ctx context.Context) (topo.Space, error) {
	// The list of alarms needs a permission that can also clear them. A full etcd refuses a lease
	// too, and an unused lease expires by itself.
	_, err := s.Grant(ctx, time.Second)
	isFull := errors.Is(err, topo.ErrFull)
	if err != nil && !isFull {
		return topo.Space{}, err
	}
	maintenance := etcdserverpb.NewMaintenanceClient(s.client.ActiveConnection())
	status, err := maintenance.Status(ctx, new(etcdserverpb.StatusRequest))
	// An external etcd may show its status only to its administrator.
	if err != nil && !isFull {
		return topo.Space{}, fmt.Errorf("read the size of etcd: %w", ctxError(ctx, err))
	}
	return topo.Space{UsedBytes: status.GetDbSizeInUse(), QuotaBytes: status.GetDbSizeQuota(), IsFull: isFull}, nil
}
