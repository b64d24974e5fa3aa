// Package apps installs Debian's WordPress and MediaWiki and a Django project on an empty sharded
// keyspace, shards their tables while they serve requests, and upgrades them. It compares their
// output, rows and schemas with those of a single server. "scripts/setup.sh apps" provides the
// applications.
package apps
