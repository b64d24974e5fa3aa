package vschema

import (
	"fmt"
	"slices"
)

// ReadAtomicity says which reads see each cross-shard transaction wholly or not at all. It is a
// setting of a session, a user or a database. The empty value leaves the choice to the next of
// them.
type ReadAtomicity string

// The values.
const (
	NoAtomicity        ReadAtomicity = "off"
	AtomicStatements   ReadAtomicity = "statement" // the default
	AtomicTransactions ReadAtomicity = "transaction"
)

// Check returns an error unless a is one of the values, or empty.
func (a ReadAtomicity) Check() error {
	if a == "" || slices.Contains([]ReadAtomicity{NoAtomicity, AtomicStatements, AtomicTransactions}, a) {
		return nil
	}
	return fmt.Errorf("the read atomicity must be off, statement or transaction, and not %q", string(a))
}
