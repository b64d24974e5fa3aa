// Package undo tests "pelorus undo" on real clusters.
package undo
