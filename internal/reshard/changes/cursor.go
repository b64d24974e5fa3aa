package changes

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"

	"google.golang.org/protobuf/proto"
)

// cursor is where a feed is. It does no I/O.
type cursor struct {
	*changev1.Cursor
	keys vindex.KeyRange
}

// parseCursor reads what text has written.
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
		return nil, errors.New("it has no shard")
	}
	for _, s := range c.GetShards() {
		for _, one := range append([]*changev1.ShardPosition{s}, s.GetSuccessors()...) {
			if _, err := vindex.ParseShardName(one.GetShard()); err != nil || one.Position == nil {
				return nil, fmt.Errorf("it has no position in shard %q", one.GetShard())
			}
		}
	}
	return c, nil
}

func (c *cursor) text() (string, error) {
	raw, err := proto.Marshal(c.Cursor)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// keysOf is the range of a shard whose name was checked.
func keysOf(s *changev1.ShardPosition) vindex.KeyRange {
	keys, _ := vindex.ParseShardName(s.GetShard())
	return keys
}

// due are the shards that may be read: nobody who has served any of their keys before them is still to be read, so that the changes of each row stay in order.
func (c *cursor) due() []*changev1.ShardPosition {
	return slices.DeleteFunc(slices.Clone(c.GetShards()), func(s *changev1.ShardPosition) bool {
		return slices.ContainsFunc(c.GetShards(), func(o *changev1.ShardPosition) bool {
			return o.GetSince() < s.GetSince() && keysOf(o).Intersects(keysOf(s))
		})
	})
}

// succeed notes a successor of a shard. When all of its keys have one, the shard is read to its end: they take its place, and it says true.
func (c *cursor) succeed(s, by *changev1.ShardPosition) bool {
	if _, err := vindex.ParseShardName(by.GetShard()); err != nil || !keysOf(by).Intersects(keysOf(s)) { // it only sends tables that all shards have
		return false
	}
	s.Successors = append(slices.DeleteFunc(s.Successors, func(o *changev1.ShardPosition) bool { return o.GetShard() == by.GetShard() }), by)
	if !covered(keysOf(s), s.GetSuccessors()) {
		return false
	}
	c.Shards = slices.DeleteFunc(c.Shards, func(o *changev1.ShardPosition) bool { return o == s })
	for _, next := range s.GetSuccessors() {
		// One that follows several is named by each, and waits for all of them at the same position.
		if keysOf(next).Intersects(c.keys) && !slices.ContainsFunc(c.Shards, func(o *changev1.ShardPosition) bool {
			return o.GetShard() == next.GetShard() && o.GetPosition() == next.GetPosition() && o.GetSince() > s.GetSince()
		}) {
			c.Shards = append(c.Shards, next)
		}
	}
	return true
}

// covered says whether shards have all keys of a range together.
func covered(keys vindex.KeyRange, by []*changev1.ShardPosition) bool {
	var ranges []vindex.KeyRange
	for _, s := range by {
		ranges = append(ranges, keysOf(s))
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
