package exec

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// sameShape returns an error unless two shards answered a query with the same columns. It catches
// differences that the catalog does not know, such as on a replica that has yet to apply DDL. Types
// are not compared, because they can depend on the execution plan that a server chooses.
func sameShape(a, b []wire.Column) error {
	sameColumn := func(x, y wire.Column) bool {
		// An expression is named after its text, which can differ between the shards' queries.
		isExpression := x.OrgName == "" || y.OrgName == ""
		return isExpression || strings.EqualFold(x.Name, y.Name)
	}
	if slices.EqualFunc(a, b, sameColumn) {
		return nil
	}
	list := func(columns []wire.Column) string {
		names := make([]string, len(columns))
		for i := range columns {
			names[i] = columns[i].Name
		}
		return fmt.Sprintf("(%.120s)", strings.Join(names, ", "))
	}
	return errcode.New(errcode.SchemaDrift, "the columns of the result", list(a)+" and "+list(b))
}
