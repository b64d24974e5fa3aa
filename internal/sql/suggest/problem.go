package suggest

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// problem is the input as a sum of terms over the tables' options.
type problem struct {
	present   constraint.Schema // the result of spread
	source    *catalog.Database
	current   *vschema.Document
	forImport bool
	mode      parse.Mode

	defs    map[string]*catalog.Table // the tables and views, without drift
	tables  []*table
	index   map[string]int // of tables, by name
	terms   []*term
	queries []*statement
	calls   uint64 // of all queries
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
	objects design
	query   *statement
	key     *foreignKey
	known   map[string]verdict
}

// foreignKey is a local or remote key between two tables of the database.
type foreignKey struct {
	catalog.ForeignKey
	child, parent *table
	isRemote      bool // at present
	// ifRemote is why gateways could not enforce the key, or nil. It is valid once checked is set.
	ifRemote *constraint.Fault
	checked  bool
}

// verdict is the value of a term under some options.
type verdict struct {
	reach  Reach
	remote bool // a foreign key spans shards
	fault  *constraint.Fault
}

func newProblem(in Input) (*problem, error) {
	present, err := spread(in.Schema, in.Database)
	if err != nil {
		return nil, err
	}
	source := present.Catalog.Database(in.Database)
	p := &problem{
		present: present, source: source, current: present.VSchema.Database(in.Database).Document(),
		forImport: in.ForImport, mode: constraint.ModeOf(source), index: map[string]int{}, defs: definitions(source),
	}
	p.mode.IgnoreSpace = true // the servers' digests have a space after each function name
	defs, err := applicationTables(in, source, p.current)
	if err != nil {
		return nil, err
	}
	for i, def := range defs {
		p.tables = append(p.tables, &table{def: p.defs[def.Name], size: in.Sizes[def.Name]})
		p.index[def.Name] = i
	}
	uses := map[string]float64{}
	p.addObjects(uses)
	p.addQueries(in.Queries, uses)
	p.findLarge(in)
	for _, t := range p.tables {
		if err := p.setOptions(t, in.Fixed[t.def.Name], uses); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// addKey adds a term for a foreign key. It leaves one into another database to package placement.
func (p *problem) addKey(child *table, key catalog.ForeignKey, isRemote bool, uses map[string]float64) {
	parent, exists := p.index[key.ParentTable]
	if key.ParentDatabase != "" || !exists {
		return
	}
	x := p.newTerm()
	x.key = &foreignKey{ForeignKey: key, child: child, parent: p.tables[parent], isRemote: isRemote}
	p.include(x, child.def.Name)
	p.include(x, key.ParentTable)
	p.add(x)
	for _, column := range slices.Concat(key.Columns, key.ParentColumns) {
		uses[strings.ToLower(column)] = 2
	}
}

// addObjects adds a term for each foreign key, trigger, routine and event.
func (p *problem) addObjects(uses map[string]float64) {
	for _, t := range p.tables {
		for _, key := range t.def.ForeignKeys {
			p.addKey(t, key, false, uses)
		}
		for _, key := range p.current.Tables[t.def.Name].ForeignKeys {
			p.addKey(t, key.Definition(), true, uses)
		}
		for _, trigger := range t.def.Triggers {
			x := p.newTerm()
			p.include(x, t.def.Name)
			p.includeText(x, trigger.Body)
			x.objects.tables[t.def.Name].Triggers = []catalog.Trigger{trigger}
			p.add(x)
			p.countUses(trigger.Body, 0.01, uses)
		}
	}
	for _, r := range p.source.Routines() {
		x := p.newTerm()
		p.includeRoutine(x, r)
		p.add(x)
		p.countUses(r.Body, 0.01, uses)
	}
}

// countUses adds weight to the names that a text compares with = or IN.
func (p *problem) countUses(text string, weight float64, uses map[string]float64) {
	words := parse.Lexemes([]byte(text), p.mode)
	for i := 1; i < len(words); i++ {
		if words[i].Word == "=" || words[i].Word == "IN" {
			uses[strings.ToLower(words[i-1].Name)] += weight
		}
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
		p.tables[i].terms = append(p.tables[i].terms, x)
	}
}

// include adds a table, or a view with all that it uses, to a term. It ignores other names.
func (p *problem) include(x *term, name string) {
	def := p.defs[name]
	if def == nil || x.objects.tables[name] != nil {
		return
	}
	bare := *def
	bare.ForeignKeys, bare.Triggers = nil, nil
	x.objects.tables[name] = &bare
	if i, placed := p.index[name]; placed {
		x.tables = append(x.tables, i)
	} else if def.View != nil {
		p.includeText(x, def.View.Definition)
	}
}

func (p *problem) includeRoutine(x *term, r *catalog.Routine) {
	if r != nil && !slices.Contains(x.objects.routines, r) {
		x.objects.routines = append(x.objects.routines, r)
		p.includeText(x, r.Body)
	}
}

// includeText includes every object that a text may name. A column that is named like a table only
// makes the cache of the term less effective.
func (p *problem) includeText(x *term, text string) {
	mode := p.mode
	mode.ANSIQuotes = true // a body may have been written in that mode
	for _, word := range parse.Lexemes([]byte(text), mode) {
		if word.Name == "" {
			continue
		}
		if t := p.source.Table(word.Name); t != nil {
			p.include(x, t.Name)
		}
		p.includeRoutine(x, p.source.Function(word.Name))
		p.includeRoutine(x, p.source.Procedure(word.Name))
	}
}
