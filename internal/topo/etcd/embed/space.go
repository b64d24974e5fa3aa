package embed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// etcd compacts its history by age, however fast it grows, and once its file has reached the quota
// it refuses writes until someone clears the alarm. A member therefore also compacts by size, and
// clears its own alarm. See docs/design/topology-space.md.

const (
	spaceInterval = time.Second
	// spaceTimeout limits one pass, in which a compaction may delete the whole quota.
	spaceTimeout = 5 * time.Minute
	// The history may take one part in historyShare of the space that the records leave free.
	historyShare = 4
	// A full member takes writes again once it uses less than resumePercent of its quota.
	resumePercent = 90
)

// spaceKeeper keeps one member within its quota.
type spaceKeeper struct {
	server *etcdserver.EtcdServer
	log    *slog.Logger
	// floor is the least number of bytes in use since the keeper's last compaction, which is the
	// best estimate for the records without their history. It is 0 before the first.
	floor int64
	// compacted is the revision of that compaction.
	compacted int64
}

// run returns when ctx ends.
func (k *spaceKeeper) run(ctx context.Context) error {
	for retry.Tick(ctx, spaceInterval) == nil {
		limited, cancel := context.WithTimeout(ctx, spaceTimeout)
		err := k.pass(limited)
		cancel()
		if err != nil && ctx.Err() == nil {
			k.log.WarnContext(ctx, "topology_space_not_freed", "error", err)
		}
	}
	return nil
}

func (k *spaceKeeper) pass(ctx context.Context) error {
	used, quota := k.server.Backend().SizeInUse(), k.server.Cfg.QuotaBackendBytes
	k.floor = min(k.floor, used)
	hasMuchHistory := used-k.floor > (quota-k.floor)/historyShare
	isFull := k.isFull()
	// A compaction reaches all members, so the leader's is enough.
	isLeader := k.server.Leader() == k.server.MemberID()
	if isFull || hasMuchHistory && isLeader {
		if err := k.compact(ctx); err != nil {
			return err
		}
	}
	if !isFull || k.floor >= quota/100*resumePercent {
		return nil
	}
	// The quota applies to the file, which a compaction does not shrink. A defragmentation stops
	// the member for as long as it takes to copy the records.
	if err := k.server.Defragment(); err != nil {
		return fmt.Errorf("defragment etcd: %w", err)
	}
	_, err := k.server.Alarm(ctx, &pb.AlarmRequest{
		Action: pb.AlarmRequest_DEACTIVATE, MemberID: uint64(k.server.MemberID()), Alarm: pb.AlarmType_NOSPACE,
	})
	if err != nil {
		return fmt.Errorf("clear etcd's alarm: %w", err)
	}
	k.log.InfoContext(ctx, "topology_space_freed", "used_bytes", k.floor, "quota_bytes", quota)
	return nil
}

// compact discards all history, and sets floor. A watcher that is behind lists its keys again.
func (k *spaceKeeper) compact(ctx context.Context) error {
	if revision := k.server.KV().Rev(); revision > k.compacted {
		_, err := k.server.Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: true})
		if err != nil && !errors.Is(err, mvcc.ErrCompacted) {
			return fmt.Errorf("compact etcd's history: %w", err)
		}
		k.compacted = revision
	}
	// The backend counts pages as free only from the second commit after their release, and a full
	// member commits nothing by itself.
	for range 2 {
		backend := k.server.Backend()
		backend.ForceCommit()
		k.floor = backend.SizeInUse()
	}
	return nil
}

// isFull reports whether this member has raised the alarm that makes all members refuse writes.
func (k *spaceKeeper) isFull() bool {
	return slices.ContainsFunc(k.server.Alarms(), func(a *pb.AlarmMember) bool {
		return a.GetAlarm() == pb.AlarmType_NOSPACE && a.GetMemberID() == uint64(k.server.MemberID())
	})
}
