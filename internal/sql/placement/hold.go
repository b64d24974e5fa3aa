package placement

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A workflow moves tables in three changes: PlanHold, PlanMove and PlanRelease. Only the first
// makes keys remote, and only the last makes them local. The cutover in between thus converts none.

// PlanHold returns the Change that prepares the foreign keys for a move, and leaves the tables
// where they are. It makes remote those keys that are remote under the goals, and those that
// cascade into a table, because the binlog does not show what a server's cascade changes. They stay
// remote until PlanRelease. Move.Followed has the exceptions.
//
// Moves and Obstacles are those of the whole move. If Moves is nil, or Obstacles, Spread or Inert is
// not empty, the rest must not be applied. Conversions also lists the keys that are remote already,
// since an interrupted conversion may have left them on some servers.
func PlanHold(s constraint.Schema, database, workflow string, goals ...Goal) (*Change, error) {
	final, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	if err := final.moveAll(database, goals); err != nil {
		return nil, err
	}
	whole := final.change
	var moved []tableName
	for _, m := range whole.Moves {
		moved = append(moved, nameOf(m.From))
	}
	final.setMover(workflow, moved...)
	if err := final.finish(); err != nil {
		return nil, err
	}
	for _, k := range final.keys {
		if i := slices.Index(moved, k.child); i >= 0 && !k.remote && final.isFollowed(whole.After, k) {
			whole.Moves[i].Followed = append(whole.Moves[i].Followed, k.Name)
		}
	}
	if whole.Moves == nil || len(whole.Obstacles)+len(whole.Spread)+len(whole.Inert) > 0 {
		return whole, nil
	}

	p, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	p.setMover(workflow, moved...)
	for i, k := range p.keys { // both planners have loaded the same list
		k.remote = k.remote || final.keys[i].remote
		k.isFixed = true
	}
	if err := p.finish(); err != nil {
		return nil, err
	}
	for _, k := range p.keysAround(moved) {
		if k.wasRemote {
			p.change.Conversions = append(p.change.Conversions, p.conversion(k))
		}
	}
	p.change.Moves = whole.Moves
	return p.change, nil
}

// CascadeObstacles returns the keys whose cascades a copy would miss. m must be from PlanHold for
// s, and m.To must be valid.
func (m *Move) CascadeObstacles(s constraint.Schema) (obstacles []*constraint.Fault) {
	for _, key := range s.Catalog.Table(m.From.Database.Name, m.From.Name).ForeignKeys {
		isRemote := func(remote *vschema.ForeignKey) bool { return remote.Name == key.Name }
		isFollowed := slices.Contains(m.Followed, key.Name)
		if key.Cascades() && !isFollowed && !slices.ContainsFunc(m.To.ForeignKeys, isRemote) {
			obstacles = append(obstacles, &constraint.Fault{
				Object: "foreign key " + key.Name,
				Reason: "only the servers can enforce it, and the binlog does not show what its cascades change",
				Fix:    "drop it for the move, or remove it from shard_local",
			})
		}
	}
	return obstacles
}

// HistoryObstacle returns why no workflow can copy a system-versioned table, or nil for another.
func HistoryObstacle(t *catalog.Table) *constraint.Fault {
	if !t.Versioned {
		return nil
	}
	return &constraint.Fault{
		Object: "table " + t.Name, Reason: "it is system-versioned, and its row history would be lost",
		Fix: "save the history if you need it, then run ALTER TABLE " + value.Ident(t.Name) + " DROP SYSTEM VERSIONING",
	}
}

// PlanRelease returns the Change that ends PlanHold, whether or not the tables have moved. They
// need not exist anymore.
func PlanRelease(s constraint.Schema, database string, tables ...string) (*Change, error) {
	p, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		n := p.named(database, table)
		p.setMover("", n)
		p.reopenKeys(n)
	}
	if err := p.finish(); err != nil {
		return nil, err
	}
	return p.change, nil
}

