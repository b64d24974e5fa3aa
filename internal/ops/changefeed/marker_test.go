package changefeed

import (
	"errors"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

func positionIn(shard, position string) *changev1.ShardPosition {
	return &changev1.ShardPosition{Shard: &shard, Position: &position}
}

func checkReadable(t *testing.T, c *cursor, want ...string) {
	t.Helper()
	var got []string
	for _, s := range c.readable() {
		got = append(got, s.GetShard())
	}
	if !slices.Equal(got, want) {
		t.Fatalf("the readable shards are %q, want %q", got, want)
	}
}

// TestCompactDatabase follows a home through a split, a move and a spread.
func TestCompactDatabase(t *testing.T) {
	c := &cursor{Cursor: &changev1.Cursor{
		Compact: new(true), Home: []byte{0x90}, Shards: []*changev1.ShardPosition{positionIn("-", "0-1-1")},
	}}
	c.Shards[0].Snapshot = []*changev1.SnapshotProgress{{}}
	c.addSuccessor(c.Shards[0], positionIn("-80", "0-2-1"))
	checkReadable(t, c, "-")
	c.addSuccessor(c.Shards[0], positionIn("80-", "0-3-1"))
	checkReadable(t, c, "80-")

	moved := &changev1.Marker{MovedTo: positionIn("-80", "0-2-5"), Home: []byte{0x10}}
	if stops, err := c.applyMarker(c.Shards[0], moved); !stops || err != nil || c.home()[0] != 0x10 {
		t.Fatalf("after the move: %v, %v, %v", stops, err, c)
	}
	checkReadable(t, c, "-80")
	if !c.inSnapshot() {
		t.Error("the unfinished snapshot is lost")
	}

	spread := &changev1.Marker{SpreadTo: []*changev1.ShardPosition{positionIn("80-", "0-3-9")}}
	for range 2 {
		if stops, err := c.applyMarker(c.Shards[0], spread); stops || err != nil {
			t.Fatalf("after the spread: %v, %v", stops, err)
		}
		checkReadable(t, c, "-80", "80-")
	}
}

// TestMarkerOrdersShards checks that the changes after a cutover follow those before it on all
// shards.
func TestMarkerOrdersShards(t *testing.T) {
	low, high := positionIn("-80", "0-1-7"), positionIn("80-", "0-2-3")
	c := &cursor{Cursor: &changev1.Cursor{Shards: []*changev1.ShardPosition{low, high}}}
	marker := &changev1.Marker{After: []*changev1.ShardPosition{positionIn("80-", "0-2-4")}}
	if stops, err := c.applyMarker(low, marker); !stops || err != nil {
		t.Fatalf("at the marker: %v, %v", stops, err)
	}
	checkReadable(t, c, "80-")
	high.Position = new("0-2-4")
	checkReadable(t, c, "-80", "80-")

	high.Snapshot = []*changev1.SnapshotProgress{{}}
	if _, err := c.applyMarker(high, marker); !errors.Is(err, errMovedInSnapshot) {
		t.Errorf("a marker during the snapshot: %v", err)
	}
}
