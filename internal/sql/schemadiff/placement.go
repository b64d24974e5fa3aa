package schemadiff

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// shardBy is a SHARD BY clause of a file, which no scratch database can hold.
type shardBy struct {
	*parse.ShardBy
	text string
}

// placementsOf returns the last clause of each table in a file.
func placementsOf(file string, mode parse.Mode) (map[string]shardBy, error) {
	pieces, err := split(strings.TrimPrefix(file, "\uFEFF"), mode)
	clauses := map[string]shardBy{}
	for _, p := range pieces {
		switch x := p.tree; {
		case x.Object != "TABLE" || len(x.Tables) == 0:
		case x.Verb == "DROP":
			for _, t := range x.Tables {
				delete(clauses, t.Name.Name)
			}
		case p.shardBy.ShardBy != nil:
			clauses[x.Tables[0].Name.Name] = p.shardBy
		}
	}
	return clauses, err
}

// DiffPlaced is Diff for a database of a cluster and a schema file, from which to was loaded. from
// is the schema of one shard, and s must have the database's catalog. The result also covers the
// foreign keys that gateways enforce, and the placement of each table for which the file has SHARD
// BY. Other tables keep theirs, so that an application's own schema stays valid after sharding.
func DiffPlaced(s constraint.Schema, database string, from, to Schema, file string, mode parse.Mode) ([]Change, error) {
	db := s.VSchema.Database(database)
	from.Objects = slices.Clone(from.Objects)
	exists := map[string]bool{}
	for i, o := range from.Objects {
		if o.Kind != Table {
			continue
		}
		exists[o.Name] = true
		if t := db.Table(o.Name); t != nil {
			supplement := placement.SupplementOf(s.Catalog, t)
			supplement.Clause = ""
			from.Objects[i].Create = supplement.Apply(o.Create)
		}
	}
	changes, err := Diff(from, to, mode)
	if err != nil {
		return nil, err
	}
	clauses, err := placementsOf(file, mode)
	if err != nil {
		return nil, err
	}

	var before, after []Change
	for _, o := range to.Objects {
		clause, hasClause := clauses[o.Name]
		if o.Kind != Table || !hasClause {
			continue
		}
		if !exists[o.Name] {
			// The first statement on a new table creates it.
			at := slices.IndexFunc(changes, func(c Change) bool { return c.Kind == Table && c.Name == o.Name })
			changes[at].SQL += " " + placement.Comment(clause.text)
			continue
		}
		t := db.Resolve(o.Name)
		if t != nil && clause.restates(t) {
			continue
		}
		move := Change{Kind: Table, Name: o.Name, SQL: "ALTER TABLE " + value.Ident(o.Name) + " " + clause.text}
		// A sharding column cannot be dropped, so the table moves first if its columns allow that.
		switch target, err := placement.Resolve(s, database, o.Name, clause.ShardBy); {
		case err != nil:
			after = append(after, move)
		case t == nil || !target.Equal(placement.TargetOf(t)):
			before = append(before, move)
		}
	}
	return slices.Concat(before, changes, after), nil
}

// restates reports whether the clause names the table's sharding key, and leaves the vindex open.
// That also covers what SHARD BY cannot say, such as a pinned table or a vindex with parameters.
func (by shardBy) restates(t *vschema.Table) bool {
	current := placement.TargetOf(t)
	sameColumns := slices.EqualFunc(parse.NamesOf(by.Columns), current.Columns, strings.EqualFold)
	return sameColumns && by.Reference == current.Reference && len(by.Using) == 0
}
