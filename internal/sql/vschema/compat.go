package vschema

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// The enum numbers are those of the Vitess messages vschema.Keyspace.ForeignKeyMode and query.Type.
var (
	foreignKeyModes = map[int64]string{0: "unspecified", 1: "disallow", 2: "unmanaged", 3: "managed"}
	columnTypes     = map[int64]string{
		0: "NULL_TYPE", 257: "INT8", 770: "UINT8", 259: "INT16", 772: "UINT16", 261: "INT24", 774: "UINT24",
		263: "INT32", 776: "UINT32", 265: "INT64", 778: "UINT64", 1035: "FLOAT32", 1036: "FLOAT64",
		2061: "TIMESTAMP", 2062: "DATE", 2063: "TIME", 2064: "DATETIME", 785: "YEAR", 18: "DECIMAL",
		6163: "TEXT", 10260: "BLOB", 6165: "VARCHAR", 10262: "VARBINARY", 6167: "CHAR", 10264: "BINARY",
		2073: "BIT", 2074: "ENUM", 2075: "SET", 28: "TUPLE", 2077: "GEOMETRY", 2078: "JSON", 31: "EXPRESSION",
		4128: "HEXNUM", 4129: "HEXVAL", 4130: "BITNUM", 2083: "VECTOR", 2084: "RAW",
	}
)

func (n node) warnf(format string, args ...any) {
	*n.warnings = append(*n.warnings, n.errorf(format, args...).Error())
}

// integer decodes a 32-bit number. As in the JSON mapping of protocol buffers, it may be quoted or
// have an exponent.
func (n node) integer(to *int64) error {
	var text json.Number
	if err := n.value(&text, "a number"); err != nil {
		return err
	}
	f, err := text.Float64()
	if err != nil || f != math.Trunc(f) || math.Abs(f) > math.MaxUint32 {
		return n.errorf("want a number without a fraction")
	}
	*to = int64(f)
	return nil
}

// numbered decodes an enum that is given as a number. It returns false for any other value.
func (n node) numbered(to *string, names map[int64]string) bool {
	var number int64
	if n.integer(&number) != nil {
		return false
	}
	*to = names[number]
	if *to == "" {
		n.warnf("unknown value %d; it is ignored", number)
	}
	return true
}

func (n node) columnType(to *string) error {
	if n.numbered(to, columnTypes) {
		return nil
	}
	return n.text(to)
}

// Import is like Parse for a document that a user supplies. It also removes, with a warning, the
// settings that Vitess accepts but that have no effect. If opts can read files, it copies the files
// that vindex parameters name into the document, because gateways and agents read none.
func Import(text string, opts vindex.Options) (*Document, error) {
	d, err := Parse(text)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(d.Vindexes)) {
		if err := inlineFiles(d.Vindexes[name].Params, opts); err != nil {
			return nil, fmt.Errorf("vindexes.%s.params: %w", name, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(d.Tables)) {
		t := d.importTable(name, d.Tables[name])
		delete(d.Tables, name) // it is stored again without its backticks
		if _, duplicated := d.Tables[bare(name)]; duplicated {
			return nil, fmt.Errorf("tables.%s: is duplicated", name)
		}
		d.Tables[bare(name)] = t
	}
	for _, name := range slices.Sorted(maps.Keys(d.Vindexes)) {
		v := d.Vindexes[name]
		v.Owner = bare(v.Owner)
		d.Vindexes[name] = v
		if strings.Contains(v.Type, "lookup") && v.Params["table"] == "" && !d.uses(name) {
			d.ignore("vindexes."+name, "the vindex has no lookup table, and no table uses it")
			delete(d.Vindexes, name)
		} else if err := checkOwner(d, name, v.Owner); v.Owner != "" && err != nil {
			d.ignore("vindexes."+name+".owner", err.Error()+", so no table maintains the vindex")
			v.Owner = ""
			d.Vindexes[name] = v
		}
	}
	return d, nil
}

// uses reports whether a table has the named vindex.
func (d *Document) uses(name string) bool {
	return slices.ContainsFunc(sortedByName(d.Tables), func(t TableDoc) bool {
		return slices.ContainsFunc(t.ColumnVindexes, func(cv ColumnVindexDoc) bool { return cv.Name == name })
	})
}

func (d *Document) ignore(path, reason string) {
	d.Warnings = append(d.Warnings, path+": "+reason+"; it is ignored")
}

func inlineFiles(params map[string]string, opts vindex.Options) error {
	for _, p := range [][2]string{{"json_path", "json"}, {"region_map", "region_map"}} {
		path := params[p[0]]
		isInlined := strings.HasPrefix(path, "{") || params["json"] != ""
		if path == "" || isInlined || opts.ReadFile == nil {
			continue
		}
		data, err := opts.ReadFile(path)
		if err != nil {
			return fmt.Errorf("%s: %w", p[0], err)
		}
		delete(params, p[0])
		params[p[1]] = strings.TrimSpace(string(data))
	}
	return nil
}

func (d *Document) importTable(name string, t TableDoc) TableDoc {
	path := "tables." + name
	if t.Source != "" && t.Type != TypeReference {
		d.ignore(path+".source", "only a table of type reference has a source")
		t.Source = ""
	}
	hasFixedLocation := t.Type == TypeReference || t.Pinned != ""
	if d.Sharded && hasFixedLocation && len(t.ColumnVindexes) > 0 {
		d.ignore(path+".column_vindexes", "a reference or pinned table has no vindexes")
		t.ColumnVindexes = nil
	}
	var used []string
	if t.AutoIncrement != nil {
		t.AutoIncrement.Column = bare(t.AutoIncrement.Column)
		used = append(used, t.AutoIncrement.Column)
	}
	for i := range t.ColumnVindexes {
		cv := &t.ColumnVindexes[i]
		cv.Column = bare(cv.Column)
		for j := range cv.Columns {
			cv.Columns[j] = bare(cv.Columns[j])
		}
		if len(cv.Columns) > 1 {
			def := d.Vindexes[cv.Name]
			v, _ := vindex.New(def.Type, cv.Name, def.Params, vindex.Options{}) // NewCluster reports errors
			if _, single := v.(vindex.Functional); single {
				d.ignore(fmt.Sprintf("%s.column_vindexes[%d].columns[1:]", path, i), "the vindex maps one column")
				cv.Columns = cv.Columns[:1]
			}
		}
		used = append(append(used, cv.Column), cv.Columns...)
	}
	// NewCluster would refuse the table if an authoritative list lacked one of these columns.
	for _, column := range used {
		listed := slices.ContainsFunc(t.Columns, func(c ColumnDoc) bool { return strings.EqualFold(c.Name, column) })
		if t.ColumnListAuthoritative && column != "" && !listed {
			d.ignore(path+".column_list_authoritative", "column "+column+" is not listed")
			t.ColumnListAuthoritative = false
		}
	}
	return t
}

// unresolvedError is a reference to a table that another vschema has yet to declare.
type unresolvedError struct{ error }

// Deferrable reports whether an error from NewCluster is a reference that a later vschema can
// resolve, from a table that was not usable before either.
func Deferrable(err error, before *Cluster) bool {
	p, ok := errors.AsType[*Problem](err)
	if !ok || !errors.As(p.Err, new(unresolvedError)) {
		return false
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(p.Path, "tables."), ".")
	db := before.Database(p.Database)
	if db == nil {
		return true
	}
	if t := db.Table(name); t != nil {
		return t.broken != nil
	}
	// An undeclared table of a spread database is usable too, but the vschema that shards it may
	// come before its sequence or lookup table exists.
	return db.Sharded
}
