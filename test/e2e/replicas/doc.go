// Package replicas tests replica reads on real clusters: read/write splitting, replica targets, and
// gathered queries on read-only servers.
package replicas
