// Package upgrade tests clusters that mix binaries from this tree and from the last release in
// RELEASES. No recovery may start on a healthy shard, a dead primary must be replaced, and clients
// must see no errors. A rollback must work until the upgrade is finalized, and be refused after.
//
// The tests use only what an operator can see: the command line, SQL and the process list.
package upgrade
