package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	// heartbeat is the source's heartbeat period. A receiver drops an idle connection after
	// netTimeout and retries every reconnectDelay.
	heartbeat      = 500 * time.Millisecond
	netTimeout     = 2 * time.Second
	reconnectDelay = time.Second
)

// Errors that stop a receiver. flavor.ReceiverFailure classifies them by their text.
var (
	errDiverged = errors.New("the replica's position is not in the master's binlog")
	errPurged   = errors.New("the source has purged the required binary logs")
)

// errnoOutOfOrder stops a MariaDB applier at a sequence number that is already in use.
const errnoOutOfOrder = 1950

// dump models the source's dump thread for one connected receiver.
type dump struct {
	// next is the binlog index of the next transaction to send, and got the index of the next one
	// to arrive.
	next, got int
	semi      bool
	// live is true once the receiver has completed the connection.
	live bool
	// due is the arrival time of the last message. It keeps the messages of a connection in order.
	due time.Duration
}

// receiver models a replica's receiver (I/O) thread.
type receiver struct {
	running bool
	proc    *engine.Proc
	// stream is the current connection, or nil. from is the server at its other end.
	stream      *dump
	from        *server
	lastEventAt time.Duration // in simulated time
	errno       uint32
	text        string
}

// connectedVia reports whether the receiver is connected to s through d.
func (r receiver) connectedVia(s *server, d *dump) bool {
	return r.running && r.from == s && r.stream == d
}

// state returns the value of Replica_IO_Running.
func (r receiver) state() string {
	switch {
	case r.stream != nil:
		return "Yes"
	case r.running:
		return "Connecting"
	}
	return "No"
}

// startReceiver starts the receiver if a source is configured and it is not already running.
func (s *server) startReceiver() {
	if s.source == nil || s.receiver.running {
		return
	}
	s.receiver = receiver{running: true, lastEventAt: s.w.Now()}
	s.receiver.proc = s.Spawn(s.receive)
}

// stopReceiver stops the receiver and keeps the relay log.
func (s *server) stopReceiver() {
	if p := s.receiver.proc; p != nil && s.receiver.running {
		s.disconnect()
		p.End()
	}
	s.receiver = receiver{}
}

func (s *server) disconnect() {
	if r := &s.receiver; r.stream != nil {
		if r.from.dumps[s] == r.stream {
			delete(r.from.dumps, s)
		}
		r.stream, r.from = nil, nil
	}
}

// startApplier starts the applier. MariaDB discards the relay log if both threads were stopped.
func (s *server) startApplier() {
	if s.source == nil || s.applier {
		return
	}
	if s.mariadb && !s.receiver.running {
		s.dropRelay()
	}
	s.applier = true
	s.apply()
}

func (s *server) dropRelay() { s.relay = nil }

// recoverRelayLog waits briefly for a restarted MariaDB replica to replay its relay log.
func (s *server) recoverRelayLog(p *engine.Proc) error {
	if s.replaying && !p.Until(time.Second, 50*time.Millisecond, func() bool { return s.allApplied() || !s.applier }) {
		return errServerTimeout
	}
	s.replaying = false
	return nil
}

// stopReplication stops both threads.
func (s *server) stopReplication() {
	s.stopReceiver()
	s.applier = false
	if s.mariadb {
		s.dropRelay()
	}
}

// setSource changes the replication source. The relay log survives only on MySQL, and only if the
// applier is running.
func (s *server) setSource(t *tablet) {
	s.stopReceiver()
	if s.mariadb || !s.applier {
		s.applier = false
		s.dropRelay()
	}
	if s.source == nil {
		s.stray = nil
	}
	s.source, s.applierErrno = t, 0
}

// resetReplica stops replication and removes the source configuration.
func (s *server) resetReplica() {
	s.stopReplication()
	s.source, s.relay, s.applierErrno = nil, nil, 0
}

// receive is the main loop of the receiver.
func (s *server) receive(p *engine.Proc) {
	for {
		src := s.source.server
		d, err := engine.Call(p, src.Actor, time.Second, func(*engine.Proc) (*dump, error) { return src.connect(s) })
		switch {
		case err == nil:
			s.receiver.stream, s.receiver.from, s.receiver.lastEventAt = d, src, s.w.Now()
			s.receiver.errno, s.receiver.text = 0, ""
			d.live, s.sourceID = true, src.id
			src.sendBinlog()
			s.listen(p, src, d)
			s.disconnect()
			p.Sleep(50 * time.Millisecond)
			continue
		case errors.Is(err, errDiverged), errors.Is(err, errPurged):
			s.receiver.errno, s.receiver.text = 1236, err.Error()
			s.receiver.running = false
			return
		case errors.Is(err, engine.ErrRefused):
			s.receiver.errno, s.receiver.text = 2003, "error connecting to source: Can't connect to server (111)"
		default:
			s.receiver.errno, s.receiver.text = 2003, "error connecting to source: Can't connect to server (110)"
		}
		p.Sleep(reconnectDelay)
	}
}

