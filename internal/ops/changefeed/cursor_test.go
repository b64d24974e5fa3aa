package changefeed

import (
	"fmt"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"

	"google.golang.org/protobuf/proto"
)

// TestSuccessors checks that each key is read exactly once per serving period, in order. It uses
// random reshard histories and read orders, and resumes from every cursor.
func TestSuccessors(t *testing.T) {
	layouts := [][]string{
		{"-"}, {"-80", "80-"}, {"-55", "55-aa", "aa-"}, {"-33", "33-66", "66-99", "99-cc", "cc-"},
		{"-40", "40-c0", "c0-"},
	}
	for round := range 300 {
		random := testenv.Rand(t, round)
		var history [][]*changev1.ShardPosition
		for last := -1; len(history) < 5; {
			last = (last + 1 + random.IntN(len(layouts)-1)) % len(layouts)
			var shards []*changev1.ShardPosition
			for _, name := range layouts[last] {
				shards = append(shards, &changev1.ShardPosition{
					Shard: &name, Position: new(strconv.Itoa(len(history))),
					Since: new(int64(len(history))),
				})
			}
			history = append(history, shards)
		}
		keys, _ := vindex.ParseShardName([]string{"-", "60-90"}[round%2])
		c := &cursor{Cursor: &changev1.Cursor{KeyRange: new(keys.Name())}}
		for _, s := range history[0] {
			if keyRangeOf(s).Intersects(keys) {
				c.Shards = append(c.Shards, s)
			}
		}
		var read [256][]int64
		note := func(s *changev1.ShardPosition) {
			for key := range read {
				if keyRangeOf(s).Contains([]byte{byte(key)}) {
					read[key] = append(read[key], s.GetSince())
				}
			}
		}
		for {
			text, err := c.encode()
			if err == nil {
				c, err = parseCursor(text)
			}
			if err != nil {
				t.Fatal(err)
			}
			readable := slices.DeleteFunc(c.readable(), func(s *changev1.ShardPosition) bool {
				return int(s.GetSince()) == len(history)-1
			})
			if len(readable) == 0 {
				break
			}
			s := readable[random.IntN(len(readable))]
			next := history[s.GetSince()+1]
			if c.addSuccessor(s, proto.CloneOf(next[random.IntN(len(next))])) {
				note(s)
			}
		}
		for _, s := range c.readable() {
			note(s)
		}
		for key, periods := range read {
			if keys.Contains([]byte{byte(key)}) && fmt.Sprint(periods) != "[0 1 2 3 4]" {
				t.Fatalf("round %d: key %02x was read in periods %v", round, key, periods)
			}
		}
	}
}

// FuzzCursor checks that every cursor that parses is usable.
func FuzzCursor(f *testing.F) {
	one := &changev1.ShardPosition{Shard: new("-80"), Position: new("0-1-5")}
	text, err := (&cursor{
		Cursor: &changev1.Cursor{KeyRange: new("-"), Shards: []*changev1.ShardPosition{one}},
	}).encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(text)
	f.Fuzz(func(t *testing.T, text string) {
		c, err := parseCursor(text)
		if err != nil {
			return
		}
		if len(c.readable()) == 0 {
			t.Fatalf("cursor %v has no readable shard", c.Cursor)
		}
		c.addSuccessor(c.readable()[0], proto.CloneOf(one))
	})
}

// TestSnapshotFollowsReshard splits a shard, finishes one half, and merges the halves again.
func TestSnapshotFollowsReshard(t *testing.T) {
	shard := func(name string, since int64) *changev1.ShardPosition {
		return &changev1.ShardPosition{Shard: &name, Position: new("0-1-1"), Since: &since}
	}
	whole := shard("-", 0)
	whole.Snapshot = []*changev1.SnapshotProgress{{Table: new("t"), After: [][]byte{[]byte("7")}}}
	c := &cursor{Cursor: &changev1.Cursor{KeyRange: new("-"), Shards: []*changev1.ShardPosition{whole}}}
	low, high := shard("-80", 1), shard("80-", 1)
	c.addSuccessor(whole, low)
	c.addSuccessor(whole, high)
	if len(low.Snapshot) != 1 || len(high.Snapshot) != 1 || high.Snapshot[0].KeyRange != nil {
		t.Fatalf("after the split: %v", c)
	}
	low.Snapshot = nil
	c.addSuccessor(low, shard("-", 2))
	c.addSuccessor(high, shard("-", 2))
	text, _ := c.encode()
	c, err := parseCursor(text)
	if err != nil || !c.inSnapshot() || len(c.Shards) != 1 || len(c.Shards[0].Snapshot) != 1 {
		t.Fatalf("after the merge: %s, %v, %v", text, c, err)
	}
	if p := c.Shards[0].Snapshot[0]; p.GetKeyRange() != "80-" || string(p.GetAfter()[0]) != "7" {
		t.Errorf("after the merge: %v", p)
	}
}
