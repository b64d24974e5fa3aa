package backup

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
)

// A keyspace is restorable only as far as all of its logs reach. A shard that commits nothing but
// heartbeats would have to keep uploading them. Instead, a control node stores one object for all
// idle shards. A silent log never counts as idle, because its archiver may be failing.

// IdleAfter returns the statement that the shard has committed only heartbeats from a segment until
// a time in Unix microseconds.
func (l Log) IdleAfter(head SegmentRef, until int64) *backupv1.Idle {
	return &backupv1.Idle{Segment: new(segmentPath(l.Shard, head)), Until: &until}
}

func segmentPath(s *backupv1.ShardRef, ref SegmentRef) string {
	return s.GetKeyspace() + "/" + shardDir(s) + "/" + ref.Name()
}

func (a Archive) idleKey() string { return a.Cluster + "/idle" }

// PutIdle replaces the list of idle shards.
func (a Archive) PutIdle(ctx context.Context, idle *backupv1.IdleShards) error {
	return a.Repo.Replace(ctx, a.idleKey(), idle)
}

// Idle returns the list of idle shards. It is empty if it is missing or damaged.
func (a Archive) Idle(ctx context.Context) (*backupv1.IdleShards, error) {
	idle := new(backupv1.IdleShards)
	return idle, a.getOptional(ctx, a.idleKey(), idle)
}

// extendIdle sets IdleUntil in each chain that ends with the segment of the shard's report.
func extendIdle(s *backupv1.ShardRef, chains []Chain, idle *backupv1.IdleShards) {
	report := idle.GetShards()[Path(s)]
	for _, c := range chains {
		if report.GetSegment() == segmentPath(s, c.Last()) {
			c[len(c)-1].IdleUntil = report.GetUntil()
		}
	}
}
