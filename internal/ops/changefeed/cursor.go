package changefeed

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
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
		for _, one := range slices.Concat([]*changev1.ShardPosition{s}, s.GetSuccessors(), s.GetAwaits()) {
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
		return c.waits(s) || c.hasPredecessor(s)
	})
}

// hasPredecessor reports whether the cursor has a shard that served some keys of s earlier.
func (c *cursor) hasPredecessor(s *changev1.ShardPosition) bool {
	return slices.ContainsFunc(c.GetShards(), func(o *changev1.ShardPosition) bool {
		return o.GetSince() < s.GetSince() && keyRangeOf(o).Intersects(keyRangeOf(s))
	})
}

// pass takes note of the successor or the marker in a response, which s has just passed. It
// reports whether s must not be read further, now or ever.
func (c *cursor) pass(s *changev1.ShardPosition, r *changev1.ReadChangesResponse) (stops bool, err error) {
	if r.Marker == nil {
		return r.Successor != nil && c.addSuccessor(s, r.GetSuccessor()), nil
	}
	if stops, err = c.applyMarker(s, r.GetMarker()); err != nil {
		return false, errcode.New(errcode.RefusedByState, err.Error())
	}
	if !stops {
		s.Awaits = nil
	}
	return stops, nil
}

// waits reports whether the feed has yet to read another shard as far as a marker of s demands.
func (c *cursor) waits(s *changev1.ShardPosition) bool {
	for _, awaited := range s.GetAwaits() {
		for _, o := range c.GetShards() {
			// The awaited shard is not in the cursor yet while the feed reads its predecessor.
			precedes := o.GetSince() < s.GetSince() && keyRangeOf(o).Intersects(keyRangeOf(awaited))
			if o.GetShard() == awaited.GetShard() && !hasReached(o, awaited) {
				return true
			}
			if o.GetShard() != awaited.GetShard() && precedes {
				return true
			}
		}
	}
	return false
}

// hasReached reports whether s is at or after another position of its shard. An invalid position
// counts as reached, so that its shard's agent gets to refuse it.
func hasReached(s, other *changev1.ShardPosition) bool {
	want, err := movement.ParsePosition(other.GetPosition())
	if err != nil {
		return true
	}
	at, err := gtid.Parse(want.Flavor(), s.GetPosition())
	return err != nil || !at.Contains(want).IsFalse()
}

// hasAwaits reports whether any shard has stopped at a marker.
func (c *cursor) hasAwaits() bool {
	return slices.ContainsFunc(c.GetShards(), func(s *changev1.ShardPosition) bool { return len(s.GetAwaits()) > 0 })
}

func (c *cursor) home() []byte {
	if len(c.GetHome()) == 0 {
		return vschema.DefaultHome()
	}
	return c.GetHome()
}

// errMovedInSnapshot ends a feed whose snapshot could miss rows, or deliver old versions of them.
var errMovedInSnapshot = errors.New("rows have moved to another shard during the snapshot; restart the feed " +
	"without a cursor")

// applyMarker takes note of a marker that s has just passed. It reports whether s must not be read
// further, now or ever.
func (c *cursor) applyMarker(s *changev1.ShardPosition, marker *changev1.Marker) (stops bool, _ error) {
	isValid := func(o *changev1.ShardPosition) bool {
		_, err := vindex.ParseShardName(o.GetShard())
		return err == nil
	}
	for _, o := range slices.Concat(marker.GetAfter(), marker.GetSpreadTo()) {
		if !isValid(o) {
			return false, fmt.Errorf("a marker names the invalid shard %q", o.GetShard())
		}
	}
	switch moved := marker.GetMovedTo(); {
	case len(marker.GetSpreadTo()) > 0:
		// The marker is written twice. The other shards have no rows yet, and so need no snapshot.
		if !c.GetCompact() {
			return false, nil
		}
		c.Compact = nil
		for _, o := range marker.GetSpreadTo() {
			c.Shards = append(c.Shards, &changev1.ShardPosition{Shard: o.Shard, Position: o.Position, Since: s.Since})
		}
		return false, nil
	case c.GetCompact() && moved != nil && isValid(moved):
		c.Home = marker.GetHome()
		c.replaceHome(s, &changev1.ShardPosition{Shard: moved.Shard, Position: moved.Position, Since: s.Since})
		return true, nil
	case c.GetCompact():
		return false, nil
	case len(s.GetSnapshot()) > 0:
		return false, errMovedInSnapshot
	case moved != nil:
		c.Home = marker.GetHome()
		return false, nil
	}
	s.Awaits = marker.GetAfter()
	return c.waits(s), nil
}

// replaceHome replaces the one shard of a compact database with another that has all the same rows.
func (c *cursor) replaceHome(s, next *changev1.ShardPosition) {
	next.Snapshot = s.GetSnapshot()
	c.Shards = []*changev1.ShardPosition{next}
}

// addSuccessor records a successor of s. Once the successors cover the key range of s, it is fully
// read. They then replace it in the cursor, and addSuccessor returns true.
func (c *cursor) addSuccessor(s, successor *changev1.ShardPosition) bool {
	if _, err := vindex.ParseShardName(successor.GetShard()); err != nil ||
		!keyRangeOf(successor).Intersects(keyRangeOf(s)) {
		// That stream carries only reference tables.
		return false
	}
	if c.GetCompact() {
		hasHome := keyRangeOf(successor).Contains(c.home())
		if hasHome {
			c.replaceHome(s, successor)
		}
		return hasHome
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
