package placement

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Related returns the sorted names of the databases whose catalogs PlanMove and PlanHome need for a
// database. The catalogs should include events.
func Related(c *vschema.Cluster, database string) []string { return related(c, []string{database}) }

// MaxGoals limits the tables of one move. Each needs a session on every shard, or a turn in one.
const MaxGoals = 16

// Goal is an existing table and the placement that it is to get.
type Goal struct {
	Table  string
	Target Target
}

// GoalsOf returns one Goal for each SHARD BY of an ALTER TABLE, with the servers' spelling of its
// table. s needs only the catalog of the database.
func GoalsOf(s constraint.Schema, database string, x *parse.DDLStmt) (goals []Goal, _ error) {
	if len(x.ShardBy) > MaxGoals {
		return nil, errcode.New(errcode.PlacementRefused, fmt.Sprintf("move %d tables at once", len(x.ShardBy)),
			fmt.Sprint("the limit is ", MaxGoals), "give the tables that no stored code joins their own statements")
	}
	p, err := newPlanner(s, []string{database})
	if err != nil {
		return nil, err
	}
	for i, by := range x.ShardBy {
		n := p.named(database, x.Tables[i].Name.Name)
		if p.def(n) == nil {
			return nil, noTable(n)
		}
		if slices.ContainsFunc(goals, func(g Goal) bool { return g.Table == n.table }) {
			return nil, wire.Errorf(errno.NonUniqueTable, "Not unique table/alias: '%s'", n.table)
		}
		target, err := p.resolveExisting(n, by)
		if err != nil {
			return nil, err
		}
		p.setTarget(n, target) // a later parent or child gets the same vindex
		goals = append(goals, Goal{Table: n.table, Target: target})
	}
	return goals, nil
}

// PlanMove returns the Change that gives distinct tables of a database other placements, all at
// once. Its Moves are in the order of the goals, and omit a table that has its placement already.
// The result holds for the vschemas of s, so a workflow must plan again for its cutover, since
// other tables may have moved by then. To revert, pass the old TargetOf.
func PlanMove(s constraint.Schema, database string, goals ...Goal) (*Change, error) {
	p, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	if err := p.moveAll(database, goals); err != nil {
		return nil, err
	}
	if err := p.finish(); err != nil {
		return nil, err
	}
	return p.change, nil
}

// PlanRemoteKey returns the Conversions and Obstacles that follow from any move after which a key
// of a table spans shards. The Change moves no table, and must not be applied.
func PlanRemoteKey(s constraint.Schema, database, table, name string) (*Change, error) {
	p, err := plannerFor(s, database)
	if err != nil {
		return nil, err
	}
	if k := p.keyNamed(p.named(database, table), name); k != nil && !p.optsOut(k) {
		k.remote = true
		k.isFixed = true
	}
	p.spread(database)
	if err := p.finish(); err != nil {
		return nil, err
	}
	p.handTriggersOver(database)
	p.addFaults()
	return p.change, nil
}

// plannerFor returns a planner for a database and those that are related to it.
func plannerFor(s constraint.Schema, database string) (*planner, error) {
	if s.VSchema.Database(database) == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	p, err := newPlanner(s, Related(s.VSchema, database))
	if err != nil {
		return nil, err
	}
	p.flavor = p.shards[database].Flavor
	return p, nil
}

// moveAll starts a Move for each goal that has not been reached.
func (p *planner) moveAll(database string, goals []Goal) error {
	for _, g := range goals {
		n := p.named(database, g.Table)
		if p.def(n) == nil {
			return noTable(n)
		}
		for _, column := range g.Target.Columns {
			if p.def(n).Column(column) == nil {
				return noKeyColumn(column)
			}
		}
		// SHARD BY overrides a former placement, except in the workflow that starts a Detour.
		f := p.document(database).FormerOf(n.table)
		isConverting := f != nil && f.Converting
		if startsDetour := isConverting && p.Tree == nil && !g.Target.needsAllShards(); !startsDetour {
			p.forget(n)
		}
		if p.hasTarget(n, g.Target) {
			continue
		}
		if err := p.move(n, g.Target); err != nil {
			return err
		}
	}
	return nil
}

