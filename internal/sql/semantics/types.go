package semantics

import (
	"bytes"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Class is a group of types whose values the planner treats alike.
type Class uint8

// Classes. The numeric ones are ordered so that arithmetic yields the greater class.
const (
	Unknown  Class = iota // also types such as JSON, which only a server can compare
	Exact                 // an integer or DECIMAL whose text has all its digits
	Quotient              // a DECIMAL that the server holds with more digits than it prints
	Inexact               // FLOAT or DOUBLE
	Temporal
	Text // a character or binary string
)

// Type is the inferred type of an expression. Digits and Scale apply to Exact. They count the
// digits before and after the point, and depend on the expression's literals. Digits is an
// estimate.
type Type struct {
	Class         Class
	Digits, Scale int
}

// Numeric reports whether t is a number.
func (t Type) Numeric() bool { return t.Class >= Exact && t.Class <= Inexact }

// Limits of DECIMAL that both flavors share, and the digits that SUM adds to its argument.
const (
	MaxPrecision = 65
	SumDigits    = 22
	maxScale     = 30
)

var integerDigits = map[string]int{"tinyint": 3, "smallint": 5, "mediumint": 8, "int": 10, "bigint": 19}

// Classify returns the Type of a declared type, which may be nil.
func Classify(t *catalog.Type) Type {
	if t == nil {
		return Type{}
	}
	switch t.Kind {
	case value.KindInt, value.KindUint:
		return Type{Class: Exact, Digits: integerDigits[t.Base]}
	case value.KindDecimal:
		return Type{Exact, t.Length - t.Scale, t.Scale}
	case value.KindFloat, value.KindDouble:
		return Type{Class: Inexact}
	case value.KindDate, value.KindDateTime, value.KindTime:
		return Type{Class: Temporal}
	case value.KindString, value.KindBytes:
		return Type{Class: Text}
	}
	return Type{}
}

// Comparable reports whether = compares values of the two types in the same way as it compares two
// values of either type. Only such equalities are transitive.
func Comparable(a, b *catalog.Type) bool {
	switch class := Classify(a).Class; {
	case a == nil || b == nil || class != Classify(b).Class:
		return false
	case class == Exact:
		// Integers and decimals compare by value, whatever their sizes.
		return true
	case class == Text:
		// With two collations, only one of them decides.
		return a.Collation == b.Collation
	case class == Temporal:
		// A TIMESTAMP is converted through the time zone, and a TIME through the current date.
		return a.Base == b.Base
	}
	return a.Definition() == b.Definition()
}

// TypeOf infers the type of e. It covers common expressions and returns Unknown for the others.
func (u *Unit) TypeOf(e parse.Expr) Type {
	u.Meter.Work(1)
	switch x := Unparen(e).(type) {
	case *parse.ColumnRef:
		if c := u.Refs[x].Column; c != nil {
			return Classify(c.Type)
		}
	case *parse.Literal:
		return u.literalType(x)
	case *parse.IsExpr, *parse.InExpr, *parse.Between:
		return Type{Class: Exact, Digits: 1}
	case *parse.Unary:
		// A sign keeps the type of a number, but converts a string to DOUBLE.
		if t := u.TypeOf(x.Expr); t.Numeric() && (x.Op == "-" || x.Op == "+") {
			return t
		}
	case *parse.Binary:
		return u.binaryType(x)
	case *parse.CaseExpr:
		results := []parse.Expr{x.Else}
		for _, w := range x.Whens {
			results = append(results, w.Result)
		}
		return u.commonType(results)
	case *parse.FuncCall:
		if x.Schema.Name == "" {
			// A qualified name is a stored function, even if it is called COUNT.
			return u.callType(x)
		}
	}
	return Type{}
}

func (u *Unit) literalType(x *parse.Literal) Type {
	switch x.Kind {
	case parse.LitInt, parse.LitDecimal:
		whole, fraction, _ := bytes.Cut(x.Text(u.Src), []byte("."))
		return exact(len(whole), len(fraction))
	case parse.LitString:
		return Type{Class: Text}
	}
	return Type{}
}

func exact(digits, scale int) Type {
	// Beyond these limits, a server rounds or switches to floating point.
	if scale > maxScale || digits+scale > MaxPrecision {
		return Type{}
	}
	return Type{Exact, digits, scale}
}

func (u *Unit) binaryType(x *parse.Binary) Type {
	switch x.Op {
	case "=", "<=>", "<>", "<", "<=", ">", ">=", "AND", "OR", "XOR", "LIKE", "NOT LIKE":
		return Type{Class: Exact, Digits: 1}
	case "DIV":
		return Type{Class: Exact, Digits: integerDigits["bigint"]}
	case "+", "-", "*", "/", "MOD":
	default:
		return Type{}
	}
	left, right := u.TypeOf(x.Left), u.TypeOf(x.Right)
	switch {
	case !left.Numeric() || !right.Numeric(): // such as date arithmetic, or a string as a number
		return Type{}
	case x.Op == "/" || left.Class != Exact || right.Class != Exact:
		// Hidden digits and floating point spread to the whole expression.
		return Type{Class: max(left.Class, right.Class, Quotient)}
	case x.Op == "*":
		return exact(left.Digits+right.Digits, left.Scale+right.Scale)
	}
	return exact(max(left.Digits, right.Digits)+1, max(left.Scale, right.Scale)) // with a carry
}

// commonType returns the type of an expression that yields one of list.
func (u *Unit) commonType(list []parse.Expr) (out Type) {
	for _, e := range list {
		// NULL, also that of a missing ELSE, takes the type of the others.
		if lit, ok := e.(*parse.Literal); e == nil || ok && lit.Kind == parse.LitNull {
			continue
		}
		// The servers' rules for mixed classes are not modeled.
		t := u.TypeOf(e)
		if t.Class == Unknown || out.Class != Unknown && t.Class != out.Class {
			return Type{}
		}
		out = Type{t.Class, max(t.Digits, out.Digits), max(t.Scale, out.Scale)}
	}
	return out
}

func (u *Unit) callType(f *parse.FuncCall) Type {
	switch f.Name {
	case "COUNT", "LENGTH", "CHAR_LENGTH", "YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "DAYOFMONTH", "DAYOFWEEK", "HOUR",
		"MINUTE", "EXTRACT", "DATEDIFF", "TIMESTAMPDIFF", "FIELD", "FIND_IN_SET", "ISNULL", "CRC32",
		"ROW_NUMBER", "RANK",
		"DENSE_RANK":
		return Type{Class: Exact, Digits: 10}
	case "DATE":
		return Type{Class: Temporal}
	case "CONCAT", "CONCAT_WS", "LOWER", "UPPER", "LEFT", "RIGHT", "SUBSTR", "SUBSTRING", "TRIM", "HEX", "DATE_FORMAT":
		return Type{Class: Text}
	case "MIN", "MAX", "COALESCE", "IFNULL":
		return u.commonType(f.Args)
	case "IF":
		// The condition does not affect the type.
		return u.commonType(f.Args[min(1, len(f.Args)):])
	case "ABS", "SUM", "AVG":
		t := u.commonType(f.Args)
		if !t.Numeric() {
			return Type{}
		}
		// An average is a division.
		if f.Name == "AVG" {
			t.Class = max(t.Class, Quotient)
		}
		return t
	}
	return Type{}
}
