package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// rowsPerValue is a guess for a non-unique index. It only decides between two indexes.
const rowsPerValue = 20

// maxBranches limits the operands of an OR that are searched for. Each costs a query, one after
// another.
const maxBranches = 4

// searchableIndexes returns the global indexes by which the rows of s can be found.
func searchableIndexes(env plan.Env, s *semantics.Source) []*globalindex.Index {
	if !isSharded(s) || s.Def == nil || env.Unindexed {
		return nil
	}
	return slices.DeleteFunc(env.GlobalIndexes(s.Table), func(x *globalindex.Index) bool {
		return x.Readable() == nil || !x.Searchable()
	})
}

// partColumns returns the column of s for each part of a searchable index.
func partColumns(s *semantics.Source, x *globalindex.Index) (columns []*semantics.Column) {
	for _, part := range x.Parts {
		columns = append(columns, s.Column(x.Def.Columns[part.Column].Name))
	}
	return columns
}

// indexSearch returns the most selective search for the rows of one of the sources, or nil.
func (a *analysis) indexSearch(sources []*semantics.Source) *plan.IndexSearch {
	return a.bestSearch(sources, a.Tuples)
}

// branchSearches returns a search for each branch of an OR, as in email = ? OR login = ?. It
// returns nil unless the indexes of one of the sources cover all branches.
func (a *analysis) branchSearches(sources []*semantics.Source) []*plan.IndexSearch {
	for _, s := range sources {
		if len(searchableIndexes(a.b.env, s)) == 0 {
			continue
		}
		for _, branches := range a.Disjunctions(s, maxBranches) {
			var searches []*plan.IndexSearch
			for _, branch := range branches {
				if search := a.bestSearch([]*semantics.Source{s}, branch.Tuples); search != nil {
					search.Counted = false // a row may have matched another branch
					searches = append(searches, search)
				}
			}
			if len(searches) == len(branches) {
				return searches
			}
		}
	}
	return nil
}

// bestSearch is indexSearch for the restrictions that tuplesOf reports; see logical.Tree.Tuples.
func (a *analysis) bestSearch(
	sources []*semantics.Source, tuplesOf func([]*semantics.Column, int) [][]semantics.Expr,
) (best *plan.IndexSearch) {
	expectedRows := func(search *plan.IndexSearch) int {
		if search.Index.Unique {
			return len(search.Tuples)
		}
		return len(search.Tuples) * rowsPerValue
	}
	for _, s := range sources {
		for _, x := range searchableIndexes(a.b.env, s) {
			tuples := tuplesOf(partColumns(s, x), globalindex.MaxBatch)
			if tuples == nil {
				continue
			}
			search := &plan.IndexSearch{Index: x, Repeatable: a.repeatable()}
			for _, tuple := range tuples {
				refs := make([]plan.ValueRef, len(tuple))
				for i, e := range tuple {
					refs[i], _ = a.value(e) // the facts have only Routable values
				}
				search.Tuples = append(search.Tuples, refs)
			}
			evidence := a.EvidenceOf(s)
			showsEachValue := evidence == logical.EachRow || evidence == logical.AnyRow && len(tuples) == 1
			search.Counted = x.Unique && showsEachValue
			if best == nil || expectedRows(search) < expectedRows(best) {
				best = search
			}
		}
	}
	return best
}

// joinSearch returns a search for the rows in which c equals a column of type t, or nil.
func (a *analysis) joinSearch(c *semantics.Column, t *catalog.Type) *plan.IndexSearch {
	for _, x := range searchableIndexes(a.b.env, c.Source) {
		if slices.Equal(partColumns(c.Source, x), []*semantics.Column{c}) && x.Accepts(0, t) {
			return &plan.IndexSearch{Index: x, Repeatable: a.repeatable()}
		}
	}
	return nil
}

// repeatable implements plan.IndexSearch.Repeatable.
func (a *analysis) repeatable() bool {
	return a.Effect != logical.Serial && !a.hasInto() && !a.callsStored()
}

// callsStored reports whether the statement or one of its views calls a stored function.
func (a *analysis) callsStored() (found bool) {
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && props.IsStored(f, a.b.env.Mode) {
			found = true
		}
		return !found
	})
	return found
}

// shortcut returns the Shortcut of a statement that no vindex sends to one shard, or nil. locks is
// true if the statement takes row locks.
func (a *analysis) shortcut(class plan.Class, locks bool) *plan.Shortcut {
	// Only the client's own text can be sent as it is. The session counts found rows on one shard
	// only for a Fast plan, and placeStoredCode has checked calls only against the operators.
	if a.b.client != nil || a.CalcFound() || a.callsStored() {
		return nil
	}
	leading := slices.DeleteFunc(slices.Clone(a.Sources), func(s *semantics.Source) bool {
		return len(searchableIndexes(a.b.env, s)) == 0 || !a.Leads(s)
	})
	search := a.indexSearch(leading)
	if search == nil {
		return nil
	}
	// Without a transaction, a statement that has locked some rows could not go back for others.
	findsAllOrNothing := search.Counted && search.FindsOneRow()
	if locks && !findsAllOrNothing {
		return nil
	}
	ed := a.qualify()
	if class == plan.Read {
		a.preserveColumnNames(ed)
	}
	fast := &plan.Fast{
		Database: search.Index.Table.Database.Name, Kind: plan.OneShard, Rewrite: ed.rewrite(a.b.statementSpan()),
	}
	single := &plan.Plan{Class: class, Fast: fast, Locks: locks && class == plan.Read}
	shortcut := &plan.Shortcut{Search: search, Plan: single}
	if locks {
		shortcut.Witness = a.witness(search.Index)
	}
	return shortcut
}

// witness returns plan.Shortcut.Witness for one value of x, or nil if the statement has a join, a
// subquery or a view.
func (a *analysis) witness(x *globalindex.Index) *plan.Text {
	s := a.Sources[0]
	if len(a.Sources) > 1 || s.Block.Unit != a.Unit {
		return nil
	}
	columns := partColumns(s, x)
	var conditions []*plan.Text
	for i, e := range a.Tuples(columns, 1)[0] {
		if e.Unit != a.Unit {
			return nil
		}
		text := (&editor{b: a.b}).compile(e.Node.Range())
		conditions = append(conditions, plan.Wrap(value.Ident(columns[i].Name)+" = ", text, ""))
	}
	query := "SELECT 1 FROM " + value.Ident(s.Table.Name) + " WHERE "
	return plan.Wrap(query, plan.JoinTexts(conditions, " AND "), " LOCK IN SHARE MODE")
}

// writeShortcut is shortcut for an UPDATE or DELETE that a shard can run as it is.
func (d *dmlPlanner) writeShortcut() *plan.Shortcut {
	// A write that reports no row may run again. With IGNORE, it may have fired a trigger for a row
	// that it then skipped. A condition may have assigned a variable.
	mayAssign := d.Effect == logical.Serial
	if where := d.Root.Block.Where; mayAssign && where != nil && len(d.Sources) == 1 {
		mayAssign = d.EffectOf(d.Unit, where) == logical.Serial
	}
	if d.ignores() || mayAssign {
		return nil
	}
	shortcut := d.shortcut(plan.Write, true)
	if shortcut != nil { // without a row, the assignments are not evaluated
		shortcut.Search.Repeatable = true
	}
	return shortcut
}
