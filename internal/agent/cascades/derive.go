package cascades

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// maxParents limits the parents whose children one query looks for.
	maxParents = 500
	// maxDepth ends a derivation that has gone wrong. InnoDB itself stops at 15 levels.
	maxDepth = 32
)

var (
	errUndecodable = errors.New("a row in the binlog is incomplete or does not match its table")
	// errAmbiguous concerns a transaction that committed while a snapshot was being taken.
	errAmbiguous = errors.New("it is unknown whether the snapshot contains an earlier change")
)

// change is a logged change of one row. An absent image is nil.
type change struct {
	// table is nil if the row could not be decoded.
	table         *table
	before, after []byte
	// cascades is true if a foreign key may have acted on it without events.
	cascades bool
}

// deriver repeats the work of foreign keys on a snapshot and its overlay.
type deriver struct {
	*overlay
	// base is nil while no snapshot is known to precede the transaction.
	base *snapshot
	// firstAfterBase numbers the first transaction that base certainly lacks.
	firstAfterBase uint32
}

// apply adds logged changes and their cascades to the overlay, and reports whether any could
// cascade. After an error the overlay is useless.
func (d *deriver) apply(ctx context.Context, changes []change) (triggered bool, err error) {
	for len(changes) > 0 {
		c := changes[0]
		n := 1
		switch {
		case c.table == nil:
			err = errUndecodable
		case !c.cascades:
		case d.base == nil:
			err = errAmbiguous
		case c.after != nil:
			err = d.updated(ctx, c.table, c.before, c.after, 0)
		default:
			// Consecutive deletes share their queries. Their cascades are applied before any of
			// them, because a row that refers to its own table can be set to NULL and then deleted,
			// and its logged image is then not the one from before the transaction.
			parents := [][]byte{c.before}
			for ; n < min(len(changes), maxParents); n++ {
				if next := changes[n]; next.table != c.table || next.after != nil || !next.cascades {
					break
				}
				parents = append(parents, changes[n].before)
			}
			err = d.deleted(ctx, c.table, parents, 0)
		}
		for i := 0; err == nil && i < n && len(c.table.above) > 0; i++ {
			_, err = d.change(c.table, changes[i].before, changes[i].after, false)
		}
		if err != nil {
			return false, err
		}
		triggered = triggered || c.cascades
		changes = changes[n:]
	}
	return triggered, nil
}

// tuple holds the values of a link's columns, in the order of the key.
type tuple []rowimage.Value

func tupleOf(image []byte, columns []int) (tuple, error) {
	values, err := rowimage.Decode(nil, image)
	if err != nil {
		return nil, err
	}
	out := make(tuple, len(columns))
	for i, at := range columns {
		out[i] = values[at]
	}
	return out, nil
}

// hasNull reports whether the tuple has a NULL, with which it neither has nor is a parent.
func (t tuple) hasNull() bool {
	return slices.ContainsFunc(t, func(v rowimage.Value) bool { return v.Text == nil })
}

// action is what a link does to the children that it finds.
type action struct {
	// set has new values by position in the child. The children are deleted if it is nil.
	set map[int]rowimage.Value
	// obstacle, if not empty, says why the effect on a child cannot be derived.
	obstacle string
}

func (l *link) nulls() map[int]rowimage.Value {
	set := map[int]rowimage.Value{}
	for _, at := range l.referring {
		set[at] = rowimage.Value{}
	}
	return set
}

// deleted applies the cascades of deleted rows.
func (d *deriver) deleted(ctx context.Context, t *table, images [][]byte, depth int) error {
	for _, l := range t.below {
		if !catalog.ChangesChildren(l.OnDelete) {
			continue
		}
		var parents []tuple
		for _, image := range images {
			parent, err := tupleOf(image, l.referenced)
			if err != nil {
				return err
			}
			parents = append(parents, parent)
		}
		a := action{obstacle: l.noDelete}
		if l.OnDelete != catalog.Cascade {
			a.set = l.nulls()
		}
		if err := d.cascade(ctx, l, parents, a, depth); err != nil {
			return err
		}
	}
	return nil
}

