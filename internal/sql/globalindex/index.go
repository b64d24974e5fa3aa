// Package globalindex decides which global indexes a database needs, and defines their entries.
//
// A global index maps the hash of a key value to the keyspace IDs of the rows that may have it. Its
// entries are in an index table, which is sharded by that hash. An entry may be an orphan, but a
// readable index never lacks one. See docs/design/global-indexes.md.
//
//   - Of returns the indexes of a table that exist. Gateways need nothing else to read and write.
//   - Compare returns the indexes that should exist, and the index tables that should not.
//   - PlanDDL and the other functions that return a Change say what a change does to them.
//   - Hasher turns rows and search values into hashes.
//   - The functions that end in SQL or Steps build the statements on index tables.
//
// The package does no I/O of its own.
package globalindex

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Index is a global index of a sharded table. It is immutable, so a plan can keep it.
type Index struct {
	Identity catalog.IndexIdentity
	Table    *vschema.Table
	Def      *catalog.Table
	// Names lists the table's own indexes that have these parts. There is at least one.
	Names []string
	// Unique is true if one of them is a key that holds across shards.
	Unique bool
	Parts  []Part
	// Columns has the sorted positions in Def.Columns of the columns that the parts read.
	Columns []int
	// Watched adds the sharding columns, and the columns in whose order a build scans the table. An
	// UPDATE that changes one of them must claim the row's entry.
	Watched []int
	// Tables lists the index tables of the identity, in any state. A writer claims in all of them.
	Tables []*catalog.IndexTable

	db         *catalog.Properties
	searchable bool
}

// Part is a column or an expression of an index.
type Part struct {
	Column     int // position in Index.Def.Columns, or -1 for an expression
	Expression string
	Prefix     int // in characters or bytes; 0 for the whole value
	Type       catalog.Type

	class class
}

// class is a group of types that hash equal values alike. It is part of an identity, so a name can
// never change.
type class string

const (
	classInteger   class = "integer"
	classDecimal   class = "decimal"
	classFloat     class = "float"
	classDate      class = "date"
	classDateTime  class = "datetime"
	classTimestamp class = "timestamp"
	classTime      class = "time"
	classYear      class = "year"
	classBit       class = "bit"
	classEnum      class = "enum"
	classSet       class = "set"
	classText      class = "text"
	classBytes     class = "bytes"
	classUUID      class = "uuid"
	classInet4     class = "inet4"
	classInet6     class = "inet6"
)

// classOf returns "" for a type that cannot be hashed.
func classOf(t *catalog.Type) class {
	switch t.Kind {
	case value.KindInt, value.KindUint:
		return classInteger
	case value.KindFloat, value.KindDouble:
		return classFloat
	case value.KindString:
		return classText
	case value.KindBytes:
		return classBytes
	case value.KindYear:
		// MariaDB's YEAR(2) prints 1970 and 2070 alike.
		if t.Length == 2 {
			return ""
		}
	}
	switch c := class(t.Base); c {
	case classDecimal, classDate, classDateTime, classTimestamp, classTime, classYear, classBit, classEnum, classSet,
		classUUID, classInet4, classInet6:
		return c
	}
	return ""
}

// Of returns the indexes of t that have an index table. It costs one map lookup if there are none.
//
// It does not ask whether an index is still wanted. For as long as its table exists, another
// gateway may read it, and a later vschema may want it again, so it must stay complete.
func Of(s constraint.Schema, t *vschema.Table) []*Index {
	db := s.Catalog.Database(t.Database.Name)
	if len(db.IndexTablesOf(t.Name)) == 0 {
		return nil
	}
	return slices.DeleteFunc(possible(s, t, db.Table(t.Name)), func(x *Index) bool { return len(x.Tables) == 0 })
}

// ForKey returns the one of indexes that covers the named index of their table, or nil.
func ForKey(indexes []*Index, name string) *Index {
	for _, x := range indexes {
		if slices.Contains(x.Names, name) {
			return x
		}
	}
	return nil
}

// Readable returns the index table whose entries are complete, or nil. x may be nil. Without such a
// table, reads and uniqueness checks must ask all shards.
func (x *Index) Readable() *catalog.IndexTable {
	if x == nil {
		return nil
	}
	// While tables change their names, a name can mean one table on some shards and another on the
	// rest, and each has its own entries.
	if slices.ContainsFunc(x.Tables, func(t *catalog.IndexTable) bool { return len(t.Identities) > 1 }) {
		return nil
	}
	for _, t := range x.Tables {
		if t.State == catalog.Readable {
			return t
		}
	}
	return nil
}

// Searchable reports whether Hasher.Search can hash values for the index. If not, the index serves
// only uniqueness checks.
func (x *Index) Searchable() bool { return x.searchable }

// maxPlaceBytes is the length of the column keyspace_id. A prefix of an ID is on the same shard as
// the ID, unless a shard's name has more bytes than this.
const maxPlaceBytes = 64

// Place returns the keyspace ID to store in the entry of a row on a shard. id is the row's own, and
// may be nil if the primary vindex is a lookup or cannot map the row.
func (x *Index) Place(id []byte, shard vindex.KeyRange) []byte {
	// Any ID in the shard's range finds the row until a reshard. A reshard refuses a table whose
	// primary vindex is a lookup, so its entries need no lookup. A misplaced row stays visible too.
	if id == nil || x.Table.Primary().Vindex.NeedsLookup() || !shard.Contains(id) {
		return shard.Start
	}
	return id[:min(len(id), maxPlaceBytes)]
}

