package globalindex

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file serves advice about global indexes that do not exist yet.

// proposedPrefix keeps a key of utf8mb4 within the 767 bytes that every row format allows.
const proposedPrefix = 191

// On returns an index without a name on one column.
func On(c *catalog.Column) catalog.Index {
	part := catalog.IndexPart{Column: c.Name}
	isString := c.Kind == value.KindString || c.Kind == value.KindBytes
	// A server indexes only a prefix of these, whatever their length.
	isLarge := strings.HasSuffix(c.Base, "text") || strings.HasSuffix(c.Base, "blob")
	if isLarge || isString && c.Length > proposedPrefix {
		part.Prefix = proposedPrefix
	}
	return catalog.Index{Type: "BTREE", Parts: []catalog.IndexPart{part}}
}

// declared returns a non-unique global index with the parts of index, and a name that def lacks.
func declared(def *catalog.Table, index catalog.Index) catalog.Index {
	base := "by"
	for _, part := range index.Parts {
		base += "_" + part.Column
	}
	const maxRunes = 60 // leaves room for a number
	base = string(firstRunes([]byte(base), maxRunes))
	name := base
	isTaken := func(x catalog.Index) bool { return strings.EqualFold(x.Name, name) }
	for n := 2; slices.ContainsFunc(def.Indexes, isTaken); n++ {
		name = base + "_" + strconv.Itoa(n)
	}
	return catalog.Index{Name: name, Type: "BTREE", Parts: index.Parts, Global: true}
}

// Declare returns a copy of def with a global index on the columns of index.
func Declare(def *catalog.Table, index catalog.Index) *catalog.Table {
	next := *def
	next.Indexes = append(slices.Clip(def.Indexes), declared(def, index))
	return &next
}

// DeclareSQL returns the statement that has the effect of Declare. database may be empty.
func DeclareSQL(database string, def *catalog.Table, index catalog.Index) string {
	var parts []string
	for _, part := range index.Parts {
		text := value.Ident(part.Column)
		if part.Prefix > 0 {
			text += "(" + strconv.Itoa(part.Prefix) + ")"
		}
		parts = append(parts, text)
	}
	table := value.Ident(def.Name)
	if database != "" {
		table = value.Ident(database) + "." + table
	}
	return "CREATE GLOBAL INDEX " + value.Ident(declared(def, index).Name) + " ON " + table +
		" (" + strings.Join(parts, ", ") + ")"
}

// Obstacle returns the reason why a global index on the columns of index could not route queries,
// or "". The catalog must have t.
func Obstacle(s constraint.Schema, t *vschema.Table, index catalog.Index) string {
	v := newSurvey(s, t.Database)
	name := declared(v.def(t), index).Name
	_, refused := v.wantedIn(t, Declare(v.def(t), index))
	if at := slices.IndexFunc(refused, func(r Refusal) bool { return r.Name == name }); at >= 0 {
		return refused[at].Reason
	}
	return ""
}
