// Package soak ages one cluster. Checked clients run through two gateways while a seeded schedule
// overlaps an operator's commands with faults. See docs/design/soak.md, and run it with
// `make soak`.
//
// The package contains only tests. Each operation, client and check is a method of the type
// operations, clients or checks, in a file of its own. The soak finds the methods by reflection, so
// a new one needs no change to another file.
package soak
