package catalog

// Temporary is a temporary table of one session.
type Temporary struct {
	Database, Name string
	Def            *Table // nil unless the session has read it from its connection
}

// WithTemporary returns the catalog as a session sees it: each of its temporary tables hides the
// table or view of the same name. The lists of databases and tables stay as they are. Tables of a
// database that c lacks are ignored. c may be nil, and is not modified.
func (c *Catalog) WithTemporary(tables []Temporary) *Catalog {
	if c == nil || len(tables) == 0 {
		return c
	}
	// Copying the maps would cost a session with one temporary table as much as the catalog is
	// large.
	out := *c
	out.session = map[string]*Database{}
	for _, t := range tables {
		shared := c.Database(t.Database)
		if shared == nil {
			continue
		}
		db := out.session[t.Database]
		if db == nil {
			db = new(*shared)
			db.temporary = map[string]*Table{}
			out.session[t.Database] = db
		}
		db.temporary[db.fold(t.Name)] = t.Def
	}
	return &out
}

// IsTemporary reports whether Catalog.WithTemporary has added a table of this name.
func (db *Database) IsTemporary(name string) bool {
	if db == nil {
		return false
	}
	_, found := db.temporary[db.fold(name)]
	return found
}
