// Package guides follows the common case of the main guides as a new user does. It takes the
// commands from the Markdown files, and checks what each guide promises.
package guides
