// Package activity tests `pelorus queries activity` on real clusters.
package activity
