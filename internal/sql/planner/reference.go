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
func hasCopies(s *semantics.Source) bool {
	return s.Table != nil && plan.Copies(s.Table) != nil
}

// onAllCopies returns the route that runs the whole statement on every copy of target.
func (a *analysis) onAllCopies(target *semantics.Source) *plan.Route {
	// qualify takes the name from the source, so the source stands for each copy in turn.
	original := target.Table
	defer func() { target.Table = original }()
	var routes []*plan.Route
	for _, table := range plan.Copies(original) {
		target.Table = table
		routes = append(routes, &plan.Route{
			Database: table.Database.Name, Dest: plan.Dest{Kind: plan.DestAll},
			Text: a.qualify().compile(a.b.statementSpan()), Write: true, CountOnce: true,
		})
	}
	routes[0].Copies = routes[1:]
	return routes[0]
}

// reference plans an UPDATE or DELETE of a table with copies. It changes the rows by key, because a
// condition could select other rows on each copy while another write is committing. needsRows is
// true if the gateway must see the rows for another reason.
func (d *dmlPlanner) reference(t *dmlTarget, needsRows bool) (*plan.Plan, error) {
	// The plan writes these tables although the statement does not name them.
	for _, target := range d.targets {
		for _, table := range plan.Copies(target.Table) {
			d.b.recordTable(table.Database.Name, table.Name)
		}
	}
	const reason = "every copy of a reference table must be written"

	// Rows that cannot be changed by key are left to each copy, if all are certain to do the same.
	// With LIMIT or IGNORE, the order in which a server visits the rows decides which ones change.
	readsSettings := props.UsesOf(d.Root.Node, d.b.env.Mode)&props.UsesSystemVars != 0
	sameInputs := len(d.Sources) == 1 && d.Effect == logical.Pure && !readsSettings
	sameRows := d.Root.Limit == nil && !d.ignores()
	returnsRows := needsRows || len(d.returns) > 0
	hasKeys := t.Def != nil && !d.history
	copiesMayDiffer := !sameInputs || !sameRows
	if hasKeys || copiesMayDiffer || returnsRows {
		return d.modify(reason)
	}
	return &plan.Plan{Class: plan.Write, Root: d.onAllCopies(t.Source), Reason: reason}, nil
}

// checkNewColumns refuses to add a column whose default would differ between the copies of a table.
func (b *builder) checkNewColumns(x *parse.DDLStmt) error {
	if x.Verb != "ALTER" || x.Object != "TABLE" || len(x.Tables) == 0 {
		return nil
	}
	// For an unknown table, the servers report the error.
	t, _ := b.names().FindTable(cmp.Or(x.Tables[0].Schema.Name, b.env.Database), x.Tables[0].Name.Name)
	if t == nil || plan.Copies(t) == nil {
		return nil
	}
	// Each copy fills the existing rows by itself, and would draw its own UUID().
	if ddl.FindImpure(ddl.FillExprs(x), props.Nondeterministic) != nil {
		return errcode.New(errcode.CopiesDiffer, t.String(), "the default of a new column is nondeterministic")
	}
	return nil
}

// checkCopies refuses a write to t that could make the copies of a reference table differ. events
// lists the kinds of triggers that the write fires; none means all.
func (b *builder) checkCopies(t *vschema.Table, events ...string) error {
	// The server would change the source through the view, and the gateway would not notice.
	if source := b.hiddenSource(t, 0); source != nil {
		return errcode.New(errcode.Unsupported,
			"writing through view "+t.String()+", which uses the source of a reference table,",
			"write to "+source.String())
	}
	var sourceTriggers []string
	for i, table := range plan.Copies(t) {
		// Every shard of each table gets every row, which is wrong for a sharded source.
		if table.Database.Sharded && !table.Reference {
			return errcode.New(errcode.Unsupported,
				"writing the copies of "+table.String()+", which is itself sharded,",
				"make its source a table of an unsharded keyspace")
		}
		database := b.env.Catalog.Database(table.Database.Name)
		def := database.Table(table.Name)
		if def == nil {
			return nil
		}
		var triggers []string // those that can change the written row
		for _, trigger := range def.Triggers {
			if len(events) > 0 && !slices.Contains(events, trigger.Event) {
				continue
			}
			// Any other trigger writes other tables. On the unsharded source it runs only once.
			changesRow := trigger.Timing == "BEFORE" && trigger.Event != "DELETE"
			if (changesRow || table.Database.Sharded) && b.env.Props().VariesByServer(database, trigger.Body) {
				return errcode.New(errcode.CopiesDiffer, t.String(), "trigger "+trigger.Name+" is nondeterministic")
			}
			if changesRow {
				triggers = append(triggers, trigger.Event+trigger.Body)
			}
		}
		// Each copy runs its own BEFORE triggers on the same row, so they must be the same.
		if i == 0 {
			sourceTriggers = triggers
		} else if !slices.Equal(sourceTriggers, triggers) {
			return errcode.New(errcode.CopiesDiffer, t.String(),
				table.String()+" has other BEFORE triggers than its source")
		}
	}
	return nil
}

// maxViewDepth limits how far checkCopies follows views.
const maxViewDepth = 8

// hiddenSource returns the source of a reference table that t uses, if t is a view of an unsharded
// database. The binder does not expand such views.
func (b *builder) hiddenSource(t *vschema.Table, depth int) *vschema.Table {
	def := b.env.Catalog.Table(t.Database.Name, t.Name)
	if def == nil || def.View == nil {
		return nil
	}
	if t.Database.Sharded || depth > maxViewDepth {
		return nil
	}
	// Every name counts as a possible table, so this also works if the parser rejects the query.
	seen := map[string]bool{t.Name: true}
	for _, token := range parse.Lexemes([]byte(def.View.Definition), parse.Mode{}) {
		if seen[token.Name] {
			continue
		}
		seen[token.Name] = true
		if used := t.Database.Table(token.Name); used != nil && len(used.ReferencedBy) > 0 {
			return used
		}
		// A nested view needs no vschema entry.
		if source := b.hiddenSource(&vschema.Table{Database: t.Database, Name: token.Name}, depth+1); source != nil {
			return source
		}
	}
	return nil
}
