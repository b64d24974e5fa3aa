// Package parse parses MySQL and MariaDB statements into a syntax tree in which every node records
// its source span. It also computes fingerprints, which consist of a digest of the statement
// without its literals and the positions of those literals.
//
// The parser is tolerant. It keeps unknown syntax as raw balanced text, provided that it can still
// identify the tables, columns and values involved. It does not resolve names, check types or
// format trees. To rewrite a statement, edit its original text at the spans in the tree.
package parse

import (
	"errors"
	"slices"
	"strings"
)

// Mode contains the session settings that affect parsing.
type Mode struct {
	ANSIQuotes         bool // sql_mode ANSI_QUOTES: "x" is a name
	NoBackslashEscapes bool // sql_mode NO_BACKSLASH_ESCAPES
	PipesAsConcat      bool // sql_mode PIPES_AS_CONCAT
	IgnoreSpace        bool // sql_mode IGNORE_SPACE
	HighNotPrecedence  bool // sql_mode HIGH_NOT_PRECEDENCE
	MariaDB            bool // enables /*M! */ comments and MariaDB's reserved words
	Version            int  // announced server version as in versioned comments, e.g. 80400 or 101119

	// Space is the byte above 0x7f that the client's character set treats as white space, or 0. It
	// is an error outside quotes and comments. See SpaceOf.
	Space byte
	// Seed keys the digests of Fingerprint, so that a client cannot construct a collision.
	Seed uint64
}

// WithSQLMode returns m with the flags of a value of @@sql_mode, such as "ANSI_QUOTES,ANSI".
func (m Mode) WithSQLMode(sqlMode string) Mode {
	// A genuine value has no spaces, and lists the flags that others imply. A server can report any
	// value, and the result must then say how other servers would read it.
	flags := strings.Split(strings.ToUpper(strings.TrimSpace(sqlMode)), ",")
	if slices.ContainsFunc(flags, impliesANSI) {
		flags = append(flags, "ANSI_QUOTES", "PIPES_AS_CONCAT", "IGNORE_SPACE")
	}
	m.ANSIQuotes = slices.Contains(flags, "ANSI_QUOTES")
	m.NoBackslashEscapes = slices.Contains(flags, "NO_BACKSLASH_ESCAPES")
	m.PipesAsConcat = slices.Contains(flags, "PIPES_AS_CONCAT")
	m.IgnoreSpace = slices.Contains(flags, "IGNORE_SPACE")
	m.HighNotPrecedence = slices.Contains(flags, "HIGH_NOT_PRECEDENCE")
	return m
}

// SyntaxModes names the modes for which ChangesSyntax is true, apart from those that imply them.
const SyntaxModes = "ANSI_QUOTES, NO_BACKSLASH_ESCAPES, PIPES_AS_CONCAT or HIGH_NOT_PRECEDENCE"

// ChangesSyntax reports whether a value of @@sql_mode makes a server find other tokens or operands
// in a statement than the empty one does.
func ChangesSyntax(sqlMode string) bool {
	m := Mode{}.WithSQLMode(sqlMode)
	m.IgnoreSpace = false
	return m != Mode{}
}

func impliesANSI(flag string) bool {
	return slices.Contains([]string{"ANSI", "DB2", "MAXDB", "MSSQL", "ORACLE", "POSTGRESQL"}, flag)
}

// AnyVersion is a Mode.Version under which every versioned comment of the flavor is code. It suits
// text that a server has produced, such as SHOW CREATE or the binlog, because a server passes on
// only the versioned comments that it has executed. The exception is PlacementComment, which no
// server executes.
const AnyVersion = 999998

// ErrSyntax is wrapped by every Parse error that is caused by an invalid statement.
var ErrSyntax = errors.New("syntax error")

// SlotKind is the type of a fingerprint slot.
type SlotKind uint8

// Kinds of slots.
const (
	SlotString  SlotKind = iota + 1
	SlotNumber           // integer, decimal or float
	SlotHexBit           // 0x.., x'..', 0b.., b'..'
	SlotParam            // ?
	SlotComment          // a plain comment; excluded from the digest and preserved verbatim
)

// Slot is a range of text that may differ between statements with the same digest.
type Slot struct {
	Start, End int32
	Kind       SlotKind
	Escaped    bool // a string with backslashes or doubled quotes or adjacent parts: needs Unquote
}

// Digest is a 128-bit hash of a statement, excluding the contents of its slots. Two statements with
// the same digest and Mode differ only in their slots.
type Digest struct{ Hi, Lo uint64 }

// SpaceOf returns Mode.Space for a lower-case character set name.
func SpaceOf(charset string) byte {
	switch charset {
	case "latin1", "latin2", "latin5", "latin7", "cp1250", "dec8", "greek", "hebrew", "armscii8", "geostd8":
		return 0xa0
	case "cp852", "cp866", "keybcs2":
		return 0xff
	}
	return 0
}
