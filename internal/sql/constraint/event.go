package constraint

import (
	"bytes"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A scheduled event exists on the home shard of its database. That server runs it if it has all
// the rows involved. Otherwise the event is inert there, and gateways run it. A catalog has no
// inert events. See docs/design/scheduled-events.md.

// SpreadDatabases returns the spread databases of a keyspace.
func SpreadDatabases(c *vschema.Cluster, keyspace string) []*vschema.Database {
	return slices.DeleteFunc(c.Databases(), func(db *vschema.Database) bool {
		return !db.Sharded || db.Keyspace != keyspace
	})
}

// HasDistantNeighbor reports whether the home of db may lack rows of another database, because that
// is spread or in another keyspace.
func HasDistantNeighbor(c *vschema.Cluster, db *vschema.Database) bool {
	return slices.ContainsFunc(c.Databases(), func(other *vschema.Database) bool {
		return other.Keyspace != db.Keyspace || other.Sharded && other.Name != db.Name
	})
}

// EventsMayNeedGateway is false if the home of db, which may be nil, can run any event.
func EventsMayNeedGateway(c *vschema.Cluster, db *vschema.Database) bool {
	return db != nil && (Applies(db) || HasDistantNeighbor(c, db))
}

// EventFault explains why the home shard cannot run an event of a database, or returns nil. The
// catalog must have the database, but need not have the event.
func (s Schema) EventFault(database string, event *catalog.Routine) *Fault {
	s.VSchema = s.VSchema.WithoutRules()
	db := s.VSchema.Database(database)
	if db == nil {
		return nil
	}
	return s.checker().eventFault(db, event)
}

func (c *checker) eventFault(db *vschema.Database, event *catalog.Routine) *Fault {
	because := func(what string) *Fault {
		f := needsOtherShards(what)
		f.Object = "event " + db.Name + "." + event.Name
		return f
	}
	if c.EventLeavesDatabase(db.Name, event) && HasDistantNeighbor(c.VSchema, db) {
		return because("its dynamic SQL or its use of another database")
	}
	r := c.routine(db, event)
	isPinnedElsewhere := r.Pinned != nil && !bytes.Equal(r.Pinned, db.Home)
	if r.Fault == nil && (r.UsesSharded || isPinnedElsewhere) {
		return because("its use of a table outside the home shard")
	}
	return r.Fault
}

// EventLeavesDatabase reports whether an event, or the code that it reaches, has dynamic SQL or
// may use another database. It does not follow the code there, because that can change without a
// check of this event.
func (s Schema) EventLeavesDatabase(database string, event *catalog.Routine) bool {
	own := s.Catalog.Database(database)
	env := props.Env{
		Catalog: catalog.New(0, own), Database: database, Mode: ModeOf(own).WithSQLMode(event.SQLMode),
		KeyspaceOf: func(string) string { return "" },
	}
	found := env.Derive(props.Statement{Src: []byte(event.Body), Class: props.Other, Database: database})
	for name := range found.Elsewhere {
		// A client's text has the name for clients, which the servers' name may not equal.
		if name.Database != database && !semantics.IsSystemSchema(name.Database) {
			return true
		}
	}
	return found.MayUseAnyDatabase || found.Effects != nil && found.Effects.Dynamic
}

// GatewaysRunEvent reports whether gateways must run an event. It returns an
// errcode.NotShardLocal if neither they nor the home shard can.
func (s Schema) GatewaysRunEvent(database string, event *catalog.Routine) (bool, error) {
	f := s.EventFault(database, event)
	if f == nil {
		return false, nil
	}
	_, err := program.OfRoutine(s.Catalog.Database(database), event)
	if err != nil && !f.Deferred {
		return false, f.Because(err).Err()
	}
	return err == nil, nil
}

// EventsToHandOver names those of a database's events that gateways must take over before a change
// that leads to after. It fails if they cannot run one. The catalogs of gateways have no events, so
// the caller passes them.
func (s Schema) EventsToHandOver(after Schema, database string, events []*catalog.Routine) (names []string, _ error) {
	for _, event := range events {
		if event.Kind != catalog.Event {
			continue
		}
		// An event that is faulty already must not block other changes, such as its own repair.
		if f := s.EventFault(database, event); f != nil && !f.Deferred {
			continue
		}
		needsGateway, err := after.GatewaysRunEvent(database, event)
		if err != nil {
			return nil, err
		}
		if needsGateway {
			names = append(names, event.Name)
		}
	}
	return names, nil
}
