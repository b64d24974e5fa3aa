package prepared

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/param"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Contexts holds the contexts of a statement's placeholders, which decide the types of its
// parameters. They depend on the schema. The zero value is never current.
type Contexts struct {
	placeholders []param.Placeholder
	databases    []string // from whose schemas they were derived
	version      uint64   // of the snapshot
	isValid      bool
}

// NewContexts describes the n placeholders of tree. definitions are a server's parameter
// definitions, or nil. p is the statement's plan for snap, or nil if it has none.
func NewContexts(
	tree parse.Statement, n int, definitions []wire.Column, p *plan.Plan, snap *discovery.Snapshot,
) Contexts {
	if n == 0 {
		return Contexts{}
	}
	c := Contexts{version: snap.Version, isValid: true}
	var tables []*catalog.Table
	if p != nil {
		c.databases = slices.Clone(p.Databases)
		for _, name := range p.OwnTables() {
			database, table, _ := strings.Cut(name, ".")
			c.databases = append(c.databases, database)
			tables = append(tables, snap.Catalog.Table(database, table))
		}
		slices.Sort(c.databases)
		c.databases = slices.Compact(c.databases)
	}
	c.placeholders = param.Placeholders(tree, n, definitions, func(column *parse.ColumnRef) bool {
		return isTemporal(tables, column.Name.Name)
	})
	return c
}

// isTemporal reports whether some of the tables have a column of that name, and all those columns
// hold dates or times.
func isTemporal(tables []*catalog.Table, name string) bool {
	found := false
	for _, table := range tables {
		column := table.Column(name)
		if column == nil {
			continue
		}
		switch column.Kind {
		case value.KindDate, value.KindDateTime, value.KindTime:
			found = true
		default:
			return false
		}
	}
	return found
}

// IsCurrent reports whether c applies to the schemas in snap. It does not allocate.
func (c *Contexts) IsCurrent(snap *discovery.Snapshot) bool {
	switch {
	case !c.isValid:
		return false
	case c.version == snap.Version:
		return true
	}
	for _, name := range c.databases {
		if !snap.Keeps(name, c.version) {
			return false
		}
	}
	return snap.KeepsShared(c.version)
}

// KeepOrGuess provides contexts for one execution of a statement that cannot be described at the
// moment. They are the last known ones, or else follow from the tree alone. c does not become
// current.
func (c *Contexts) KeepOrGuess(tree parse.Statement, n int) {
	if c.placeholders == nil {
		c.placeholders = param.Placeholders(tree, n, nil, nil)
	}
}

// Signature returns param.Signature for the parameters of an execution.
func (c *Contexts) Signature(params []wire.Param) uint64 {
	return param.Signature(c.placeholders, params)
}

// inline replaces the placeholders in sql with expressions for the values.
func (c *Contexts) inline(sql []byte, slots []parse.Slot, values []param.Value, s param.Session) ([]byte, error) {
	expressions, err := param.Expressions(c.placeholders, values, s)
	if err != nil {
		return nil, err
	}
	text, n := rewrite.Params(sql, slots, expressions)
	if n != len(values) {
		return nil, errcode.New(errcode.BadParameterCount, n, len(values))
	}
	return text, nil
}
