// Package binlog tests the merged binlog on real clusters, with real consumers.
package binlog
