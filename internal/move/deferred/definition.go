package deferred

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// mark is the comment of a placeholder, and of an index that a server has built ahead of the logged
// statement. If an index has two comments, both flavors keep the last.
const (
	mark       = "pelorus: deferred"
	markClause = " COMMENT '" + mark + "'"
)

// Options selects the indexes to defer.
type Options struct {
	// Unique also defers UNIQUE keys. Shard.Build states what the table's writers must then ensure.
	Unique bool
	// Lookups has the column lists by which rows are found during the copy. Each keeps an index.
	// The table's own foreign keys and its AUTO_INCREMENT column need not be listed.
	Lookups [][]string
}

// index is an index of a table definition.
type index struct {
	*parse.IndexDef
	text string
	// isSortable is true if both flavors build the index while rows are written, and keep it when
	// one statement drops it and adds it again.
	isSortable bool
}

// parseIndexes returns a definition and its indexes. Both are nil if text is no table definition.
func parseIndexes(text string) (d *ddl.Definition, indexes []index) {
	d, err := ddl.ParseDefinition(text)
	if err != nil {
		return nil, nil
	}
	isStored := map[string]bool{}
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		isStored[c.Name.Name] = c.Generated == nil || c.Stored
	}
	for _, x := range parse.ElementsOf[*parse.IndexDef](d.Elements) {
		isBTree := (x.Kind == "" || x.Kind == "UNIQUE") && !strings.EqualFold(x.Options.Value("USING"), "HASH")
		isComputed := slices.ContainsFunc(x.Parts, func(p parse.KeyPart) bool { return !isStored[p.Column.Name] })
		servesFullText := strings.EqualFold(x.Name.Name, "FTS_DOC_ID_INDEX")
		indexes = append(indexes, index{x, d.Through(x), isBTree && !isComputed && !servesFullText})
	}
	return d, indexes
}

func (x index) isMarked() bool { return x.Options.Value("COMMENT") == mark }

func (x index) hasNameOf(other index) bool { return strings.EqualFold(x.Name.Name, other.Name.Name) }

// rank is the group in which a server lists the index. A new index comes last in its group.
func (x index) rank() int {
	switch x.Kind {
	case "PRIMARY":
		return 0
	case "UNIQUE":
		return 1
	case "FULLTEXT", "VECTOR":
		return 3
	}
	return 2
}

// startsWith reports whether a server can find rows by the whole values of columns in the index.
func (x index) startsWith(columns []string) bool {
	isHidden := x.Options.Get("INVISIBLE") != nil || x.Options.Get("IGNORED") != nil
	isOrdinary := x.isSortable || x.Kind == "PRIMARY"
	if isHidden || !isOrdinary || len(x.Parts) < len(columns) {
		return false
	}
	return slices.EqualFunc(x.Parts[:len(columns)], columns, func(p parse.KeyPart, name string) bool {
		return p.Prefix == 0 && strings.EqualFold(p.Column.Name, name)
	})
}

// isNeeded reports whether all[i] must exist for a lookup by columns.
func isNeeded(all []index, i int, columns []string) bool {
	x := all[i]
	first := slices.IndexFunc(all, func(other index) bool { return other.startsWith(columns) })
	if first < 0 { // the server may use any index that narrows the search
		return slices.ContainsFunc(columns, func(c string) bool { return strings.EqualFold(c, x.Parts[0].Column.Name) })
	}
	// A stream may identify rows by this key, and MySQL requires one for a child's foreign key.
	identifiesRows := x.Unique() && len(x.Parts) == len(columns) && x.startsWith(columns)
	return i == first || identifiesRows
}

