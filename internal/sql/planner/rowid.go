package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// checkRowID refuses constraint.RowID where the gateway must know which column is meant. A write
// could otherwise change a key unnoticed, and a gather would read the key of its temporary table.
func (b *builder) checkRowID(p *plan.Plan, stmt parse.Statement) error {
	if p.Class != plan.Write && plan.AsGather(p.Root) == nil {
		return nil
	}
	mayBeAlias := slices.ContainsFunc(p.Tables, func(qualified string) bool {
		database, table, _ := strings.Cut(qualified, ".")
		isLeftToServer := p.Fast != nil && !constraint.Applies(b.env.VSchema.Database(database))
		return !isLeftToServer && b.env.Catalog.Table(database, table).Column(constraint.RowID) == nil
	})
	if mayBeAlias && namesRowID(stmt) {
		return errcode.New(errcode.Unsupported, "_rowid in this statement", "use the name of the key column")
	}
	return nil
}

func namesRowID(stmt parse.Statement) (found bool) {
	isRowID := func(name parse.Ident) bool { return strings.EqualFold(name.Name, constraint.RowID) }
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			found = found || isRowID(x.Name)
		case *parse.LoadDataStmt:
			found = found || slices.ContainsFunc(x.Columns, func(c parse.LoadColumn) bool { return isRowID(c.Column) })
		case *parse.InsertStmt:
			found = found || slices.ContainsFunc(x.Columns, isRowID)
		}
		return !found
	})
	return found
}
