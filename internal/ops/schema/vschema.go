package schema

import (
	"errors"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CheckVSchemaChange compiles the vschemas before and after a change. It returns all problems in
// the changed part, whose messages start with changedPrefix, and any new problems elsewhere.
// Existing problems elsewhere are ignored so that they cannot block a repair.
//
// changed is the keyspace whose vschema changes, or "" for the routing rules.
//
// A reference to a table that is not declared yet is only a warning, unless it breaks a working
// table. Vschemas can thus be applied in any order.
func CheckVSchemaChange(
	before, after map[string]vschema.Input, rulesBefore, rulesAfter, changed string,
) (warnings []string, _ error) {
	known := make(map[string]bool)
	old, problems := vschema.NewCluster(before, rulesBefore, 0)
	for _, p := range problems {
		known[p.Error()] = true
	}
	_, problems = old.Recompile(after, rulesAfter, 0)
	var errs []error
	for _, p := range problems {
		problem, ok := errors.AsType[*vschema.Problem](p)
		inChanged := ok && problem.Database == changed
		switch {
		case known[p.Error()] && !inChanged:
		case vschema.Deferrable(p, old):
			warnings = append(warnings, p.Error()+"; the table cannot be used until this is resolved")
		default:
			errs = append(errs, p)
		}
	}
	return warnings, errors.Join(errs...)
}
