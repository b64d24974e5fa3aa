package movetables

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// readTypes lists the tablet types that can be routed separately from writes.
var readTypes = []string{vschema.Replica, vschema.ReadOnly}

// routes maps each tablet type to the database that serves a table.
type routes map[string]string

// tableAliases maps each name by which a query can refer to a table to the database in that name.
func tableAliases(source, target, table string) map[string]string {
	return map[string]string{source + "." + table: source, target + "." + table: target}
}

// objectRuleNames returns the names under which rules route the views and routines of a movement.
// unrouted holds those that no longer move, or that both databases keep.
func objectRuleNames(m *reshardv1.Movement) (routed, unrouted []string) {
	prefixes := map[string]string{
		stored.View: vschema.ViewPrefix, stored.Function: vschema.FunctionPrefix,
		stored.Procedure: vschema.ProcedurePrefix, stored.Sequence: vschema.ViewPrefix,
	}
	for _, o := range m.GetObjects() {
		switch name := prefixes[o.GetKind()] + stored.IDOf(o).Name; {
		case prefixes[o.GetKind()] == "" || strings.ContainsAny(name, ".@"): // a rule cannot name it
		case o.GetGone() || o.GetShared():
			unrouted = append(unrouted, name)
		default:
			routed = append(routed, name)
		}
	}
	return routed, unrouted
}

// routesOf returns the current routes of a table in the source database.
func routesOf(rules *vschema.Rules, source, table string) routes {
	find := func(from string) (string, bool) {
		for _, r := range rules.Rules {
			if r.FromTable == from && len(r.ToTables) == 1 {
				database, _, ok := strings.Cut(r.ToTables[0], ".")
				return database, ok
			}
		}
		return "", false
	}
	out := routes{vschema.Primary: source}
	if to, ok := find(source + "." + table); ok {
		out[vschema.Primary] = to
	}
	for _, typ := range readTypes {
		out[typ] = out[vschema.Primary]
		if to, ok := find(source + "." + table + "@" + typ); ok {
			out[typ] = to
		}
	}
	return out
}

// isRuleFor reports whether a rule applies to one of the table's names.
func isRuleFor(r vschema.Rule, source, target, table string) bool {
	from, _, _ := strings.Cut(r.FromTable, "@")
	_, ok := tableAliases(source, target, table)[from]
	return ok && r.FromTable != ""
}

// removeRules removes the rules for a table and returns them.
func removeRules(rules *vschema.Rules, source, target, table string) (removed []vschema.Rule) {
	rules.Rules = slices.DeleteFunc(rules.Rules, func(r vschema.Rule) bool {
		forTable := isRuleFor(r, source, target, table)
		if forTable {
			removed = append(removed, r)
		}
		return forTable
	})
	return removed
}

// setRules replaces the rules for a table so that all of its names resolve to the given routes.
func setRules(rules *vschema.Rules, source, target, table string, to routes) {
	removeRules(rules, source, target, table)
	rule := func(from, database string) {
		rules.Rules = append(rules.Rules, vschema.Rule{FromTable: from, ToTables: []string{database + "." + table}})
	}
	for _, from := range []string{source + "." + table, target + "." + table} {
		// A name that already implies the serving database needs no rule.
		if tableAliases(source, target, table)[from] != to[vschema.Primary] {
			rule(from, to[vschema.Primary])
		}
		for _, typ := range readTypes {
			if to[typ] != to[vschema.Primary] {
				rule(from+"@"+typ, to[typ])
			}
		}
	}
}

// conflictingRule returns the name of an existing rule that would bypass or contradict the
// workflow's rules for a table, or "". A rule from one of the table's names to the source is
// allowed, because a workflow starts with the same routing.
func conflictingRule(rules *vschema.Rules, source, target, table string) string {
	for _, r := range rules.Rules {
		toSource := slices.Equal(r.ToTables, []string{source + "." + table})
		forTable := isRuleFor(r, source, target, table)
		contradicts := forTable && !toSource
		// Under another name, the table would stay reachable on the side that does not serve.
		isQualified := strings.Contains(r.FromTable, ".") // no other rule applies to a statement
		leadsToTable := toSource || slices.Contains(r.ToTables, target+"."+table)
		bypasses := !forTable && isQualified && leadsToTable
		switch {
		case contradicts, bypasses:
			return r.FromTable
		case r.FromDatabase != "" && (r.ToDatabase == source || r.ToDatabase == target):
			return r.FromDatabase
		}
	}
	return ""
}

// Owner returns a workflow and a table that it is moving, if the change from before to after would
// reroute that table. Otherwise it returns empty strings.
func Owner(moving []*reshardv1.Movement, before, after *vschema.Rules) (workflow, table string) {
	for _, m := range moving {
		if move.KindOf(m) != move.KindTables || m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			continue
		}
		for _, t := range m.GetTables() {
			name := t.GetName()
			encodeRules := func(rules *vschema.Rules) string {
				copied := &vschema.Rules{Rules: slices.Clone(rules.Rules)}
				removed := removeRules(copied, move.SourceDatabase(m), move.TargetDatabase(m), name)
				// The order of the rules has no effect on routing.
				slices.SortFunc(removed, func(a, b vschema.Rule) int {
					return strings.Compare(a.FromTable, b.FromTable)
				})
				return (&vschema.Rules{Rules: removed}).Encode()
			}
			if encodeRules(before) != encodeRules(after) {
				return m.GetWorkflow(), name
			}
		}
	}
	return "", ""
}
