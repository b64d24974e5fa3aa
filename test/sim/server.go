package sim

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// Errors that a server returns for a statement.
var (
	errReadOnly   = errors.New("the server is read-only")
	errOffline    = errors.New("the server is in offline mode")
	errConnKilled = errors.New("the connection was killed")
	errDiskFull   = errors.New("the disk is full")
	errBlocked    = errors.New("setting read_only is blocked by unacknowledged commits")
)

// txn is a transaction in a binlog. It is shared by all servers that have it.
type txn struct {
	// server and seq form the GTID. The sequence is global on MariaDB and per server on MySQL.
	server uint32
	seq    uint64
	// write is the ID of the client write, and term is the primary term that this transaction
	// starts. Each is 0 if it does not apply.
	write int
	term  uint64
	// at is when it was written.
	at time.Duration
	// replicated is set when a replica receives it. Only the checker reads it.
	replicated bool
}

func (t *txn) byOperator() bool { return t.write == 0 && t.term == 0 }

// session is an application connection.
type session struct{ killed bool }

// commit is a write whose client is waiting for the result.
type commit struct {
	// at is the length of the binlog up to and including this transaction.
	at    int
	conn  *session
	reply func(error)
}

// server models the durable and volatile state of a MySQL or MariaDB server. Its behavior is based
// on experiments with both flavors.
type server struct {
	*engine.Actor
	w       *world
	tab     *tablet
	mariadb bool
	// id is the server ID, from which the UUID is derived.
	id uint32

	// Only binlog[:visible] is committed in the storage engine and visible to reads.
	binlog  []*txn
	visible int
	// purged is the number of transactions that are no longer in the binlog files.
	purged int
	// stray lists an operator's writes, which a MariaDB replica's gtid_slave_pos does not include.
	stray []*txn
	// relay holds the transactions that are received but not yet applied.
	relay []*txn
	// source is the configured replication source.
	source *tablet

	// The remaining fields are lost when the process exits.
	readOnly, offline               bool
	semiSyncSource, semiSyncReplica bool
	receiver                        receiver
	applier                         bool
	applierErrno                    uint32
	sourceID                        uint32 // of the last source that the receiver connected to
	dumps                           map[*server]*dump
	waiting                         []commit
	blocking                        int // pending statements that set read_only
	sessions                        []*session
	noTx, yesTx                     uint64
	diskFull                        bool
	stuck                           []commit // MariaDB on a full disk: writes that hang
	applyEvery                      time.Duration
	startedAt                       time.Duration
	applying, replaying             bool
	writableTerm                    uint64
	cachedLen                       int
	cachedSet                       gtid.Set
	// isIDVerified is true once the agent has set a source since the server started.
	isIDVerified bool
}

func newServer(w *world, t *tablet) *server {
	s := &server{Actor: w.Actor("server "+t.alias, t.host), w: w, tab: t, id: t.id, mariadb: w.spec.Flavor == mariadb}
	s.start(false)
	return s
}

// start starts the server fenced and with replication stopped.
func (s *server) start(primary bool) {
	s.Start()
	if !s.mariadb || primary {
		s.visible = len(s.binlog) // crash recovery commits the whole binlog
	} else {
		s.truncate(s.visible) // the engine had not committed the rest
	}
	s.readOnly, s.offline = true, !s.mariadb
	s.semiSyncSource, s.semiSyncReplica = false, false
	s.receiver, s.applier, s.applying = receiver{}, false, false
	s.applierErrno = 0
	if s.mariadb && s.source != nil { // the agent replays the relay log before it does anything else
		s.applier, s.replaying = true, true
		s.apply()
	}
	s.dumps = map[*server]*dump{}
	s.waiting, s.stuck, s.sessions, s.blocking = nil, nil, nil, 0
	s.noTx, s.yesTx = 0, 0
	s.startedAt, s.isIDVerified = s.w.Now(), false
	if s.w.bug(bugWritableAtStart) {
		s.readOnly, s.offline = false, false
	}
}

// truncate keeps the first n transactions, all of them committed.
func (s *server) truncate(n int) {
	s.binlog, s.visible, s.cachedLen, s.cachedSet = s.binlog[:n:n], n, 0, gtid.Set{}
}

// renumber gives the server an identity that no server has had.
func (s *server) renumber() { s.id += uint32(len(s.w.tablets)) }

// ackWait returns how long the oldest commit has been waiting for an ACK.
func (s *server) ackWait() time.Duration {
	if len(s.waiting) == 0 {
		return 0
	}
	return s.w.Now() - s.binlog[s.waiting[0].at-1].at
}

// crash kills the process. Waiting clients get no response.
func (s *server) crash() {
	if s.Up() {
		s.Kill()
		for s.mariadb && s.visible > s.purged && s.unflushed(s.binlog[s.visible-1]) {
			s.visible--
		}
		s.waiting, s.sessions = nil, nil
		s.dumps = map[*server]*dump{}
	}
}