// String returns database.table.index.
func (x *Index) String() string { return x.Table.String() + "." + x.Names[0] }

// possible returns an Index for each identity among the indexes of def that can be hashed. def is a
// definition of t, and may be nil.
func possible(s constraint.Schema, t *vschema.Table, def *catalog.Table) (out []*Index) {
	if def == nil || t.Primary() == nil {
		return nil
	}
	for _, index := range def.Indexes {
		x, _ := newIndex(s, t, def, index)
		if x == nil {
			continue
		}
		same := withIdentity(out, x.Identity)
		if same == nil {
			out = append(out, x)
			continue
		}
		same.Names = append(same.Names, index.Name)
		same.Unique = same.Unique || x.Unique
		same.searchable = same.searchable || x.searchable
	}
	return out
}

func withIdentity(indexes []*Index, id catalog.IndexIdentity) *Index {
	if i := slices.IndexFunc(indexes, func(x *Index) bool { return x.Identity == id }); i >= 0 {
		return indexes[i]
	}
	return nil
}

// newIndex returns the global form of one index of a sharded table, or the reason why its values
// cannot be hashed.
func newIndex(s constraint.Schema, t *vschema.Table, def *catalog.Table, index catalog.Index) (*Index, string) {
	database := s.Catalog.Database(t.Database.Name)
	x := &Index{
		Table: t, Def: def, Names: []string{index.Name}, Unique: s.Scope(t, index) != constraint.LocalKey,
		db: &database.Properties,
		// FOR SYSTEM_TIME also finds former rows, whose entries may be gone.
		searchable: !def.Versioned,
	}
	var parts []catalog.IndexPart
	parts, x.Columns = def.KeyParts(index)
	isOrdinary := index.Type == "BTREE" || index.Type == "HASH"
	if !isOrdinary || len(parts) == 0 {
		return nil, "it does not compare whole values or prefixes"
	}
	for _, part := range parts {
		p, reason := newPart(def, part)
		if reason != "" {
			return nil, reason
		}
		x.Parts = append(x.Parts, p)
		// Equal strings can have different prefixes, as 'ßa' and 'ssa' do. A server that searches
		// such an index misses those rows too, but one that has to scan finds them.
		scans := index.Invisible || def.IsHashed(index)
		if !p.searchable() || scans && p.Prefix > 0 {
			x.searchable = false
		}
	}
	x.Watched = watched(def, t.Primary().Columns, x.Columns)
	x.Identity = catalog.IndexIdentity{Table: t.Name, Key: x.key()}
	for _, table := range database.IndexTablesOf(t.Name) {
		if database.Serves(table, x.Identity) {
			x.Tables = append(x.Tables, table)
		}
	}
	return x, ""
}

func newPart(def *catalog.Table, part catalog.IndexPart) (_ Part, reason string) {
	p := Part{Column: def.ColumnIndex(part.Column), Expression: part.Expression, Prefix: part.Prefix}
	if part.Column == "" {
		p.Type = catalog.ParseType(part.Type, part.Collation)
		if reason := checkExpression(def, &p); reason != "" {
			return p, reason
		}
	} else {
		p.Type = def.Columns[p.Column].Type
	}
	p.class = classOf(&p.Type)
	switch {
	case p.class == "":
		return p, "values of type " + p.Type.SQL + " cannot be hashed"
	case p.class == classText && !hashable(p.Type.Collation):
		return p, "the weights of collation " + p.Type.Collation + " do not show which values are equal"
	}
	// A server drops a prefix that covers the column, and a draft must get the same identity.
	hasLength := strings.HasSuffix(p.Type.Base, "char") || strings.HasSuffix(p.Type.Base, "binary")
	if hasLength && p.Prefix >= p.Type.Length {
		p.Prefix = 0
	}
	return p, ""
}

// key returns the digest in the identity. Index tables store it, so its input can never change. A
// new way to hash values needs a new first line, which makes every index a different one.
func (x *Index) key() string {
	text := []byte("1\n")
	for _, p := range x.Parts {
		name := p.Expression
		if p.Column >= 0 {
			name = strings.ToLower(x.Def.Columns[p.Column].Name)
		}
		collation := ""
		if p.class == classText {
			collation = p.Type.Collation
		}
		text = fmt.Appendf(text, "%x %d %s %s\n", name, p.Prefix, p.class, collation)
	}
	primary := x.Table.Primary()
	text = fmt.Appendf(text, "%x %x", primary.Mapping, strings.ToLower(strings.Join(primary.Columns, "\x00")))
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

// watched returns Index.Watched for the positions of a key's columns.
func watched(def *catalog.Table, sharding []string, key []int) []int {
	out := slices.Clone(key)
	for _, name := range sharding {
		if at := def.ColumnIndex(name); at >= 0 {
			out = append(out, at)
		}
	}
	// A row that an UPDATE moves from ahead of a scan to behind it gets no entry from the scan.
	// move.NewTable scans by the primary key if that orders whole values, and else by a unique key.
	isUnordered := func(p catalog.IndexPart) bool {
		c := def.Column(p.Column)
		if c == nil || p.Prefix > 0 {
			return true
		}
		return classOf(&c.Type) == classFloat || c.Kind == value.KindGeometry
	}
	byPrimaryKey := def.PrimaryKey() != nil && !slices.ContainsFunc(def.PrimaryKey().Parts, isUnordered)
	for _, index := range def.Indexes {
		if index.Name == "PRIMARY" || index.Unique && !byPrimaryKey {
			_, columns := def.KeyParts(index)
			out = append(out, columns...)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
