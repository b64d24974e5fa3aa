package vindex

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Lookup is a vindex whose mapping is stored in a table. The executor reads and writes that table.
type Lookup interface {
	Vindex
	Table() *LookupTable
}

// ReadLock specifies how a write transaction locks the lookup rows that it reads.
type ReadLock uint8

// Lock modes for lookup rows.
const (
	LockExclusive ReadLock = iota // FOR UPDATE
	LockShared                    // LOCK IN SHARE MODE
	LockNone
)

// LookupTable describes the table behind a lookup vindex. It is immutable.
type LookupTable struct {
	Database    string   // if empty, resolved from the table name
	Name        string   // unqualified table name
	FromColumns []string // hold the column values of the vindex
	ToColumn    string   // holds the keyspace id (or its number, see EncodeID)
	Unique      bool     // FromColumns are a unique key of the table

	Consistent           bool // consistent_lookup: insert before and delete after the owner's transaction
	Autocommit           bool // written outside the transaction and never deleted; orphans are harmless
	MultiShardAutocommit bool // like Autocommit, and shards may commit an insert independently
	IgnoreNulls          bool // no effect: rows with NULL never have a lookup row
	WriteOnly            bool // may lack rows: maintained, but reads scatter
	NoVerify             bool // inserts into non-owner tables are not verified
	BatchLookup          bool // batch lookups regardless of the value type
	ReadLock             ReadLock

	numbers bool // ToColumn is an unsigned number: the keyspace id decrypted by "hash"
	folded  bool // the from column stores the first 8 bytes of unicode_loose_md5 as a number
	des     des64
	fold    folder
}

// SameEntries reports whether t and other would store the same entries for the same rows.
func (t *LookupTable) SameEntries(other *LookupTable) bool {
	sameColumns := slices.Equal(t.FromColumns, other.FromColumns) && t.ToColumn == other.ToColumn
	sameEncoding := t.numbers == other.numbers && t.folded == other.folded
	return sameColumns && sameEncoding && t.Unique == other.Unique
}

// lookup is the Vindex around a LookupTable.
type lookup struct {
	base
	table LookupTable
}

func (l *lookup) Unique() bool        { return l.table.Unique }
func (l *lookup) NeedsLookup() bool   { return true }
func (l *lookup) Table() *LookupTable { return &l.table }

// lookupKind contains the properties implied by a lookup vindex type.
type lookupKind struct{ unique, consistent, numbers, folded bool }

func newLookup(b base, p params, kind lookupKind) (Vindex, error) {
	l := &lookup{
		base: b, table: LookupTable{
			Unique: kind.unique, Consistent: kind.consistent, numbers: kind.numbers, folded: kind.folded,
		},
	}
	t := &l.table
	if err := t.setNames(p); err != nil {
		return nil, err
	}
	if t.folded && len(t.FromColumns) != 1 {
		return nil, fmt.Errorf("parameter from names %d columns: this type takes exactly one", len(t.FromColumns))
	}
	for _, f := range []struct {
		param string
		to    *bool
	}{
		{"autocommit", &t.Autocommit}, {"multi_shard_autocommit", &t.MultiShardAutocommit},
		{"ignore_nulls", &t.IgnoreNulls},
		{"write_only", &t.WriteOnly}, {"no_verify", &t.NoVerify}, {"batch_lookup", &t.BatchLookup},
	} {
		switch v, ok := p[f.param]; {
		case !ok || v == "false":
		case v == "true":
			*f.to = true
		default:
			return nil, fmt.Errorf("parameter %s is %q: want true or false", f.param, v)
		}
	}
	t.Autocommit = t.Autocommit || t.MultiShardAutocommit
	switch v := p["read_lock"]; v {
	case "", "exclusive":
		t.ReadLock = LockExclusive
	case "shared":
		t.ReadLock = LockShared
	case "none":
		t.ReadLock = LockNone
	default:
		return nil, fmt.Errorf("parameter read_lock is %q: want exclusive, shared or none", v)
	}
	if t.folded {
		t.fold = newFolder()
	}
	var err error
	t.des, err = newDES64()
	return l, err
}

func (t *LookupTable) setNames(p params) error {
	table := strings.TrimSpace(p["table"])
	db, name, qualified := strings.Cut(table, ".")
	if !qualified {
		db, name = "", table
	}
	t.Database, t.Name = unquote(db), unquote(name)
	if t.Name == "" || qualified && t.Database == "" {
		return fmt.Errorf("parameter table is %q: want the lookup table as keyspace.table", p["table"])
	}
	for from := range strings.SplitSeq(p["from"], ",") {
		from = unquote(strings.TrimSpace(from))
		if from == "" {
			return fmt.Errorf("parameter from is %q: want the lookup table's column names, separated by commas",
				p["from"])
		}
		t.FromColumns = append(t.FromColumns, from)
	}
	if t.ToColumn = unquote(strings.TrimSpace(p["to"])); t.ToColumn == "" {
		return fmt.Errorf("parameter to is missing: want the lookup table's column that holds the keyspace id")
	}
	return nil
}

