// Package insight tests the query commands, the metrics and the alert rules against a real cluster.
package insight
