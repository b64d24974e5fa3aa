package backups

import (
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestUserChangesOfEachSnapshot(t *testing.T) {
	var u userChanges
	observe := func(revision int64, size int) {
		records := map[string][]byte{"users/ann": append(make([]byte, size), byte(revision))}
		u.observe(topo.Range{At: topo.Position{Revision: revision}, Records: records})
	}
	expect := func(why string, export int64, want ...int64) {
		t.Helper()
		var got []int64
		for _, change := range u.take(topo.Position{Revision: export}) {
			got = append(got, change.GetToRevision())
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got the revisions %v, want %v", why, got, want)
		}
	}
	observe(1, 0)
	expect("the first state is no change", 1)
	observe(2, 0)
	observe(4, 0)
	expect("the watch is ahead of the export", 3, 2, 4)
	expect("the previous export lacked a change", 6, 4)
	observe(5, 0)
	expect("the previous export had the change", 6)
	observe(7, maxUserChangeBytes/2)
	observe(8, maxUserChangeBytes/2)
	expect("the queue is full", 8, 7)
}
