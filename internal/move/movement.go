package move

import (
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// StreamID returns the ID under which the targets store the stream from one source of a movement.
func StreamID(m *reshardv1.Movement, source int) string {
	return m.GetWorkflow() + "#" + strconv.FormatUint(uint64(m.GetGeneration()), 10) + "/" +
		m.GetSources()[source].GetShard()
}

// ParseStreamID parses a stream ID. ok is false if id is malformed.
func ParseStreamID(id string) (workflow string, generation uint32, ok bool) {
	workflow, rest, found := strings.Cut(id, "#")
	digits, _, hasShard := strings.Cut(rest, "/")
	n, err := strconv.ParseUint(digits, 10, 32)
	return workflow, uint32(n), found && hasShard && err == nil
}

// TargetsOf returns the indexes of the targets that receive rows from a source. These are the
// targets whose key ranges overlap the source's. All targets are included if this source supplies
// the tables that every target holds in full, or unless the movement is a reshard.
func TargetsOf(m *reshardv1.Movement, source int) ([]int, error) {
	ranges, err := KeyRanges(m.GetTargets())
	if err != nil {
		return nil, err
	}
	return targetsOf(m, source, ranges)
}

// targetsOf is TargetsOf with the key ranges of the targets.
func targetsOf(m *reshardv1.Movement, source int, ranges []vindex.KeyRange) ([]int, error) {
	from := m.GetSources()[source]
	sourceRange, err := vindex.ParseShardName(from.GetShard())
	if err != nil {
		return nil, err
	}
	toAll := !Reshards(m) || source == 0 && hasTableHeldInFull(m)
	var out []int
	for i := range m.GetTargets() {
		if toAll || sourceRange.Intersects(ranges[i]) {
			out = append(out, i)
		}
	}
	return out, nil
}

// hasTableHeldInFull reports whether every target of a reshard gets all rows of some table.
func hasTableHeldInFull(m *reshardv1.Movement) bool {
	isHeldInFull := func(t *reshardv1.MovedTable) bool { return t.GetOnTargets() == nil }
	hasOne := func(d *reshardv1.MovedDatabase) bool {
		return d.GetSpread() && slices.ContainsFunc(d.GetTables(), isHeldInFull)
	}
	return slices.ContainsFunc(m.GetTables(), isHeldInFull) || slices.ContainsFunc(m.GetDatabases(), hasOne)
}

// KeyRanges returns the key range of each shard.
func KeyRanges(shards []*reshardv1.MovementEnd) (out []vindex.KeyRange, err error) {
	out = make([]vindex.KeyRange, len(shards))
	for i, e := range shards {
		if out[i], err = vindex.ParseShardName(e.GetShard()); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// StreamsInto returns, for each target of a movement, the indexes of the sources that stream into
// it. It compares each source with each target, so call it once and not for each shard.
func StreamsInto(m *reshardv1.Movement) ([][]int, error) {
	ranges, err := KeyRanges(m.GetTargets())
	if err != nil {
		return nil, err
	}
	out := make([][]int, len(m.GetTargets()))
	for source := range m.GetSources() {
		targets, err := targetsOf(m, source, ranges)
		if err != nil {
			return nil, err
		}
		for _, t := range targets {
			out[t] = append(out[t], source)
		}
	}
	return out, nil
}

// IsReshardTarget reports whether a shard is non-serving and receives rows from other shards of its
// keyspace.
func IsReshardTarget(list []*reshardv1.Movement, keyspace, shard string) bool {
	return slices.ContainsFunc(list, func(m *reshardv1.Movement) bool {
		return Reshards(m) && m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING &&
			slices.ContainsFunc(m.GetTargets(), func(e *reshardv1.MovementEnd) bool {
				return e.GetKeyspace() == keyspace && e.GetShard() == shard
			})
	})
}

// commonShard returns a shard that both movements read or write, or nil.
func commonShard(a, b *reshardv1.Movement) *reshardv1.MovementEnd {
	others := slices.Concat(b.GetSources(), b.GetTargets())
	for _, e := range slices.Concat(a.GetSources(), a.GetTargets()) {
		if slices.ContainsFunc(others, func(o *reshardv1.MovementEnd) bool {
			return o.GetKeyspace() == e.GetKeyspace() && o.GetShard() == e.GetShard()
		}) {
			return e
		}
	}
	return nil
}

// HasPriorityOver reports whether the copy of b must wait for a. It must if a is running, has a
// higher priority and uses one of the same shards.
func HasPriorityOver(a, b *reshardv1.Movement) bool {
	return a.GetState() == reshardv1.MovementState_MOVEMENT_STATE_RUNNING && a.GetPriority() > b.GetPriority() &&
		commonShard(a, b) != nil
}

// RequiresWriteBlock reports whether a table on a shard must reject writes because another database
// or shard now serves it.
func RequiresWriteBlock(list []*reshardv1.Movement, keyspace, shard, database, table string) bool {
	for _, m := range list {
		for _, d := range m.GetPendingCleanups() {
			isHere := d.GetKeyspace() == keyspace && d.GetShard() == shard && d.GetDatabase() == database
			if isHere && slices.Contains(d.GetDrop(), table) {
				return true // the table is about to be dropped
			}
		}
		movesTables := KindOf(m) == KindTables || KindOf(m) == KindDatabase || Imports(m)
		// Each cutover starts a generation, and makes the side that has served the target.
		switched := m.GetGeneration() > 1
		ended := m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING
		if !movesTables || !switched || ended {
			continue
		}
		target := EndOn(m.GetTargets(), &reshardv1.MovementEnd{Keyspace: &keyspace, Shard: &shard})
		if target != nil && HasTableOn(m, target, database, table) {
			return true
		}
	}
	return false
}

// Reverse swaps the sources and targets of a movement and increments its stream generation.
func Reverse(m *reshardv1.Movement) {
	generation := m.GetGeneration() + 1
	m.Generation = &generation
	m.Sources, m.Targets = m.GetTargets(), m.GetSources()
	// The recopies concerned the old targets. The new streams start with complete tables.
	reverse := func(tables []*reshardv1.MovedTable) {
		for _, t := range tables {
			t.OnSources, t.OnTargets = t.GetOnTargets(), t.GetOnSources()
			t.Recopy = nil
			t.Keys = nil
		}
	}
	reverse(m.GetTables())
	for _, d := range m.GetDatabases() {
		reverse(d.GetTables())
	}
	m.Recopies, m.Obstacles, m.ReadsRestored = nil, nil, nil
}

// pinnedVindex is the type, and the name of the only parameter, of a Pinned placement.
const pinnedVindex = "pinned"

// Pinned returns the placement of a table whose rows all have one keyspace ID, given in
// hexadecimal.
func Pinned(id string) *reshardv1.Placement {
	return &reshardv1.Placement{Vindex: new(pinnedVindex), Params: map[string]string{pinnedVindex: strings.ToLower(id)}}
}

// IsPinned reports whether a placement is a result of Pinned.
func IsPinned(p *reshardv1.Placement) bool { return p.GetVindex() == pinnedVindex }

// PinnedID returns the keyspace ID of a result of Pinned, and nil for any other placement.
func PinnedID(p *reshardv1.Placement) []byte {
	if !IsPinned(p) {
		return nil
	}
	id, _ := hex.DecodeString(p.GetParams()[pinnedVindex]) // a vschema or a record has supplied it
	return append([]byte{}, id...)
}

// PlacementFromProto returns the Placement that spec describes, or nil if spec is nil.
func (t *Table) PlacementFromProto(spec *reshardv1.Placement) (*Placement, error) {
	if spec == nil {
		return nil, nil
	}
	if spec.GetVindex() == pinnedVindex {
		id, err := hex.DecodeString(spec.GetParams()[pinnedVindex])
		// The copy is never nil, which is how keyspaceID recognizes a pinned table.
		return &Placement{Projection: Projection{table: t}, pinned: append([]byte{}, id...)}, err
	}
	v, err := vindex.New(spec.GetVindex(), spec.GetVindex(), spec.GetParams(), vindex.Options{})
	if err != nil {
		return nil, t.placementError(err)
	}
	return t.Placement(v, spec.GetColumns())
}

// FillsTable reports whether the streams of a movement write the rows of a table that they take
// from another database or an external server.
func FillsTable(m *reshardv1.Movement, database, table string) bool {
	switch {
	case m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING:
		return false
	case Imports(m): // it also moves the tables that are created later
		return !IsReverse(m) && UsesDatabase(m, database)
	}
	isTarget := func(t *reshardv1.MovedTable) bool { return t.GetInto() == table || targetName(t) == table }
	return AcrossDatabases(m) && TargetDatabase(m) == database && slices.ContainsFunc(m.GetTables(), isTarget)
}
