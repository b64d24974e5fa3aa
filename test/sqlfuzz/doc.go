// Package sqlfuzz compares a gateway with a single server on generated SQL. Package gen produces
// the scripts and package script reduces those that fail. See docs/design/sql-fuzzer.md.
package sqlfuzz
