// Package activity tests `pelorus activity` on real clusters.
package activity
