package parse

// Lexeme is a token, for callers that inspect text without a syntax tree, such as a routine body.
type Lexeme struct {
	Span
	Kind     LexemeKind
	Word     string // an unquoted word in upper case, or an operator
	Name     string // a word or quoted identifier, without quotes
	Variable string // a user variable, without the @
	Value    string // the value of a string literal
}

// LexemeKind is the class of a token. It is 0 for operators, variables and parameters.
type LexemeKind uint8

// Kinds of tokens.
const (
	LexName   LexemeKind = iota + 1 // a word or a quoted identifier
	LexString                       // one string, or several adjacent ones
	LexNumber                       // also a hexadecimal or bit literal
)

// Lexemes splits src into tokens. It stops at the first invalid token.
func Lexemes(src []byte, mode Mode) Cursor {
	var out Cursor
	l := lexer{src: src, mode: mode}
	for t, ok := l.next(); ok && t.kind != kindEOF; t, ok = l.next() {
		x := Lexeme{Span: t.span()}
		text := src[t.start:t.end]
		switch t.kind {
		case kindIdent:
			x.Kind = LexName
			x.Name = string(text)
			x.Word = upperASCII(x.Name)
		case kindQuoted:
			x.Kind = LexName
			x.Name = name(text)
		case kindUserVar:
			x.Variable = userVar(text)
		case kindInt, kindDecimal, kindFloat, kindHex, kindBit:
			x.Kind = LexNumber
		case kindString:
			x.Kind = LexString
			x.Value = l.value(t)
		case kindPunct, kindSysVar:
			x.Word = string(text)
		}
		out = append(out, x)
	}
	return out
}

// Tokenizes reports whether all of src consists of valid tokens.
func Tokenizes(src []byte, mode Mode) bool {
	l := lexer{src: src, mode: mode}
	for {
		if t, ok := l.next(); !ok || t.kind == kindEOF {
			return ok
		}
	}
}
