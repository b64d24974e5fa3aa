// Package upgrade tests clusters that mix binaries from this tree and from the previous release, in
// every supported upgrade and downgrade order. Healthy shards must be left alone, and failures must
// be repaired once a control node from this tree is the leader. Planned reparents between old and
// new tablets must work, and clients must see no errors.
//
// The tests use only what an operator can see: the command line, SQL and the process list.
package upgrade
