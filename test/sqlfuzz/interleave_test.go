package sqlfuzz

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file runs the steps of a concurrent script on both sides, one at a time. isolation_test.go
// decides which answers are allowed.

const (
	readUncommitted = "READ UNCOMMITTED"
	readCommitted   = "READ COMMITTED"
	repeatableRead  = "REPEATABLE READ"
	serializable    = "SERIALIZABLE"
)

// actor is a session of a script, with a connection to each side.
type actor struct {
	want, got *session
	gateway   int // an index of interleaving.controls
	level     string
	// manualCommit is true if autocommit is off.
	manualCommit bool
	txn          transaction
	last         *operation
}

// inTransaction reports whether the actor's locks and snapshots outlast its statements.
func (a *actor) inTransaction() bool { return a.txn.explicit || a.manualCommit }

// transaction describes what an actor has done since its last commit or rollback.
type transaction struct {
	explicit    bool // BEGIN or START TRANSACTION has started it
	consistent  bool // it has a consistent snapshot
	used        bool // it has sent a query or a write
	locks       bool // it may hold locks
	anyLocks    bool // it may hold different locks on the two sides
	wrote       bool
	changedKeys bool // it may have added or removed an entry of an index
	// snapshots has an element for each shard, from the first statement under REPEATABLE READ.
	snapshots []shardSnapshot
	// overtaken is true if another transaction has committed since snapshots was created.
	overtaken bool
}

// operation is a step that has been sent.
type operation struct {
	script.Statement
	actor     *actor
	want, got *call
	// autocommit is true if the statement is a transaction of its own.
	autocommit bool
	// alone is true if the statement is all that its transaction has done.
	alone bool
	// locking is true if the statement takes locks on a single server.
	locking bool
	// waited is true if it has waited on both sides. keysChanged is true if an open transaction
	// had changed keys meanwhile.
	waited, keysChanged bool
	// free is set for a claim; see isClaim. It has the rows that were not locked before.
	free *freeRows
}

func (op *operation) has(text string) bool { return strings.Contains(op.SQL, text) }

func (op *operation) neverWaits() bool { return op.has(" NOWAIT") || op.has(" SKIP LOCKED") }

// verdict ends a script. Either the sides differ wrongly, or they have parted in a way that is
// allowed, after which their states cannot be compared.
type verdict struct {
	*difference
	allowed string
}

func wrong(d *difference) *verdict {
	if d == nil {
		return nil
	}
	return &verdict{difference: d}
}

// interleaving is one run of a concurrent script.
type interleaving struct {
	*cluster
	actors map[int]*actor
	// controls has a connection with autocommit to each gateway. cluster.want is the reference
	// server's.
	controls [2]*session
	// waiter is the statement that waits on both sides, or nil.
	waiter *operation
	// witnesses are connections to the reference server that each keep a snapshot of one committed
	// state. current is that of the present state, or nil if there is none yet.
	witnesses []*session
	current   *session
}

// interleave runs a concurrent script on empty tables. It returns nil if the sides agree to the
// end, and the number of steps that it has started.
func (c *cluster) interleave(setup, steps []string) (v *verdict, started int) {
	c.reset()
	for _, line := range setup {
		if d := c.step(line); d != nil {
			return wrong(d), 0
		}
	}
	for _, t := range c.tables {
		t.written = true
	}
	r := &interleaving{cluster: c, actors: map[int]*actor{}, controls: [2]*session{c.got, c.connect(c.secondAddr)}}
	defer r.close()
	c.auditAt(readUncommitted) // to compare the changes of open transactions too
	v, started = r.runSteps(steps)
	d := r.rollBackAll()
	c.auditAt(repeatableRead)
	switch {
	case v != nil && v.difference != nil:
		return v, started
	case d != nil:
		return wrong(d), started
	case v != nil:
		return v, started
	}
	return wrong(c.audit()), started
}

// auditAt sets the isolation level of the direct connections.
func (c *cluster) auditAt(level string) {
	for _, s := range append([]server{c.reference}, c.shards...) {
		execute(c.t, s.conn, "SET SESSION TRANSACTION ISOLATION LEVEL "+level)
	}
}

func (r *interleaving) close() {
	connections := append(r.witnesses, r.controls[1])
	for _, a := range r.actors {
		connections = append(connections, a.want, a.got)
	}
	for _, s := range connections {
		_ = s.conn.Close()
	}
}

// runSteps runs the steps, and then commits every session.
func (r *interleaving) runSteps(steps []string) (*verdict, int) {
	var sessions []int
	for i, line := range steps {
		st := script.Decode(line)
		if r.actors[st.Session] == nil {
			gateway := st.Session % len(r.controls)
			addr := []string{r.addr, r.secondAddr}[gateway]
			r.actors[st.Session] = &actor{
				want: r.connect(r.reference.Addr), got: r.connect(addr), gateway: gateway, level: repeatableRead,
			}
			sessions = append(sessions, st.Session)
		}
		if v := r.advance(r.actors[st.Session], st); v != nil {
			return v, i + 1
		}
	}
	// A session that waits skips its first COMMIT.
	for _, session := range slices.Concat(sessions, sessions) {
		if v := r.advance(r.actors[session], script.Statement{SQL: "COMMIT"}); v != nil {
			return v, len(steps)
		}
	}
	return nil, len(steps)
}

