package program

import "github.com/pelorusdb/pelorus/internal/sql/parse"

// A server chooses the locks for all tables of a function when the client's statement starts. In a
// write, the subqueries of the function's SET, IF, RETURN and writes take shared locks. In a
// SELECT they read its snapshot. A SELECT ... INTO or a cursor reads the snapshot in both cases.

// Callee names a routine that a program calls.
type Callee struct {
	Database    string // "" for that of the program
	Name        string
	IsProcedure bool
}

// noteLocking adds a statement to InheritsLocking and Callees.
func (p *parser) noteLocking(tree parse.Statement) {
	_, isQuery := tree.(parse.Query)
	inherits := !isQuery && hasUnlockedQuery(tree)
	// The code of a view or a trigger is not followed, and may have such a subquery.
	mayHaveCode := func(name parse.TableName) bool {
		table := p.db.Table(name.Name.Name)
		if name.Schema.Name != "" && (p.db == nil || name.Schema.Name != p.db.Name) {
			return true
		}
		mayFire := table != nil && !isQuery && len(table.Triggers) > 0
		return mayFire || table != nil && table.View != nil
	}
	parse.Walk(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.CallStmt:
			callee := Callee{Database: x.Name.Schema.Name, Name: x.Name.Name.Name, IsProcedure: true}
			p.out.Callees = append(p.out.Callees, callee)
		case *parse.FuncCall:
			if x.Schema.Name != "" || p.db.Function(x.Name) != nil {
				p.out.Callees = append(p.out.Callees, Callee{Database: x.Schema.Name, Name: x.Name})
			}
		case *parse.TableRef:
			inherits = inherits || mayHaveCode(x.Table)
		case *parse.InsertStmt:
			inherits = inherits || mayHaveCode(x.Table)
		}
		return true
	})
	p.out.InheritsLocking = p.out.InheritsLocking || inherits
}

// hasUnlockedQuery reports whether a node contains a SELECT with tables and no locking clause.
func hasUnlockedQuery(root parse.Node) (found bool) {
	parse.Walk(root, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			found = found || len(x.From) > 0 && x.Lock == nil
		case *parse.TableStmt:
			found = true
		}
		return !found
	})
	return found
}
