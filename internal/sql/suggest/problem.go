package suggest

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// problem is the input as a sum of terms over the tables' options.
type problem struct {
	actual    constraint.Schema // as SHARD BY would find it
	present   constraint.Schema // the result of spread
	source    *catalog.Database
	current   *vschema.Document
	forImport bool
	mode      parse.Mode
	shards    int // for which costs are estimated

	defs    map[string]*catalog.Table // the tables and views, without drift
	tables  []*table
	index   map[string]int // of tables, by name
	terms   []*term
	queries []*statement
	keys    map[keyName]*term
	skipped uint64
	work    int // done by the current search, in units of one cached evaluation
}

// assignment holds the index of the chosen option for each table. Zero is the present placement.
type assignment []byte

// term is a query, a foreign key or stored code. Its value depends only on the options of its
// tables.
type term struct {
	tables []int
	// objects has the tables, without their foreign keys and triggers, and the views and routines
	// that the term uses. It also has the term's own trigger.
	objects  design
	query    *statement
	key      *foreignKey
	compared []string // see names
	known    map[string]verdict
}

// verdict is the value of a term under some options.
type verdict struct {
	reach  Reach
	remote bool // a foreign key spans shards
	fault  *constraint.Fault
	// inert is the fault of a trigger or routine that gateways would run instead of the servers, or nil.
	inert *constraint.Fault
	// work is the weight of all calls of a query, or of what a key adds to calls if it is remote.
	work float64
}

// suitsServers reports whether the servers can run the term's stored code.
func (v verdict) suitsServers() bool { return v.fault == nil && v.inert == nil }

func newProblem(in Input) (*problem, error) {
	present, err := spread(in.Schema, in.Database)
	if err != nil {
		return nil, err
	}
	source := present.Catalog.Database(in.Database)
	p := &problem{
		present: present, source: source, current: present.VSchema.Database(in.Database).Document(),
		forImport: in.ForImport, mode: digestMode(source), index: map[string]int{}, defs: definitions(source),
		actual: in.Schema, keys: map[keyName]*term{},
		shards: max(minShards, len(present.VSchema.Database(in.Database).Shards)),
	}
	defs, err := applicationTables(in, source, p.current)
	if err != nil {
		return nil, err
	}
	for i, def := range defs {
		p.tables = append(p.tables,
			&table{def: p.defs[def.Name], size: in.Sizes[def.Name], compared: map[string]float64{}})
		p.index[def.Name] = i
	}
	p.addObjects()
	p.addQueries(in.Queries)
	p.countKeyWork()
	p.findLarge(in)
	for _, t := range p.tables {
		if err := p.setOptions(t, in.Fixed[t.def.Name]); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// addObjects adds a term for each foreign key, trigger, routine and event.
func (p *problem) addObjects() {
	for _, t := range p.tables {
		for _, key := range p.current.Tables[t.def.Name].ForeignKeys {
			p.addKey(t, key.Definition(), true)
		}
		for _, key := range t.def.ForeignKeys {
			p.addKey(t, key, false)
		}
		for _, trigger := range t.def.Triggers {
			x := p.newTerm()
			p.include(x, t.def.Name)
			p.includeCode(x, trigger.Body, trigger.SQLMode)
			x.objects.tables[t.def.Name].Triggers = []catalog.Trigger{trigger}
			p.add(x)
		}
	}
	for _, r := range p.source.Routines() {
		x := p.newTerm()
		p.includeRoutine(x, r)
		p.add(x)
	}
}

func (p *problem) newTerm() *term {
	return &term{
		objects: design{source: p.source, tables: map[string]*catalog.Table{}},
		known:   map[string]verdict{},
	}
}

func (p *problem) add(x *term) {
	p.terms = append(p.terms, x)
	for _, i := range x.tables {
		t := p.tables[i]
		t.terms = append(t.terms, x)
		uses := 1.0
		if x.query != nil {
			t.queries = append(t.queries, x.query)
			t.calls += x.query.Calls
			uses = float64(x.query.Calls)
		}
		for _, column := range x.compared {
			t.compared[column] += uses
		}
	}
}

// include adds a table, or a view with all that it uses, to a term. It ignores other names.
func (p *problem) include(x *term, name string) {
	def := p.defs[name]
	if def == nil || x.objects.tables[name] != nil {
		return
	}
	bare := *def
	bare.ForeignKeys, bare.Triggers, bare.GatewayTriggers = nil, nil, nil
	x.objects.tables[name] = &bare
	if i, placed := p.index[name]; placed {
		x.tables = append(x.tables, i)
	} else if def.View != nil {
		p.includeCode(x, def.View.Definition, "")
	}
}

func (p *problem) includeRoutine(x *term, r *catalog.Routine) {
	if !slices.Contains(x.objects.routines, r) {
		x.objects.routines = append(x.objects.routines, r)
		p.includeCode(x, r.Body, r.SQLMode)
	}
}

// includeCode includes the objects that a view or stored code uses. Package constraint decides what
// follows from a statement that cannot be parsed.
func (p *problem) includeCode(x *term, body, sqlMode string) {
	mode := constraint.ModeOf(p.source).WithSQLMode(sqlMode)
	for _, sql := range constraint.Statements(body, mode) {
		if tree, err := parse.Parse([]byte(sql), mode); err == nil {
			p.includeStatement(x, tree)
		}
	}
}

func (p *problem) includeStatement(x *term, tree parse.Statement) {
	used := namesIn(p.source, tree)
	x.compared = append(x.compared, used.compared...)
	for _, t := range used.tables {
		p.include(x, t.Name)
	}
	for _, r := range used.routines {
		p.includeRoutine(x, r)
	}
}