// advance sends one step to both sides. It returns when the step, and the statement that was
// waiting before it, have each returned on both sides or wait on both.
func (r *interleaving) advance(a *actor, st script.Statement) *verdict {
	if r.waiter != nil && r.waiter.actor == a {
		return nil // a client cannot send a statement while it waits
	}
	op := r.newOperation(a, st)
	if st.Write != "" && r.canWriteDuring(op) {
		return r.writeDuring(op)
	}
	ops := []*operation{op}
	var earlierWaiters []string
	if r.waiter != nil {
		ops = append(ops, r.waiter)
		earlierWaiters = r.shardWaiters()
	}
	anyLocks := r.anyTransaction(func(t transaction) bool { return t.anyLocks })
	keysChanged := r.anyTransaction(func(t transaction) bool { return t.changedKeys })

	a.last = op
	op.want = r.begin(a.want, st)
	// The step comes first, because it may release the waiter's lock.
	var waiting []*operation
	for _, o := range ops {
		o.keysChanged = o.keysChanged || keysChanged
		if r.waitsOnReference(o) {
			waiting = append(waiting, o)
		}
	}
	op.got = r.begin(a.got, r.tampered(st))
	if v := r.deadlockOnReference(ops); v != nil {
		return v
	}
	for _, o := range ops {
		others := earlierWaiters
		if o != op {
			others = nil
		}
		d := r.compareWaiting(o, slices.Contains(waiting, o), others, anyLocks)
		if d == nil {
			continue
		}
		// MySQL looks for deadlocks in the background, so it may only now have ended the wait.
		if v := r.deadlockOnReference(ops); v != nil {
			return v
		}
		if o.got.finished() && o.got.refusal() != "" {
			return r.refused(o)
		}
		if anyLocks {
			return &verdict{allowed: "a wait for an unspecified lock"}
		}
		return wrong(d)
	}
	if len(waiting) == 2 {
		return r.cancel(op, ops)
	}

	r.waiter = nil
	if len(waiting) == 1 {
		r.waiter = waiting[0]
		if !r.waiter.waited {
			r.stats.waits++
		}
		r.waiter.waited = true
	}
	finished := slices.DeleteFunc(ops, func(o *operation) bool { return o == r.waiter })
	return r.judge(finished, anyLocks)
}

var (
	transactionControl = regexp.MustCompile(`^(BEGIN|START TRANSACTION|COMMIT|ROLLBACK|SAVEPOINT|SET) ?`)
	lockingClause      = regexp.MustCompile(` (FOR UPDATE|FOR SHARE|LOCK IN SHARE MODE)\b`)
	keyChange          = regexp.MustCompile(`^(INSERT|REPLACE|DELETE) | SET (id|k|u) = `)
)

// newOperation records in the actor's transaction what a statement may do.
func (r *interleaving) newOperation(a *actor, st script.Statement) *operation {
	op := &operation{Statement: st, actor: a}
	r.stats.statements++
	if !st.Query && transactionControl.MatchString(st.SQL) {
		a.txn.anyLocks = a.txn.anyLocks || st.AnyLocks
		return op
	}
	op.autocommit = !a.inTransaction()
	op.alone = !a.txn.used && !a.txn.consistent
	a.txn.used = true
	readsWithLocks := a.level == serializable && !op.autocommit
	op.locking = !st.Query || lockingClause.MatchString(st.SQL) || readsWithLocks
	// A waiter may still be locking rows on other shards, which would count as the claim's.
	if op.isClaim() && r.waiter == nil {
		op.free = &freeRows{want: r.unlocked(r.want), got: r.unlocked(r.otherGateway(a))}
	}
	// A single server reads without locks under SERIALIZABLE with autocommit. A gateway takes
	// locks for a query on several shards, because it has no common snapshot of them.
	locksOnlyOnShards := a.level == serializable && !op.locking
	a.txn.anyLocks = a.txn.anyLocks || op.locking && st.AnyLocks || locksOnlyOnShards
	a.txn.locks = a.txn.locks || op.locking
	a.txn.wrote = a.txn.wrote || !st.Query
	a.txn.changedKeys = a.txn.changedKeys || keyChange.MatchString(st.SQL)
	hasSnapshotPerShard := a.level == repeatableRead && !op.autocommit && !a.txn.consistent
	if hasSnapshotPerShard && a.txn.snapshots == nil {
		r.startSnapshots(a)
	}
	return op
}

