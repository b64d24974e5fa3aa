package suggest

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// problem is the input as a sum of terms over the tables' options.
type problem struct {
	source  *catalog.Database
	mode    parse.Mode
	defs    map[string]*catalog.Table // the tables and views, without drift
	tables  []*table
	index   map[string]int // of tables, by name
	terms   []*term
	queries []*statement
	calls   uint64 // of all queries
	skipped uint64
	work    int // done by the current search, in units of one cached evaluation
}

// assignment holds the index of the chosen option for each table.
type assignment []byte

// term is a query or a stored object. Its value depends only on the options of its tables.
type term struct {
	tables []int
	// objects has the tables, without their foreign keys and triggers, and the views and routines
	// that the term uses. It also has the term's own foreign key or trigger.
	objects design
	query   *statement // nil for a stored object
	// gravity multiplies faultCost. If some object must break, a routine is the least harmful.
	gravity float64
	known   map[string]verdict
}

// verdict is the value of a term under some options.
type verdict struct {
	reach Reach
	fault *constraint.Fault
}

func newProblem(in Input) (*problem, error) {
	defs, err := applicationTables(in)
	if err != nil {
		return nil, err
	}
	p := &problem{
		source: in.Catalog, mode: constraint.ModeOf(in.Catalog), index: map[string]int{},
		defs: map[string]*catalog.Table{},
	}
	p.mode.IgnoreSpace = true // the servers' digests have a space after each function name
	for _, t := range in.Catalog.Tables() {
		if !Hidden(t.Name) {
			p.defs[t.Name] = new(*t)
			p.defs[t.Name].Drift = nil
		}
	}
	var rows, bytes float64
	for i, def := range defs {
		size := in.Sizes[def.Name]
		p.tables, p.index[def.Name] = append(p.tables, &table{def: p.defs[def.Name], size: size}), i
		rows = rows + float64(size.Rows+1)
		bytes = bytes + float64(size.Bytes+1)
	}
	uses := map[string]float64{}
	p.addObjects(uses)
	p.addQueries(in.Queries, uses)
	for _, t := range p.tables {
		share := float64(t.size.Rows+1) / rows
		if bytes > 64<<20 { // smaller sizes are mostly empty pages
			share = (share + float64(t.size.Bytes+1)/bytes) / 2
		}
		if err := t.setOptions(in.Catalog, share, in.Fixed[t.def.Name], uses); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// addObjects adds a term for each foreign key, trigger, routine and event.
func (p *problem) addObjects(uses map[string]float64) {
	for _, t := range p.tables {
		for _, key := range t.def.ForeignKeys {
			x := p.newTerm()
			p.include(x, t.def.Name)
			p.include(x, key.ParentTable)
			x.objects.tables[t.def.Name].ForeignKeys = []catalog.ForeignKey{key}
			x.gravity = 100
			p.add(x)
			for _, column := range slices.Concat(key.Columns, key.ParentColumns) {
				uses[strings.ToLower(column)] = 2
			}
		}
		for _, trigger := range t.def.Triggers {
			x := p.newTerm()
			p.include(x, t.def.Name)
			p.includeText(x, trigger.Body)
			x.objects.tables[t.def.Name].Triggers = []catalog.Trigger{trigger}
			x.gravity = 10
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
		objects: design{source: p.source, tables: map[string]*catalog.Table{}, partial: true},
		known:   map[string]verdict{}, gravity: 1,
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

func (p *problem) everyTable() []int { return slices.Sorted(maps.Values(p.index)) }
