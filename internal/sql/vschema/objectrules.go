package vschema

import "strings"

// Views and routines have no vschema entries. Their routing rules are table rules for a name with
// one of these prefixes.
const (
	// ViewPrefix precedes the name of a view or of a MariaDB sequence, which share one namespace.
	ViewPrefix = "view:"
	// FunctionPrefix and ProcedurePrefix precede the lower-case name of a routine.
	FunctionPrefix, ProcedurePrefix = "function:", "procedure:"
)

func isObjectName(name string) bool {
	return strings.HasPrefix(name, ViewPrefix) || strings.HasPrefix(name, FunctionPrefix) ||
		strings.HasPrefix(name, ProcedurePrefix)
}

// RoutedObject returns the database to which a rule routes a view or routine, or nil. name includes
// its prefix.
func (c *Cluster) RoutedObject(tabletType, database, name string) *Database {
	if r, ok := c.rules.table(tabletType, database, name); ok && r.to != nil {
		return r.to.Database
	}
	return nil
}

// HasTableRules reports whether any rule routes a table, view or routine.
func (c *Cluster) HasTableRules() bool { return c != nil && len(c.rules.tables) > 0 }

// WithoutRules returns the cluster as its servers see it, to which no routing rule applies.
func (c *Cluster) WithoutRules() *Cluster {
	out := *c
	out.rules = routes{}
	out.rulesText = ""
	return &out
}
