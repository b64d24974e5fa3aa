// Package txn tests the atomicity of cross-shard transactions. It kills gateway processes, servers
// and connections, both at each step of a commit and at random.
//
// The package contains only tests, which need real MySQL and MariaDB servers.
package txn
