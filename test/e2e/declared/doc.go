// Package declared edits the spec of real local clusters while clients read and write.
package declared
