package session

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// hangUpInterval is the time between checks of the client's socket during a multi-shard read.
const hangUpInterval = time.Second

// killOnHangUp ends the session if its client disconnects before stop is called. An abandoned query
// would otherwise keep its temporary tables and connections until it produced a row.
func (s *Session) killOnHangUp() (stop func()) { return s.onHangUp(func() { s.Kill(false) }) }

// onHangUp calls f in another goroutine if the client disconnects before stop is called.
func (s *Session) onHangUp(f func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	// The timer spares short statements a goroutine.
	timer := time.AfterFunc(hangUpInterval, func() {
		for !peerClosed(s.conn.socket) {
			if retry.Sleep(ctx, hangUpInterval) != nil {
				return
			}
		}
		f()
	})
	return func() {
		timer.Stop()
		cancel()
	}
}