// finish updates the actor's transaction after a statement has returned on both sides.
func (r *interleaving) finish(op *operation) {
	a := op.actor
	starts := op.SQL == "BEGIN" || strings.HasPrefix(op.SQL, "START TRANSACTION")
	commits := starts || op.autocommit || op.SQL == "COMMIT"
	level, setsLevel := strings.CutPrefix(op.SQL, "SET SESSION TRANSACTION ISOLATION LEVEL ")
	switch {
	case commits:
		wrote := a.txn.wrote
		a.txn = transaction{explicit: starts, consistent: op.has("WITH CONSISTENT SNAPSHOT")}
		if wrote {
			r.committed()
		}
	case op.SQL == "ROLLBACK":
		a.txn = transaction{}
	case strings.HasPrefix(op.SQL, "ROLLBACK TO") && a.txn.snapshots != nil:
		// A shard that has joined after the savepoint rolls its whole transaction back, and takes a
		// new snapshot at its next read.
		for i := range a.txn.snapshots {
			a.txn.snapshots[i].taken = false
			a.txn.snapshots[i].states = append(a.txn.snapshots[i].states, r.witness())
		}
	case setsLevel:
		a.level = level
	case op.SQL == "SET autocommit = 0":
		a.manualCommit = true
	}
}

func (r *interleaving) anyTransaction(f func(transaction) bool) bool {
	for _, a := range r.actors {
		if f(a.txn) {
			return true
		}
	}
	return false
}

func (r *interleaving) otherGateway(a *actor) *session { return r.controls[1-a.gateway] }

func (r *interleaving) refused(op *operation) *verdict {
	r.stats.refusals[op.got.refusal()]++
	return &verdict{allowed: "a refusal"}
}

// deadlockOnReference ends the script if the reference server has ended a deadlock of ops.
func (r *interleaving) deadlockOnReference(ops []*operation) *verdict {
	if len(ops) < 2 {
		return nil
	}
	for _, op := range ops {
		// A server chooses the victim by its changes and locks, and gateways by its age.
		if !r.waitsOnReference(op) && errno.Is(op.want.err, errno.Deadlock) {
			return &verdict{allowed: "a deadlock"}
		}
	}
	return nil
}

// compareWaiting checks that a statement waits on the shards if and only if it waits on the
// reference server. others are the shards' waiters that belong to another statement.
func (r *interleaving) compareWaiting(op *operation, wantsWait bool, others []string, anyLocks bool) *difference {
	// A gateway may end a wait by itself, when it repeats the statement that holds the lock. Only a
	// wait that lasts is wrong. If the wait is allowed anyway, there is no need to find that out.
	var tolerated time.Duration
	if !wantsWait && !anyLocks {
		tolerated = r.waitTolerance
	}
	switch waits := r.waitsOnShards(op.got, others, tolerated); {
	case waits && !wantsWait:
		return &difference{"waiting", "only the gateway waits: " + op.SQL}
	case !waits && wantsWait:
		return &difference{"waiting: none", fmt.Sprintf("only the server waits: %s\ngateway: %s %v",
			op.SQL, op.got.outcome(), op.got.rows)}
	}
	return nil
}

// cancel interrupts a second waiter, and rolls its transaction back. Two statements that one commit
// releases would race, on a single server too.
func (r *interleaving) cancel(op *operation, ops []*operation) *verdict {
	a := op.actor
	if v := r.deadlockOnReference(ops); v != nil {
		return v
	}
	r.interrupt(op.want, a.want, r.want)
	r.interrupt(op.got, a.got, r.controls[a.gateway])
	r.stats.interrupted++
	if v := r.deadlockOnReference(ops); v != nil {
		return v
	}
	if op.want.outcome() != op.got.outcome() {
		if r.anyTransaction(func(t transaction) bool { return t.anyLocks }) {
			return &verdict{allowed: "a wait for an unspecified lock"}
		}
		return wrong(differ("outcome of KILL QUERY", op.want.err, op.got.err))
	}
	return r.advance(a, script.Statement{SQL: "ROLLBACK"})
}

// rollBackAll ends all transactions. Statements that are still waiting then return, unless they are
// in a deadlock, which the gateways must end.
func (r *interleaving) rollBackAll() *difference {
	var running sync.WaitGroup
	rollBack := func(s *session, last *call) {
		running.Go(func() {
			<-last.done
			s.run(r.t.Context(), script.Statement{SQL: "ROLLBACK"})
		})
	}
	for _, a := range r.actors {
		rollBack(a.want, a.last.want)
		rollBack(a.got, a.last.got)
	}
	running.Wait()
	for _, a := range r.actors {
		op := a.last
		// On MariaDB, the detector cannot always tell who holds a shared lock.
		mayTimeOut := op.neverWaits() || a.want.conn.IsMariaDB()
		timedOut := errno.Is(op.got.err, errno.LockWaitTimeout) && !mayTimeOut
		switch {
		case timedOut || op.got.outcome() == "disconnected":
			return &difference{"end of a wait", fmt.Sprintf("%s: %v", op.SQL, op.got.err)}
		case op.alone && op.got.hasCode(errcode.Deadlock):
			return &difference{"victim", "the only statement of a transaction was not repeated: " + op.SQL}
		}
	}
	return nil
}