// PlanHome returns the Change that gives a database another home. It has only Documents,
// Conversions, Obstacles and After. Storing the home is up to the caller.
func PlanHome(s constraint.Schema, database string, home []byte) (*Change, error) {
	db := s.VSchema.Database(database)
	if db == nil {
		return nil, errcode.New(errcode.NoSuchDatabase, database)
	}
	p, err := newPlanner(s, Related(s.VSchema, database))
	if err != nil {
		return nil, err
	}
	p.flavor = p.shards[database].Flavor
	p.base = s.VSchema.WithHome(database, home)
	for _, k := range p.keys {
		if (k.child.database == database) != (k.ParentDatabase == database) {
			k.reopen()
		}
	}
	if err := p.finish(); err != nil {
		return nil, err
	}
	if !bytes.Equal(home, db.Home) {
		p.addReaders(func(u use) bool { return u.reader == database || u.database == database })
	}
	p.addFaults()
	return p.change, nil
}

// SpreadDocument returns the vschema to store for a compact database once all shards of its
// keyspace have its definitions. All its tables stay unsharded.
func SpreadDocument(c *vschema.Cluster, database string) (string, error) {
	if c.Database(database) == nil {
		return "", errcode.New(errcode.NoSuchDatabase, database)
	}
	if err := c.Database(database).Err(); err != nil {
		return "", err
	}
	p := &planner{before: constraint.Schema{VSchema: c}, change: &Change{}, documents: map[string]*vschema.Document{}}
	p.spread(database)
	if len(p.change.Spread) > 0 {
		if err := p.checkSpread(database); err != nil {
			return "", err
		}
	}
	return p.document(database).Encode(), nil
}

// hasTarget reports whether an existing table has a placement already.
func (p *planner) hasTarget(n tableName, target Target) bool {
	current := targetIn(p.document(n.database), n.table)
	if target.Pinned == "" && current.Pinned == hex.EncodeToString(p.before.VSchema.Database(n.database).Home) {
		current.Pinned = ""
	}
	return current.Equal(target)
}

func (p *planner) move(n tableName, target Target) error {
	from := p.before.VSchema.Database(n.database).Resolve(n.table)
	if from == nil {
		return errcode.New(errcode.NoSuchTable, n.database, n.table)
	}
	if from.Err() != nil { // it is unknown where the rows are
		return from.Err()
	}
	p.change.Moves = append(p.change.Moves, &Move{From: from, Target: target})
	// Changing an entry that others depend on would make those invalid, and hide the obstacle.
	if !p.isLinked(n) && from.Source == nil {
		p.setTarget(n, target)
	}
	p.reopenKeys(n)
	return nil
}

func (p *planner) addObstacle(object, reason, fix string) {
	p.change.Obstacles = append(p.change.Obstacles, &constraint.Fault{Object: object, Reason: reason, Fix: fix})
}

// findObstacles lists what prevents the Moves. Whether the rows can be copied is for the workflow
// to check.
func (p *planner) findObstacles() {
	for _, m := range p.change.Moves {
		p.addTableObstacles(m)
	}
	db := p.change.Moves[0].From.Database
	p.addFaults()
	p.addTriggerFixes(db.Name)
}

func (p *planner) addTableObstacles(m *Move) {
	from := m.From
	n := nameOf(from)
	def := p.def(n)
	object := "table " + n.String()
	switch {
	case def.View != nil:
		p.addObstacle("view "+n.String(), "it has no rows of its own", "change the placement of its tables")
	case def.Sequence || from.Type == vschema.TypeSequence:
		p.addObstacle(object, "it is a sequence", "leave it unsharded")
	case !isInnoDB(def):
		p.addObstacle(object, "its engine "+def.Engine+" has no transactions", "run ALTER TABLE ... ENGINE=InnoDB")
	}
	if def.Drift != nil {
		p.addObstacle(object, "its definitions differ: "+def.Drift.Detail, "make them equal; see SHOW PELORUS DRIFT")
	}
	for i := 1; i < len(from.ColumnVindexes); i++ {
		p.addObstacle("vindex "+from.ColumnVindexes[i].Name+" of "+object, "it depends on the old keyspace IDs",
			"remove it from the vschema, and use a global index")
	}
	for _, l := range linksTo(p.before.VSchema, n) {
		p.addObstacle("table "+l.user.String(), "its vschema entry uses "+object, "remove that from the entry")
	}
	if from.Source != nil {
		p.addObstacle(object, "it is a copy of "+from.Source.String(), "remove the source from its vschema entry")
	}
	if c := def.AutoIncrement(); c != nil && from.Primary() != nil {
		if from.AutoIncrement == nil && !constraint.Counts(from, c.Name) {
			p.addObstacle(object, "each shard has numbered its own rows, so values of "+c.Name+" can repeat",
				"make them unique, and remove auto_increment from shard_local")
		}
	}
	if m.Target.needsAllShards() {
		if c := sequenceUser(def); c != nil {
			p.addObstacle(object, fmt.Sprintf(sequenceReason, c.Name), sequenceFix)
		}
		// Gateways take over the events that name a spread database.
		p.addReaders(func(u use) bool { return !u.isInEvent && p.named(u.database, u.name) == n })
	}
}

