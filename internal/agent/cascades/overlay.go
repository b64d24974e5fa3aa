package cascades

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"os"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
)

const (
	// maxArenaBytes limits the images of one layer.
	maxArenaBytes = 2 << 30
	// blockBytes is how much of an arena's file is read at once. Most reads are sequential.
	blockBytes = 32 << 10
	// lengthBytes is the size of the length before each image.
	lengthBytes = 4
)

var errTooLarge = errors.New("too many rows changed at once")

// ref locates an image in an arena. The zero value stands for an absent row.
type ref uint32

// arena holds the images of a layer: the newest in memory, and the rest in a file without a name.
type arena struct {
	dir         string
	memoryBytes int

	file      *os.File
	fileBytes int
	tail      []byte
	// block is a copy of the file from blockAt.
	block   []byte
	blockAt int
}

func (a *arena) add(image []byte) (ref, error) {
	if image == nil {
		return 0, nil
	}
	at := a.fileBytes + len(a.tail)
	if at+len(image) > maxArenaBytes {
		return 0, errTooLarge
	}
	a.tail = append(binary.LittleEndian.AppendUint32(a.tail, uint32(len(image))), image...)
	if len(a.tail) < a.memoryBytes {
		return ref(at + 1), nil
	}
	if a.file == nil {
		file, err := os.CreateTemp(a.dir, "cascades-")
		if err != nil {
			return 0, err
		}
		a.file = file
		if err := os.Remove(file.Name()); err != nil { // so that a crash leaves no rows behind
			return 0, err
		}
	}
	if _, err := a.file.Write(a.tail); err != nil {
		return 0, err
	}
	a.fileBytes += len(a.tail)
	a.tail = nil // results of get still refer to it
	return ref(at + 1), nil
}

// get returns an image, which stays valid and must not be modified.
func (a *arena) get(r ref) ([]byte, error) {
	if r == 0 {
		return nil, nil
	}
	length, err := a.read(int(r)-1, lengthBytes)
	if err != nil {
		return nil, err
	}
	return a.read(int(r)-1+lengthBytes, int(binary.LittleEndian.Uint32(length)))
}

func (a *arena) read(at, n int) ([]byte, error) {
	if at >= a.fileBytes {
		return a.tail[at-a.fileBytes:][:n:n], nil
	}
	if at < a.blockAt || at+n > a.blockAt+len(a.block) {
		block := make([]byte, min(max(n, blockBytes), a.fileBytes-at))
		if _, err := a.file.ReadAt(block, int64(at)); err != nil {
			return nil, fmt.Errorf("read a temporary file: %w", err)
		}
		a.block = block
		a.blockAt = at
	}
	return a.block[at-a.blockAt:][:n:n], nil
}

// digest stands for some values. It is long enough that different values never share one.
type digest [2]uint64

// entry is a row that has changed. In a table without a key it stands for all identical rows.
type entry struct {
	key digest
	// first is the image from before transaction txn. If isNew is true, the row did not exist then,
	// and first is the image with which it appeared.
	first, current ref
	// txn numbers the last transaction that changed the row. Without a key, it is the first one.
	txn uint32
	// copies is by how many the identical rows have increased. It is used only without a key.
	copies int32
	isNew  bool
	// isCascaded is true if a foreign key changed the row in transaction txn.
	isCascaded bool
}

// version is an image that an entry has had. It is current while the entry has that image.
type version struct {
	entry int32
	image ref
}

// linkIndex finds versions by the values with which they refer to a parent. It is built when a
// parent changes, so that other writes need not pay for it.
type linkIndex struct {
	byParent map[digest][]version
	// covered counts the versions that have been indexed.
	covered int
}

// tableLayer has the changed rows of one table.
type tableLayer struct {
	entries  []entry
	byKey    map[digest]int32
	versions []version
	indexes  map[*link]*linkIndex
}

// layer has the rows that have changed since just before a snapshot was taken.
type layer struct {
	arena
	tables map[*table]*tableLayer
	// room is how many more entries and versions it may have.
	room int
}

func (l *layer) close() {
	if l.file != nil {
		_ = l.file.Close() // its contents are no longer needed
	}
}

// entry returns the index of a key's entry, and adds one if there is none.
func (l *layer) entry(t *table, key digest) (rows *tableLayer, at int32, isAdded bool) {
	rows = l.tables[t]
	if rows == nil {
		rows = &tableLayer{byKey: map[digest]int32{}, indexes: map[*link]*linkIndex{}}
		l.tables[t] = rows
	}
	at, exists := rows.byKey[key]
	if !exists {
		at = int32(len(rows.entries))
		rows.byKey[key] = at
		rows.entries = append(rows.entries, entry{key: key})
	}
	return rows, at, !exists
}

