// Package topology tests that a cluster survives the loss and the restore of etcd's data. It runs
// the commands in docs/runbooks/etcd-outage.md.
package topology
