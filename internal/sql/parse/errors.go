package parse

import (
	"bytes"
	"fmt"
	"math"
	"strings"
)

// Limits of one statement.
const (
	maxSource = math.MaxInt32 // offsets in tokens and slots are 32 bits
	maxDepth  = 500           // nesting of expressions, queries and table references
	maxChain  = 100_000       // height of an operator tree; bounds the stack depth of Walk
)

// maxNearText is the number of bytes of the statement that the server quotes in error 1064.
const maxNearText = 80

var errTooLong = fmt.Errorf("%w: statement is longer than 2 GB", ErrSyntax)

// SyntaxError is the error of Parse and Split for text that is not a statement. It wraps ErrSyntax.
type SyntaxError struct {
	Pos    int    // byte offset of the unexpected token
	Line   int    // 1-based line number of Pos
	Near   string // up to 80 bytes of the statement from Pos
	Reason string // "" for the ordinary case
}

// Error formats the error like the end of the server's "You have an error in your SQL syntax"
// message.
func (e *SyntaxError) Error() string {
	if e.Reason != "" {
		return fmt.Sprintf("syntax error: %s near '%s' at line %d", e.Reason, e.Near, e.Line)
	}
	return fmt.Sprintf("syntax error near '%s' at line %d", e.Near, e.Line)
}

// Unwrap makes errors.Is(err, ErrSyntax) true.
func (e *SyntaxError) Unwrap() error { return ErrSyntax }

func syntaxError(src []byte, pos int) *SyntaxError {
	pos = min(pos, len(src))
	near := src[pos:]
	if len(near) > maxNearText {
		n := maxNearText
		for n > 0 && near[n]&0xc0 == 0x80 { // do not split a UTF-8 character
			n--
		}
		near = near[:n]
	}
	return &SyntaxError{Pos: pos, Line: 1 + bytes.Count(src[:pos], []byte{'\n'}), Near: string(near)}
}

// ErrorDetail returns the text of err without the leading "syntax error", for callers that add
// their own prefix.
func ErrorDetail(err error) string {
	return strings.TrimLeft(strings.TrimPrefix(err.Error(), "syntax error"), ": ")
}
