package backup

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

// This file finds the users of a restore point. A snapshot follows its change by some time, and can
// cover several changes. It therefore also lists when the control node saw each change of the
// users, and a restore applies those that precede its time to the snapshot before them.

// NewUserChange returns the difference between two consecutive states of topo.UsersRange. It
// returns nil if they belong to different epochs, whose revisions cannot be compared.
func NewUserChange(before, after topo.Range, seenAt time.Time) *backupv1.UserChange {
	if before.At.Epoch != after.At.Epoch {
		return nil
	}
	change := &backupv1.UserChange{
		Epoch: new(after.At.Epoch), FromRevision: new(before.At.Revision), ToRevision: new(after.At.Revision),
		SeenAt: timestamppb.New(seenAt), Written: map[string][]byte{},
	}
	for key, record := range after.Records {
		if !bytes.Equal(record, before.Records[key]) {
			change.Written[key] = record
		}
	}
	for key := range before.Records {
		if _, remains := after.Records[key]; !remains {
			change.Deleted = append(change.Deleted, key)
		}
	}
	return change
}

// RestoredTopology reads the snapshot of a plan. Its Global has the users of the plan's time.
func (a Archive) RestoredTopology(ctx context.Context, plan *backupv1.Plan) (*Topology, error) {
	t, err := a.Topology(ctx, plan.GetSnapshot())
	if err != nil {
		return nil, err
	}
	changes := t.userChanges
	for _, name := range plan.GetNearbySnapshots() {
		nearby, err := a.Topology(ctx, name)
		if storage.IsUnavailable(err) {
			return nil, err
		}
		if err == nil { // a damaged neighbor must not prevent the restore
			changes = append(changes, nearby.userChanges...)
		}
	}
	// The point of a restore to the latest time can follow its target.
	until := slices.MaxFunc([]time.Time{plan.GetTarget().AsTime(), plan.GetPoint().AsTime()}, time.Time.Compare)
	t.applyUserChanges(changes, until)
	return t, nil
}

// applyUserChanges updates Global with the changes that follow the snapshot and were seen by a
// time. They can come from several control nodes, so they may repeat each other and have gaps.
func (t *Topology) applyUserChanges(changes []*backupv1.UserChange, until time.Time) {
	records := map[string][]byte{}
	for _, r := range t.Global {
		records[r.Key] = r.Value
	}
	slices.SortFunc(changes, func(a, b *backupv1.UserChange) int {
		return cmp.Compare(a.GetToRevision(), b.GetToRevision())
	})
	revision := t.at.Revision
	for _, c := range changes {
		// A change after a gap would give a mixture of users and roles that never existed.
		continues := c.GetFromRevision() <= revision && revision < c.GetToRevision()
		if c.GetEpoch() != t.at.Epoch || !continues || c.GetSeenAt().AsTime().After(until) {
			continue
		}
		maps.Copy(records, c.GetWritten())
		for _, key := range c.GetDeleted() {
			delete(records, key)
		}
		revision = c.GetToRevision()
	}
	t.Global = nil
	for _, key := range slices.Sorted(maps.Keys(records)) {
		t.Global = append(t.Global, archive.Record{Key: key, Value: records[key]})
	}
}
