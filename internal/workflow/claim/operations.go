package claim

// This file has the claims of the operations that need more than one.

// revertWindow lists the stages of a migration after its cutover, and the operation that ends them.
var revertWindow = []string{switchedStage, "reverted", "complete"}

// revertNeeds maps the mode of a revert window to the one that the revert takes up again.
var revertNeeds = map[Mode]Mode{MayRevert: Alters, MayMoveBack: Places}

// The operations with which a workflow that moves rows changes the side that serves.
const SwitchOperation, ReverseOperation = "switch traffic", "reverse traffic"

// Cutover returns the claim that a workflow holds during its urgent steps. The workflow gets it
// without a check, so that a stream of statements cannot starve it. It must then wait until the
// claim has no conflicts.
func Cutover(keyspace string) *Claim {
	c := CutsOver.On(Path{Keyspace: keyspace})
	c.Urgent = new(true)
	return c
}

// Reshard returns the claims of a reshard with these sources and targets.
func Reshard(keyspace string, shards []string) []*Claim {
	p := Path{Keyspace: keyspace, Shards: shards}
	switches := SwitchesShards.On(p)
	switches.Operations = []string{SwitchOperation, ReverseOperation}
	return []*Claim{Reshards.On(p), switches, Cutover(keyspace)}
}

// MoveTables returns the claims of a move of tables between databases. Paths without tables claim
// none: the workflow adds them when it has read their names.
func MoveTables(from, to Path) (claims []*Claim) {
	for _, p := range []Path{from, to} {
		mode := MovesTables
		if len(p.Tables) == 0 {
			mode = Uses
		}
		claims = append(claims, mode.On(p), PinsShards.On(p.wholeShards()), Cutover(p.Keyspace))
	}
	return claims
}

// MoveDatabase returns the claims of a move of a database between the shards of p. All tables of a
// compact database move. Otherwise only those of p do, and the others can still be altered.
func MoveDatabase(p Path, isCompact bool) []*Claim {
	claims := []*Claim{MovesDatabase.On(p.wholeDatabase()), Cutover(p.Keyspace)}
	switch {
	case isCompact:
		claims = append(claims, MovesTables.On(p.wholeDatabase()))
	case len(p.Tables) > 0:
		claims = append(claims, MovesTables.On(p))
	}
	return claims
}

// Rehome returns the claims of a change of a database's home within its shard, which moves no rows.
func Rehome(p Path) []*Claim {
	return []*Claim{MovesDatabase.On(p.wholeDatabase()), PinsShards.On(p.wholeShards())}
}

// Import returns the claims of an import of databases into some shards.
func Import(keyspace string, shards, databases []string) []*Claim {
	claims := []*Claim{Cutover(keyspace)}
	for _, name := range databases {
		claims = append(claims, Imports.On(Path{Keyspace: keyspace, Shards: shards, Database: name}))
	}
	return claims
}

// Migration returns the claims of an online schema change. A plain one stands in for a client's
// ALTER TABLE, so other statements wait for it as they would on a server.
func Migration(p Path, isPlain bool) []*Claim {
	if isPlain {
		return []*Claim{Alters.On(p), Defines.On(p)}
	}
	return []*Claim{Alters.On(p, revertWindow...), MayRevert.On(p)}
}

// Placement returns the claims of a change of placement, which can involve any shard.
func Placement(p Path) []*Claim {
	p.Shards = nil
	return []*Claim{Places.On(p, revertWindow...), MayMoveBack.On(p), Cutover(p.Keyspace)}
}

// Statement returns the claims of a journaled DDL statement in one database. The tables of p are
// the objects that it defines, and there may be none.
func Statement(p Path) []*Claim {
	claims := []*Claim{RunsDDL.On(p.wholeDatabase())}
	if len(p.Tables) > 0 {
		claims = append(claims, Defines.On(p))
	}
	return claims
}

func (p Path) wholeShards() Path { return Path{Keyspace: p.Keyspace, Shards: p.Shards} }

func (p Path) wholeDatabase() Path {
	return Path{Keyspace: p.Keyspace, Shards: p.Shards, Database: p.Database}
}
