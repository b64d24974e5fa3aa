package undo

import (
	"bytes"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event/packed"
)

// ErrColumnsDiffer indicates that the images of one table have different columns.
var ErrColumnsDiffer = errors.New("the shards had different definitions of the table")

// ErrKeyRepeated indicates that different rows on two shards have the same present key.
var ErrKeyRepeated = errors.New("two shards had different rows with the same key")

// Change is the net change of one row. An image is nil if the row was absent.
type Change struct {
	// Key is equal for two images of the same row. See Table.KeyOf.
	Key           string
	Before, After []byte
	// MayBeTwoRows is true unless the key is known to have belonged to one row throughout. After
	// "SET id = id + 1", for example, Before and After are the images of two neighbors.
	MayBeTwoRows bool
}

// Table collects the net changes that a transaction made to one table.
type Table struct {
	Columns []*changev1.Column
	// KeyColumns has the indexes of the columns that identify a row in all shards. It is empty if
	// the table has no key.
	KeyColumns []int
	Changes    []*Change

	// byKey has the changes of the earlier parts, and earlierCopies those of a keyless table.
	byKey         map[string]*Change
	earlierCopies map[string]int
	// part has the changes on the shard that is being added, and copies those of a keyless table.
	part   []*Change
	inPart map[string]*Change
	copies map[string]int
	values []rowimage.Value
}

// NewTable starts a table. sharding names the columns of its primary vindex. They are part of each
// row's identity, because a key may be unique only within a shard.
func NewTable(columns []*changev1.Column, sharding []string) *Table {
	t := &Table{
		Columns: columns, byKey: map[string]*Change{}, inPart: map[string]*Change{}, copies: map[string]int{},
		earlierCopies: map[string]int{},
	}
	if !slices.ContainsFunc(columns, (*changev1.Column).GetKey) {
		return t
	}
	for i, c := range columns {
		isSharding := slices.ContainsFunc(sharding, func(s string) bool { return strings.EqualFold(s, c.GetName()) })
		if c.GetKey() || isSharding {
			t.KeyColumns = append(t.KeyColumns, i)
		}
	}
	return t
}

// KeyOf joins the texts of some of a row's values.
func KeyOf(values []rowimage.Value, columns []int) string {
	var key []byte
	for _, i := range columns {
		key = rowimage.Append(key, rowimage.Value{Text: values[i].Text})
	}
	return string(key)
}

// keyOf returns "" for an absent row. All values identify a row of a keyless table.
func (t *Table) keyOf(image []byte) (key string, err error) {
	if len(image) == 0 {
		return "", nil
	}
	if t.values, err = rowimage.Decode(t.values, image); err != nil {
		return "", err
	}
	// One shard has sent the literal, and the undo runs it with an administrator's privileges.
	isForged := func(v rowimage.Value) bool { return v.Literal != nil && !packed.IsLiteral(v.Literal) }
	if len(t.values) != len(t.Columns) || slices.ContainsFunc(t.values, isForged) {
		return "", rowimage.ErrMalformed
	}
	if len(t.KeyColumns) > 0 {
		return KeyOf(t.values, t.KeyColumns), nil
	}
	all := make([]int, len(t.values))
	for i := range all {
		all[i] = i
	}
	return KeyOf(t.values, all), nil
}

// Add adds the next images of one shard. Call EndPart before those of another.
func (t *Table) Add(images *undov1.Images) error {
	sameName := func(a, b *changev1.Column) bool { return a.GetName() == b.GetName() }
	if !slices.EqualFunc(t.Columns, images.GetColumns(), sameName) {
		return ErrColumnsDiffer
	}
	for _, pair := range images.GetRows() {
		beforeKey, err := t.keyOf(pair.GetBefore())
		if err != nil {
			return err
		}
		afterKey, err := t.keyOf(pair.GetAfter())
		if err != nil {
			return err
		}
		// A foreign key has removed a row that the transaction had added.
		vanished, err := t.keyOf(pair.GetKey())
		if err != nil {
			return err
		}
		if vanished != "" {
			c, _ := t.change(vanished)
			c.Before = nil
			c.After = nil
		}
		// A row that changes its key leaves one place and appears in another.
		if beforeKey != "" {
			c, isFirst := t.change(beforeKey)
			if isFirst || images.GetNet() || len(t.KeyColumns) == 0 {
				c.Before = pair.GetBefore()
			}
			c.After = nil
			// A cascade's net images do not say what has happened between them.
			c.MayBeTwoRows = c.MayBeTwoRows || afterKey != beforeKey || images.GetNet()
			t.countCopy(beforeKey, -1)
		}
		if afterKey != "" {
			c, _ := t.change(afterKey)
			// A logged event may have seen the row that a cascade had moved to this key.
			if images.GetNet() && beforeKey == "" {
				c.Before = nil
			}
			c.After = pair.GetAfter()
			t.countCopy(afterKey, +1)
		}
	}
	return nil
}

func (t *Table) change(key string) (c *Change, isFirst bool) {
	if c = t.inPart[key]; c != nil {
		return c, false
	}
	c = &Change{Key: key}
	t.inPart[key] = c
	t.part = append(t.part, c)
	return c, true
}

func (t *Table) countCopy(key string, n int) {
	if len(t.KeyColumns) == 0 {
		t.copies[key] += n
	}
}

// EndPart moves the changes of the current shard to Changes. In a keyless table, each Change adds
// or removes one copy of a row.
//
// A change that an earlier shard has made too belongs to a copy of a reference table, and counts
// once. The vschema cannot tell that, because the table may have got another placement since. The
// only error is ErrKeyRepeated.
func (t *Table) EndPart() error {
	for _, c := range t.part {
		earlier := t.byKey[c.Key]
		switch {
		case len(t.KeyColumns) == 0:
			if t.earlierCopies[c.Key] == t.copies[c.Key] {
				continue
			}
			t.earlierCopies[c.Key] = t.copies[c.Key]
			for range t.copies[c.Key] {
				t.Changes = append(t.Changes, &Change{Key: c.Key, After: c.After})
			}
			for range -t.copies[c.Key] {
				t.Changes = append(t.Changes, &Change{Key: c.Key, Before: c.Before})
			}
		case bytes.Equal(c.Before, c.After):
		case earlier == nil:
			t.byKey[c.Key] = c
			t.Changes = append(t.Changes, c)
		case bytes.Equal(earlier.Before, c.Before) && bytes.Equal(earlier.After, c.After):
		// The row has followed a lookup vindex to another shard, and each has seen half of that.
		case earlier.Before == nil && c.After == nil:
			earlier.Before = c.Before
			earlier.MayBeTwoRows = true
		case earlier.After == nil && c.Before == nil:
			earlier.After = c.After
		default:
			return ErrKeyRepeated
		}
	}
	t.part = nil
	clear(t.inPart)
	clear(t.copies)
	return nil
}
