// Package operator tests the orchestrator's command line interface on a real cluster. It inspects
// findings, blocks and allows recoveries, reads the recovery history and receives hooks. Commands
// are checked with both text and JSON output.
//
// Other packages test the correctness of the recoveries themselves.
package operator
