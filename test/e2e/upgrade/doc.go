// Package upgrade tests clusters that mix binaries from this tree and from each of the last two
// releases, in every supported upgrade and downgrade order. No recovery may start on a healthy
// shard, and a dead primary must be replaced. Planned reparents between old and new tablets must
// work, and clients must see no errors.
//
// The tests use only what an operator can see: the command line, SQL and the process list.
package upgrade
