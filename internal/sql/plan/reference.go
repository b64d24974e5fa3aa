package plan

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/semantics"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// hasCopies reports whether the table is a reference table or the source of one.
func hasCopies(i *semantics.Source) bool {
	return i.Kind == semantics.Reference || i.Table != nil && len(i.Table.ReferencedBy) > 0
}

// writeAllCopies plans a write to every copy of a table in one transaction. It writes the source
// first, and then every shard of the copies in other keyspaces.
func (b *builder) writeAllCopies(target *semantics.Source, a *analysis) (*Plan, error) {
	original := target.Table
	defer func() { target.Table = original }()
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
		target.Table = tableCopy
		b.recordTable(tableCopy.Keyspace.Name, tableCopy.Name)
		r := &Route{
			Keyspace: tableCopy.Keyspace.Name, Dest: Dest{Kind: DestAll},
			Text: a.qualify().compile(b.statementSpan()), Write: true, CountOnce: true,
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

// readsDistributed reports whether a table other than target lacks some rows on some shard.
func (a *analysis) readsDistributed(target *semantics.Source) bool {
	return slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool {
		return s != target && s.Stored() && s.Kind != semantics.Reference
	})
}
