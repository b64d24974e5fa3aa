package program

import "strings"

// Handler is DECLARE ... HANDLER.
type Handler struct {
	Exits      bool // the block ends after Body
	Conditions []Match
	Body       Stmt
}

// Match is one of the conditions of a handler. Only one field is set.
type Match struct {
	Errno uint16
	State string
	Class Class
}

// Class is a condition that stands for many SQLSTATE values.
type Class uint8

// The classes SQLWARNING, NOT FOUND and SQLEXCEPTION.
const (
	Warnings Class = iota + 1
	NotFound
	Exceptions
)

// Raised describes a condition that a statement has raised.
type Raised struct {
	Errno uint16
	State string
	Level string // "Note", "Warning" or "Error"
}

// HandlerFor returns the block's handler for a condition, or nil. A handler for the error number
// takes precedence over one for the SQLSTATE, and that over one for a class. Among equals, the
// first one counts.
func (b *Block) HandlerFor(c Raised) (found *Handler) {
	best := 0
	for _, h := range b.Handlers {
		for _, m := range h.Conditions {
			if rank := m.rank(c); rank > best {
				found, best = h, rank
			}
		}
	}
	return found
}

// rank returns how specifically m matches c, or 0 if it does not.
func (m Match) rank(c Raised) int {
	switch {
	case m.Errno != 0 && m.Errno == c.Errno:
		return 3
	case m.State != "" && m.State == c.State:
		return 2
	case m.Class.contains(c):
		return 1
	}
	return 0
}

func (class Class) contains(c Raised) bool {
	hasWarningState, isNotFound := strings.HasPrefix(c.State, "01"), strings.HasPrefix(c.State, "02")
	switch class {
	case Warnings:
		return hasWarningState || c.Level == "Warning"
	case NotFound:
		return isNotFound
	case Exceptions:
		return c.Level == "Error" && !hasWarningState && !isNotFound
	}
	return false
}
