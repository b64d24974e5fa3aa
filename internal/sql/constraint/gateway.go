package constraint

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Gateways run the routines and triggers that no single shard can. The Fault of such code then only
// says why it cannot be left to the servers. See docs/design/stored-code.md.

// Because returns a copy of f which adds that gateways cannot run the code either. err is from
// package program.
func (f *Fault) Because(err error) *Fault {
	out := *f
	out.Reason += ", and " + err.Error()
	out.NeedsInert = nil
	return &out
}

// routineFault returns the fault of a routine or event that neither the servers nor gateways can
// run.
func (c *checker) routineFault(db *vschema.Database, r *catalog.Routine) *Fault {
	f := c.serverFault(db, r)
	// A gateway forwards the calls in any other database without looking at the routine.
	if f == nil || !Applies(db) {
		return f
	}
	if _, err := program.OfRoutine(c.Catalog.Database(db.Name), r); err != nil {
		return f.Because(err)
	}
	return nil
}

// serverFault explains why no server can run a routine or event, or returns nil.
func (c *checker) serverFault(db *vschema.Database, r *catalog.Routine) *Fault {
	if r.Kind == catalog.Event {
		return c.eventFault(db, r)
	}
	return c.routine(db, r).Fault
}

// Interpreted returns why the servers cannot run those routines of a database that gateways run.
func (s Schema) Interpreted(database string) (reasons []*Fault) {
	s.VSchema = s.VSchema.WithoutRules()
	db, c := s.VSchema.Database(database), s.checker()
	if !Applies(db) {
		return nil
	}
	for _, r := range s.Catalog.Database(database).Routines() {
		if f := c.interpreted(db, r); f != nil {
			reasons = append(reasons, f)
		}
	}
	return reasons
}

// interpreted returns why the servers cannot run a routine, if gateways run it.
func (c *checker) interpreted(db *vschema.Database, r *catalog.Routine) *Fault {
	if c.routineFault(db, r) != nil {
		return nil
	}
	return c.serverFault(db, r)
}

// withRemedy sets NeedsInert in the fault of a trigger of t, if gateways could run all its
// triggers. f may be nil.
func (s Schema) withRemedy(t *vschema.Table, f *Fault) *Fault {
	def := s.def(t)
	// In a compact database, gateways neither load the catalog for a write, nor does DDL fence
	// them.
	if f == nil || def == nil || !t.Database.Sharded {
		return f
	}
	if err := s.canRunTriggers(t, def.AllTriggers()); err != nil {
		return f.Because(err)
	}
	out := *f
	out.NeedsInert = t
	out.Fix = "drop the triggers of table " + t.Name + " and create them again through a gateway"
	return &out
}

// WithInertTriggers returns s as it is once gateways fire all triggers of some tables.
func (s Schema) WithInertTriggers(database string, tables ...string) Schema {
	return s.withTables(database, tables, func(def *catalog.Table) {
		def.Triggers, def.GatewayTriggers = nil, def.AllTriggers()
	})
}

// WithServerTriggers is the opposite of WithInertTriggers.
func (s Schema) WithServerTriggers(database string, tables []string) Schema {
	return s.withTables(database, tables, func(def *catalog.Table) {
		def.Triggers, def.GatewayTriggers = def.AllTriggers(), nil
	})
}

// withTables returns s with edited copies of some tables.
func (s Schema) withTables(database string, tables []string, edit func(*catalog.Table)) Schema {
	current := s.Catalog.Database(database)
	shard := ddl.NewDraft(current, s.Mode).Shard
	for _, table := range tables {
		if def := current.Table(table); def != nil {
			edited := *def
			edit(&edited)
			shard.Tables[def.Name] = &edited
		}
	}
	// The later of two databases with one name replaces the earlier.
	s.Catalog = catalog.New(0, append(s.Catalog.Databases(), catalog.Merge(database, &shard))...)
	return s
}

// WithRemedies returns after without those of the NewFaults of a database that have NeedsInert, and
// the first of those, or nil. A trigger that writes a table with inert triggers must be inert too.
func (s Schema) WithRemedies(after Schema, database string) (_ Schema, first *Fault) {
	hasTriggers := func(t *catalog.Table) bool { return len(t.Triggers) > 0 }
	var tables []string
	for slices.ContainsFunc(after.Catalog.Database(database).Tables(), hasTriggers) {
		known := len(tables)
		for _, f := range s.NewFaults(after, database) {
			t := f.NeedsInert
			// A table whose shards differ keeps its fault.
			if t != nil && t.Database.Name == database && !slices.Contains(tables, t.Name) {
				tables = append(tables, t.Name)
				first = cmp.Or(first, f)
			}
		}
		if len(tables) == known {
			break
		}
		after = after.WithInertTriggers(database, tables[known:]...)
	}
	return after, first
}

