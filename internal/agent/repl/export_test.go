package repl

// BeforeDisconnect makes Demote call f after the last check of the sessions and before it
// disconnects them.
func (r *Repl) BeforeDisconnect(f func()) { r.beforeDisconnect = f }