// choose returns the indexes to defer, in the order of the definition.
func choose(d *ddl.Definition, all []index, o Options) (chosen []index) {
	// Without a primary key, another key determines the order of the rows.
	if len(all) == 0 || all[0].Kind != "PRIMARY" || slices.ContainsFunc(all, index.isMarked) {
		return nil
	}
	// MariaDB refuses to alter a table that keeps its history.
	if !strings.EqualFold(d.Options.Value("ENGINE"), "InnoDB") || d.Options.Get("WITH SYSTEM VERSIONING") != nil {
		return nil
	}
	lookups := slices.Clone(o.Lookups)
	for _, e := range d.Elements {
		switch e := e.(type) {
		case *parse.Opaque:
			return nil
		case *parse.ForeignKeyDef:
			lookups = append(lookups, names(e.Columns))
			if e.Parent.Name.Name == d.Name.Name.Name {
				lookups = append(lookups, names(e.ParentColumns))
			}
		case *parse.ColumnDef:
			if e.AutoIncrement {
				lookups = append(lookups, []string{e.Name.Name})
			}
		}
	}
	// A deferred index moves to the end of its group. The order survives only if the indexes after
	// it can be moved too, by dropping and adding them. That leaves MariaDB's internal order as it
	// was, which for unique keys decides the conflict that an INSERT finds first.
	isFixed := map[int]bool{}
	for i, x := range slices.Backward(all) {
		stays := slices.ContainsFunc(lookups, func(columns []string) bool { return isNeeded(all, i, columns) })
		stays = stays || x.Unique() && !o.Unique
		switch {
		case !x.isSortable, stays && x.Unique():
			isFixed[x.rank()] = true
		case !stays && !isFixed[x.rank()]:
			chosen = slices.Insert(chosen, 0, x)
		}
	}
	return chosen
}

func names(identifiers []parse.Ident) (out []string) {
	for _, x := range identifiers {
		out = append(out, x.Name)
	}
	return out
}

// replacement is one statement's change of the indexes.
type replacement struct{ drop, add []index }

// placeholders returns the change that defers indexes.
func placeholders(d *ddl.Definition, all []index, o Options) replacement {
	return placeholdersFor(d, all, choose(d, all, o))
}

func placeholdersFor(d *ddl.Definition, all, chosen []index) (r replacement) {
	r.drop = chosen
	for _, x := range r.drop {
		// Each entry ends with the primary key, so this index grows in the order of the rows.
		part := all[0].Parts[0]
		text := "KEY " + value.Ident(x.Name.Name) + " (" + d.Text[part.Start:part.End] + ")" + markClause
		r.add = append(r.add, index{IndexDef: &parse.IndexDef{Name: x.Name}, text: text})
	}
	return r
}

// completion returns the change that gives the marked indexes of have their definitions in want,
// each followed by suffix.
func completion(want string, have []index, suffix string) (r replacement) {
	r.drop = slices.DeleteFunc(slices.Clone(have), func(x index) bool { return !x.isMarked() })
	_, wanted := parseIndexes(want)
	followsDeferred := false
	for _, x := range wanted {
		i := slices.IndexFunc(have, x.hasNameOf)
		switch {
		case i < 0:
		case have[i].isMarked():
			x.text += suffix
			r.add = append(r.add, x)
			followsDeferred = followsDeferred || !x.Unique()
		case followsDeferred && have[i].isSortable && !have[i].Unique(): // this only moves it
			r.drop = append(r.drop, have[i])
			r.add = append(r.add, have[i])
		}
	}
	return r
}

// clauses returns the change as clauses of ALTER TABLE, or "" if it is empty.
func (r replacement) clauses() string {
	var list []string
	for _, x := range r.drop {
		list = append(list, "DROP KEY "+value.Ident(x.Name.Name))
	}
	for _, x := range r.add {
		list = append(list, "ADD "+x.text)
	}
	return strings.Join(list, ", ")
}

// applyTo returns the definition that a server shows after the change. all has the indexes of d,
// which a server lists together.
func (r replacement) applyTo(d *ddl.Definition, all []index) string {
	after := slices.DeleteFunc(slices.Clone(all), func(x index) bool { return slices.Contains(r.drop, x) })
	after = append(after, r.add...)
	slices.SortStableFunc(after, func(a, b index) int { return cmp.Compare(a.rank(), b.rank()) })
	last := all[len(all)-1]
	return d.Text[:all[0].Start] + joinTexts(after, ",\n  ") + d.Text[last.Start+len(last.text):]
}

