// Package failover tests the orchestrator on complete local clusters: failure detection, automatic
// failover, rejoining of diverged replicas, and the operator's commands and hooks.
//
// Packages repair and reparent run individual workflows against in-process agents. Write downtime
// is measured in test/fault.
package failover
