package parse

import "strings"

// maxColumnName is the length in bytes at which the server truncates a column name derived from an
// expression.
const maxColumnName = 255

// ColumnName returns the name that the server gives a select item's result column: the alias, the
// column name, or the expression as written. It returns "" for a star.
func ColumnName(src []byte, item SelectItem, mode Mode) string {
	switch {
	case item.Star:
		return ""
	case item.Alias.Name != "":
		return item.Alias.Name
	}
	switch e := bare(item.Expr).(type) {
	case *ColumnRef:
		return e.Name.Name
	case *Literal:
		switch {
		case e.Kind == LitString:
			return truncateName(stringName(src, e, mode))
		case e.Kind == LitTrue && mode.MariaDB:
			return "TRUE"
		case e.Kind == LitFalse && mode.MariaDB:
			return "FALSE"
		case e.Kind == LitNull:
			return "NULL"
		case e.Kind == LitInt, e.Kind == LitDecimal, e.Kind == LitFloat:
			return truncateName(string(e.Text(src)))
		}
	}
	return truncateName(string(item.Expr.Range().Text(src)))
}

// bare strips parentheses and unary plus. The server omits them when naming a column reference,
// number, string or NULL.
func bare(e Expr) Expr {
	for {
		switch outer := e.(type) {
		case *Paren:
			e = outer.Expr
		case *Unary:
			if outer.Op != "+" {
				return e
			}
			e = outer.Expr
		default:
			return e
		}
	}
}

// stringName returns the column name for a string literal: its value without leading spaces and
// control characters.
func stringName(src []byte, lit *Literal, mode Mode) string {
	l := lexer{src: src, mode: mode, pos: lit.Start}
	t, ok := l.next()
	for ok && t.kind != kindString && t.kind != kindEOF {
		t, ok = l.next()
	}
	if !ok || t.kind != kindString {
		return string(lit.Text(src))
	}
	if !mode.MariaDB { // MySQL uses only the first of several adjacent strings
		end, escaped := skipString(src, int(t.start), !mode.NoBackslashEscapes)
		t.end, t.escaped = int32(end), escaped
	}
	return strings.TrimLeftFunc(l.value(t), func(r rune) bool { return r <= ' ' || r == 0x7f })
}

// truncateName truncates a name to maxColumnName bytes at a character boundary.
func truncateName(s string) string {
	if len(s) <= maxColumnName {
		return s
	}
	n := maxColumnName
	for n > 0 && s[n]&0xc0 == 0x80 {
		n--
	}
	return s[:n]
}

// SameExpr reports whether two expressions have the same tokens. It ignores whitespace, comments,
// the case of keywords and identifiers, and backticks. Literals must be spelled identically. A
// qualified name differs from an unqualified one.
func SameExpr(srcA []byte, a Expr, srcB []byte, b Expr) bool {
	la := lexer{src: a.Range().Text(srcA)}
	lb := lexer{src: b.Range().Text(srcB)}
	for {
		ta, okA := la.next()
		tb, okB := lb.next()
		if !okA || !okB {
			return false
		}
		if ta.kind == kindEOF || tb.kind == kindEOF {
			return ta.kind == tb.kind
		}
		if !sameToken(la.src[ta.start:ta.end], ta.kind, lb.src[tb.start:tb.end], tb.kind) {
			return false
		}
	}
}

func sameToken(a []byte, ka tokenKind, b []byte, kb tokenKind) bool {
	word := func(k tokenKind) bool { return k == kindIdent || k == kindQuoted }
	switch {
	case word(ka) && word(kb):
		return strings.EqualFold(name(a), name(b))
	case ka != kb:
		return false
	case ka == kindUserVar:
		return strings.EqualFold(string(a), string(b))
	}
	return string(a) == string(b)
}
