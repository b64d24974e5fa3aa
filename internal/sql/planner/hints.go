package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// needsSettings returns plan.Plan.NeedsSettings for the plan of stmt.
func (b *builder) needsSettings(p *plan.Plan, stmt parse.Statement) bool {
	if !props.IsRowStatement(props.Body(stmt)) {
		return false
	}
	settings := props.SettingsOf(stmt, b.src, b.env.Mode)
	if p.Fast == nil {
		return !settings.Empty()
	}
	// The one server applies the settings itself, but the gateway has chosen it without them.
	return (p.Fast.Kind == plan.ByValue || p.Fast.Kind == plan.Pinned) && settings.AffectRouting()
}

// routeHints returns the comment with the client's optimizer hints for the tables of r, followed by
// a space, or "".
func (g *gatherer) routeHints(r *logical.Route) string {
	block := r.Select.Block
	if block.Select == nil {
		return ""
	}
	src := r.Select.Src
	c, _ := parse.HintCommentOf(block.Select, src, g.b.env.Mode)
	var hints []string
	for _, h := range c.Hints {
		isHinted := func(s *semantics.Source) bool { return s.Block == block && s.Name == h.Table() }
		if slices.ContainsFunc(r.Sources(), isHinted) {
			hints = append(hints, string(h.Text(src)))
		}
	}
	if len(hints) == 0 {
		return ""
	}
	return "/*+ " + strings.Join(hints, " ") + " */ "
}

// dropTableHints removes the hints for tables from a block of the final query. The temporary tables
// lack the indexes and some of the names, so the server would warn about them.
func (g *gatherer) dropTableHints(ed *editor, s *logical.Select) {
	c, _ := parse.HintCommentOf(s.Block.Select, s.Src, g.b.env.Mode)
	dropped := 0
	for _, h := range c.Hints {
		if h.NamesTables() {
			dropped++
		}
	}
	if dropped > 0 && dropped == len(c.Hints) {
		ed.replace(c.Span, " ")
		return
	}
	for _, h := range c.Hints {
		if h.NamesTables() {
			ed.replace(h.Span, "")
		}
	}
}
