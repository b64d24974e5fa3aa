package changefeed

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"

	"google.golang.org/protobuf/proto"
)

// cursor is the position of a feed in each shard. It performs no I/O.
type cursor struct {
	*changev1.Cursor
	keys vindex.KeyRange
}

// parseCursor decodes the output of encode.
func parseCursor(text string) (*cursor, error) {
	c := &cursor{Cursor: new(changev1.Cursor)}
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		err = proto.Unmarshal(raw, c.Cursor)
	}
	if err != nil {
		return nil, err
	}
	if c.keys, err = vindex.ParseShardName(c.GetKeyRange()); err != nil {
		return nil, err
	}
	if len(c.GetShards()) == 0 {
		return nil, errors.New("no shards")
	}
	for _, s := range c.GetShards() {
		for _, one := range append([]*changev1.ShardPosition{s}, s.GetSuccessors()...) {
			if _, err := vindex.ParseShardName(one.GetShard()); err != nil || one.Position == nil {
				return nil, fmt.Errorf("no position for shard %q", one.GetShard())
			}
		}
		for _, p := range s.GetSnapshot() {
			if _, err := vindex.ParseShardName(cmp.Or(p.GetKeyRange(), "-")); err != nil {
				return nil, err
			}
		}
	}
	return c, nil
}

func (c *cursor) inSnapshot() bool {
	return slices.ContainsFunc(c.GetShards(), func(s *changev1.ShardPosition) bool { return len(s.GetSnapshot()) > 0 })
}

func (c *cursor) encode() (string, error) {
	raw, err := proto.Marshal(c.Cursor)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// keyRangeOf returns the key range of a shard whose name has been validated.
func keyRangeOf(s *changev1.ShardPosition) vindex.KeyRange {
	keys, _ := vindex.ParseShardName(s.GetShard())
	return keys
}

// readable returns the shards that can be read now. A shard must wait until all shards that served
// any of its keys earlier are fully read, to keep the changes to each row in order.
func (c *cursor) readable() []*changev1.ShardPosition {
	return slices.DeleteFunc(slices.Clone(c.GetShards()), func(s *changev1.ShardPosition) bool {
		return slices.ContainsFunc(c.GetShards(), func(o *changev1.ShardPosition) bool {
			return o.GetSince() < s.GetSince() && keyRangeOf(o).Intersects(keyRangeOf(s))
		})
	})
}

// addSuccessor records a successor of s. Once the successors cover the key range of s, it is fully
// read. They then replace it in the cursor, and addSuccessor returns true.
func (c *cursor) addSuccessor(s, successor *changev1.ShardPosition) bool {
	if _, err := vindex.ParseShardName(successor.GetShard()); err != nil ||
		!keyRangeOf(successor).Intersects(keyRangeOf(s)) {
		// That stream carries only reference tables.
		return false
	}
	s.Successors = append(slices.DeleteFunc(s.Successors, func(o *changev1.ShardPosition) bool {
		return o.GetShard() == successor.GetShard()
	}), successor)
	if !covered(keyRangeOf(s), s.GetSuccessors()) {
		return false
	}
	c.Shards = slices.DeleteFunc(c.Shards, func(o *changev1.ShardPosition) bool { return o == s })
	for _, next := range s.GetSuccessors() {
		// After a merge, every predecessor names the same successor at the same position. Add it
		// only once.
		if !keyRangeOf(next).Intersects(c.keys) {
			continue
		}
		if at := slices.IndexFunc(c.Shards, func(o *changev1.ShardPosition) bool {
			return o.GetShard() == next.GetShard() && o.GetPosition() == next.GetPosition() &&
				o.GetSince() > s.GetSince()
		}); at >= 0 {
			next = c.Shards[at]
		} else {
			c.Shards = append(c.Shards, next)
		}
		inheritSnapshot(next, s)
	}
	return true
}

// inheritSnapshot gives a shard the unfinished snapshot of a predecessor, for the rows that came
// from it. The shards of a merge may have got to different places.
func inheritSnapshot(next, previous *changev1.ShardPosition) {
	for _, p := range previous.GetSnapshot() {
		keys, _ := vindex.ParseShardName(cmp.Or(p.GetKeyRange(), "-")) // validated with the cursor
		own := keyRangeOf(previous)
		if bytes.Compare(own.Start, keys.Start) > 0 {
			keys.Start = own.Start
		}
		if len(keys.End) == 0 || len(own.End) > 0 && bytes.Compare(own.End, keys.End) < 0 {
			keys.End = own.End
		}
		if !keys.Intersects(keyRangeOf(next)) {
			continue
		}
		p = proto.CloneOf(p)
		p.KeyRange = new(keys.Name())
		if keys.Covers(keyRangeOf(next)) {
			p.KeyRange = nil
		}
		next.Snapshot = append(next.Snapshot, p)
	}
}

// covered reports whether the shards together cover a key range.
func covered(keys vindex.KeyRange, shards []*changev1.ShardPosition) bool {
	var ranges []vindex.KeyRange
	for _, s := range shards {
		ranges = append(ranges, keyRangeOf(s))
	}
	slices.SortFunc(ranges, vindex.CompareRanges)
	all := ranges[0]
	for _, r := range ranges[1:] {
		if !bytes.Equal(all.End, r.Start) {
			return false
		}
		all.End = r.End
	}
	return all.Covers(keys)
}
