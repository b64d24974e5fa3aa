package shadow

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
)

// lineage follows the identity of rows through a sequence of changes. The target has its original
// values by key, so the stream must know whether a key still belongs to the same row. A row's
// origin is the key that it had before the first change, or nil if it did not exist then.
type lineage struct {
	// vacated has the keys that no longer belong to the row that they may have had at the start.
	vacated map[string]bool
	// rekeyed has the origin of each row that has another key now, by that key.
	rekeyed map[string]move.Key
	// away has the origin of each row that has left the shard, by the rowChange.image that the row
	// had before that transaction. An insert of the same image counts as its return.
	away map[uint64]move.Key
	// untraced has the origins of the rows that may live on under an unknown key.
	untraced []move.Key
	// images has the image that each updated row had before the current transaction, by the row's
	// current key. A gateway updates a row in place before it moves it.
	images map[string]uint64
}

// rowChange is one insert, update or delete of a row of the table.
type rowChange struct {
	// before is the row's key, or nil for an insert. after is its new key, or nil for a delete.
	before, after move.Key
	// leaves is true for a delete of a row that may live on in another shard.
	leaves bool
	// image is a hash of all values of an inserted row, or of the earlier values of any other. It
	// is 0 unless the table has original values and other shards.
	image uint64
}

// departs reports whether the row lives on, but not under its earlier key on this shard.
func (c rowChange) departs() bool {
	isUpdate := c.before != nil && c.after != nil
	return c.leaves || isUpdate && !slices.Equal(c.before, c.after)
}

func newLineage() *lineage {
	return &lineage{
		vacated: map[string]bool{}, rekeyed: map[string]move.Key{}, away: map[uint64]move.Key{},
		images: map[string]uint64{},
	}
}

// apply records the next change.
func (l *lineage) apply(c rowChange) {
	if c.before == nil {
		l.put(c.after, l.away[c.image])
		delete(l.away, c.image)
		return
	}
	image, wasUpdated := l.images[c.before.String()]
	if !wasUpdated {
		image = c.image
	}
	delete(l.images, c.before.String())
	origin := l.take(c.before)
	switch {
	case c.leaves && origin != nil:
		if twin := l.away[image]; twin != nil {
			l.untraced = append(l.untraced, twin)
		}
		l.away[image] = origin
	case c.after == nil:
	default:
		l.put(c.after, origin)
		if image != 0 {
			l.images[c.after.String()] = image
		}
	}
}

// endTransaction must be called after the last change of each transaction.
func (l *lineage) endTransaction() { clear(l.images) }

// applyCascade records that a cascade may have changed some keys, which the binlog does not show.
// keys are those of the target's rows that refer to the parent's old or new values.
func (l *lineage) applyCascade(keys []move.Key) {
	// The target does not have these rows under their current keys, so keys can lack them.
	l.untraced = slices.AppendSeq(l.untraced, maps.Values(l.rekeyed))
	clear(l.rekeyed)
	for _, key := range keys {
		if origin := l.take(key); origin != nil {
			l.untraced = append(l.untraced, origin)
		}
	}
}

// take removes the row with a key, and returns its origin.
func (l *lineage) take(key move.Key) (origin move.Key) {
	id := key.String()
	origin = l.rekeyed[id]
	if !l.vacated[id] {
		origin = key
	}
	delete(l.rekeyed, id)
	l.vacated[id] = true
	return origin
}

// put gives a key to the row with an origin. The key was free, so an earlier row that is still
// recorded there has been deleted by a cascade.
func (l *lineage) put(key, origin move.Key) {
	id := key.String()
	delete(l.rekeyed, id)
	if slices.Equal(key, origin) {
		delete(l.vacated, id)
		return
	}
	l.vacated[id] = true
	if origin != nil {
		l.rekeyed[id] = origin
	}
}

// displaced returns the origins of the rows that have another key or shard, and can still return.
func (l *lineage) displaced() []move.Key {
	origins := slices.AppendSeq(slices.Collect(maps.Values(l.rekeyed)), maps.Values(l.away))
	slices.SortFunc(origins, slices.Compare)
	return origins
}
