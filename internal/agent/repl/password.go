package repl

import (
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// passwordRotated returns true once after a rotation has switched the replication password. The
// replica must then store the new one, or it could not reconnect after the old one is retired.
func (r *Repl) passwordRotated(rs flavor.ReplicaStatus, src Source) bool {
	// Storing the password interrupts replication, so it waits for a healthy moment outside a
	// reparent.
	if src.KeepReceiverStopped || src.Temporary || !threadsRun(rs) {
		return false
	}
	login := r.login.Current()
	r.mu.Lock()
	defer r.mu.Unlock()
	rotated := login.Previous != "" && r.sourcePassword != login.Password
	r.sourcePassword = login.Password
	return rotated
}