func unquote(name string) string {
	if len(name) >= 2 && name[0] == '`' && name[len(name)-1] == '`' {
		return strings.ReplaceAll(name[1:len(name)-1], "``", "`")
	}
	return name
}

// EncodeID returns the ToColumn value for a keyspace ID. For the lookup_hash types, this is the
// number that "hash" maps to the ID, or an error if there is none. Other types store the ID's
// bytes.
func (t *LookupTable) EncodeID(id []byte) (Value, error) {
	if !t.numbers {
		return Value{Kind: Binary, Raw: id}, nil
	}
	n, err := t.des.decrypt(id)
	if err != nil {
		return Value{}, fmt.Errorf("lookup table %s: %w", t.Name, err)
	}
	return uintValue(n), nil
}

// DecodeID returns the keyspace ID for a ToColumn value. The result may alias v.
func (t *LookupTable) DecodeID(v Value) ([]byte, error) {
	if v.Kind == Null {
		return nil, fmt.Errorf("lookup table %s: column %s is NULL", t.Name, t.ToColumn)
	}
	if !t.numbers {
		return v.Raw, nil
	}
	n, ok := asUint64(v)
	if !ok {
		signed, isSigned := asSigned(v.Raw)
		if !isSigned {
			return nil, rowdata.Errorf("lookup table %s: column %s holds %s, want a 64-bit number",
				t.Name, t.ToColumn, rowdata.Valuef("%.64q", v.Raw))
		}
		n = uint64(signed)
	}
	id := make([]byte, idBytes)
	t.des.encrypt(n, id)
	return id, nil
}

// FromValue returns the value to store in a from column for v. This is v itself, except that the
// lookup_unicodeloosemd5_hash types store a numeric hash of its collation key.
func (t *LookupTable) FromValue(v Value) (Value, error) {
	if !t.folded || v.Kind == Null {
		return v, nil
	}
	b, err := bytesOf(v)
	if err != nil {
		return Value{}, err
	}
	var sum [16]byte
	md5, err := t.fold.appendKey(sum[:0], b, appendMD5)
	if err != nil {
		return Value{}, err
	}
	return uintValue(binary.BigEndian.Uint64(md5)), nil
}

// The following methods build SQL with quoted identifiers and "?" placeholders in the documented
// order. Values are never NULL: the executor skips such rows.

// SelectSQL returns a query that selects (from, to) for n values of the first from column. The
// parameters are the n values. If lock is true, the query applies ReadLock.
func (t *LookupTable) SelectSQL(n int, lock bool) string {
	var b strings.Builder
	b.WriteString("select " + value.Ident(t.FromColumns[0]) + ", " + value.Ident(t.ToColumn) + " from " + t.quoted() +
		" where " +
		value.Ident(t.FromColumns[0]))
	if n == 1 {
		b.WriteString(" = ?")
	} else {
		b.WriteString(" in (" + placeholders(n) + ")")
	}
	if lock {
		b.WriteString(t.ReadLock.clause())
	}
	return b.String()
}

// InsertSQL returns a statement that inserts n rows. The parameters for each row are the from
// columns followed by the to column. Callers should sort the rows so that transactions lock them in
// a consistent order. For a non-unique Autocommit table, the statement overwrites an existing row.
// With ignore, it leaves the row unchanged.
func (t *LookupTable) InsertSQL(n int, ignore bool) string {
	var b strings.Builder
	b.WriteString("insert ")
	if ignore {
		b.WriteString("ignore ")
	}
	b.WriteString("into " + t.quoted() + " (" + quoteAll(t.FromColumns, ", ") + ", " + value.Ident(t.ToColumn) +
		") values ")
	row := "(" + placeholders(len(t.FromColumns)+1) + ")"
	b.WriteString(strings.TrimSuffix(strings.Repeat(row+", ", n), ", "))
	if t.Autocommit && !t.Unique && !ignore {
		b.WriteString(" on duplicate key update " + value.Ident(t.ToColumn) + " = values(" + value.Ident(t.ToColumn) +
			")")
	}
	return b.String()
}

// DeleteSQL returns a statement that deletes one lookup row. The parameters are the from columns
// followed by the to column. Do not use it for Autocommit tables.
func (t *LookupTable) DeleteSQL() string {
	return "delete from " + t.quoted() + t.whereFrom() + " and " + value.Ident(t.ToColumn) + " = ?"
}

func (t *LookupTable) whereFrom() string {
	return " where " + quoteAll(t.FromColumns, " = ? and ") + " = ?"
}

func (t *LookupTable) quoted() string {
	if t.Database == "" {
		return value.Ident(t.Name)
	}
	return value.Ident(t.Database) + "." + value.Ident(t.Name)
}

func (l ReadLock) clause() string {
	switch l {
	case LockExclusive:
		return " for update"
	case LockShared:
		return " lock in share mode"
	default:
		return ""
	}
}

func quoteAll(names []string, sep string) string {
	quoted := make([]string, len(names))
	for i, n := range names {
		quoted[i] = value.Ident(n)
	}
	return strings.Join(quoted, sep)
}

func placeholders(n int) string { return strings.TrimSuffix(strings.Repeat("?, ", n), ", ") }
