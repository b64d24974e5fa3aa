package stored

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// meetsOtherCollation reports whether the expression around a call has a column or variable
// whose collation differs from that of the result.
func (c *caller) meetsOtherCollation(s *site) (found bool) {
	own := s.function.Def.Returns.Collation
	// The expression begins below the innermost query or logical operator that contains the call.
	var root parse.Node
	parse.Walk(c.sql.Tree, func(n parse.Node) bool {
		if span := n.Range(); span.Start > s.call.Start || span.End < s.call.End {
			return false
		}
		_, isExpr := n.(parse.Expr)
		logical, _ := n.(*parse.Binary)
		isLogical := logical != nil && (logical.Op == "AND" || logical.Op == "OR")
		if !isExpr || isLogical {
			root = nil
		} else if root == nil {
			root = n
		}
		return n != parse.Node(s.call)
	})
	parse.Walk(root, func(n parse.Node) bool {
		if name, ok := n.(*parse.ColumnRef); ok && own != "" {
			t := c.columnOf(c.sql.Tree, program.Ref{Use: program.Compared, Column: name.Name.Name})
			hasOtherCollation := t != nil && t.Collation != "" && t.Collation != own
			found = found || hasOtherCollation
		}
		// Between equals, a server prefers Unicode.
		if lit, ok := n.(*parse.Literal); ok && own != "" {
			needsUnicode := !isASCII(lit.Text(c.sql.Text)) && !strings.HasPrefix(own, "utf8mb4")
			found = found || needsUnicode
		}
		if v, ok := n.(*parse.Variable); ok && own != "" {
			found = found || cmp.Or(c.collations[v.Name], own) != own
		}
		return !c.isCall(n)
	})
	return found
}

// checkCollation returns a server's error if a result is compared with a literal of another
// collation. Neither takes precedence, whereas the user variable with the result would.
func (c *caller) checkCollation(s *site) error {
	comparison, ok := parentOf(c.sql.Tree, s.call.Span).(*parse.Binary)
	if !ok || !isComparison(comparison) {
		return nil
	}
	dialect, err := c.vars.Dialect()
	if err != nil {
		return err
	}
	isLiteral := func(e parse.Expr) bool {
		lit, ok := semantics.Unparen(e).(*parse.Literal)
		return ok && lit.Kind == parse.LitString && lit.Introducer == ""
	}
	left, right := s.function.Def.Returns.Collation, dialect.Collation
	sharesCharset := strings.HasPrefix(right, s.function.Def.Returns.Charset+"_")
	prefersBinary := strings.HasSuffix(left, "_bin") || strings.HasSuffix(right, "_bin")
	switch {
	case left == right, !sharesCharset, prefersBinary:
		return nil
	case isLiteral(comparison.Left):
		left, right = right, left
	case !isLiteral(comparison.Right):
		return nil
	}
	return errIllegalMix(left+",COERCIBLE", right+",COERCIBLE", comparison.Op)
}

func isComparison(n parse.Node) bool {
	x, ok := n.(*parse.Binary)
	return ok && slices.Contains([]string{"=", "<=>", "<>", "<", "<=", ">", ">="}, x.Op)
}

// checkCharset returns a server's error if a result would have to take the character set of a
// column or variable, and that is not Unicode. A server converts only a constant in that direction.
func (c *caller) checkCharset(s *site) error {
	returns, parent := &s.function.Def.Returns, parentOf(c.sql.Tree, s.call.Span)
	operands, _ := resultsOf(parent)
	operation := "case"
	switch x := parent.(type) {
	case *parse.Binary:
		if isComparison(x) && c.mariaDB { // MySQL converts the other side instead
			operands, operation = []parse.Expr{x.Left, x.Right}, x.Op
		}
	case *parse.FuncCall:
		if x.Name == "CONCAT" {
			operands = x.Args
		}
		operation = strings.ToLower(x.Name)
	}
	at := slices.IndexFunc(operands, func(e parse.Expr) bool { return semantics.Unparen(e) == parse.Expr(s.call) })
	isConstant := s.isConstant && s.function.Def.Deterministic
	isOneOfTwo := at >= 0 && len(operands) == 2
	if !isOneOfTwo || isConstant || !strings.HasPrefix(returns.Charset, "utf8") {
		return nil
	}
	other := ""
	switch x := semantics.Unparen(operands[1-at]).(type) {
	case *parse.Variable:
		other = c.collations[x.Name]
	case *parse.ColumnRef:
		if t := c.columnOf(c.sql.Tree, program.Ref{Use: program.Compared, Column: x.Name.Name}); t != nil {
			other = t.Collation
		}
	}
	isUnicode := strings.HasPrefix(other, "utf") || strings.HasPrefix(other, "ucs2")
	if other == "" || other == "binary" || isUnicode {
		return nil
	}
	var sides [2]string
	sides[at], sides[1-at] = returns.Collation+",COERCIBLE", other+",IMPLICIT"
	return errIllegalMix(sides[0], sides[1], operation)
}

func errIllegalMix(left, right, operation string) error {
	const illegalMix = 1267
	return raise(illegalMix, "Illegal mix of collations (%s) and (%s) for operation '%s'", left, right, operation)
}
