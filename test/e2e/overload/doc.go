// Package overload tests on real clusters that a bad statement, row or client harms only itself.
package overload
