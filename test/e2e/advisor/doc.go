// Package advisor tests `schema suggest` and `schema diff` on real clusters.
package advisor