// flushInterval is how often MariaDB's storage engine flushes its commits. Until then a commit is
// durable only in the binlog, even if the client has received OK.
const flushInterval = time.Second

// unflushed reports whether a write that this server committed as primary would revert to the
// prepared state after a crash.
func (s *server) unflushed(t *txn) bool {
	return t.server == s.id && t.write != 0 && s.w.Now()-t.at < flushInterval
}

// usable reports whether the server responds to statements.
func (s *server) usable() bool { return s.Up() && !s.Paused() }

// executed returns the server's executed GTID position.
func (s *server) executed() gtid.Position { return s.at(s.executedLen()) }

// executedLen returns the number of executed transactions. MariaDB counts commits that wait for an
// ACK.
func (s *server) executedLen() int {
	if s.mariadb {
		return len(s.binlog)
	}
	return s.visible
}

// written returns the position of the whole binlog, including commits that wait for an ACK. On
// MySQL this is gtid_executed plus gtid_owned.
func (s *server) written() gtid.Position { return s.at(len(s.binlog)) }

// at returns the position after the first n transactions of the binlog.
func (s *server) at(n int) gtid.Position {
	if s.mariadb {
		var d gtid.Domains
		if n > 0 {
			d = d.Add(s.binlog[n-1].triple())
		}
		return gtid.FromDomains(d)
	}
	if n < s.cachedLen {
		s.cachedLen, s.cachedSet = 0, gtid.Set{}
	}
	for ; s.cachedLen < n; s.cachedLen++ {
		t := s.binlog[s.cachedLen]
		s.cachedSet = s.cachedSet.Add(sid(t.server), int64(t.seq))
	}
	return gtid.FromSet(s.cachedSet)
}

func (t *txn) triple() gtid.Triple { return gtid.Triple{Domain: 0, Server: t.server, Seq: t.seq} }

// sid derives a server's UUID from its server ID.
func sid(id uint32) gtid.SID {
	var s gtid.SID
	s.UUID[15] = byte(id)
	return s
}

func uuid(id uint32) string { return fmt.Sprintf("00000000-0000-0000-0000-%012x", id) }

// position returns the executed position as text.
func (s *server) position() string { return s.executed().String() }

func (s *server) receivedText() string { return s.receivedPosition().String() }

// receivedPosition returns the position at which the receiver resumes.
func (s *server) receivedPosition() gtid.Position {
	if s.mariadb {
		if n := len(s.relay); n > 0 {
			return gtid.FromDomains(gtid.Domains{s.relay[n-1].triple()})
		}
		n := len(s.binlog)
		for s.source != nil && slices.Contains(s.stray, s.binlog[n-1]) {
			n--
		}
		return s.at(n)
	}
	set, _ := s.executed().Set()
	for _, t := range s.relay {
		set = set.Add(sid(t.server), int64(t.seq))
	}
	return gtid.FromSet(set)
}

// lastTerm returns the latest primary term recorded in the visible transactions.
func (s *server) lastTerm() uint64 {
	for i := s.visible - 1; i >= 0; i-- {
		if s.binlog[i].term != 0 {
			return s.binlog[i].term
		}
	}
	return 0
}

// nextSeq returns the sequence number of the server's next local transaction.
func (s *server) nextSeq() uint64 {
	for _, v := range slices.Backward(s.binlog) {
		if s.mariadb || v.server == s.id {
			return v.seq + 1
		}
	}
	return 1
}

// appendLocal appends a local transaction to the binlog and sends it to the replicas.
func (s *server) appendLocal(write int, term uint64) int {
	s.binlog = append(s.binlog, &txn{server: s.id, seq: s.nextSeq(), write: write, term: term, at: s.w.Now()})
	s.sendBinlog()
	return len(s.binlog)
}

// login opens an application session.
func (s *server) login() (*session, error) {
	if s.offline {
		return nil, errOffline
	}
	conn := &session{}
	s.sessions = append(s.sessions, conn)
	return conn, nil
}

// write commits a client's write. It passes the result to reply, unless the session is killed or
// the server crashes first.
func (s *server) write(conn *session, id int, reply func(error)) {
	switch {
	case conn.killed:
		reply(errConnKilled)
	case s.readOnly:
		reply(errReadOnly)
	case s.blocking > 0:
		reply(errReadOnly) // it would queue behind SET read_only and then be rejected
	case s.diskFull && s.mariadb:
		s.stuck = append(s.stuck, commit{conn: conn, reply: reply})
	case s.diskFull:
		reply(errDiskFull)
	default:
		at := s.appendLocal(id, 0)
		if !s.semiSyncSource {
			s.commitTo(at)
			s.noTx++
			s.w.checker.recordAck(s, s.binlog[at-1])
			reply(nil)
			return
		}
		s.waiting = append(s.waiting, commit{at: at, conn: conn, reply: reply})
		if s.w.bug(bugAckWithoutData) && len(s.dumps) > 0 {
			s.handleAck(at)
		}
	}
}

