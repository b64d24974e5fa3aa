// Package shardschema keeps a copy of one server's schema up to date with few reads.
//
// A Schema has a fingerprint, which is equal on all servers that define the same objects. A Summary
// of it tells another process which parts to read. A Baseline holds the server's counts of DDL
// statements, which show whether anything has changed at all. Agents and gateways both use this
// package, so that their fingerprints agree. See docs/design/schema-catalog.md.
package shardschema

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	// A Summary has about one bucket for every tablesPerBucket tables. maxBuckets limits it to a
	// kilobyte, because every gateway that uses a database receives one from each shard.
	tablesPerBucket = 8
	maxBuckets      = 256
	// maxViewSearches is the number of changed objects up to which the views are searched for their
	// names. Beyond it, all views are read again.
	maxViewSearches = 256
)

// Schema is the schema of one database on one server. It is immutable. Its Shard has no name and no
// row estimates, so that shards can share it.
type Schema struct {
	catalog.Shard
	// Fingerprint is a hash of everything in Shard.
	Fingerprint uint64
	// Unreadable names the tables that the server could not open, such as locked ones. They keep
	// their previous definitions, if they had any, and should be read again.
	Unreadable []string

	databaseHash, routinesHash uint64
	tableHashes                map[string]uint64
}

// Summary describes a Schema in a few bytes.
type Summary struct {
	Fingerprint uint64
	// Database and Routines are hashes of the database's properties and of all its routines.
	Database, Routines uint64
	// Buckets divides the tables and views by the CRC-32 of their names, modulo its length. Each
	// element is the sum of their hashes.
	Buckets []uint32
}

// Summary returns the summary of s.
func (s *Schema) Summary() *Summary {
	n := min(1+len(s.tableHashes)/tablesPerBucket, maxBuckets)
	return &Summary{
		Fingerprint: s.Fingerprint, Database: s.databaseHash, Routines: s.routinesHash, Buckets: s.buckets(n),
	}
}

func (s *Schema) buckets(n int) []uint32 {
	sums := make([]uint32, n)
	for name, hash := range s.tableHashes {
		sums[bucketOf(name, n)] += uint32(hash)
	}
	return sums
}

func bucketOf(table string, buckets int) int {
	return int(crc32.ChecksumIEEE([]byte(table)) % uint32(buckets))
}

// Diff returns the objects in which s and other differ.
func (s *Schema) Diff(other *Schema) Changes {
	c := Changes{All: s.databaseHash != other.databaseHash, Routines: s.routinesHash != other.routinesHash}
	var names []string
	for name, hash := range s.tableHashes {
		if other.tableHashes[name] != hash {
			names = append(names, name)
		}
	}
	for name := range other.tableHashes {
		if s.Tables[name] == nil {
			names = append(names, name)
		}
	}
	c.Add(Changes{Names: names})
	return c
}

// AddsCode reports whether s has a view, a routine or an inert trigger that before, which may be
// nil, lacks or defines in another way. Gateways run such code on other shards than they read.
func (s *Schema) AddsCode(before *Schema) bool {
	if before == nil {
		before = new(Schema)
	}
	if len(s.Routines) > 0 && s.routinesHash != before.routinesHash {
		return true
	}
	for name, t := range s.Tables {
		hasCode := t.View != nil || len(t.GatewayTriggers) > 0
		if !hasCode || s.tableHashes[name] == before.tableHashes[name] {
			continue
		}
		old := before.Tables[name]
		if old == nil || !reflect.DeepEqual(t.View, old.View) || !slices.Equal(t.GatewayTriggers, old.GatewayTriggers) {
			return true
		}
	}
	return false
}

// seal computes the fingerprint from the other hashes. A gateway takes one shard's schema for all
// that announce its fingerprint. With a mere sum, a server could add tables until that matches.
func (s *Schema) seal() {
	h := sha256.New()
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, s.databaseHash), s.routinesHash)
	h.Write(b)
	for _, name := range slices.Sorted(maps.Keys(s.tableHashes)) {
		b = append(append(b[:0], name...), 0)
		h.Write(binary.BigEndian.AppendUint64(b, s.tableHashes[name]))
	}
	s.Fingerprint = binary.BigEndian.Uint64(h.Sum(nil))
}

