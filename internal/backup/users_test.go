package backup

import (
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

func TestUsersOfARestore(t *testing.T) {
	// The ith state has the revision i, and is seen in second i.
	states := []map[string]string{
		{"users/ann": "old"},
		{"users/ann": "old", "users/bob": "first"},
		{"users/ann": "new", "users/bob": "first"},
		{"users/ann": "new"},
		{"users/ann": "newest", "users/cy": "first"},
	}
	stateAt := func(epoch int64, i int) topo.Range {
		r := topo.Range{At: topo.Position{Epoch: epoch, Revision: int64(i)}, Records: map[string][]byte{}}
		for key, record := range states[i] {
			r.Records[key] = []byte(record)
		}
		return r
	}
	for name, c := range map[string]struct {
		epoch   int64
		changes []int // the states to which they lead
		// want has the restored state for each second from 1 on.
		want []int
	}{
		"complete":                {changes: []int{1, 2, 3, 4}, want: []int{1, 2, 3, 4}},
		"from two control nodes":  {changes: []int{3, 4, 1, 2, 3}, want: []int{1, 2, 3, 4}},
		"with a gap":              {changes: []int{2, 4}, want: []int{1, 2, 2, 2}},
		"of another epoch":        {epoch: 7, changes: []int{2, 3}, want: []int{1, 1, 1, 1}},
		"from an earlier release": {want: []int{1, 1, 1, 1}},
	} {
		store := new(crashingStore)
		store.writesLeft.Store(100)
		repo, err := storage.New(store, storage.Config{})
		must(t, err)
		a := Archive{Repo: repo, Cluster: "c"}
		put := func(i int, changes []int) string {
			state := stateAt(0, i)
			export := &archive.Archive{Cluster: "c", At: state.At, TakenAt: time.Unix(int64(i), 0)}
			for _, key := range slices.Sorted(maps.Keys(state.Records)) {
				export.Records = append(export.Records, archive.Record{Key: key, Value: state.Records[key]})
			}
			ref, snapshot, err := NewSnapshot(export)
			must(t, err)
			for _, to := range changes {
				change := NewUserChange(stateAt(c.epoch, to-1), stateAt(c.epoch, to), time.Unix(int64(to), 0))
				snapshot.UserChanges = append(snapshot.UserChanges, change)
			}
			must(t, a.PutSnapshot(t.Context(), ref, snapshot))
			return ref.Name()
		}
		plan := &backupv1.Plan{Snapshot: new(put(1, nil)), NearbySnapshots: []string{put(4, c.changes)}}
		for i, want := range c.want {
			plan.Target = timestamppb.New(time.Unix(int64(i+1), 0))
			restored, err := a.RestoredTopology(t.Context(), plan)
			must(t, err)
			got := map[string]string{}
			for _, r := range restored.Global {
				got[r.Key] = string(r.Value)
			}
			if !maps.Equal(got, states[want]) {
				t.Errorf("changes %s, second %d: got %v, want %v", name, i+1, got, states[want])
			}
		}
	}
}
