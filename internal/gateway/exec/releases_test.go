package exec

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// releasingSession has one shard, and keeps the writes of its last index query.
type releasingSession struct {
	Session
	releases Releases
	writes   []string
}

func (s *releasingSession) Releases() *Releases         { return &s.releases }
func (s *releasingSession) Locations() *locations.Cache { return nil }

func (s *releasingSession) Shards(string) ([]vschema.ShardInfo, error) {
	return []vschema.ShardInfo{{Name: "-"}}, nil
}

func (s *releasingSession) QueryIndex(_ context.Context, _ ShardRef, q IndexQuery) ([][][]byte, error) {
	s.writes = q.Writes
	return nil, nil
}

func TestReleasedEntriesArePrunedAfterGrace(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := new(releasingSession)
		x := &globalindex.Index{
			Table:  &vschema.Table{Database: &vschema.Database{Name: "shop"}},
			Tables: []*catalog.IndexTable{{Name: "entries", State: catalog.Readable}},
		}
		release := func(hash string, wantPruned ...globalindex.Entry) globalindex.Entry {
			t.Helper()
			e := globalindex.Entry{Value: globalindex.Value{Hash: []byte(hash)}, Claimed: 1}
			if err := (&Executor{session: s}).ReleaseEntries(t.Context(), x, []globalindex.Entry{e}); err != nil {
				t.Fatal(err)
			}
			var want []string
			if len(wantPruned) > 0 {
				want = []string{globalindex.PruneSQL("entries", wantPruned)}
			}
			if got := s.writes[1:]; !slices.Equal(got, want) {
				t.Errorf("the release of %s is followed by %q, want %q", hash, got, want)
			}
			return e
		}
		first := release("a")
		<-time.After(globalindex.Grace - time.Second)
		release("b")
		<-time.After(time.Second)
		release("c", first)
		release("d")
	})
}

func TestReleasesAreBounded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var r Releases
		r.exchange(indexPart{table: "dropped"}, make([]globalindex.Entry, maxReleases+1))
		if r.count != maxReleases {
			t.Errorf("%d releases are remembered, want %d", r.count, maxReleases)
		}
		<-time.After(globalindex.Grace)
		r.exchange(indexPart{table: "other"}, make([]globalindex.Entry, 1))
		if r.count != 1 || len(r.queues) != 1 {
			t.Errorf("after the grace period, %d releases of %d tables are remembered", r.count, len(r.queues))
		}
	})
}
