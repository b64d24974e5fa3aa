package session

import "github.com/pelorusdb/pelorus/internal/gateway/backend"

// CheckClient stops the running statement if the client has disconnected and the statement's
// backend.HangUpPolicy allows it. It is safe for concurrent use.
func (s *Session) CheckClient() {
	if !peerClosed(s.conn.socket) {
		return
	}
	// Closing a TLS connection writes to it, which must not delay the checks of other clients.
	if f := s.conn.onHangUp.Swap(nil); f != nil {
		go (*f)()
	}
	if s.back.StopForHangUp() {
		go s.Kill(false)
	}
}

// setHangUpPolicy applies the policy for the plan of st, which has sent nothing yet.
func (st *statement) setHangUpPolicy(s *Session) error {
	// To the client, the statements of one command, or the executions of a bulk, are one write.
	if s.back.PartsWritten() > 0 {
		return s.back.SetHangUpPolicy(backend.Finish)
	}
	return s.back.SetHangUpPolicy(backend.HangUpPolicyOf(st.plan))
}

// KillOnHangUp ends the session if its client disconnects before stop is called.
func (v services) KillOnHangUp() (stop func()) { return v.OnHangUp(func() { v.s.Kill(false) }) }

// OnHangUp calls f in another goroutine if the client disconnects before stop is called. Of nested
// calls, only the innermost is in effect.
func (v services) OnHangUp(f func()) (stop func()) {
	outer := v.s.conn.onHangUp.Swap(&f)
	return func() { v.s.conn.onHangUp.Store(outer) }
}