func joinTexts(indexes []index, separator string) string {
	texts := make([]string, len(indexes))
	for i, x := range indexes {
		texts[i] = x.text
	}
	return strings.Join(texts, separator)
}

// WithPlaceholders returns a definition in which placeholders replace the indexes that can be
// deferred. Here and below, a definition is the output of SHOW CREATE TABLE.
func WithPlaceholders(definition string, o Options) string {
	d, all := parseIndexes(definition)
	r := placeholders(d, all, o)
	if len(r.drop) == 0 {
		return definition
	}
	return r.applyTo(d, all)
}

// PlaceholderClauses is WithPlaceholders for a table that exists. It returns clauses of ALTER
// TABLE, or "" if no index can be deferred.
func PlaceholderClauses(definition string, o Options) string {
	d, all := parseIndexes(definition)
	return placeholders(d, all, o).clauses()
}

// Indexes reduces a definition to what this package reads of a wanted one. It returns "" if the
// table has no index that could be deferred.
func Indexes(definition string) string {
	_, all := parseIndexes(definition)
	all = slices.DeleteFunc(all, func(x index) bool { return !x.isSortable })
	if len(all) == 0 {
		return ""
	}
	return "CREATE TABLE t (" + joinTexts(all, ", ") + ")"
}

// IsPending reports whether a table has deferred indexes. That holds on every server of the shard
// until it applies the logged statement of Shard.Build.
func IsPending(have string) bool {
	_, all := parseIndexes(have)
	return slices.ContainsFunc(all, index.isMarked)
}

// PendingUnique returns the UNIQUE keys of want that are deferred in have.
func PendingUnique(want, have string) (keys []*parse.IndexDef) {
	_, all := parseIndexes(have)
	for _, x := range completion(want, all, "").add {
		if x.Unique() {
			keys = append(keys, x.IndexDef)
		}
	}
	return keys
}

// HasPendingUnique reports whether PendingUnique finds a key.
func HasPendingUnique(want, have string) bool { return len(PendingUnique(want, have)) > 0 }

// HasUnique reports whether a wanted definition has a UNIQUE key, which may have been deferred.
func HasUnique(want string) bool {
	_, all := parseIndexes(want)
	return slices.ContainsFunc(all, func(x index) bool { return x.Kind == "UNIQUE" })
}

// Completed returns the definition have as it will be after Shard.Build.
func Completed(want, have string) string {
	d, all := parseIndexes(have)
	r := completion(want, all, "")
	if len(r.drop) == 0 {
		return have
	}
	return r.applyTo(d, all)
}

// SortClauses returns the clauses of ALTER TABLE with which one server builds the deferred indexes,
// or "" if there are none or it has built them. The table stays pending.
func SortClauses(want, have string) string {
	_, all := parseIndexes(have)
	isBuilt := func(x index) bool {
		mayBePlaceholder := !x.Unique() && len(x.Parts) == 1 && x.Parts[0].Column.Name == all[0].Parts[0].Column.Name
		return x.isMarked() && !mayBePlaceholder
	}
	// One statement builds them all. If it were repeated just after the logged statement of another
	// coordinator, it would put the marks back.
	if slices.ContainsFunc(all, isBuilt) {
		return ""
	}
	r := completion(want, all, markClause)
	// The logged statement would fail if a placeholder that it drops were gone already.
	r.drop = slices.DeleteFunc(r.drop, func(x index) bool { return !slices.ContainsFunc(r.add, x.hasNameOf) })
	return r.clauses()
}

// FinalClauses returns the clauses of the logged statement, or "" if the table is not pending. They
// only remove the marks where SortClauses have run, and build the indexes on any other server. They
// drop the deferred indexes that want lacks.
func FinalClauses(want, have string) string {
	_, all := parseIndexes(have)
	return completion(want, all, "").clauses()
}
