package logical

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Recursion is a use of a recursive WITH query that can run by itself, outside its statement. Its
// rows can then supply the keys of key filters. See docs/design/gather.md.
type Recursion struct {
	Use *semantics.Source
	// Definitions has Use and the uses of the other WITH queries that it needs, in the order of the
	// text.
	Definitions []*semantics.Source
	// Steps are the routes that are fetched level by level. Each has one key filter, whose keys
	// come from the rows of Use or from an earlier step.
	Steps []*Route

	anchors    []*Select           // the arms that do not refer to Use
	references []*semantics.Source // one for each of the other arms
	routes     []*Route            // all that the query reads, including Steps
}

const (
	// defaultDepthLimit is the default of MySQL's cte_max_recursion_depth.
	defaultDepthLimit = 1000
	// maxKeyLength is the length in characters of the longest string that InnoDB can index in any
	// character set.
	maxKeyLength = 768
)

// findRecursions sets d.Recursions, and gives their steps their key filters.
func (d *Decomposition) findRecursions() {
	// A name that the binder could not resolve may refer to an enclosing query.
	if len(d.Unresolved) > 0 {
		return
	}
	// A use precedes the uses in its definition, which have to be complete before it can start.
	for _, use := range slices.Backward(d.Sources) {
		if !d.recursive(use) {
			continue
		}
		if rec := d.recursionOf(use); rec != nil {
			d.Recursions = append(d.Recursions, rec)
			d.findSteps(rec)
		}
	}
}

// recursionOf returns the Recursion for a use, without its steps. It returns nil unless the query
// returns the same rows whenever it runs over the same temporary tables.
func (d *Decomposition) recursionOf(use *semantics.Source) *Recursion {
	q := use.Query
	contents := d.inspect(q.Unit, q.Node)
	isCorrelated := len(contents.columns) > 0 || contents.aggregated
	if isCorrelated || contents.effect != Pure || !d.showsAllLevels(q) {
		return nil
	}
	rec := &Recursion{Use: use, Definitions: definitionsFor(use, contents.tables)}
	if rec.Definitions == nil || !d.addArms(rec, q) {
		return nil
	}
	for _, s := range contents.tables {
		r := d.RouteOf[s]
		switch {
		case r != nil:
			if !slices.Contains(rec.routes, r) {
				rec.routes = append(rec.routes, r)
			}
		case d.inside[s.Block]: // a route evaluates its subquery
		case s.Stored() || s.Kind == semantics.System:
			// The finisher reads this table itself, and might see other rows each time.
			return nil
		case s.Kind == semantics.Recursive:
			// MariaDB also allows references in outer joins, and mutual recursion.
			isNested := slices.Contains(contents.tables, s.Target)
			if !isNested && !slices.Contains(rec.references, s) {
				return nil
			}
		}
	}
	if len(rec.anchors) == 0 {
		return nil
	}
	return rec
}

// showsAllLevels reports whether the result of q has every row from which the recursion continues.
func (d *Decomposition) showsAllLevels(q *semantics.Query) bool {
	if q.Limit == nil {
		return true
	}
	// With ORDER BY, which MariaDB accepts, the limit applies after the recursion.
	if len(q.OrderBy) > 0 {
		return false
	}
	// Over some of the rows, the recursion needs more levels to fill the limit. In a cycle, a large
	// limit could then exceed the server's depth limit although the client's query does not.
	count, offset, ok := d.Bounds(q)
	return ok && offset == 0 && count <= defaultDepthLimit
}

// addArms adds the blocks of q to the anchors or the references. It returns false if q is not a
// UNION of blocks that each join the recursive query at most once.
func (d *Decomposition) addArms(rec *Recursion, q *semantics.Query) bool {
	if q.Open {
		return false
	}
	if q.Block == nil {
		op, isSetOp := q.Node.(*parse.SetOpStmt)
		subtractsRows := isSetOp && op.Op != "UNION"
		hasInnerLimit := q != rec.Use.Query && q.Limit != nil // showsAllLevels checks the outer one
		if subtractsRows || hasInnerLimit {
			return false
		}
		return all(q.Arms, func(arm *semantics.Query) bool { return d.addArms(rec, arm) })
	}
	arm := d.Selects[q.Block]
	references := slices.DeleteFunc(slices.Clone(arm.Join.Inputs), func(s *semantics.Source) bool {
		return s.Target != rec.Use
	})
	if len(references) == 0 {
		rec.anchors = append(rec.anchors, arm)
		return true
	}
	rec.references = append(rec.references, references[0])
	// MariaDB accepts these clauses with standard_compliant_cte = 0. Over some of the rows, they
	// can yield rows that the client's query never has.
	combinesRows := arm.Grouped() || len(arm.Windows) > 0 || arm.Limit != nil
	return len(references) == 1 && !combinesRows
}

