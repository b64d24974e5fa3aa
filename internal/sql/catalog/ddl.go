package catalog

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// The functions in this file predict what a server makes of a definition. Expressions and display
// widths keep the spelling of the statement, which a server would normalize.

// ColumnOf returns the column that a definition creates in a table with the given collation. See
// Table.AddKeysOf for the keys in the definition.
func (db Properties) ColumnOf(src parse.Source, def *parse.ColumnDef, tableCollation string) Column {
	c := Column{
		Name: def.Name.Name, Type: db.TypeOf(src, def, tableCollation),
		Nullable: !def.NotNull, AutoIncrement: def.AutoIncrement, Invisible: def.Invisible,
		OnUpdate: src.Text(def.OnUpdate), Generated: src.Text(def.Generated), Stored: def.Stored,
	}
	c.SetDefault(src, def.Default)
	return c
}

// SetDefault sets the default of a column to an expression, which may be nil.
func (c *Column) SetDefault(src parse.Source, e parse.Expr) {
	c.Default = src.Text(e)
	c.DefaultIsExpr = false
	switch e := e.(type) {
	case nil, *parse.Unary: // only a number can have a sign here
	case *parse.Literal:
		if e.Kind == parse.LitNull {
			c.Default = ""
		}
	default:
		c.DefaultIsExpr = true
	}
}

// TypeOf returns the type of a column or parameter. inherited is the collation of its table or
// database.
func (db Properties) TypeOf(src parse.Source, def *parse.ColumnDef, inherited string) Type {
	sql := strings.ToLower(def.Type.Name)
	if len(def.Type.Args) > 0 {
		var args []string
		for _, arg := range def.Type.Args {
			args = append(args, src.Text(arg))
		}
		sql += "(" + strings.Join(args, ",") + ")"
	}
	if def.Type.Unsigned {
		sql += " unsigned"
	}
	if def.Type.Zerofill {
		sql += " zerofill"
	}
	t := ParseType(sql, "")
	if t.Kind != value.KindString && t.Kind != value.KindEnum && t.Kind != value.KindSet {
		return t
	}
	if def.Type.National {
		inherited = db.defaultCollation("utf8mb3")
	}
	return t.WithCollation(db.CollationOf(def.Options, inherited))
}

// WithCollation returns a string type with another collation. The collation "binary" turns CHAR
// into BINARY and TEXT into BLOB.
func (t Type) WithCollation(collation string) Type {
	sql := t.SQL
	if collation == "binary" && t.Kind == value.KindString {
		sql = strings.NewReplacer("char", "binary", "text", "blob").Replace(sql)
	}
	return ParseType(sql, collation)
}

// CollationOf returns the collation that the options of a table or column select.
func (db Properties) CollationOf(options parse.Options, inherited string) string {
	if name := strings.ToLower(options.Value("COLLATE")); name != "" && name != "default" {
		if rest, ok := strings.CutPrefix(name, "utf8_"); ok {
			return "utf8mb3_" + rest
		}
		return name
	}
	collation := inherited
	switch charset := strings.ToLower(options.Value("CHARSET")); {
	case charset == "":
	case charset == "binary":
		return charset
	case charset == "default":
		collation = db.Collation
	case charset == "utf8":
		collation = db.defaultCollation("utf8mb3")
	default:
		collation = db.defaultCollation(charset)
	}
	if options.Get("BINARY") != nil && collation != "binary" {
		charset, _, _ := strings.Cut(collation, "_")
		return charset + "_bin"
	}
	return collation
}

func (db Properties) defaultCollation(charset string) string {
	// The choice of a vindex depends on this one, which is the default of older servers.
	if charset == "latin1" {
		return "latin1_swedish_ci"
	}
	// The real name may differ, as for sjis_japanese_ci, but every other default collation also
	// ignores case and trailing spaces.
	general := charset + "_general_ci"
	if db.Flavor == nil {
		return general
	}
	return cmp.Or(db.Flavor.DefaultCollation(charset), general)
}

// IndexOf returns the index that a definition creates. Its name is "" if the server chooses it.
func IndexOf(src parse.Source, def *parse.IndexDef) Index {
	index := Index{Name: def.Name.Name, Unique: def.Unique(), Type: "BTREE"}
	index.Invisible = def.Options.Get("INVISIBLE") != nil || def.Options.Get("IGNORED") != nil
	index.Global = DeclaresGlobal(def.Options.Value("COMMENT"))
	switch def.Kind {
	case "PRIMARY":
		index.Name = "PRIMARY"
	case "FULLTEXT", "SPATIAL", "VECTOR":
		index.Type = def.Kind
	}
	for _, part := range def.Parts {
		index.Parts = append(index.Parts, IndexPart{
			Column: part.Column.Name, Prefix: part.Prefix, Expression: src.Text(part.Expr), Descending: part.Desc,
		})
	}
	return index
}

// AddKeysOf adds the primary or unique key that a column definition declares. Like AddIndex, it is
// only for a table that is not part of a Catalog yet.
func (t *Table) AddKeysOf(def *parse.ColumnDef) {
	key := Index{Unique: true, Type: "BTREE", Parts: []IndexPart{{Column: def.Name.Name}}}
	if def.Unique {
		t.AddIndex(key)
	}
	if def.Primary {
		key.Name = "PRIMARY"
		t.AddIndex(key)
	}
}

// AddIndex adds an index as a server does. An index without a name gets that of its first column,
// with a number if the name is taken. A primary key makes its columns NOT NULL.
func (t *Table) AddIndex(index Index) {
	index.Parts = slices.Clone(index.Parts)
	for i, part := range index.Parts {
		if c := t.Column(part.Column); c != nil {
			index.Parts[i].Column = c.Name
			c.Nullable = c.Nullable && index.Name != "PRIMARY"
		}
	}
	if index.Name == "PRIMARY" {
		t.Indexes = slices.Insert(t.Indexes, 0, index)
		return
	}
	if index.Name == "" {
		stem := cmp.Or(index.Parts[0].Column, "functional_index")
		index.Name = stem
		for n := 2; t.IndexNamed(index.Name) != nil || strings.EqualFold(index.Name, "PRIMARY"); n++ {
			index.Name = stem + "_" + strconv.Itoa(n)
		}
	}
	t.Indexes = append(t.Indexes, index)
}

// IndexNamed returns the index with a name, ignoring case, or nil.
func (t *Table) IndexNamed(name string) *Index {
	if i := slices.IndexFunc(t.Indexes, func(x Index) bool { return strings.EqualFold(x.Name, name) }); i >= 0 {
		return &t.Indexes[i]
	}
	return nil
}
