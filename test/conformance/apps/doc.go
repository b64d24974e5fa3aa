// Package apps runs Debian's WordPress and MediaWiki on a sharded keyspace and on a single server,
// and compares their output and their tables. "scripts/setup.sh apps" provides the applications.
package apps
