// Package arch enforces the project's structural rules as tests: import direction, package purity,
// documentation of packages and exported names, size limits, and a documented reason for each
// dependency. The rules are in rules_test.go, together with each exception and its reason.
package arch