// overlay holds the changes that a snapshot may lack. A row in it hides the row of the snapshot.
// There are two layers while the next snapshot is not usable yet, and otherwise one.
type overlay struct {
	dir    string
	limits limits
	seeds  [2]maphash.Seed
	// layers has the oldest first. Changes go to the last.
	layers []*layer
	// txn numbers the current transaction. cascaded lists what its foreign keys have changed.
	txn      uint32
	cascaded map[*table]*cascadedRows

	values []rowimage.Value
	text   []byte
}

// cascadedRows refers to the last layer: to entries if the table has a key, and else to images.
type cascadedRows struct {
	entries []int32
	pairs   [][2]ref
}

func newOverlay(dir string, l limits) *overlay {
	return &overlay{dir: dir, limits: l, seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}}
}

// addLayer starts a layer. Call it only between transactions.
func (o *overlay) addLayer() {
	o.layers = append(o.layers, &layer{
		arena: arena{dir: o.dir, memoryBytes: o.limits.memoryBytes}, tables: map[*table]*tableLayer{},
		room: o.limits.rows,
	})
}

// keepLayers discards all but the last n layers.
func (o *overlay) keepLayers(n int) {
	for len(o.layers) > n {
		o.layers[0].close()
		o.layers = slices.Delete(o.layers, 0, 1)
	}
	o.cascaded = nil
}

func (o *overlay) top() *layer { return o.layers[len(o.layers)-1] }

func (o *overlay) beginTransaction() {
	o.txn++
	o.cascaded = nil
}

func (o *overlay) digest(text []byte) digest {
	return digest{maphash.Bytes(o.seeds[0], text), maphash.Bytes(o.seeds[1], text)}
}

// keyOf identifies a row by the bytes of its key, which are the same in the binlog and in a query.
func (o *overlay) keyOf(t *table, image []byte) (_ digest, err error) {
	if o.values, err = rowimage.Decode(o.values, image); err != nil {
		return digest{}, err
	}
	o.text = o.text[:0]
	for _, at := range t.key {
		o.text = rowimage.Append(o.text, rowimage.Value{Text: o.values[at].Text})
	}
	if len(t.key) == 0 {
		for _, v := range o.values {
			o.text = rowimage.Append(o.text, rowimage.Value{Text: v.Text})
		}
	}
	return o.digest(o.text), nil
}

// hasKey reports whether any of the layers has an entry for a key.
func hasKey(layers []*layer, t *table, key digest) bool {
	for _, l := range layers {
		if rows := l.tables[t]; rows != nil {
			if _, exists := rows.byKey[key]; exists {
				return true
			}
		}
	}
	return false
}

// change applies the change of one row. An absent image is nil. It returns where the last layer
// keeps both images.
func (o *overlay) change(t *table, before, after []byte, isCascaded bool) (refs [2]ref, err error) {
	top := o.top()
	top.room--
	if top.room < 0 {
		return refs, errTooLarge
	}
	var keys [2]digest
	for i, image := range [2][]byte{before, after} {
		if image == nil {
			continue
		}
		if keys[i], err = o.keyOf(t, image); err != nil {
			return refs, err
		}
		if refs[i], err = top.add(image); err != nil {
			return refs, err
		}
	}
	switch {
	case len(t.key) == 0:
		o.count(t, keys[0], refs[0], -1)
		o.count(t, keys[1], refs[1], 1)
		if isCascaded {
			rows := o.cascadedIn(t)
			rows.pairs = append(rows.pairs, refs)
		}
	case keys[0] == keys[1]:
		o.set(t, keys[0], refs[0], refs[1], isCascaded)
	default:
		o.set(t, keys[0], refs[0], 0, isCascaded)
		o.set(t, keys[1], 0, refs[1], isCascaded)
	}
	return refs, nil
}

// set changes the row with a key.
func (o *overlay) set(t *table, key digest, before, after ref, isCascaded bool) {
	if before == 0 && after == 0 {
		return
	}
	rows, at, isAdded := o.top().entry(t, key)
	e := &rows.entries[at]
	if isAdded || e.txn != o.txn {
		*e = entry{key: key, txn: o.txn, first: before}
		if before == 0 {
			e.first = after
			e.isNew = true
		}
	}
	e.current = after
	if after != 0 {
		rows.versions = append(rows.versions, version{at, after})
	}
	if isCascaded && !e.isCascaded {
		e.isCascaded = true
		list := o.cascadedIn(t)
		list.entries = append(list.entries, at)
	}
}

// count adds to the number of identical rows in a table without a key.
func (o *overlay) count(t *table, key digest, image ref, copies int32) {
	if image == 0 {
		return
	}
	rows, at, isAdded := o.top().entry(t, key)
	if isAdded {
		rows.entries[at] = entry{key: key, txn: o.txn, current: image}
		rows.versions = append(rows.versions, version{at, image})
	}
	rows.entries[at].copies += copies
}

func (o *overlay) cascadedIn(t *table) *cascadedRows {
	if o.cascaded == nil {
		o.cascaded = map[*table]*cascadedRows{}
	}
	if o.cascaded[t] == nil {
		o.cascaded[t] = &cascadedRows{}
	}
	return o.cascaded[t]
}
