// Package deploy tests installations on several hosts: the packages, the deployment guide, wrong
// setups, and the procedure that secures a running cluster.
package deploy