// definitionsFor returns the value of Recursion.Definitions. tables are the sources within use. It
// returns nil if one WITH clause cannot have them all.
func definitionsFor(use *semantics.Source, tables []*semantics.Source) []*semantics.Source {
	declaredWithin := map[*parse.CTE]bool{}
	use.Query.Walk(use.Query.Node, func(u *semantics.Unit, n parse.Node) bool {
		if q, ok := n.(parse.Query); ok && u.Queries[q].With != nil {
			ctes := u.Queries[q].With.CTEs
			for i := range ctes {
				declaredWithin[&ctes[i]] = true
			}
		}
		return true
	})
	uses := []*semantics.Source{use}
	for _, s := range tables {
		if s.Kind != semantics.Derived || s.CTE == nil || declaredWithin[s.CTE] {
			continue
		}
		// Nested WITH clauses can define one name twice.
		clashes := slices.ContainsFunc(uses, func(other *semantics.Source) bool {
			return other.CTE != s.CTE && strings.EqualFold(other.CTE.Name.Name, s.CTE.Name.Name)
		})
		if clashes {
			return nil
		}
		uses = append(uses, s)
	}
	slices.SortStableFunc(uses, func(a, b *semantics.Source) int { return cmp.Compare(a.CTE.Start, b.CTE.Start) })
	return uses
}

// findSteps sets rec.Steps.
func (d *Decomposition) findSteps(rec *Recursion) {
	add := func(r *Route, candidates []KeyFilter) {
		// The executor keeps the keys that it has fetched in an index.
		candidates = slices.DeleteFunc(candidates, func(f KeyFilter) bool { return !fitsIndex(f.Type) })
		if len(candidates) == 0 {
			return
		}
		// Without an index, each level scans the table.
		best := max(0, slices.IndexFunc(candidates, func(f KeyFilter) bool { return Indexed(f.Column) }))
		r.KeyFilters = []KeyFilter{candidates[best]}
		r.Recursion = rec
		rec.Steps = append(rec.Steps, r)
	}

	// A missing row of an inner join only leaves rows out. That of an outer join would add a row of
	// NULLs, from which the recursion might continue without end.
	for _, reference := range rec.references {
		arm := d.Selects[reference.Block]
		for _, r := range rec.routes {
			if r.within != arm.Join || !d.acceptsKeys(r) {
				continue
			}
			candidates := d.filtersFrom(rec, reference, r, arm.Join)
			for i := range candidates {
				candidates[i].Conds = d.conditionsOn(reference, arm.Join)
			}
			add(r, candidates)
		}
	}

	// A route whose keys come from a step is complete for that step's rows before the query runs
	// again. So it can also be in an outer join or a subquery.
	for i := 0; i < len(rec.Steps); i++ {
		step := rec.Steps[i]
		for _, r := range rec.routes {
			if r.Recursion != nil {
				continue
			}
			add(r, slices.DeleteFunc(d.keyFilters(r), func(f KeyFilter) bool {
				copiesColumn := f.From != nil && f.Recursion == nil
				return !copiesColumn || f.After[0] != step
			}))
		}
	}
}

// fitsIndex reports whether an index can hold the whole values of a type that is filterable.
func fitsIndex(t *catalog.Type) bool {
	// TEXT and BLOB have no length.
	return semantics.Classify(t).Class != semantics.Text || t.Length > 0 && t.Length <= maxKeyLength
}

// conditionsOn returns the conditions of j that read only a recursive reference, such as depth < 3.
// The rows that fail them join nothing, so their keys are not needed.
func (d *Decomposition) conditionsOn(reference *semantics.Source, j *Join) []*Cond {
	return slices.DeleteFunc(slices.Clone(j.Conds), func(cond *Cond) bool {
		return cond.Node == nil || !d.plain(cond.Unit, cond.Node, []*semantics.Source{reference})
	})
}

