package suggest

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// foreignKey is a local or remote key between two tables of the database. Its term has the work
// that it adds to the observed writes. The terms of those writes would otherwise depend on every
// parent and child of their tables, in too many combinations to plan.
type foreignKey struct {
	catalog.ForeignKey
	child, parent *table
	isRemote      bool // at present
	// checks counts the calls that need a parent, and removals those that remove one.
	checks, removals uint64
	ifRemote         *conversion // nil until it is needed
}

// keyName identifies a foreign key by its child table.
type keyName struct{ table, key string }

// conversion is what follows if the servers can no longer enforce a key.
type conversion struct {
	keys  []*term           // that gateways must then enforce: the key, and the cascades above it
	fault *constraint.Fault // the first object that would not work, or nil
}

// addKey adds a term for a foreign key. It leaves one into another database to package placement.
func (p *problem) addKey(child *table, key catalog.ForeignKey, isRemote bool) {
	name := keyName{child.def.Name, key.Name}
	parent, exists := p.index[key.ParentTable]
	// The servers and the vschema both have a key while it is being converted.
	if key.ParentDatabase != "" || !exists || p.keys[name] != nil {
		return
	}
	x := p.newTerm()
	x.key = &foreignKey{ForeignKey: key, child: child, parent: p.tables[parent], isRemote: isRemote}
	p.include(x, child.def.Name)
	p.include(x, key.ParentTable)
	p.add(x)
	p.keys[name] = x
	for i, column := range key.Columns {
		child.compared[strings.ToLower(column)]++
		x.key.parent.compared[strings.ToLower(key.ParentColumns[i])]++
	}
}

// countKeyWork finds the calls that each key concerns. A plan shows only remote keys, so it plans
// the writes as if all were remote.
func (p *problem) countKeyWork() {
	all := p.newTerm()
	for name := range p.defs {
		p.include(all, name)
	}
	doc := p.document(nil, nil)
	for _, x := range p.terms {
		if k := x.key; k != nil {
			entry := doc.Tables[k.child.def.Name]
			entry.ForeignKeys = append(entry.ForeignKeys, vschema.ForeignKeyDoc{
				Name: k.Name, Columns: k.Columns, ParentTable: k.ParentTable, ParentColumns: k.ParentColumns,
				OnDelete: k.OnDelete, OnUpdate: k.OnUpdate,
			})
			doc.Tables[k.child.def.Name] = entry
		}
	}
	all.objects.doc = doc
	env := all.objects.env(p.mode)
	for _, s := range p.queries {
		if s.written == nil {
			continue
		}
		work := p.estimate(s, env).keys
		for _, k := range work.Parents {
			p.keys[keyName{k.Child.Name, k.Name}].key.checks += s.Calls
		}
		for _, k := range work.Children {
			p.keys[keyName{k.Child.Name, k.Name}].key.removals += s.Calls
		}
	}
}

// judgeKey returns the verdict on a key's term under the placements of s.
func (p *problem) judgeKey(x *term, s constraint.Schema) (v verdict) {
	k := x.key
	db := s.VSchema.Database(p.source.Name)
	key := &vschema.ForeignKey{
		ForeignKey: k.ForeignKey, Child: db.Resolve(k.child.def.Name), Parent: db.Resolve(k.ParentTable),
	}
	if v.remote = !s.FitsServers(key.Child, &k.ForeignKey); v.remote {
		if k.ifRemote == nil {
			k.ifRemote = p.convert(x)
		}
		v.fault = k.ifRemote.fault
	}
	env := plan.Env{VSchema: s.VSchema, Catalog: s.Catalog, Mode: s.Mode}
	check := p.estimator(env)
	check.lockParent(key)
	removal := p.estimator(env)
	removal.findChildren(key)
	v.work = float64(k.checks)*check.finish().weight() + float64(k.removals)*removal.finish().weight()
	return v
}

// convert asks package placement for a key's conversion, which is the same wherever its tables go.
func (p *problem) convert(x *term) *conversion {
	k := x.key
	if k.isRemote {
		return &conversion{keys: []*term{x}}
	}
	if p.forImport { // it converts no key
		return &conversion{fault: &constraint.Fault{Object: "foreign key " + k.Name + " of table " + k.child.def.Name}}
	}
	c := new(conversion)
	change, err := placement.PlanRemoteKey(p.present, p.source.Name, k.child.def.Name, k.Name)
	if err != nil { // the plan of the move reports it
		return c
	}
	for _, converted := range change.Conversions {
		if y := p.keys[keyName{converted.Table, converted.Key}]; y != nil && converted.Database == p.source.Name {
			c.keys = append(c.keys, y)
		}
	}
	if len(change.Obstacles) > 0 {
		c.fault = change.Obstacles[0]
	}
	return c
}
