package vschema

// MoveDoc is what gateways and DDL must know about a table whose placement is being changed. Only
// control nodes write it. See docs/design/placement.md.
type MoveDoc struct {
	// Workflow is the migration that moves the rows. While it is set, no foreign key of the table
	// returns to the servers.
	Workflow string `json:"workflow,omitempty"`
	// Unreplicated identifies a switch that a replica may lack. Gateways read the table only on
	// primaries.
	Unreplicated string `json:"unreplicated,omitempty"`
}

func (m *MoveDoc) decode(n node) error {
	return n.object(map[string]func(node) error{
		"workflow":     func(n node) error { return n.text(&m.Workflow) },
		"switching":    ignoreBarrier,
		"unreplicated": func(n node) error { return n.text(&m.Unreplicated) },
	})
}

// EditMove changes the entry of a table in d.Moving. It removes one that says nothing.
func (d *Document) EditMove(table string, change func(*MoveDoc)) {
	m := d.Moving[table]
	change(&m)
	if m == (MoveDoc{}) {
		delete(d.Moving, table)
		return
	}
	put(&d.Moving, table, m)
}

// IsMoving reports whether the vschema of db has Moving. db may be nil. It does not allocate.
func (db *Database) IsMoving() bool {
	if db == nil || db.source == nil || db.source.doc == nil {
		return false
	}
	return len(db.source.doc.Moving) > 0
}