// commitTo makes the first n transactions visible.
func (s *server) commitTo(n int) { s.visible = max(s.visible, n) }

// handleAck completes the waiting commits among the first n transactions.
func (s *server) handleAck(n int) {
	var rest []commit
	for _, c := range s.waiting {
		if c.at > n {
			rest = append(rest, c)
			continue
		}
		s.commitTo(c.at)
		s.yesTx++
		s.release(c, nil)
	}
	s.waiting = rest
}

// release responds to the client of a waiting commit.
func (s *server) release(c commit, err error) {
	if c.conn.killed {
		err = errConnKilled
	}
	if err == nil {
		s.w.checker.recordAck(s, s.binlog[c.at-1])
	}
	c.reply(err)
}

// disconnectClients kills the application sessions. MySQL then rejects logins, and commits that
// wait for an ACK stay blocked. On MariaDB these commits end and their writes become visible.
func (s *server) disconnectClients() {
	for _, c := range s.sessions {
		c.killed = true
	}
	s.sessions = nil
	if !s.mariadb {
		s.offline = true
		return
	}
	waiting := append(s.waiting, s.stuck...)
	s.waiting, s.stuck = nil, nil
	s.visible = len(s.binlog)
	for _, c := range waiting {
		c.reply(errConnKilled)
	}
}

// unblockSemiSyncWaiters disables source-side semi-sync, which returns OK to all clients that are
// still waiting.
func (s *server) unblockSemiSyncWaiters() {
	s.semiSyncSource = false
	waiting := s.waiting
	s.waiting = nil
	s.visible = len(s.binlog)
	for _, c := range waiting {
		s.release(c, nil)
	}
}

// canSetReadOnly reports whether setting read_only would succeed without blocking.
func (s *server) canSetReadOnly() bool { return len(s.waiting) == 0 && len(s.stuck) == 0 }

// waitResponsive simulates a query from the local agent. It returns false if the server is down or
// stays paused for longer than limit.
func (s *server) waitResponsive(p *engine.Proc, limit time.Duration) bool {
	p.Sleep(time.Millisecond)
	incarnation := s.Incarnation()
	p.Until(limit, 50*time.Millisecond, func() bool { return !s.Up() || !s.Paused() })
	return s.usable() && s.Incarnation() == incarnation
}

// fence disconnects clients and then makes the server read-only. If unacknowledged commits block
// that and release is true, it unblocks them. Otherwise it cancels the attempt on timeout and
// returns errBlocked.
func (s *server) fence(p *engine.Proc, limit time.Duration, release bool) error {
	alive := func() bool { return s.usable() }
	if !alive() {
		return errDown
	}
	incarnation := s.Incarnation()
	s.blocking++
	defer func() {
		if s.Up() && s.Incarnation() == incarnation {
			s.blocking--
		}
	}()
	if s.w.bug(bugUnblocksBeforeDisconnect) {
		s.unblockSemiSyncWaiters()
	}
	s.disconnectClients()
	if !p.Until(min(limit, 2*time.Second), 20*time.Millisecond, func() bool {
		return !alive() || s.canSetReadOnly()
	}) && release && alive() {
		s.unblockSemiSyncWaiters()
	}
	if !alive() || s.Incarnation() != incarnation {
		return errServerTimeout
	}
	if !s.canSetReadOnly() {
		return errBlocked
	}
	s.readOnly = true
	s.w.trigger(serverFenced)
	return nil
}

// fenced reports whether the server rejects application writes.
func (s *server) fenced() bool { return s.readOnly }

// acceptsWrites reports whether a new application connection could write.
func (s *server) acceptsWrites() bool {
	return s.Up() && !s.readOnly && !s.offline && s.blocking == 0 && !s.diskFull
}

// canCommit reports whether a write could return OK, because semi-sync is off or a replica would
// send an ACK.
func (s *server) canCommit() bool {
	if !s.semiSyncSource {
		return true
	}
	for r, d := range s.dumps {
		if d.semi && r.Up() && r.receiver.connectedVia(s, d) {
			return true
		}
	}
	return false
}

func (s *server) String() string {
	if !s.Up() {
		return s.tab.alias + " dead"
	}
	out := s.tab.alias + " at " + s.position() + " (" + strconv.Itoa(s.visible) + "/" +
		strconv.Itoa(len(s.binlog)) + ")"
	if !s.fenced() {
		out += " writable"
	}
	if s.offline {
		out += " offline"
	}
	if s.source != nil {
		out += " from " + s.source.alias + " " + s.receiver.state()
	}
	if s.semiSyncSource {
		out += " semi-sync"
	}
	if n := len(s.waiting); n > 0 {
		out += fmt.Sprintf(" %d waiting", n)
	}
	return out
}