// filtersFrom returns the key filters for r that follow from equalities in j with the columns of
// from, which is rec.Use or a reference to it.
func (d *Decomposition) filtersFrom(rec *Recursion, from *semantics.Source, r *Route, j *Join) (out []KeyFilter) {
	// The classes of the facts lack these equalities, because the binder does not know the types of
	// a recursive query.
	var pairs [][2]*semantics.Column
	for enclosing := j; enclosing != nil; enclosing = enclosing.parent {
		pairs = append(pairs, enclosing.links...)
		for _, cond := range enclosing.Conds {
			pairs = append(pairs, cond.Equality())
		}
	}
	for _, pair := range pairs {
		if slices.Contains(from.Columns, pair[0]) {
			pair = reversed(pair)
		}
		position := slices.Index(from.Columns, pair[1])
		if position < 0 {
			continue
		}
		for _, c := range d.facts(j).class(pair[0]) {
			if !slices.Contains(r.Inputs, c.Source) || !filterable(c) {
				continue
			}
			if typ := d.keyType(rec, position, c); typ != nil {
				out = append(out, KeyFilter{Column: c, Operator: "IN", From: pair[1], Type: typ, Recursion: rec})
			}
		}
	}
	return out
}

// keyType returns the type in which the values of a column of rec can filter c, or nil if there is
// none. Both flavors take the types of a recursive query from its anchors alone.
func (d *Decomposition) keyType(rec *Recursion, position int, c *semantics.Column) *catalog.Type {
	// The server rejects arms with different numbers of columns.
	if !all(rec.anchors, func(anchor *Select) bool { return position < len(anchor.Outputs) }) {
		return nil
	}
	// An integer column equals only integers, so the anchor can also be a literal or arithmetic.
	isInteger := c.Type.Kind == value.KindInt || c.Type.Kind == value.KindUint
	if isInteger {
		if !all(rec.anchors, func(anchor *Select) bool { return d.isExact(anchor.Unit, anchor.Outputs[position]) }) {
			return nil
		}
		if c.Type.Unsigned {
			return new(catalog.ParseType("bigint unsigned", ""))
		}
		return new(catalog.ParseType("bigint", ""))
	}
	typ := rec.anchors[0].OutputType(position)
	hasType := func(anchor *Select) bool {
		own := anchor.OutputType(position)
		return own != nil && own.Definition() == typ.Definition()
	}
	if !semantics.Comparable(typ, c.Type) || !all(rec.anchors, hasType) {
		return nil
	}
	return typ
}

// isExact reports whether a result column is known to be an integer or a DECIMAL.
func (d *Decomposition) isExact(u *semantics.Unit, o *semantics.Output) bool {
	if o.Column != nil {
		return semantics.Classify(o.Column.Type).Class == semantics.Exact
	}
	if o.Expr == nil {
		return false
	}
	// An anchor often casts its literal, to make the column wide enough for the later levels.
	if cast, ok := semantics.Unparen(o.Expr).(*parse.FuncCall); ok && cast.Name == "CAST" && len(cast.Args) == 1 {
		target := parse.Lexemes(u.Src[cast.Args[0].Range().End:cast.End], parse.Mode{})
		return target.Has("SIGNED", "UNSIGNED", "DECIMAL")
	}
	d.ctx.Guard(semantics.Expr{Unit: u, Node: o.Expr}) // 5 and 5e0 have the same fingerprint
	return u.TypeOf(o.Expr).Class == semantics.Exact
}

// recursionFilters returns the key filters for r whose keys are in the complete result of a
// recursive query, as in id IN (SELECT id FROM subtree). The conditions of joins must hold for r.
func (d *Decomposition) recursionFilters(r *Route, joins []*Join) (out []KeyFilter) {
	for _, rec := range d.Recursions {
		for _, j := range joins {
			for _, filter := range d.filtersFrom(rec, rec.Use, r, j) {
				filter.After = rec.routes
				out = append(out, filter)
			}
		}
	}
	return out
}

// scheduleSteps appends to d.Routes the steps of each recursion whose other routes are there.
func (d *Decomposition) scheduleSteps() {
	for _, rec := range d.Recursions {
		if len(rec.Steps) == 0 || slices.Contains(d.Routes, rec.Steps[0]) {
			continue
		}
		if all(rec.routes, func(r *Route) bool { return r.Recursion == rec || slices.Contains(d.Routes, r) }) {
			d.Routes = append(d.Routes, rec.Steps...)
		}
	}
}

// feedsRecursion reports whether a recursive query reads r.
func (d *Decomposition) feedsRecursion(r *Route) bool {
	return slices.ContainsFunc(d.Recursions, func(rec *Recursion) bool { return slices.Contains(rec.routes, r) })
}
