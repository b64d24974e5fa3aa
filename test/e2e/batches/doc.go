// Package batches tests batched DELETE and UPDATE statements on real clusters.
package batches
