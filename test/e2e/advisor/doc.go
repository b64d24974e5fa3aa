// Package advisor tests `vschema suggest` and `schema diff` on real clusters.
package advisor