// hashOf hashes a value of the catalog. It uses reflection, so that a field which the catalog gains
// cannot be forgotten here. Such a field changes the hash only where it is set.
func hashOf(v any) uint64 {
	sum := sha256.Sum256(appendValue(nil, reflect.ValueOf(v)))
	return binary.BigEndian.Uint64(sum[:])
}

// appendValue appends an unambiguous encoding of v.
func appendValue(b []byte, v reflect.Value) []byte {
	switch {
	case v.Kind() == reflect.String:
		return append(binary.AppendUvarint(b, uint64(v.Len())), v.String()...)
	case v.CanInt():
		return binary.AppendVarint(b, v.Int())
	case v.CanUint():
		return binary.AppendUvarint(b, v.Uint())
	case v.Kind() == reflect.Bool && v.Bool():
		return append(b, 1)
	case v.Kind() == reflect.Pointer && !v.IsNil():
		return appendValue(append(b, 1), v.Elem())
	case v.Kind() == reflect.Slice:
		b = binary.AppendUvarint(b, uint64(v.Len()))
		for i := range v.Len() {
			b = appendValue(b, v.Index(i))
		}
		return b
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); !field.IsZero() {
				b = append(b, v.Type().Field(i).Name...)
				b = appendValue(append(b, '='), field)
			}
		}
	}
	// This ends a struct, or stands for false or nil. TestHashCoversCatalog rejects other kinds.
	return append(b, 0)
}

// withDependents returns the names together with the tables whose definitions can change with those
// objects: views that use them, children of foreign keys, and the tables of triggers.
func (s *Schema) withDependents(names []string) map[string]bool {
	named, triggers := map[string]bool{}, map[string]bool{}
	for _, name := range names {
		named[name] = true
		triggers[strings.ToLower(name)] = true
		if s.FoldNames {
			named[strings.ToLower(name)] = true
		}
	}
	if len(named) == 0 {
		return named
	}

	// Foreign keys and triggers change only with the named objects themselves.
	out := maps.Clone(named)
	isParent := func(key catalog.ForeignKey) bool { return named[key.ParentTable] }
	isTrigger := func(t catalog.Trigger) bool { return triggers[strings.ToLower(t.Name)] }
	var views []*catalog.Table
	for _, t := range s.Tables {
		if t.View != nil {
			views = append(views, t)
		} else if slices.ContainsFunc(t.ForeignKeys, isParent) || slices.ContainsFunc(t.AllTriggers(), isTrigger) {
			out[t.Name] = true
		}
	}

	// A view can use another, so the search goes on with those that it finds.
	for queue := slices.Collect(maps.Keys(out)); len(queue) > 0 && len(views) > 0; queue = queue[1:] {
		quoted := value.Ident(queue[0])
		views = slices.DeleteFunc(views, func(t *catalog.Table) bool {
			// A view without columns is invalid, and any change may have repaired it. A false match
			// in the definition only costs a read.
			mayChange := len(t.Columns) == 0 || strings.Contains(t.View.Definition, quoted)
			if !mayChange && len(out) <= maxViewSearches {
				return false
			}
			out[t.Name] = true
			queue = append(queue, t.Name)
			return true
		})
	}
	return out
}

// UsersOf returns the views that may read from another database, and the tables whose foreign keys
// refer to it. Their definitions can change with DDL in that database.
func (s *Schema) UsersOf(database string) (names []string) {
	qualifier := value.Ident(database) + "."
	refers := func(key catalog.ForeignKey) bool { return key.ParentDatabase == database }
	for _, t := range s.Tables {
		reads := t.View != nil && strings.Contains(t.View.Definition, qualifier)
		if reads || slices.ContainsFunc(t.ForeignKeys, refers) {
			names = append(names, t.Name)
		}
	}
	return names
}

// RefersToOthers reports whether UsersOf can return a name.
func (s *Schema) RefersToOthers() bool {
	isForeign := func(key catalog.ForeignKey) bool { return key.ParentDatabase != "" }
	for _, t := range s.Tables {
		if t.View != nil || slices.ContainsFunc(t.ForeignKeys, isForeign) {
			return true
		}
	}
	return false
}
