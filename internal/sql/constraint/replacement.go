package constraint

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Replacement is a table that has a row for each row of another one, and is about to take its
// place.
type Replacement struct {
	Database string
	// Table names the table that serves now.
	Table string
	// Definition is that of the replacement, under the name that it has now.
	Definition *catalog.Table
	// Sources maps a column of Definition, in lower case, to the column of Table that has its
	// values. It lacks the columns whose values only the replacement has.
	Sources map[string]string
}

// CheckReplacement returns an error if rows on different shards violate a unique key of r. Unlike
// CheckRows, it reads the replacement itself, and so needs to predict no value.
func (s Schema) CheckReplacement(r Replacement, query Query) error {
	db := s.VSchema.Database(r.Database)
	serving := s.Catalog.Table(r.Database, r.Table)
	if db == nil || !db.Sharded || serving == nil {
		return nil
	}
	t := placed(db, r.Table)
	if t == nil || t.Primary() == nil || t.ShardLocal(vschema.UniqueKeys) {
		return nil
	}
	check := rowCheck{
		change: &change{before: s, after: s, query: query},
		origin: &ddl.Origin{}, table: t, old: r.Definition, database: r.Database,
	}
	for _, index := range r.Definition.Indexes {
		shared := r.sharedParts(index, serving)
		implies := func(old catalog.Index) bool {
			isExtra := func(p catalog.IndexPart) bool {
				isSame := func(q catalog.IndexPart) bool { return q.Column == p.Column && q.Prefix == p.Prefix }
				return !slices.ContainsFunc(shared.Parts, isSame)
			}
			return old.Unique && !slices.ContainsFunc(old.Parts, isExtra)
		}
		if s.Scope(t, shared) != LocalKey && !slices.ContainsFunc(serving.Indexes, implies) {
			check.findDuplicate(index.Name, check.keyParts(r.Definition, index))
		}
	}
	return check.err
}

// sharedParts returns an index of the replacement with only the parts that have the same values in
// the serving table, under that table's names. Rows that are equal in the index are equal in those.
func (r Replacement) sharedParts(index catalog.Index, serving *catalog.Table) catalog.Index {
	shared := catalog.Index{Name: index.Name, Unique: index.Unique}
	for _, p := range index.Parts {
		own, source := r.Definition.Column(p.Column), serving.Column(r.Sources[strings.ToLower(p.Column)])
		if own == nil || source == nil {
			continue
		}
		if own.Definition() == source.Definition() && own.Generated == "" {
			shared.Parts = append(shared.Parts, catalog.IndexPart{Column: source.Name, Prefix: p.Prefix})
		}
	}
	return shared
}
