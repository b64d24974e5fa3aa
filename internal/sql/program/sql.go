package program

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// SQL is a statement in which the references to variables have been located. An expression is
// represented by a SELECT with that one item.
type SQL struct {
	Text []byte
	Tree parse.Statement
	Refs []Ref
	// MixesCollations is false if all strings in the statement are known to be literals or
	// variables.
	MixesCollations bool
}

// Expr returns the expression that s stands for.
func (s *SQL) Expr() parse.Expr { return s.Tree.(*parse.SelectStmt).Items[0].Expr }

// Ref is one reference to a variable.
type Ref struct {
	parse.Span
	Variable *Variable
	Use      Use
	// Column names the column that the value is stored in or compared with. It is empty if there is
	// none, and for an INSERT without a list of columns, where Position is the column's number.
	Column   string
	Position int
}

// Use is the context of a reference. It decides how much of the variable's type can matter.
type Use uint8

// Uses of variables.
const (
	General  Use = iota
	Stored       // it is the whole value of a column in an INSERT or UPDATE
	Compared     // it is compared with a column
	Operand      // it is used as a number
	Count        // it is a number of rows in LIMIT
	Argument     // it is an argument of CALL
)

// Lookup returns the variable that a name denotes, or nil if it denotes a column.
type Lookup func(*parse.ColumnRef) *Variable

// NewSQL locates the variables in a statement.
func NewSQL(text []byte, tree parse.Statement, lookup Lookup) *SQL {
	s := &SQL{Text: text, Tree: tree}
	f := refFinder{lookup: lookup, contexts: map[parse.Expr]Ref{}, columns: map[*parse.ColumnRef]bool{}}
	parse.Walk(resolvedPart(tree), func(n parse.Node) bool {
		f.noteContexts(n)
		name, isName := n.(*parse.ColumnRef)
		switch {
		case !isName:
			s.MixesCollations = s.MixesCollations || hasOwnCollation(n)
		case f.columns[name]:
		case lookup(name) == nil:
			s.MixesCollations = true
		default:
			ref := f.contexts[name]
			ref.Span, ref.Variable = name.Span, lookup(name)
			s.Refs = append(s.Refs, ref)
		}
		return true
	})
	return s
}

// resolvedPart returns the part of a statement in which a name can denote a variable, or nil.
func resolvedPart(tree parse.Statement) parse.Node {
	if x, isDDL := tree.(*parse.DDLStmt); isDDL {
		if x.Object != "TABLE" || x.Query == nil {
			return nil
		}
		return x.Query
	}
	return tree
}

// refFinder learns the context of an expression from its parent, which a walk visits first.
type refFinder struct {
	lookup   Lookup
	contexts map[parse.Expr]Ref
	columns  map[*parse.ColumnRef]bool // names that no variable can hide
}

func (f *refFinder) noteContexts(n parse.Node) {
	switch x := n.(type) {
	case *parse.Paren:
		f.contexts[x.Expr] = f.contexts[x]
	case *parse.InsertStmt:
		for _, row := range x.Rows {
			for i, e := range row.Values {
				ref := Ref{Use: Stored, Position: i}
				if i < len(x.Columns) {
					ref.Column = x.Columns[i].Name
				}
				f.contexts[e] = ref
			}
		}
		f.noteAssignments(x.Set)
		f.noteAssignments(x.OnDuplicate)
	case *parse.UpdateStmt:
		f.noteAssignments(x.Set)
		f.noteLimit(x.Limit)
	case *parse.DeleteStmt:
		f.noteLimit(x.Limit)
	case *parse.SelectStmt:
		f.noteLimit(x.Limit)
	case *parse.SetOpStmt:
		f.noteLimit(x.Limit)
	case *parse.ParenQuery:
		f.noteLimit(x.Limit)
	case *parse.TableStmt:
		f.noteLimit(x.Limit)
	case *parse.CallStmt:
		f.note(Argument, x.Args...)
	case *parse.Binary:
		f.noteOperator(x)
	case *parse.Unary:
		if x.Op != "BINARY" {
			f.note(Operand, x.Expr)
		}
	case *parse.InExpr:
		f.noteCompared(x.Expr, x.List...)
	case *parse.Between:
		f.noteCompared(x.Expr, x.Low, x.High)
	case *parse.FuncCall:
		if x.Name == "VALUES" || x.Name == "VALUE" {
			f.noteColumns(x.Args...)
		}
	case *parse.Match:
		f.noteColumns(x.Columns...)
	}
}

func (f *refFinder) note(use Use, list ...parse.Expr) {
	for _, e := range list {
		f.contexts[e] = Ref{Use: use}
	}
}

func (f *refFinder) noteColumns(list ...parse.Expr) {
	for _, e := range list {
		if name, ok := e.(*parse.ColumnRef); ok {
			f.columns[name] = true
		}
	}
}

func (f *refFinder) noteAssignments(list []parse.Assignment) {
	for i := range list {
		f.columns[&list[i].Column] = true
		f.contexts[list[i].Value] = Ref{Use: Stored, Column: list[i].Column.Name.Name}
	}
}

