package planner

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// hasCopies reports whether the table is a reference table or the source of one.
func hasCopies(i *semantics.Source) bool {
	return i.Table != nil && plan.Copies(i.Table) != nil
}

// onAllCopies returns the route that runs the whole statement on every copy of target.
func (a *analysis) onAllCopies(target *semantics.Source) *plan.Route {
	original := target.Table
	defer func() { target.Table = original }()
	var routes []*plan.Route
	for _, target.Table = range plan.Copies(original) {
		routes = append(routes, &plan.Route{
			Keyspace: target.Table.Keyspace.Name, Dest: plan.Dest{Kind: plan.DestAll},
			Text: a.qualify().compile(a.b.statementSpan()), Write: true, CountOnce: true,
		})
	}
	routes[0].Copies = routes[1:]
	return routes[0]
}

// reference plans an UPDATE or DELETE of a table with copies. It changes the rows by key, because a
// condition could select other rows on each copy while another write is committing.
func (c *dmlPlanner) reference(t *dmlTarget, byRow bool) (*plan.Plan, error) {
	for _, target := range c.targets {
		for _, table := range plan.Copies(target.Table) {
			c.b.recordTable(table.Keyspace.Name, table.Name)
		}
	}
	const reason = "every copy of a reference table must be written"
	var direct *plan.Route
	if !byRow && len(c.Sources) == 1 && c.Effect == logical.Pure && c.Root.Limit == nil && len(c.returns) == 0 &&
		!c.ignores() && props.UsesOf(c.Root.Node, c.b.env.Mode)&props.UsesSystemVars == 0 {
		direct = c.onAllCopies(t.Source)
		if t.Def == nil || c.history {
			return &plan.Plan{Class: plan.Write, Root: direct, Strategy: "write", Reason: reason}, nil
		}
	}
	return c.modify(direct, reason)
}

// checkNewColumns refuses to add a column whose default would differ between the copies of a table.
func (b *builder) checkNewColumns(x *parse.DDLStmt) error {
	if x.Verb != "ALTER" || x.Object != "TABLE" || len(x.Tables) == 0 {
		return nil
	}
	t, _ := b.names().FindTable(cmp.Or(x.Tables[0].Schema.Name, b.env.Keyspace), x.Tables[0].Name.Name)
	if t == nil || plan.Copies(t) == nil {
		return nil
	}
	if ddl.FindImpure(ddl.FillExprs(x), props.Nondeterministic) != nil {
		return errcode.New(errcode.CopiesDiffer, t.String(), "the default of a new column is nondeterministic")
	}
	return nil
}

// checkCopies refuses a write to t that could make the copies of a reference table differ. events
// lists the kinds of triggers that the write fires; none means all.
func (b *builder) checkCopies(t *vschema.Table, events ...string) error {
	if source := b.hiddenSource(t, 0); source != nil {
		return errcode.New(errcode.Unsupported,
			"writing through view "+t.String()+", which uses the source of a reference table,",
			"write to "+source.String())
	}
	var first []string
	for i, table := range plan.Copies(t) {
		if table.Keyspace.Sharded && !table.Reference {
			return errcode.New(errcode.Unsupported,
				"writing the copies of "+table.String()+", which is itself sharded,",
				"make its source a table of an unsharded keyspace")
		}
		k := b.env.Catalog.Keyspace(table.Keyspace.Name)
		def := k.Table(table.Name)
		if def == nil || table.ShardLocal(vschema.Triggers) {
			return nil
		}
		var bodies []string
		for _, g := range def.Triggers {
			if len(events) > 0 && !slices.Contains(events, g.Event) {
				continue
			}
			assigns := g.Timing == "BEFORE" && g.Event != "DELETE"
			if (assigns || table.Keyspace.Sharded) && b.env.Props().VariesByServer(k, g.Body) {
				return errcode.New(errcode.CopiesDiffer, t.String(), "trigger "+g.Name+" is nondeterministic")
			}
			if assigns {
				bodies = append(bodies, g.Event+g.Body)
			}
		}
		if i == 0 {
			first = bodies
		} else if !slices.Equal(first, bodies) {
			return errcode.New(errcode.CopiesDiffer, t.String(),
				table.String()+" has other BEFORE triggers than its source")
		}
	}
	return nil
}

// maxViewDepth limits how far checkCopies follows views.
const maxViewDepth = 8

// hiddenSource returns the source of a reference table that t uses, if t is a view of an unsharded
// keyspace. The binder does not expand such views.
func (b *builder) hiddenSource(t *vschema.Table, depth int) *vschema.Table {
	def := b.env.Catalog.Table(t.Keyspace.Name, t.Name)
	if def == nil || def.View == nil || t.Keyspace.Sharded || depth > maxViewDepth {
		return nil
	}
	seen := map[string]bool{t.Name: true}
	for _, x := range parse.Lexemes([]byte(def.View.Definition), parse.Mode{}) {
		if seen[x.Name] {
			continue
		}
		seen[x.Name] = true
		if used := t.Keyspace.Table(x.Name); used != nil && len(used.ReferencedBy) > 0 {
			return used
		}
		if source := b.hiddenSource(&vschema.Table{Keyspace: t.Keyspace, Name: x.Name}, depth+1); source != nil {
			return source
		}
	}
	return nil
}
