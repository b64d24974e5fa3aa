package props

import "github.com/pelorusdb/pelorus/internal/sql/parse"

// RoomForReplace returns the edits after which the type of each REPLACE in a tree can hold its
// result.
//
// MySQL multiplies the length of the first argument by that of the third minus one, which is too
// little. A temporary table with that type cuts the result off, often without a warning. The edits
// make the third argument's type one character longer, and leave its value as it is.
func RoomForReplace(tree parse.Node, mode parse.Mode) (edits parse.Edits) {
	if mode.MariaDB {
		return edits
	}
	parse.Walk(tree, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && call.Name == "REPLACE" && len(call.Args) == 3 {
			edits.Insert(call.Args[2].Range().Start, "CONCAT(")
			edits.Insert(call.Args[2].Range().End, ", COALESCE('', ' '))")
		}
		return true
	})
	return edits
}
