package vschema

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// Tablet types, as routing rules name them after "@".
const (
	Primary  = "primary"
	Replica  = "replica"
	ReadOnly = "rdonly"
)

// FindTable is FindTableOn for the primary tablet type.
func (c *Cluster) FindTable(defaultKS, schema, table string) (*Table, error) {
	return c.FindTableOn(Primary, defaultKS, schema, table)
}

// FindTableOn resolves a table name for the given tablet type. schema is the qualifier in the
// statement and defaultKS is the session's keyspace; either may be empty. Routing rules take
// precedence. A table in an unsharded keyspace need not be declared. If no keyspace is given,
// exactly one keyspace must declare the table, unless the cluster has only one keyspace.
//
// Errors have the errcode codes NoSuchKeyspace, NoSuchTable, AmbiguousTable, NoKeyspace,
// TableDisabled (by a routing rule) and InvalidVSchema (the table's declaration or rule is
// invalid).
func (c *Cluster) FindTableOn(tabletType, defaultKS, schema, table string) (*Table, error) {
	ks := schema
	if ks == "" {
		ks = defaultKS
	}
	if r, ok := c.rules.table(tabletType, ks, table); ok {
		if r.err != nil {
			return nil, r.err
		}
		return r.to, nil
	}
	if ks == "" {
		return c.findGlobal(table)
	}
	return c.findIn(c.rules.keyspace(tabletType, ks), table)
}

// RoutedTo returns the table in another keyspace to which a routing rule redirects writes, or "" if
// there is none.
func (c *Cluster) RoutedTo(keyspace, table string) string {
	if r, ok := c.rules.table(Primary, keyspace, table); ok && r.to != nil && r.to.Keyspace.Name != keyspace {
		return r.to.String()
	}
	if k := c.RoutedObject(Primary, keyspace, ViewPrefix+table); k != nil && k.Name != keyspace {
		return k.Name + "." + table
	}
	return ""
}

func (c *Cluster) findIn(keyspace, table string) (*Table, error) {
	k, ok := c.keyspaces[keyspace]
	if !ok {
		return nil, errcode.New(errcode.NoSuchKeyspace, keyspace)
	}
	if k.broken != nil {
		return nil, k.broken
	}
	if t, ok := k.tables[table]; ok {
		if t.broken != nil {
			return nil, t.broken
		}
		return t, nil
	}
	// An index table can be left in a keyspace that is no longer sharded.
	if k.Sharded || catalog.IsIndexTable(table) {
		return nil, errcode.New(errcode.NoSuchTable, keyspace, table)
	}
	return &Table{Keyspace: k, Name: table}, nil
}

func (c *Cluster) findGlobal(table string) (*Table, error) {
	if len(c.keyspaces) == 1 { // the index of names lacks the undeclared tables
		for name := range c.keyspaces {
			return c.findIn(name, table)
		}
	}
	switch found := c.global[table]; len(found) {
	case 0:
		return nil, errcode.New(errcode.NoKeyspace)
	case 1:
		return c.findIn(found[0].Keyspace.Name, table)
	default:
		if t := commonSource(found); t != nil {
			return c.findIn(t.Keyspace.Name, table)
		}
		names := make([]string, len(found))
		for i, t := range found {
			names[i] = t.Keyspace.Name
		}
		return nil, errcode.New(errcode.AmbiguousTable, table, strings.Join(names, ", "))
	}
}

// commonSource returns the table that is the source of all the other tables in found. It returns
// nil if there is none, in which case the name is ambiguous.
func commonSource(found []*Table) *Table {
	for _, t := range found {
		others := 0
		for _, o := range found {
			if o == t || o.Source == t {
				others++
			}
		}
		if others == len(found) {
			return t
		}
	}
	return nil
}