// updated applies the cascades of an updated row.
func (d *deriver) updated(ctx context.Context, t *table, before, after []byte, depth int) error {
	for _, l := range t.below {
		if !catalog.ChangesChildren(l.OnUpdate) {
			continue
		}
		from, fromErr := tupleOf(before, l.referenced)
		to, toErr := tupleOf(after, l.referenced)
		if err := errors.Join(fromErr, toErr); err != nil {
			return err
		}
		// InnoDB passes on only the columns whose bytes have changed. A child keeps its own
		// spelling of the others.
		a := action{set: map[int]rowimage.Value{}, obstacle: l.noUpdate}
		for i, at := range l.referring {
			if !from[i].Equal(to[i]) {
				a.set[at] = to[i]
			}
		}
		if len(a.set) == 0 {
			continue
		}
		if l.OnUpdate != catalog.Cascade {
			a.set = l.nulls()
		}
		if err := d.cascade(ctx, l, []tuple{from}, a, depth); err != nil {
			return err
		}
	}
	return nil
}

// cascade applies an action to the children of some parents, and then to their descendants.
func (d *deriver) cascade(ctx context.Context, l *link, parents []tuple, a action, depth int) error {
	if parents = slices.DeleteFunc(parents, tuple.hasNull); len(parents) == 0 {
		return nil
	}
	refuse := func(reason string) error {
		return fmt.Errorf("cannot derive the effect of foreign key %s of table %s: %s", l.Name, l.child, reason)
	}
	if depth > maxDepth {
		return refuse("the cascade is too deep")
	}
	if !l.isComparable() {
		return refuse("its columns are floating-point, or their types differ from the parent's")
	}
	// The connection is busy while the children arrive, so their own children have to wait.
	var changed [][2]ref
	err := d.eachChild(ctx, l, parents, func(before []byte) error {
		if a.obstacle != "" {
			return refuse(a.obstacle)
		}
		after, err := a.applyTo(before)
		if err != nil {
			return err
		}
		refs, err := d.change(l.to, before, after, true)
		if len(l.to.below) > 0 {
			changed = append(changed, refs)
		}
		return err
	})
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(changed, maxParents) {
		var deleted [][]byte
		for _, refs := range batch {
			before, beforeErr := d.top().get(refs[0])
			after, afterErr := d.top().get(refs[1])
			if err := errors.Join(beforeErr, afterErr); err != nil {
				return err
			}
			if after == nil {
				deleted = append(deleted, before)
			} else if err := d.updated(ctx, l.to, before, after, depth+1); err != nil {
				return err
			}
		}
		if err := d.deleted(ctx, l.to, deleted, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// applyTo returns the image of a child after the action, or nil if it is deleted.
func (a action) applyTo(image []byte) (after []byte, _ error) {
	if a.set == nil {
		return nil, nil
	}
	values, err := rowimage.Decode(nil, image)
	for at, v := range values {
		if assigned, isSet := a.set[at]; isSet {
			v = assigned
		}
		after = rowimage.Append(after, v)
	}
	return after, err
}

// eachChild visits the present children of some parents: first those in the overlay, and then those
// in the snapshot that the overlay does not hide. visit may change the row that it is given.
func (d *deriver) eachChild(ctx context.Context, l *link, parents []tuple, visit func([]byte) error) error {
	t := l.to
	found, err := d.changedChildren(ctx, l, parents)
	if err != nil {
		return err
	}
	// Without a key the overlay holds differences in number, and those cannot be applied twice.
	copies := map[digest]int32{}
	for _, c := range found {
		if len(t.key) > 0 {
			copies[c.key] = 1
		} else if int32(c.txn-d.firstAfterBase) < 0 { // the numbers wrap around
			return errAmbiguous
		}
		copies[c.key] += c.copies
	}
	for _, c := range found {
		for ; copies[c.key] > 0; copies[c.key]-- {
			image, err := c.layer.get(c.current)
			if err != nil {
				return err
			}
			if err := visit(image); err != nil {
				return err
			}
		}
	}
	return d.base.children(ctx, l, parents, func(image []byte) error {
		key, err := d.keyOf(t, image)
		switch {
		case err != nil:
			return err
		case len(t.key) > 0 && hasKey(d.layers, t, key):
			return nil
		case copies[key] < 0:
			copies[key]++
			return nil
		}
		return visit(image)
	})
}

// layerEntry is a copy of an entry, with the layer that has its images.
type layerEntry struct {
	entry
	layer *layer
}

// changedChildren returns the entries of the overlay that now refer to one of the parents.
func (d *deriver) changedChildren(ctx context.Context, l *link, parents []tuple) (found []layerEntry, err error) {
	var wanted []digest
	for i, layer := range d.layers {
		rows := layer.tables[l.to]
		if rows == nil || len(rows.versions) == 0 {
			continue
		}
		index, err := d.index(ctx, l, layer)
		if err != nil {
			return nil, err
		}
		if wanted == nil {
			if wanted, err = d.parentDigests(ctx, l, parents); err != nil {
				return nil, err
			}
		}
		// Parents can be equal if the key refers to an index that is not unique.
		seen := map[digest]bool{}
		for _, parent := range wanted {
			if seen[parent] {
				continue
			}
			seen[parent] = true
			for _, v := range index.byParent[parent] {
				e := rows.entries[v.entry]
				isHidden := len(l.to.key) > 0 && hasKey(d.layers[i+1:], l.to, e.key)
				if e.current == v.image && !isHidden {
					found = append(found, layerEntry{e, layer})
				}
			}
		}
	}
	return found, nil
}

// index brings a link's index of a layer up to date.
func (d *deriver) index(ctx context.Context, l *link, layer *layer) (*linkIndex, error) {
	rows := layer.tables[l.to]
	index := rows.indexes[l]
	if index == nil {
		index = &linkIndex{byParent: map[digest][]version{}}
		rows.indexes[l] = index
	}
	for batch := range slices.Chunk(rows.versions[index.covered:], maxParents) {
		var versions []version
		var parents []tuple
		for _, v := range batch {
			if rows.entries[v.entry].current != v.image {
				continue
			}
			image, err := layer.get(v.image)
			if err != nil {
				return nil, err
			}
			parent, err := tupleOf(image, l.referring)
			if err != nil {
				return nil, err
			}
			if !parent.hasNull() {
				versions = append(versions, v)
				parents = append(parents, parent)
			}
		}
		digests, err := d.parentDigests(ctx, l, parents)
		if err != nil {
			return nil, err
		}
		for i, parent := range digests {
			if index.byParent[parent] == nil {
				layer.room--
			}
			index.byParent[parent] = append(index.byParent[parent], versions[i])
		}
		if layer.room < 0 {
			return nil, errTooLarge
		}
	}
	index.covered = len(rows.versions)
	return index, nil
}

// parentDigests returns a digest for each tuple. Tuples that are equal for the server share one.
func (d *deriver) parentDigests(ctx context.Context, l *link, tuples []tuple) ([]digest, error) {
	texts := make([][]byte, len(tuples))
	for i, at := range l.referring {
		values := make([][]byte, len(tuples))
		for j, t := range tuples {
			values[j] = t[i].Text
		}
		weights, err := d.base.weights(ctx, &l.to.Columns[at], values)
		if err != nil {
			return nil, err
		}
		for j, weight := range weights {
			texts[j] = rowimage.Append(texts[j], rowimage.Value{Text: weight})
		}
	}
	digests := make([]digest, len(tuples))
	for i, text := range texts {
		digests[i] = d.digest(text)
	}
	return digests, nil
}

// eachCascaded visits the rows that foreign keys have changed in the current transaction, table by
// table.
func (o *overlay) eachCascaded(visit func(*table, *undov1.ImagePair) error) error {
	top := o.top()
	for t, rows := range o.cascaded {
		visitRefs := func(before, after ref, isNew bool) error {
			first, firstErr := top.get(before)
			last, lastErr := top.get(after)
			if err := errors.Join(firstErr, lastErr); err != nil {
				return err
			}
			switch {
			case !isNew:
				return visit(t, &undov1.ImagePair{Before: first, After: last})
			case last == nil:
				return visit(t, &undov1.ImagePair{Key: first})
			}
			return visit(t, &undov1.ImagePair{After: last})
		}
		for _, at := range rows.entries {
			e := top.tables[t].entries[at]
			if err := visitRefs(e.first, e.current, e.isNew); err != nil {
				return err
			}
		}
		for _, pair := range rows.pairs {
			if err := visitRefs(pair[0], pair[1], false); err != nil {
				return err
			}
		}
	}
	return nil
}
