package move

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// StreamID is the name of the stream that leaves a source of a movement, as its targets know it.
func StreamID(m *reshardv1.Movement, source int) string {
	return m.GetWorkflow() + "#" + strconv.FormatUint(uint64(m.GetLeg()), 10) + "/" + m.GetSources()[source].GetShard()
}

// ParseStreamID takes a stream's name apart; false if it is none.
func ParseStreamID(id string) (workflow string, leg uint32, ok bool) {
	workflow, rest, found := strings.Cut(id, "#")
	digits, _, also := strings.Cut(rest, "/")
	n, err := strconv.ParseUint(digits, 10, 32)
	return workflow, uint32(n), found && also && err == nil
}

// TargetsOf are the targets of a movement that get rows of a source, as places in their list: those that have keyspace ids in common with it, and all of them if
// it is the one whose rows go to each of them, or the rows go to another keyspace.
func TargetsOf(m *reshardv1.Movement, source int) ([]int, error) {
	from := m.GetSources()[source]
	own, err := vindex.ParseShardName(from.GetShard())
	if err != nil {
		return nil, err
	}
	whole := false
	for _, t := range m.GetTables() {
		whole = whole || source == 0 && t.GetOnTargets() == nil
	}
	var out []int
	for i, t := range m.GetTargets() {
		r, err := vindex.ParseShardName(t.GetShard())
		if err != nil {
			return nil, err
		}
		if whole || t.GetKeyspace() != from.GetKeyspace() || own.Intersects(r) {
			out = append(out, i)
		}
	}
	return out, nil
}

// StreamsInto lists, for each target of a movement, the sources whose rows it gets.
func StreamsInto(m *reshardv1.Movement) ([][]int, error) {
	out := make([][]int, len(m.GetTargets()))
	for source := range m.GetSources() {
		targets, err := TargetsOf(m, source)
		if err != nil {
			return nil, err
		}
		for _, t := range targets {
			out[t] = append(out[t], source)
		}
	}
	return out, nil
}

// CopiedPrefix begins the names of tables with the rows of which a materialized query's result is made.
const CopiedPrefix = "_rows_of_"

// AcrossKeyspaces says whether a movement's rows go to another keyspace: then both sides serve, and single tables are closed.
func AcrossKeyspaces(m *reshardv1.Movement) bool {
	return len(m.GetSources()) > 0 && len(m.GetTargets()) > 0 && m.GetSources()[0].GetKeyspace() != m.GetTargets()[0].GetKeyspace()
}

// Follows says whether a shard has copies of the tables of other shards of its keyspace, and does not serve.
func Follows(list []*reshardv1.Movement, keyspace, shard string) bool {
	return slices.ContainsFunc(list, func(m *reshardv1.Movement) bool {
		return !AcrossKeyspaces(m) && m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED &&
			slices.ContainsFunc(m.GetTargets(), func(e *reshardv1.MovementEnd) bool { return e.GetKeyspace() == keyspace && e.GetShard() == shard })
	})
}

// Conflict says why two movements can't be at the same time; "" if they can. Whoever only copies a table leaves it to others to copy it too.
func Conflict(a, b *reshardv1.Movement) string {
	if !AcrossKeyspaces(a) || !AcrossKeyspaces(b) {
		if e := shared(a, b); e != nil {
			return "rows of " + e.GetKeyspace() + "/" + e.GetShard()
		}
		return ""
	}
	owns, reads := tablesOf(a)
	for _, name := range append(owns, reads...) {
		others, read := tablesOf(b)
		if slices.Contains(others, name) || slices.Contains(owns, name) && slices.Contains(read, name) {
			return "table " + name
		}
	}
	return ""
}

// shared is a shard that two movements both read or write; nil if there is none.
func shared(a, b *reshardv1.Movement) *reshardv1.MovementEnd {
	for _, e := range slices.Concat(a.GetSources(), a.GetTargets()) {
		if slices.ContainsFunc(slices.Concat(b.GetSources(), b.GetTargets()), func(o *reshardv1.MovementEnd) bool {
			return o.GetKeyspace() == e.GetKeyspace() && o.GetShard() == e.GetShard()
		}) {
			return e
		}
	}
	return nil
}

// GoesFirst says whether the copy of b has to wait for that of a: it runs, has a higher priority, and needs one of the same shards.
func GoesFirst(a, b *reshardv1.Movement) bool {
	return a.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING && a.GetPriority() > b.GetPriority() && shared(a, b) != nil
}

// tablesOf are the tables that a movement changes, and those that it only reads, as KEYSPACE.TABLE.
func tablesOf(m *reshardv1.Movement) (owns, reads []string) {
	for _, t := range m.GetTables() {
		from := m.GetSources()[0].GetKeyspace() + "." + t.GetName()
		if t.GetInto() != "" {
			reads, owns = append(reads, from), append(owns, m.GetTargets()[0].GetKeyspace()+"."+t.GetInto())
			continue
		}
		owns = append(owns, from, m.GetTargets()[0].GetKeyspace()+"."+t.GetName())
	}
	return owns, reads
}

// Closed says whether a table of a shard's database is to take no writes, because another keyspace serves it now.
func Closed(list []*reshardv1.Movement, keyspace, shard, database, table string) bool {
	return slices.ContainsFunc(list, func(m *reshardv1.Movement) bool {
		if slices.ContainsFunc(m.GetDebts(), func(d *reshardv1.Debt) bool {
			return d.GetKeyspace() == keyspace && d.GetShard() == shard && d.GetDatabase() == database && slices.Contains(d.GetDrop(), table)
		}) {
			return true // it is about to go
		}
		return AcrossKeyspaces(m) && m.GetLeg() > 1 && m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_OWED &&
			slices.ContainsFunc(m.GetTargets(), func(e *reshardv1.MovementEnd) bool {
				return e.GetKeyspace() == keyspace && e.GetShard() == shard && e.GetDatabase() == database
			}) && slices.ContainsFunc(m.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetName() == table })
	})
}

// Turn lets the rows of a movement go the other way.
func Turn(m *reshardv1.Movement) {
	leg := m.GetLeg() + 1
	m.Leg = &leg
	m.Sources, m.Targets = m.GetTargets(), m.GetSources()
	for _, t := range m.GetTables() {
		t.OnSources, t.OnTargets = t.GetOnTargets(), t.GetOnSources()
	}
}

// Keys are the indexes that a movement's record has for some tables of its targets, by their names, and the tables for which it has none.
func Keys(m *reshardv1.Movement, tables []string) (keys map[string]string, unknown []string) {
	keys = map[string]string{}
	for _, t := range m.GetTables() {
		switch name := cmp.Or(t.GetInto(), t.GetName()); {
		case !slices.Contains(tables, name):
		case t.Keys == nil:
			unknown = append(unknown, name)
		default:
			keys[name] = t.GetKeys()
		}
	}
	return keys, unknown
}

// Placed returns how the rows of a table are placed; nil without a placement.
func (t *Table) Placed(how *reshardv1.Placement) (*Placement, error) {
	if how == nil {
		return nil, nil
	}
	v, err := vindex.New(how.GetVindex(), how.GetVindex(), how.GetParams(), vindex.Options{})
	if err != nil {
		return nil, fmt.Errorf("table %s: %w", t, err)
	}
	return t.Placement(v, how.GetColumns())
}
