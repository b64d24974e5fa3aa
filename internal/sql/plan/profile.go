package plan

import (
	"slices"
	"strings"
)

// Profile runs a query, discards its rows and returns the plan with measurements. It implements
// EXPLAIN ANALYZE FORMAT=PELORUS.
type Profile struct{ Plan *Plan }

// Inputs implements Op.
func (*Profile) Inputs() []Op { return nil }

func (*Profile) line() string { return "Profile" }

// Annotate returns one indented line per operator, followed by the result of measured. An empty
// result means that the operator did not run to completion.
func Annotate(root Op, measured func(Op) string) []string {
	var lines []string
	var visit func(o Op, depth int)
	visit = func(o Op, depth int) {
		if g, ok := o.(*Gather); ok && g.Preferred != nil && measured(g.Preferred) != "" {
			o = g.Preferred
		}
		note := measured(o)
		if note == "" {
			note = "not completed"
		}
		lines = append(lines, strings.Repeat("  ", depth)+o.line()+" ("+note+")")
		if t, ok := o.(*GatherTable); ok && t.Count != nil && measured(t.Count.Route) != "" {
			visit(t.Count.Route, depth+1)
		}
		for _, in := range o.Inputs() {
			visit(in, depth+1)
		}
		// A fallback is shown only if it has run.
		fallback := fallbackOf(o)
		hasRun := fallback != nil && measured(fallback) != ""
		if hasRun && !slices.Contains(o.Inputs(), fallback) {
			visit(fallback, depth+1)
		}
	}
	visit(root, 0)
	return lines
}
