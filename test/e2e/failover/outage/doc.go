// Package outage tests what operators and clients see while a shard takes no writes.
package outage
