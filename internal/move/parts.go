package move

import (
	"iter"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A reshard or an import moves many databases with one set of streams. A part is a movement that
// describes just one of them, so that everything about tables and objects is written for a single
// database. The part of the first database is the movement itself. The others have the kind of a
// reshard, because they keep their names. See docs/design/reshard-databases.md.

// Parts returns m, followed by the part of each of its further databases.
func Parts(m *reshardv1.Movement) []*reshardv1.Movement {
	parts := make([]*reshardv1.Movement, 1, 1+len(m.GetDatabases()))
	parts[0] = m
	if len(m.GetDatabases()) == 0 {
		return parts
	}
	ends := newEndRanges(m)
	for _, d := range m.GetDatabases() {
		parts = append(parts, ends.part(d))
	}
	return parts
}

// PartOf returns the part for a database, which need not be in m yet. It has those sources and
// targets that hold the database, and none if the home of a compact one is outside the reshard. It
// shares the tables and objects with d.
func PartOf(m *reshardv1.Movement, d *reshardv1.MovedDatabase) *reshardv1.Movement {
	return newEndRanges(m).part(d)
}

// endRanges is a movement with the key ranges of its shards.
type endRanges struct {
	*reshardv1.Movement
	sources, targets []vindex.KeyRange
}

func newEndRanges(m *reshardv1.Movement) endRanges {
	// A movement with an invalid shard name is never stored.
	sources, _ := KeyRanges(m.GetSources())
	targets, _ := KeyRanges(m.GetTargets())
	return endRanges{m, sources, targets}
}

func (m endRanges) part(d *reshardv1.MovedDatabase) *reshardv1.Movement {
	holders := func(all []*reshardv1.MovementEnd, ranges []vindex.KeyRange) (ends []*reshardv1.MovementEnd) {
		for i, keys := range ranges {
			if d.GetSpread() || keys.Contains(d.GetHome()) {
				ends = append(ends, &reshardv1.MovementEnd{
					Keyspace: all[i].Keyspace, Shard: all[i].Shard, Database: d.DbName, LogicalDatabase: d.Name,
				})
			}
		}
		return ends
	}
	return &reshardv1.Movement{
		Workflow: m.Workflow, State: m.State, Generation: m.Generation, OnDdl: m.OnDdl, Kind: KindReshard.Enum(),
		Recopies: m.Recopies, Obstacles: m.GetObstacles(),
		Sources: holders(m.GetSources(), m.sources), Targets: holders(m.GetTargets(), m.targets),
		Home: d.GetHome(), Tables: d.GetTables(), Objects: d.GetObjects(),
	}
}

// StorePart writes the tables, the objects and the count of recopies of a part back into m.
func StorePart(m, part *reshardv1.Movement) {
	if !IsFurtherPart(part) {
		return
	}
	d := FindDatabase(m, SourceDatabase(part))
	d.Tables = part.GetTables()
	d.Objects = part.GetObjects()
	if part.GetRecopies() > m.GetRecopies() {
		m.Recopies = part.Recopies
	}
}

// IsFurtherPart reports whether a part describes a MovedDatabase.
func IsFurtherPart(part *reshardv1.Movement) bool {
	return len(part.GetSources()) > 0 && part.GetSources()[0].LogicalDatabase != nil && Reshards(part)
}

// FindDatabase returns the further database of m with the given name, or nil.
func FindDatabase(m *reshardv1.Movement, name string) *reshardv1.MovedDatabase {
	if at, found := searchDatabase(m, name); found {
		return m.GetDatabases()[at]
	}
	return nil
}

// AddDatabase adds a further database to m, in place of any with the same name.
func AddDatabase(m *reshardv1.Movement, d *reshardv1.MovedDatabase) {
	RemoveDatabase(m, d.GetName())
	at, _ := searchDatabase(m, d.GetName())
	m.Databases = slices.Insert(m.Databases, at, d)
}

// RemoveDatabase removes a further database from m, if it has it.
func RemoveDatabase(m *reshardv1.Movement, name string) {
	if at, found := searchDatabase(m, name); found {
		m.Databases = slices.Delete(m.Databases, at, at+1)
	}
}

func searchDatabase(m *reshardv1.Movement, name string) (at int, found bool) {
	return slices.BinarySearchFunc(m.GetDatabases(), name, func(d *reshardv1.MovedDatabase, name string) int {
		return strings.Compare(d.GetName(), name)
	})
}

// TableID returns the name of a part's table in stream states, obstacles and messages. It is unique
// in the whole movement. The tables of the first database keep their plain names.
func TableID(part *reshardv1.Movement, table string) string {
	if !IsFurtherPart(part) {
		return table
	}
	return QualifiedID(SourceDatabase(part), table)
}

// QualifiedID returns the TableID of a table in a further database.
func QualifiedID(database, table string) string {
	return DatabaseID(database) + "." + value.Ident(table)
}

// DatabaseID returns the name of a further database in obstacles.
func DatabaseID(database string) string { return value.Ident(database) }

// DescribeID returns "table" or "database", followed by a result of TableID or DatabaseID.
func DescribeID(id string) string {
	// The name of a database has no dot.
	if strings.HasPrefix(id, "`") && !strings.Contains(id, ".") {
		return "database " + id
	}
	return "table " + id
}

// AllTables returns the tables of all databases of a movement in order, with their TableIDs.
func AllTables(m *reshardv1.Movement) iter.Seq2[string, *reshardv1.MovedTable] {
	return func(yield func(string, *reshardv1.MovedTable) bool) {
		for _, t := range m.GetTables() {
			if !yield(TableID(m, t.GetName()), t) {
				return
			}
		}
		for _, d := range m.GetDatabases() {
			for _, t := range d.GetTables() {
				if !yield(QualifiedID(d.GetName(), t.GetName()), t) {
					return
				}
			}
		}
	}
}

// TablesFrom is like AllTables for the tables that the stream of one source carries. If every
// source has all rows of a table, only the first does.
func TablesFrom(m *reshardv1.Movement, source int) iter.Seq2[string, *reshardv1.MovedTable] {
	keys, _ := vindex.ParseShardName(m.GetSources()[source].GetShard()) // see newEndRanges
	carries := func(t *reshardv1.MovedTable) bool { return t.GetOnSources() != nil || source == 0 }
	return func(yield func(string, *reshardv1.MovedTable) bool) {
		for _, t := range m.GetTables() {
			if carries(t) && !yield(TableID(m, t.GetName()), t) {
				return
			}
		}
		for _, d := range m.GetDatabases() {
			isCompactHere := !d.GetSpread() && keys.Contains(d.GetHome())
			for _, t := range d.GetTables() {
				isCarried := isCompactHere || d.GetSpread() && carries(t)
				if isCarried && !yield(QualifiedID(d.GetName(), t.GetName()), t) {
					return
				}
			}
		}
	}
}

// CountTables returns the number of tables in all databases of a movement.
func CountTables(m *reshardv1.Movement) int {
	n := len(m.GetTables())
	for _, d := range m.GetDatabases() {
		n += len(d.GetTables())
	}
	return n
}

// CountUserTables returns the number of tables in a movement's first database and in its further
// ones, without those that clients do not see, such as the tables of global indexes.
func CountUserTables(m *reshardv1.Movement) (first, further int) {
	count := func(tables []*reshardv1.MovedTable) (n int) {
		for _, t := range tables {
			if !reserved.IsInternalTable(t.GetName()) {
				n++
			}
		}
		return n
	}
	for _, d := range m.GetDatabases() {
		further += count(d.GetTables())
	}
	return count(m.GetTables()), further
}

// Home returns the home of the database of a reshard's part.
func Home(part *reshardv1.Movement) []byte {
	if len(part.GetHome()) == 0 {
		return vschema.DefaultHome()
	}
	return part.GetHome()
}

// ShardOf returns the index of the shard whose key range contains a keyspace ID, or -1.
func ShardOf(shards []*reshardv1.MovementEnd, id []byte) int {
	return slices.IndexFunc(shards, func(e *reshardv1.MovementEnd) bool {
		keys, err := vindex.ParseShardName(e.GetShard())
		return err == nil && keys.Contains(id)
	})
}

// TablesOn returns the databases that a movement has on one of its sources or targets, by their
// names on the server, each with the names of its tables.
func TablesOn(m *reshardv1.Movement, e *reshardv1.MovementEnd) iter.Seq2[string, []string] {
	return func(yield func(string, []string) bool) {
		for _, part := range Parts(m) {
			end := e
			if part != m {
				end = EndOn(slices.Concat(part.GetSources(), part.GetTargets()), e)
			}
			if end == nil {
				continue
			}
			names := make([]string, len(part.GetTables()))
			for i, t := range part.GetTables() {
				names[i] = t.GetName()
			}
			if !yield(end.GetDatabase(), names) {
				return
			}
		}
	}
}

// HasTableOn reports whether TablesOn includes a table.
func HasTableOn(m *reshardv1.Movement, e *reshardv1.MovementEnd, database, table string) bool {
	for name, tables := range TablesOn(m, e) {
		if name == database && slices.Contains(tables, table) {
			return true
		}
	}
	return false
}

// EndOn returns the one of a part's sources or targets that is on the same shard as e, or nil.
func EndOn(ends []*reshardv1.MovementEnd, e *reshardv1.MovementEnd) *reshardv1.MovementEnd {
	for _, other := range ends {
		if other.GetShard() == e.GetShard() && other.GetKeyspace() == e.GetKeyspace() {
			return other
		}
	}
	return nil
}
