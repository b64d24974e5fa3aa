package vschema

import "slices"

// MaxFormer limits Document.Former. A test suite can drop any number of differently named tables.
const MaxFormer = 64

// FormerDoc is the placement that a name had until DDL took its table away, or unsharded it for a
// conversion. It routes nothing. See docs/design/placement.md.
type FormerDoc struct {
	Table string `json:"table"`
	// Columns is the sharding key, and is empty for a reference table.
	Columns []string `json:"columns,omitempty"`
	// Vindex is the type of the primary vindex, unless that had parameters.
	Vindex string `json:"vindex,omitempty"`
	// Converting is true if an ALTER TABLE unshards the table in order to convert its sharding key.
	Converting bool `json:"converting,omitempty"`
}

// FormerOf returns a copy of the element of d.Former for a table, or nil.
func (d *Document) FormerOf(table string) *FormerDoc {
	for _, f := range d.Former {
		if f.Table == table {
			return &f
		}
	}
	return nil
}

// SetFormer replaces the element of d.Former for a table. Nil removes it.
func (d *Document) SetFormer(table string, f *FormerDoc) {
	d.Former = slices.DeleteFunc(d.Former, func(old FormerDoc) bool { return old.Table == table })
	if f != nil {
		d.Former = append(d.Former, *f)
		d.Former = d.Former[max(len(d.Former)-MaxFormer, 0):]
	}
}

func (f *FormerDoc) decode(n node) error {
	return n.object(map[string]func(node) error{
		"table":      func(n node) error { return n.text(&f.Table) },
		"columns":    func(n node) error { return n.texts(&f.Columns) },
		"vindex":     func(n node) error { return n.text(&f.Vindex) },
		"converting": func(n node) error { return n.value(&f.Converting, "true or false") },
	})
}
