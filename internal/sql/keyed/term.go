package keyed

import (
	"fmt"
	"math"
	"math/bits"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// termOf returns the term for the comparison of a column with some values, unless one is unknown.
func (s *scope) termOf(c *catalog.Column, values ...parse.Expr) (_ term, isKnown bool) {
	t := term{column: c}
	for _, expr := range values {
		if s.isTooLarge {
			return t, false
		}
		if days := s.possibleDays(c, expr); days != nil {
			t.values = append(t.values, days...)
			continue
		}
		v := s.keyValue(c, expr)
		source, isUsable := s.sourceOf(v, c)
		// A literal would adopt the collation of c.
		if !isUsable || s.hasOtherCollation(expr, c) {
			return t, false
		}
		// MySQL fails a comparison with an invalid date, which the trigger may have skipped.
		if isDate(c) && source != nil && source.Kind == value.KindString {
			v = "CAST(" + v + " AS DATETIME(6))"
		}
		t.values = append(t.values, v)
	}
	return t, len(values) > 0
}

// storedTerm is termOf for a value that a server converts to the column's type. expr is nil for the
// default.
func (s *scope) storedTerm(c *catalog.Column, expr parse.Expr) (_ term, isKnown bool) {
	if expr == nil || c.Generated != "" || s.isTooLarge {
		return term{}, false
	}
	if days := s.possibleDays(c, expr); days != nil {
		return term{column: c, values: days}, true
	}
	v := s.render(expr)
	source, isUsable := s.sourceOf(v, c)
	v = asStored(v, &c.Type)
	// MySQL stores the DATE of a trigger's row as a number with a time of day.
	_, isColumn := unparen(expr).(*parse.ColumnRef)
	convertsDate := source != nil && isDate(source) && !isDate(c)
	isUsable = isUsable && !(isColumn && convertsDate)
	isUsable = isUsable && s.hasKnownRounding(expr, &c.Type)
	if !isUsable || v == "" {
		return term{}, false
	}
	t := term{column: c, values: []string{v}, inAnyZone: c.Base == "timestamp"}
	if c.Base != "datetime" && c.Base != "time" {
		return t, true
	}
	// sql_mode decides whether further digits of a second are rounded or cut off.
	digits := len(fraction.Find(expr.Range().Text(s.src))) - len(".")
	if digits > c.Scale || source != nil && source.Scale > c.Scale {
		unit := fmt.Sprintf(" INTERVAL %d MICROSECOND", int(math.Pow10(6-c.Scale)))
		t.values = append(t.values, v+" -"+unit, v+" +"+unit)
	}
	return t, true
}

// hasOtherCollation reports whether a string variable in expr does not compare as c does.
func (s *scope) hasOtherCollation(expr parse.Expr, c *catalog.Column) (found bool) {
	parse.Walk(expr, func(n parse.Node) bool {
		if t := s.code.typeOf(n); t != nil && c.Collation != "" {
			// A binary collation wins against any other of its character set.
			isOverruled := t.Charset == c.Charset && c.Collation == c.Charset+"_bin"
			differs := t.Collation != "" && t.Collation != c.Collation
			found = found || differs && !isOverruled
		}
		return !found
	})
	return found
}

// hasKnownRounding reports whether asStored rounds expr as a server does for a type. It does not
// for a DOUBLE, and arithmetic on a string yields one.
func (s *scope) hasKnownRounding(expr parse.Expr, t *catalog.Type) bool {
	if t.Kind != value.KindInt && t.Kind != value.KindUint && t.Kind != value.KindYear {
		return true
	}
	literal, isLiteral := unparen(expr).(*parse.Literal)
	isText := isLiteral && literal.Kind == parse.LitString
	if source := s.code.typeOf(unparen(expr)); source != nil {
		isText = source.Kind == value.KindString || source.Kind == value.KindBytes
	}
	return isText || s.isExactNumber(expr)
}

// isExactNumber reports whether expr is an integer or a DECIMAL, or NULL.
func (s *scope) isExactNumber(expr parse.Expr) bool {
	switch x := unparen(expr).(type) {
	case *parse.Literal:
		if x.Kind != parse.LitFloat {
			return x.Kind != parse.LitString
		}
		// Drivers for JavaScript send every number as a DOUBLE.
		n, err := strconv.ParseFloat(string(x.Range().Text(s.src)), 64)
		return err == nil && n == math.Trunc(n) && math.Abs(n) < 1<<53
	case *parse.Unary:
		return s.isExactNumber(x.Expr)
	case *parse.Binary:
		return s.isExactNumber(x.Left) && s.isExactNumber(x.Right)
	case *parse.FuncCall: // render accepts no CAST to DOUBLE or to a string
		return !slices.Contains(textFunctions(), x.Name)
	}
	t := s.code.typeOf(unparen(expr))
	exactKinds := []value.Kind{value.KindInt, value.KindUint, value.KindDecimal, value.KindDate, value.KindDateTime}
	return t != nil && slices.Contains(exactKinds, t.Kind)
}

func isDate(c *catalog.Column) bool { return c.Kind == value.KindDate || c.Kind == value.KindDateTime }

var fraction = regexp.MustCompile(`\.\d*[1-9]`)

// defaultTerm is storedTerm for the default of a column.
func (s *scope) defaultTerm(c *catalog.Column) (_ term, isKnown bool) {
	if c.Default == "" || c.DefaultIsExpr || c.DefaultMayBeInexact() {
		return term{}, false
	}
	inner := scope{analysis: s.analysis, src: []byte("SELECT " + c.Default), mode: s.modeOf(""), charset: "utf8mb4"}
	tree, err := parse.Parse(inner.src, inner.mode)
	query, isQuery := tree.(*parse.SelectStmt)
	if err != nil || !isQuery {
		return term{}, false
	}
	return inner.storedTerm(c, query.Items[0].Expr)
}

// sourceOf returns the column to which a result of render refers, or nil. isUsable is false if a
// literal cannot take the place of that column in a term for c.
func (s *scope) sourceOf(v string, c *catalog.Column) (source *catalog.Column, isUsable bool) {
	// The keys of several IN lists repeat each value many times.
	const minBytes, maxBytes, factor = 4 << 20, 256 << 20, 32
	s.rendered += len(v)
	s.isTooLarge = s.rendered > min(minBytes+factor*len(s.stmt.Src), maxBytes)

	_, name, after := splitReference(v)
	if name == "" {
		return nil, v != ""
	}
	if strings.Contains(after, referenceMark) { // two references can be to different versions of the row
		return nil, false
	}
	source = s.code.table.Column(name)
	isSameKind := v == reference(source) && source.Kind == c.Kind
	switch source.Kind {
	case value.KindInt, value.KindUint, value.KindDecimal:
		return source, !source.Zerofill || isSameKind
	case value.KindString, value.KindBytes, value.KindDate, value.KindDateTime, value.KindTime:
		return source, true
	case value.KindEnum, value.KindNull: // their literals have another type
		return source, isSameKind && slices.Equal(source.Values, c.Values)
	}
	return source, false
}

// possibleDays returns the values that CURDATE(), DATE(NOW()) or the DATE() of a TIMESTAMP can have
// in any time zone, if c is a DATE. Otherwise it returns nil. Daily totals have such keys.
func (s *scope) possibleDays(c *catalog.Column, expr parse.Expr) (days []string) {
	if c.Base != "date" {
		return nil
	}
	expr = unparen(expr)
	if call := builtinCall(expr, "DATE"); call != nil && len(call.Args) == 1 {
		expr = call.Args[0]
	}
	seconds := ""
	isClock := builtinCall(expr, "CURDATE", "CURRENT_DATE", "UTC_DATE", "NOW", "CURRENT_TIMESTAMP") != nil
	if isClock && !s.stmt.Clock.IsZero() {
		// One link then serves all statements of the hour.
		seconds = fmt.Sprint(s.stmt.Clock.Truncate(time.Hour).Unix())
	}
	if ref, ok := expr.(*parse.ColumnRef); ok && s.code != nil && isRowName(ref.Table.Name.Name) {
		if source := s.readableColumn(ref.Name.Name); source != nil && source.Base == "timestamp" {
			seconds = "UNIX_TIMESTAMP(" + reference(source) + ")"
		}
	}
	if seconds == "" {
		return nil
	}
	for _, epoch := range []string{"19691231", "19700101", "19700102"} {
		days = append(days, "DATE(TIMESTAMP("+epoch+") + INTERVAL "+seconds+" SECOND)")
	}
	return days
}

// builtinCall returns expr if it calls one of some built-in functions, or nil.
func builtinCall(expr parse.Expr, names ...string) *parse.FuncCall {
	if call, ok := expr.(*parse.FuncCall); ok && call.Schema.Name == "" && slices.Contains(names, call.Name) {
		return call
	}
	return nil
}

// asStored returns an expression that rounds, clips or pads a result of render as a server does
// when it stores the value in a type. It returns "" if it knows none.
func asStored(v string, t *catalog.Type) string {
	switch t.Kind {
	case value.KindInt, value.KindUint:
		if n, err := strconv.ParseUint(v, 10, 64); err == nil && n <= t.MaxInteger() {
			return v
		}
		lowest := "0"
		if !t.Unsigned {
			lowest = fmt.Sprint("-", t.MaxInteger()+1)
		}
		return fmt.Sprintf("LEAST(GREATEST(CAST(%s AS DECIMAL(65)), %s), %d)", v, lowest, t.MaxInteger())
	case value.KindDecimal:
		v = fmt.Sprintf("CAST(%s AS DECIMAL(%d, %d))", v, t.Length, t.Scale)
		if t.Unsigned {
			return "GREATEST(" + v + ", 0)"
		}
	case value.KindFloat, value.KindDouble:
		if mayChange := t.Kind == value.KindFloat || t.Length > 0 || t.Unsigned; mayChange {
			return ""
		}
	case value.KindBit, value.KindSet, value.KindEnum: // these compare with a string in another way
		if !isInRange(v, t) && !isMember(v, t) {
			return ""
		}
	case value.KindString, value.KindBytes:
		return asStoredString(v, t)
	case value.KindDate:
		return "CAST(" + v + " AS DATE)"
	case value.KindDateTime:
		return fmt.Sprintf("CAST(%s AS DATETIME(%d))", v, t.Scale)
	case value.KindTime:
		return fmt.Sprintf("CAST(%s AS TIME(%d))", v, t.Scale)
	}
	return v
}

// isInRange reports whether a result of render is a number that a BIT, SET or ENUM can store.
func isInRange(v string, t *catalog.Type) bool {
	n, err := strconv.ParseUint(v, 10, 64)
	switch {
	case err != nil:
		return false
	case t.Kind == value.KindBit:
		return bits.Len64(n) <= t.Length
	case t.Kind == value.KindSet:
		return bits.Len64(n) <= len(t.Values)
	}
	return n <= uint64(len(t.Values))
}

// isMember reports whether a result of render is one label of an ENUM or SET, or only a reference.
func isMember(v string, t *catalog.Type) bool {
	if before, name, after := splitReference(v); name != "" {
		return before == "" && after == "" && t.Kind == value.KindEnum
	}
	_, literal, _ := strings.Cut(v, " ") // after its character set
	return slices.ContainsFunc(t.Values, func(label string) bool { return literal == fmt.Sprintf("x'%x'", label) })
}

func asStoredString(v string, t *catalog.Type) string {
	if t.Base == "binary" {
		return fmt.Sprintf("CAST(%s AS BINARY(%d))", v, t.Length)
	}
	if length, isLiteral := literalLength(v, t.Charset); isLiteral && length <= t.Length && t.Base != "char" {
		return v
	}
	if t.Charset == "" {
		v = "CAST(" + v + " AS BINARY)"
	} else {
		v = fmt.Sprintf("CONVERT(%s USING %s) COLLATE %s", v, t.Charset, t.Collation)
	}
	if t.Length > 0 {
		v = fmt.Sprintf("LEFT(%s, %d)", v, t.Length)
	}
	if t.Base == "char" {
		return "RTRIM(" + v + ")"
	}
	return v
}

// literalLength returns the bytes of a result of render, if that is one string in a character set.
func literalLength(v, charset string) (_ int, isLiteral bool) {
	digits, isLiteral := strings.CutPrefix(v, "_"+charset+" x'")
	return len(digits) / 2, isLiteral && strings.Index(digits, "'") == len(digits)-1
}
