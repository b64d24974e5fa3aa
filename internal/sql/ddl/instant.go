package ddl

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// RenamesAtRisk returns, in lower case, the columns that a statement renames if it also adds or
// drops a column. If a foreign key refers to one of them, MySQL 8.4 must not run the statement
// instantly: InnoDB then keeps the old name in the child's key, and rejects valid rows. The
// statement takes effect, but with foreign key checks it reports that the table does not exist.
func RenamesAtRisk(x *parse.DDLStmt) (columns []string) {
	if !AltersTable(x) {
		return nil
	}
	addsOrDrops := len(x.AddedColumns()) > 0
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.DropClause:
			addsOrDrops = addsOrDrops || c.Part == parse.PartColumn
		case *parse.RenameClause:
			if c.Part == parse.PartColumn && c.Old.Name != c.New.Name {
				columns = append(columns, strings.ToLower(c.Old.Name))
			}
		case *parse.ChangeClause:
			if c.Old.Name != c.Column.Name.Name {
				columns = append(columns, strings.ToLower(c.Old.Name))
			}
		}
	}
	if !addsOrDrops {
		return nil
	}
	return columns
}
