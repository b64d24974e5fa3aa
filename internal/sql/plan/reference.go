package plan

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// hasCopies reports whether the table is a reference table or the source of one.
func hasCopies(i *relation) bool {
	return i.kind == relReference || i.table != nil && len(i.table.ReferencedBy) > 0
}

// writeAllCopies plans a write to every copy of a table in one transaction. It writes the source
// first, and then every shard of the copies in other keyspaces.
func (b *builder) writeAllCopies(target *relation, stmt parse.Node, relations []*relation) (*Plan, error) {
	original := target.table
	defer func() { target.table = original }()
	source := original
	if original.Source != nil {
		source = original.Source
	}
	if source.Keyspace.Sharded && !source.Reference {
		return nil, errcode.New(errcode.Unsupported,
			"writing the copies of "+source.String()+", which is itself sharded,",
			"make its source a table of an unsharded keyspace")
	}
	var first *Route
	for _, tableCopy := range append([]*vschema.Table{source}, source.ReferencedBy...) {
		target.table = tableCopy
		b.recordTable(tableCopy.Keyspace.Name, tableCopy.Name)
		r := &Route{
			Keyspace: tableCopy.Keyspace.Name, Dest: Dest{Kind: DestAll},
			Text: b.qualify(stmt, relations).compile(b.statementSpan()), Write: true, CountOnce: true,
		}
		if first == nil {
			first = r
			continue
		}
		first.Copies = append(first.Copies, r)
	}
	return &Plan{
		Class: Write, Root: first, Strategy: "write", Reason: "every copy of a reference table must be written",
	}, nil
}

func without(relations []*relation, one *relation) []*relation {
	return slices.DeleteFunc(slices.Clone(relations), func(i *relation) bool { return i == one })
}