// addTriggerFixes completes the obstacles that are triggers. One that joins two tables may work
// if both move in the same cutover.
func (p *planner) addTriggerFixes(database string) {
	stays := func(table string) bool {
		n := p.named(database, table)
		return p.def(n) != nil && !slices.Contains(p.change.MovedTables(), n.table)
	}
	mayUseOther := func(token parse.Lexeme) bool { return token.Word == "CALL" || stays(token.Name) }
	mode := constraint.ModeOf(p.before.Catalog.Database(database))
	leavesTable := map[string]bool{}
	for _, def := range p.before.Catalog.Database(database).Tables() {
		for _, trigger := range def.Triggers {
			body := parse.Lexemes([]byte(trigger.Body), mode.WithSQLMode(trigger.SQLMode))
			object := "trigger " + database + "." + trigger.Name
			leavesTable[object] = stays(def.Name) || slices.ContainsFunc(body, mayUseOther)
		}
	}
	for _, f := range p.change.Obstacles {
		if leavesTable[f.Object] {
			// Clients cut a long message off, so the likelier fix comes first.
			f.Fix = "move all its tables at once with ALTER TABLE a SHARD BY (x), b SHARD BY (y); or " + f.Fix
		}
	}
}

// addFaults lists the keys and stored code that work now, and would not afterwards.
func (p *planner) addFaults() {
	c := p.change
	for _, database := range c.databases {
		c.Obstacles = append(c.Obstacles, p.before.NewFaults(c.After, database)...)
	}
}

// use is a qualified name in a view or stored code of the database reader.
type use struct {
	reader, database, name string
	isInEvent              bool
}

// addReaders lists the views and stored code that name a table or routine of another database which
// leaves their shard. A server evaluates them, and would find an empty table or none.
func (p *planner) addReaders(leaves func(use) bool) {
	for _, reader := range p.change.databases {
		shard := p.shards[reader]
		check := func(kind, name, sql, sqlMode string) {
			mode := constraint.ModeOf(p.before.Catalog.Database(reader)).WithSQLMode(sqlMode)
			for t := parse.Lexemes([]byte(sql), mode); !t.Empty(); t.Next() {
				used := p.databaseOnServers(t.At(0).Name)
				isQualifier := used != "" && used != reader && t.At(1).Word == "."
				if isQualifier && leaves(use{reader, used, t.At(2).Name, kind == "event"}) {
					p.addObstacle(kind+" "+reader+"."+name, "it uses "+used+"."+t.At(2).Name+" from another database",
						"drop it, or create it in database "+used)
					return
				}
			}
		}
		for _, def := range p.before.Catalog.Database(reader).Tables() {
			if def.View != nil {
				check("view", def.Name, def.View.Definition, "")
			}
			// The statements of an inert trigger pass through gateways.
			for _, trigger := range def.Triggers {
				check("trigger", trigger.Name, trigger.Body, trigger.SQLMode)
			}
		}
		for _, r := range shard.Routines {
			check(strings.ToLower(r.Kind), r.Name, r.Body, r.SQLMode)
		}
	}
}

// databaseOnServers returns the database that has a name on the servers, or "".
func (p *planner) databaseOnServers(name string) string {
	names := p.change.databases
	if i := slices.IndexFunc(names, func(database string) bool { return p.shards[database].DBName == name }); i >= 0 {
		return names[i]
	}
	return ""
}
