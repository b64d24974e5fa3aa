// Package sweep takes every kind of workflow through a crash at each of its steps.
package sweep