func (f *refFinder) noteLimit(limit *parse.Limit) {
	if limit != nil {
		f.note(Count, limit.Count, limit.Offset)
	}
}

func (f *refFinder) noteOperator(x *parse.Binary) {
	if _, addsToDate := x.Right.(*parse.Interval); addsToDate {
		return
	}
	switch x.Op {
	case "=", "<=>", "<>", "<", "<=", ">", ">=":
		f.noteCompared(x.Left, x.Right)
		f.noteCompared(x.Right, x.Left)
	case "+", "-", "*", "/", "DIV", "MOD", "AND", "OR", "XOR", "|", "&", "^", "<<", ">>":
		f.note(Operand, x.Left, x.Right)
	}
}

// noteCompared records that the values are compared with other.
func (f *refFinder) noteCompared(other parse.Expr, values ...parse.Expr) {
	if f.isNumber(other) {
		f.note(Operand, values...)
	}
	if len(values) > 0 && !slices.ContainsFunc(values, func(e parse.Expr) bool { return !f.isNumber(e) }) {
		f.note(Operand, other)
	}
	if column, ok := other.(*parse.ColumnRef); ok && f.lookup(column) == nil {
		for _, e := range values {
			f.contexts[e] = Ref{Use: Compared, Column: column.Name.Name}
		}
	}
}

// isNumber reports whether an expression is known to be a number.
func (f *refFinder) isNumber(e parse.Expr) bool {
	e = semantics.Unparen(e)
	switch x := e.(type) {
	case *parse.ColumnRef:
		v := f.lookup(x)
		return v != nil && v.Type.Kind.Numeric()
	case *parse.Binary:
		_, startsWithInterval := x.Left.(*parse.Interval)
		_, endsWithInterval := x.Right.(*parse.Interval)
		isArithmetic := slices.Contains([]string{"+", "-", "*", "/", "DIV", "MOD"}, x.Op)
		return isArithmetic && !startsWithInterval && !endsWithInterval
	}
	lit, ok := e.(*parse.Literal)
	return ok && slices.Contains([]parse.LitKind{parse.LitInt, parse.LitDecimal, parse.LitFloat, parse.LitTrue,
		parse.LitFalse}, lit.Kind)
}

// hasOwnCollation reports whether a node other than a column may bring a collation of its own into
// a statement.
func hasOwnCollation(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.FuncCall:
		return x.Schema.Name != "" || !keepsCollation(x.Name)
	case *parse.Binary:
		return x.Op == "->" || x.Op == "->>" || x.Op == ":="
	case *parse.Unary:
		return x.Op == "BINARY"
	case *parse.Variable, *parse.Collate, *parse.RawExpr, *parse.Subquery, *parse.Derived, *parse.SetOpStmt:
		return true
	case *parse.SelectStmt:
		return len(x.From) > 0
	}
	return false
}

// keepsCollation reports whether a built-in function returns a number, a time, or a string with the
// collation of its arguments.
func keepsCollation(function string) bool {
	switch function {
	case "CONCAT", "CONCAT_WS", "IF", "IFNULL", "COALESCE", "NULLIF", "LENGTH", "CHAR_LENGTH", "UPPER", "LOWER",
		"TRIM", "LTRIM", "RTRIM", "SUBSTRING", "SUBSTR", "SUBSTRING_INDEX", "LEFT", "RIGHT", "REPLACE", "LOCATE",
		"INSTR", "FIND_IN_SET":
		return true
	}
	return ignoresCollation(function)
}

// ignoresCollation reports whether a built-in function is known to make no string.
func ignoresCollation(function string) bool {
	switch function {
	case "NOW", "CURRENT_TIMESTAMP", "CURDATE", "UTC_TIMESTAMP", "UNIX_TIMESTAMP", "COUNT", "SUM", "MIN", "MAX",
		"AVG", "ABS", "ROUND", "LAST_INSERT_ID", "ROW_COUNT":
		return true
	}
	return false
}

// usesCollation reports whether collation_connection may affect a statement. It gives literals
// their collation, and numbers theirs when they become strings.
func (s *SQL) usesCollation() (uses bool) {
	switch s.Tree.(type) {
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt, *parse.TxnStmt:
	default:
		return true
	}
	f := refFinder{
		lookup: func(*parse.ColumnRef) *Variable { return nil }, contexts: map[parse.Expr]Ref{},
		columns: map[*parse.ColumnRef]bool{},
	}
	parse.Walk(s.Tree, func(n parse.Node) bool {
		f.noteContexts(n)
		switch x := n.(type) {
		case *parse.Literal:
			isASCII := !slices.ContainsFunc(x.Text(s.Text), func(b byte) bool { return b > '~' })
			isOnlyStored := f.contexts[x].Use == Stored && isASCII
			uses = uses || x.Kind == parse.LitString && !isOnlyStored
		case *parse.FuncCall:
			uses = uses || x.Schema.Name != "" || !ignoresCollation(x.Name)
		case *parse.Binary:
			uses = uses || x.Op == "||"
		case *parse.RawExpr, *parse.Variable, *parse.CaseExpr, *parse.SetOpStmt, *parse.TableFunc:
			uses = true
		}
		return !uses
	})
	return uses
}
