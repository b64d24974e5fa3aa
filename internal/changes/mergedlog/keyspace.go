package mergedlog

import (
	"maps"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Keyspace describes a keyspace as it is now. The transactions that are being merged can be much
// older, so whatever they say about themselves takes precedence. It is not safe for concurrent use.
type Keyspace struct {
	View *topo.KeyspaceView
	// databases is by name on the servers. It keeps dropped databases whose names differ.
	databases map[string]*topo.Database
	documents map[*topo.Database]*vschema.Document
}

// Update replaces the view.
func (k *Keyspace) Update(view *topo.KeyspaceView) {
	if k.View == nil {
		k.databases = map[string]*topo.Database{}
		k.documents = map[*topo.Database]*vschema.Document{}
	}
	k.View = view
	maps.DeleteFunc(k.databases, func(_ string, db *topo.Database) bool { return db.Name == db.DBName })
	for _, db := range view.Databases {
		k.databases[db.DBName] = db
	}
	maps.DeleteFunc(k.documents, func(db *topo.Database, _ *vschema.Document) bool {
		return k.databases[db.DBName] != db
	})
}

// Database returns the database with a name on the servers, or nil.
func (k *Keyspace) Database(dbName string) *topo.Database { return k.databases[dbName] }

// ClientName returns the name by which clients know a database on the servers.
func (k *Keyspace) ClientName(dbName string) string {
	if db := k.databases[dbName]; db != nil {
		return db.Name
	}
	return dbName
}

// Document returns the vschema of a database on the servers. It is empty if there is none.
func (k *Keyspace) Document(dbName string) *vschema.Document {
	db := k.databases[dbName]
	if db == nil {
		return &vschema.Document{}
	}
	if k.documents[db] == nil {
		doc, err := vschema.Parse(db.VSchema)
		if err != nil { // it was validated when it was stored
			doc = &vschema.Document{}
		}
		k.documents[db] = doc
	}
	return k.documents[db]
}
