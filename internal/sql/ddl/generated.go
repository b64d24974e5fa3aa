package ddl

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A server generates an index for a foreign key that has none, and silently drops it when a new
// index can take its place. SHOW CREATE TABLE prints it as an ordinary index, so it is one in a
// copy of the table. The same statement then drops it on some shards and keeps it on the others.

// AddsIndex reports whether a statement declares an index or a foreign key.
func AddsIndex(x *parse.DDLStmt) bool {
	elements := x.Elements()
	return len(parse.ElementsOf[*parse.IndexDef](elements))+len(parse.ElementsOf[*parse.ForeignKeyDef](elements)) > 0
}

// ReplacedIndexClauses returns the clauses of an ALTER TABLE that does to d what a server has done
// to the generated indexes of another shard. All definitions are from after the statement x.
func (d *Definition) ReplacedIndexClauses(x *parse.DDLStmt, shards []*Definition) (clauses []string) {
	for _, index := range parse.ElementsOf[*parse.IndexDef](d.Elements) {
		lacking := slices.IndexFunc(shards, func(other *Definition) bool { return other.index(index.Name.Name) == nil })
		if lacking < 0 || !mayBeGenerated(index) || declares(x, index.Name.Name) {
			continue
		}
		name := value.Ident(index.Name.Name)
		// An index that the statement has not replaced is one that an operator gave this shard.
		isReplaced := slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](x.Elements()),
			func(added *parse.IndexDef) bool { return covers(added, index) })
		if isReplaced && d.isRedundant(index) {
			clauses = append(clauses, "DROP INDEX "+name)
			continue
		}
		// A new foreign key replaces a generated index with its own, but uses an ordinary one.
		for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
			successor := shards[lacking].index(key.Name.Name)
			if successor == nil || !covers(successor, index) {
				continue
			}
			if d.index(key.Name.Name) != nil {
				clauses = append(clauses, "DROP INDEX "+name)
			} else if covers(index, successor) {
				clauses = append(clauses, "RENAME INDEX "+name+" TO "+value.Ident(key.Name.Name))
			}
			break
		}
	}
	return clauses
}

// WithoutRedundantIndexes returns the Normalized text without the indexes that a server would have
// dropped had it generated them. Those whose names x declares stay, because x can fail on them.
func (d *Definition) WithoutRedundantIndexes(x *parse.DDLStmt) string {
	filtered, err := ParseDefinition(d.Filter(func(e parse.TableElement) bool {
		index, isIndex := e.(*parse.IndexDef)
		return !isIndex || !d.isRedundant(index) || declares(x, index.Name.Name)
	}))
	if err != nil {
		return d.Normalized()
	}
	return filtered.Normalized()
}

// index returns the index with a name, or nil.
func (d *Definition) index(name string) *parse.IndexDef {
	for _, index := range parse.ElementsOf[*parse.IndexDef](d.Elements) {
		if name != "" && strings.EqualFold(index.Name.Name, name) {
			return index
		}
	}
	return nil
}

// isRedundant reports whether an index may be a generated one whose place another can take.
func (d *Definition) isRedundant(index *parse.IndexDef) bool {
	return mayBeGenerated(index) && slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](d.Elements),
		func(other *parse.IndexDef) bool {
			// Of two equal indexes, the later one counts as needed.
			isPreferred := other.Start > index.Start || !mayBeGenerated(other) || len(other.Parts) > len(index.Parts)
			return isPreferred && covers(other, index)
		})
}

func mayBeGenerated(index *parse.IndexDef) bool {
	return index.Kind == "" && len(index.Options) == 0 &&
		!slices.ContainsFunc(index.Parts, func(p parse.KeyPart) bool { return p.Desc || !isWholeColumn(p) })
}

func isWholeColumn(p parse.KeyPart) bool { return p.Expr == nil && p.Prefix == 0 }

// covers reports whether a foreign key can search an index by the columns of another.
func covers(index, other *parse.IndexDef) bool {
	isOrdered := index.Kind == "" || index.Unique()
	if !isOrdered || len(index.Parts) < len(other.Parts) {
		return false
	}
	return slices.EqualFunc(index.Parts[:len(other.Parts)], other.Parts, func(a, b parse.KeyPart) bool {
		return isWholeColumn(a) && strings.EqualFold(a.Column.Name, b.Column.Name)
	})
}

// declares reports whether a statement gives a name to a new index or foreign key.
func declares(x *parse.DDLStmt, name string) bool {
	return slices.ContainsFunc(x.Elements(), func(e parse.TableElement) bool {
		switch e := e.(type) {
		case *parse.IndexDef:
			return strings.EqualFold(e.Name.Name, name)
		case *parse.ForeignKeyDef:
			return strings.EqualFold(e.Name.Name, name) || strings.EqualFold(e.Index.Name, name)
		}
		return false
	})
}