func (p *planner) setMover(workflow string, tables ...tableName) {
	for _, n := range tables {
		p.edit(n.database).EditMove(n.table, func(m *vschema.MoveDoc) { m.Workflow = workflow })
	}
}

// moverOf returns the workflow that moves a table, or "".
func (p *planner) moverOf(n tableName) string {
	if p.before.VSchema.Database(n.database) == nil {
		return ""
	}
	return p.document(n.database).Moving[n.table].Workflow
}

// isHeld reports whether the move of one of its tables requires a key to be remote. s has the
// planned placements.
func (p *planner) isHeld(s constraint.Schema, k *key) bool {
	isMoving := func(n tableName) bool { return p.moverOf(n) != "" }
	// A new key may reach the servers only after the cutover, when it no longer fits them.
	// A swap cannot carry a key between two databases.
	if k.wasRemote || k.declared != nil || k.child.database != k.ParentDatabase {
		return isMoving(k.child) || isMoving(k.parent())
	}
	return k.Cascades() && isMoving(k.child) && !p.isFollowed(s, k)
}

// isFollowed reports whether the streams that move the child of a local key can repeat its cascades
// exactly. They see the deletes in a parent that moves with it. An update, or a cascade through
// several tables, would depend on which rows they have copied so far.
func (p *planner) isFollowed(s constraint.Schema, k *key) bool {
	onlyDeletes := k.OnDelete == catalog.Cascade && !catalog.ChangesChildren(k.OnUpdate)
	movesWithParent := k.child.database == k.ParentDatabase && p.moverOf(k.child) == p.moverOf(k.parent())
	continues := func(next *key) bool { return next.parent() == k.child && next.Cascades() }
	if !onlyDeletes || !movesWithParent || slices.ContainsFunc(p.keys, continues) {
		return false
	}
	// Only one shard's stream reads a reference table. A revert starts from the planned placements.
	for _, state := range []constraint.Schema{p.before, s} {
		parent := state.VSchema.Database(k.ParentDatabase).Resolve(k.parent().table)
		if parent == nil || parent.Reference || !p.fitsServers(state, k) {
			return false
		}
	}
	return true
}

// keysAround returns the remote keys of some tables, and those whose cascades could violate one of
// them. No other statement can make them local while the tables move.
func (p *planner) keysAround(tables []tableName) (found []*key) {
	for _, k := range p.keys {
		if k.remote && slices.ContainsFunc(tables, k.touches) {
			found = append(found, k)
		}
	}
	for i := 0; i < len(found); i++ {
		for _, k := range p.keys {
			reaches := k.Cascades() && k.cascadesPast(found[i])
			if reaches && k.remote && !slices.Contains(found, k) {
				found = append(found, k)
			}
		}
	}
	return found
}

// CheckNotMoving refuses a statement that alters, renames or drops a table while a migration moves
// it. The copies have the old definition, so the cutover would fail.
func CheckNotMoving(s constraint.Schema, st Statement) error {
	x := st.Tree
	keepsDefinition := x.Verb == "TRUNCATE" || x.Verb == "CREATE" && !x.OrReplace
	changesTable := x.Object == "INDEX" || x.Object == "TABLE" && !keepsDefinition
	if !changesTable {
		return nil
	}
	for _, o := range ddl.Objects(x, st.Database) {
		db := s.VSchema.Database(o.Database)
		if !o.IsTarget || !db.IsMoving() {
			continue
		}
		table := o.Name
		if def := s.Catalog.Table(o.Database, table); def != nil { // the servers may ignore case
			table = def.Name
		}
		if id := db.Document().Moving[table].Workflow; id != "" {
			return errcode.New(errcode.PlacementRefused, "change table "+table, "migration "+id+" is moving it",
				"let that finish (`pelorus workflow switch-traffic "+id+"` if it is postponed), or run "+
					"`pelorus workflow cancel "+id+"`")
		}
	}
	return nil
}
