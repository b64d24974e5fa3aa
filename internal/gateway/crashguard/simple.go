package crashguard

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxSimpleBytes leaves room for a list of all columns. It excludes the very long conditions with
// which a server's optimizer can run out of memory.
const maxSimpleBytes = 4096

// isSimpleRead reports whether the statement only selects, compares, sorts or counts the stored
// columns of one table. Servers run that code all the time, so a new digest is no new risk.
func (s *Statement) isSimpleRead(tables *catalog.Catalog) bool {
	if len(s.SQL) > maxSimpleBytes {
		return false
	}
	// A cached plan has no tree, and only a crash makes one necessary.
	tree, err := parse.Parse(s.SQL, s.Mode)
	query, isSelect := tree.(*parse.SelectStmt)
	if err != nil || !isSelect {
		return false
	}
	isSimple := hasSimpleClauses(query) && len(parse.HintComments(s.SQL, s.Mode)) == 0
	parse.Walk(query, func(n parse.Node) bool {
		isSimple = isSimple && (n == parse.Node(query) || s.isSimpleNode(n, tables))
		return isSimple
	})
	return isSimple
}

func hasSimpleClauses(q *parse.SelectStmt) bool {
	hasPlainLimit := q.Limit == nil || !q.Limit.Raw
	return len(q.From) <= 1 &&
		len(q.Options)+len(q.GroupBy)+len(q.Windows) == 0 &&
		cmp.Or(q.Having, q.Qualify) == nil &&
		hasPlainLimit &&
		q.Lock == nil &&
		q.Into == nil &&
		isAbsent(q.Procedure)
}

// isSimpleNode does not examine the node's children.
func (s *Statement) isSimpleNode(n parse.Node, tables *catalog.Catalog) bool {
	switch x := n.(type) {
	case *parse.ColumnRef, *parse.Literal, *parse.Param, *parse.Paren, *parse.IsExpr, *parse.InExpr, *parse.Between:
		return true
	case *parse.Unary:
		return x.Op == "NOT" || x.Op == "-"
	case *parse.Binary:
		return slices.Contains([]string{"AND", "OR", "=", "<=>", "<>", "<", "<=", ">", ">="}, x.Op)
	case *parse.FuncCall:
		return x.Name == "COUNT" && x.Star && x.Over == nil
	case *parse.TableRef:
		t := tables.Table(cmp.Or(x.Table.Schema.Name, s.Database), x.Table.Name.Name)
		// A view, which has no engine, or a virtual column can hide any expression.
		isVirtual := func(c catalog.Column) bool { return c.Generated != "" && !c.Stored }
		isStored := t != nil && t.Engine == "InnoDB" && !slices.ContainsFunc(t.Columns, isVirtual)
		return isStored && isAbsent(x.Extra) && isAbsent(x.Hints)
	}
	return false
}

func isAbsent(s parse.Span) bool { return s.Start == s.End }
