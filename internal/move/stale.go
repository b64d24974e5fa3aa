package move

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// PausesStreams reports whether a running movement's streams must wait while a control node
// replaces the result of a materialization.
func PausesStreams(m *reshardv1.Movement) bool {
	return slices.ContainsFunc(m.GetTables(),
		func(t *reshardv1.MovedTable) bool { return t.GetRecopy().GetReplacing() })
}

// KeyScan builds the queries that find the rows which a target holds but its source no longer has.
// Each result row starts with the key, followed by the columns that Placement.KeyspaceID needs.
type KeyScan struct {
	Table *Table
	// Placement may be nil.
	Placement *Placement
	// Partitions restricts the scan to the named partitions, unless it is empty.
	Partitions []string
}

func (s KeyScan) selectFrom() string {
	t, list := s.Table, []string{s.Table.keySelect()}
	if s.Placement != nil {
		list = append(list, s.Placement.expressions()...)
	}
	for _, at := range t.shardKey {
		name := value.Ident(t.Columns[at].Name)
		if t.Columns[at].class == classOrdinal {
			name = "CAST(" + name + " AS UNSIGNED)"
		}
		list = append(list, name)
	}
	from := t.from()
	if len(s.Partitions) > 0 {
		from = strings.Replace(from, t.String(), t.String()+" PARTITION ("+IdentList(s.Partitions)+")", 1)
	}
	return "SELECT " + strings.Join(list, ", ") + from
}

// PageSQL returns a query for the n rows that follow the key after.
func (s KeyScan) PageSQL(after Key, n int) string {
	return s.selectFrom() + s.Table.where(Range{After: after}) + s.Table.orderBy() + " LIMIT " + itoa(n)
}

// LookupSQL returns queries for the rows that have the keys of the given rows.
func (s KeyScan) LookupSQL(rows []Row) (queries []string) {
	n := maxDeleteConditions
	if s.Table.hasIntegerKey() {
		n = maxInListSize
	}
	for chunk := range slices.Chunk(rows, n) {
		keys := make([]Key, len(chunk))
		for i, r := range chunk {
			keys[i] = r.key
		}
		queries = append(queries, s.selectFrom()+s.Table.whereKeys(keys))
	}
	return queries
}

// Row converts a result row into the before image of a delete, for Batch.AddChange. In a
// MultiSource table, that delete has no effect if another source has taken over the key in the
// meantime.
func (s KeyScan) Row(values [][]byte) Row {
	t, literals := s.Table, s.Table.KeyOf(values)
	for i, at := range t.shardKey {
		literals = append(literals, string(t.Columns[at].appendLiteral(nil, values[len(values)-len(t.shardKey)+i])))
	}
	return t.newRow("()", literals)
}

// IdentList returns the quoted names, separated by commas.
func IdentList(names []string) string {
	out := make([]string, len(names))
	for i, name := range names {
		out[i] = value.Ident(name)
	}
	return strings.Join(out, ", ")
}
