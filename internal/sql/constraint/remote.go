package constraint

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// ParentDatabase returns the name by which clients know the database of a key's parent. The key is
// from the catalog of db, which has the servers' name.
func (s Schema) ParentDatabase(db *vschema.Database, key *catalog.ForeignKey) string {
	if key.ParentDatabase == "" {
		return db.Name
	}
	for _, other := range s.Catalog.Databases() {
		known := s.VSchema.Database(other.Name)
		if other.DBName == key.ParentDatabase && known != nil && known.Keyspace == db.Keyspace {
			return other.Name
		}
	}
	return key.ParentDatabase
}

// parentOf returns the parent of a key on the servers, or nil if its placement is unknown.
func (s Schema) parentOf(child *vschema.Table, key *catalog.ForeignKey) *vschema.Table {
	db := child.Database
	if key.ParentDatabase != "" {
		db = s.VSchema.Database(s.ParentDatabase(db, key))
	}
	if db == nil {
		return nil
	}
	return placed(db, key.ParentTable)
}

// together reports whether each child row is on a shard that has its parent.
func (c *checker) together(child, parent *vschema.Table, key *catalog.ForeignKey) bool {
	sameKeyspace := child.Database.Keyspace == parent.Database.Keyspace
	if id := child.KeyspaceID(); id != nil && sameKeyspace && bytes.Equal(id, parent.KeyspaceID()) {
		return true
	}
	return child.Database == parent.Database && (parent.Reference || c.follows(child, parent, key))
}

// FitsServers reports whether servers could enforce a key on their own: each child is on a shard
// with its parent, and no action writes what gateways maintain. It ignores opt-outs and remote
// keys.
func (s Schema) FitsServers(child *vschema.Table, key *catalog.ForeignKey) bool {
	c := s.checker()
	parent := s.parentOf(child, key)
	if parent == nil || !c.together(child, parent, key) {
		return false
	}
	return c.unsafeAction(child, key, Delete) == nil && c.unsafeAction(child, key, Update) == nil
}

// skipsRemoteKey explains how a write that no gateway sees could violate a remote key. It returns
// nil if it cannot.
func (s Schema) skipsRemoteKey(w Write) (f *Fault) {
	def := s.def(w.Table)
	var keys []*vschema.ForeignKey
	for _, key := range w.Table.ForeignKeys {
		// A key with NULL needs no parent.
		if w.Event == Insert || !w.setsNull && w.assigns(def, key.Columns...) {
			keys = append(keys, key)
		}
	}
	for _, key := range w.Table.Children {
		if w.Event == Delete || w.assigns(def, key.ParentColumns...) {
			keys = append(keys, key)
		}
	}
	for _, key := range keys {
		if f == nil || f.Deferred {
			f = &Fault{
				Reason: "it writes table " + w.Table.Name + " without enforcing " + describeKey(key) +
					", which spans shards",
				Fix: "make that change in the application, or put both tables on the same shards with " +
					"ALTER TABLE ... SHARD BY",
				Deferred: s.awaitsParent(key),
			}
		}
	}
	return f
}

// awaitsParent reports whether the parent of a key has yet to be created. A dump can define a child
// with its triggers first, and the key may become local with its parent.
func (s Schema) awaitsParent(key *vschema.ForeignKey) bool {
	isLoaded := s.Catalog.Database(key.Parent.Database.Name) != nil
	return key.Parent.Database.Err() != nil || isLoaded && s.def(key.Parent) == nil
}

func describeKey(key *vschema.ForeignKey) string {
	return "foreign key " + key.Name + " of table " + key.Child.String()
}

// remoteKey explains why gateways cannot enforce a key, or returns nil if they can.
func (s Schema) remoteKey(key *vschema.ForeignKey) *Fault {
	f := cmp.Or(s.remoteSide(key.Child, key.Columns), s.remoteSide(key.Parent, key.ParentColumns))
	return cmp.Or(s.remoteFault(key, f), s.remoteAction(key, Delete), s.remoteAction(key, Update))
}

func (s Schema) remoteSide(t *vschema.Table, columns []string) *Fault {
	if t.Source != nil || len(t.ReferencedBy) > 0 {
		return &Fault{Reason: "table " + t.Name + " has copies in other keyspaces", Fix: "drop the key"}
	}
	for _, name := range columns {
		if c := s.def(t).Column(name); c != nil && (c.Generated != "" || c.OnUpdate != "") {
			return &Fault{
				Reason: "only a server knows when column " + t.Name + "." + c.Name + " changes",
				Fix:    "use an ordinary column",
			}
		}
	}
	return nil
}

// remoteAction checks the ON DELETE or ON UPDATE clause of a remote key.
func (s Schema) remoteAction(key *vschema.ForeignKey, event string) *Fault {
	w, rule := actionOf(key.Child, &key.ForeignKey, event)
	def := s.def(key.Child)
	if rule == "" || def == nil {
		return nil
	}
	// A server's cascade fires no trigger, but no session can keep a statement from firing one.
	at := slices.IndexFunc(def.Triggers, func(trigger catalog.Trigger) bool { return trigger.Event == w.Event })
	if at < 0 {
		return nil
	}
	return s.withRemedy(key.Child, s.remoteFault(key, &Fault{
		Reason: "ON " + event + " " + rule + " would fire trigger " + def.Triggers[at].Name +
			", which it does not on a single server",
		Fix: "use RESTRICT, drop the trigger",
	}))
}

func (s Schema) remoteFault(key *vschema.ForeignKey, f *Fault) *Fault {
	if f == nil {
		return nil
	}
	f.Object = describeKey(key)
	f.Reason = "gateways must enforce it, but " + f.Reason
	f.Fix += ", or put both tables on the same shards with ALTER TABLE ... SHARD BY"
	f.OptOut = optOut(vschema.ForeignKeys, "table "+key.Child.Name)
	f.Deferred = s.awaitsParent(key)
	return f
}

// reachesRemoteKeys reports whether the stored code of a database can write a table with a remote
// key in another database, because both are on one shard.
func (s Schema) reachesRemoteKeys(db *vschema.Database) bool {
	return db != nil && slices.ContainsFunc(s.VSchema.Databases(), func(other *vschema.Database) bool {
		return other.HasForeignKeys && other.Keyspace == db.Keyspace && bytes.Equal(other.Home, db.Home)
	})
}