// listen blocks until the connection breaks or times out. Instead of simulating each heartbeat, it
// checks whether one would have arrived.
func (s *server) listen(p *engine.Proc, src *server, d *dump) {
	incarnation := src.Incarnation()
	for {
		p.Sleep(heartbeat)
		linked := s.w.Linked(src.Host, s.Host)
		if linked && (!src.Up() || src.Incarnation() != incarnation) {
			s.receiver.errno, s.receiver.text = 2013, "Lost connection to server during query"
			return
		}
		if linked && !src.Paused() && src.dumps[s] == d {
			s.receiver.lastEventAt = s.w.Now()
			src.sendBinlog()
		}
		if src.dumps[s] != d && linked {
			return
		}
		if s.w.Now()-s.receiver.lastEventAt > netTimeout {
			s.receiver.errno, s.receiver.text = 2013, "Lost connection to server during query"
			return
		}
	}
}

// connect accepts a replica's connection on the source and determines where the dump starts.
func (s *server) connect(r *server) (*dump, error) {
	have := map[*txn]bool{}
	for _, t := range r.binlog {
		have[t] = true
	}
	for _, t := range r.relay {
		have[t] = true
	}
	for _, t := range r.stray {
		if !s.has(t) {
			delete(have, t)
		}
	}
	d := &dump{semi: r.semiSyncReplica}
	for d.next < len(s.binlog) && have[s.binlog[d.next]] {
		delete(have, s.binlog[d.next])
		d.next++
	}
	if s.mariadb && len(have) > 0 {
		return nil, errDiverged
	}
	if d.next < s.purged {
		return nil, errPurged
	}
	d.got = d.next
	s.dumps[r] = d
	return d, nil
}

// sendBinlog sends new transactions to the connected replicas.
func (s *server) sendBinlog() {
	for _, t := range s.w.tablets {
		r := t.server
		d := s.dumps[r]
		if d == nil || !d.live || d.next >= len(s.binlog) || !s.usable() || !s.w.Linked(s.Host, r.Host) {
			continue
		}
		from, upTo := d.next, len(s.binlog)
		batch := s.binlog[from:upTo:upTo]
		d.next = upTo
		d.due = max(d.due, s.w.Now()+s.w.Delay(s.Host, r.Host))
		s.w.After(d.due-s.w.Now(), func() {
			if from != d.got || !s.w.Linked(s.Host, r.Host) {
				d.next = d.got // resent when the network recovers
				return
			}
			d.got = upTo
			r.After(0, func() { r.receiveBatch(s, d, batch, upTo) })
		})
	}
}

// receiveBatch appends transactions to the relay log and sends the semi-sync ACK.
func (r *server) receiveBatch(s *server, d *dump, batch []*txn, upTo int) {
	if !r.receiver.connectedVia(s, d) {
		return
	}
	r.receiver.lastEventAt = r.w.Now()
	for _, t := range batch {
		if !r.has(t) {
			r.relay = append(r.relay, t)
		}
		t.replicated = true
	}
	r.apply()
	if !d.semi {
		return
	}
	r.w.Send(r.Host, s.Actor, func() {
		if s.dumps[r] == d {
			s.handleAck(upTo)
		}
	})
}

// has reports whether t is in the relay log or binlog. It searches backward, since t is usually
// recent.
func (s *server) has(t *txn) bool {
	for _, list := range [][]*txn{s.relay, s.binlog} {
		for _, l := range slices.Backward(list) {
			if l == t {
				return true
			}
		}
	}
	return false
}

// apply applies the relay log at a rate of one transaction per applyEvery.
func (s *server) apply() {
	if s.applying || !s.applier || len(s.relay) == 0 {
		return
	}
	s.applying = true
	s.After(s.applyEvery, func() {
		s.applying = false
		if !s.applier || len(s.relay) == 0 {
			return
		}
		if s.mariadb && s.relay[0].seq < s.nextSeq() {
			s.applier, s.applierErrno = false, errnoOutOfOrder
			return
		}
		s.binlog = append(s.binlog, s.relay[0])
		s.relay = s.relay[1:]
		s.visible = len(s.binlog)
		s.sendBinlog()
		s.apply()
	})
}

// allApplied reports whether the relay log is empty.
func (s *server) allApplied() bool { return len(s.relay) == 0 }