// NeedingInert returns the tables of a database with a trigger that only gateways could fire, but
// that is not inert. Gateways refuse the writes that would fire it. Spreading a database does that
// to a trigger which uses another database.
func (s Schema) NeedingInert(database string) (tables []string) {
	for _, f := range s.Faults(database) {
		t := f.NeedsInert
		if f.Deferred || t == nil || t.Database.Name != database {
			continue
		}
		// If the shards differ, it is not known which trigger the gateways should fire.
		if s.def(t).Drift == nil && !slices.Contains(tables, t.Name) {
			tables = append(tables, t.Name)
		}
	}
	return tables
}

// InertTables returns the tables of a database whose triggers gateways fire.
func (s Schema) InertTables(database string) (tables []string) {
	for _, def := range s.Catalog.Database(database).Tables() {
		if def.HasGatewayTriggers() {
			tables = append(tables, def.Name)
		}
	}
	return tables
}

// NeedlesslyInert returns those InertTables whose triggers the servers could fire, if they got
// them all back together.
func (s Schema) NeedlesslyInert(database string) []string {
	tables := s.InertTables(database)
	if len(tables) == 0 {
		return nil
	}
	known := s.Faults(database)
	// Deferred faults count, because gateways would refuse the writes that now work.
	isKnown := func(f *Fault) bool {
		return slices.ContainsFunc(known, func(old *Fault) bool {
			return old.Object == f.Object && old.Reason == f.Reason
		})
	}
	// A table that stays inert gives a fault to the triggers that write it, so this repeats.
	for len(tables) > 0 {
		faults := slices.DeleteFunc(s.WithServerTriggers(database, tables).Faults(database), isKnown)
		if len(faults) == 0 {
			return tables
		}
		count := len(tables)
		tables = slices.DeleteFunc(tables, func(table string) bool {
			return slices.ContainsFunc(faults, func(f *Fault) bool {
				return f.NeedsInert != nil && f.NeedsInert.Name == table
			})
		})
		if len(tables) == count {
			break
		}
	}
	return nil
}

// AsCreated returns s with the triggers of a database in the form that each would get if it were
// created now.
func (s Schema) AsCreated(database string) Schema {
	empty := s
	empty.Catalog = catalog.New(0)
	s, _ = empty.WithRemedies(s.WithServerTriggers(database, s.InertTables(database)), database)
	return s
}

func (s Schema) canRunTriggers(t *vschema.Table, triggers []catalog.Trigger) error {
	// The copies in other databases would have triggers of their own.
	if t.Source != nil || len(t.ReferencedBy) > 0 {
		return &program.UnsupportedError{Construct: "the triggers of a table that has copies in other databases"}
	}
	for i := range triggers {
		if _, err := program.OfTrigger(s.Catalog.Database(t.Database.Name), s.def(t), &triggers[i]); err != nil {
			return err
		}
	}
	return nil
}

// CheckGatewayTriggers explains why gateways cannot fire the inert triggers of t, or returns nil.
func (s Schema) CheckGatewayTriggers(t *vschema.Table) *Fault {
	def := s.def(t)
	if def == nil || len(def.GatewayTriggers) == 0 {
		return nil
	}
	f := &Fault{
		Object: "trigger " + t.Database.Name + "." + def.GatewayTriggers[0].Name,
		Reason: "gateways must fire it", Fix: "change or drop the trigger",
	}
	if !t.Database.Sharded {
		f.Reason = `it is inert on the servers, and gateways fire triggers only if "sharded" is true in the vschema`
		f.Fix = "drop the triggers of table " + t.Name + " and create them again through a gateway"
		return f
	}
	for i, trigger := range def.GatewayTriggers {
		if err := s.canRunTriggers(t, def.GatewayTriggers[i:i+1]); err != nil {
			f.Object = "trigger " + t.Database.Name + "." + trigger.Name
			return f.Because(err)
		}
	}
	// The gateway knows the new row, and the order of the triggers, only if it fires them all.
	if len(def.Triggers) > 0 {
		f.Object = "trigger " + t.Database.Name + "." + def.Triggers[0].Name
		f.Reason = "gateways fire the other triggers of its table"
		return s.withRemedy(t, f)
	}
	return nil
}

// skipsGatewayTrigger returns the fault of stored code that makes a write for which only gateways
// would fire a trigger.
func (x *code) skipsGatewayTrigger(w Write) *Fault {
	if !x.def(w.Table).FiresInGateway(w.Event) {
		return nil
	}
	return &Fault{
		Object: x.object, Reason: "it writes table " + w.Table.Name + ", whose triggers gateways fire",
		Fix: "make that change in the application",
	}
}

// IsOpaque reports whether the code has dynamic SQL or a hidden body, or calls such code.
func (r *Routine) IsOpaque() bool { return r.writesAnyTable }

// Varies reports whether the code uses a function such as RAND(), whose result differs each time.
func (r *Routine) Varies() bool { return r.varies }

// noteReads adds tables to Reads.
func (r *Routine) noteReads(tables ...string) {
	for _, name := range tables {
		if at, found := slices.BinarySearchFunc(r.Reads, name, cmp.Compare); !found {
			r.Reads = slices.Insert(r.Reads, at, name)
		}
	}
}
