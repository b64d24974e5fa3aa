package sqlfuzz

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file checks the answers of concurrent steps against docs/concepts/transactions.md.

// judge compares the statements that have returned on both sides in one step, and then the tables.
// anyLocks is true if the two sides may have held different locks.
func (r *interleaving) judge(finished []*operation, anyLocks bool) *verdict {
	for _, op := range finished {
		r.stats.add(op.Statement, op.want.answer)
		if v := r.judgeAnswer(op, anyLocks); v != nil {
			return v
		}
		if d := r.checkLocks(op); d != nil {
			return wrong(d)
		}
		r.finish(op)
	}
	// A write that waits has changed some of its rows, and the shards need not have the same ones.
	wrote := slices.ContainsFunc(finished, func(op *operation) bool { return !op.Query })
	released := slices.ContainsFunc(finished, func(op *operation) bool { return op.waited })
	if r.waiter != nil || !wrote && !released {
		return nil
	}
	d := r.audit()
	if d != nil && slices.ContainsFunc(finished, (*operation).dependsOnProgress) {
		return &verdict{allowed: "a scan that has waited"}
	}
	return wrong(d)
}

func (r *interleaving) judgeAnswer(op *operation, anyLocks bool) *verdict {
	want := op.want.answer
	got := op.got.answer
	if got.refusal() != "" {
		return r.refused(op)
	}
	// With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the
	// transaction's snapshot. Each shard takes that snapshot at another time.
	if errno.Is(want.err, errno.RecordChanged) || errno.Is(got.err, errno.RecordChanged) {
		return &verdict{allowed: "a row that is newer than a snapshot"}
	}
	d := compareValues(want, got, op.Ordered)

	txn := &op.actor.txn
	isSnapshotRead := op.Query && !op.locking
	if isSnapshotRead && want.err == nil && got.err == nil {
		t := r.filteredTable(op)
		switch {
		case txn.snapshots != nil && t != nil:
			return wrong(r.checkSnapshots(op, t))
		case d != nil && txn.overtaken:
			// The answer combines the snapshots of several shards, or comes from any copy of a
			// reference table. The reference server may never have been in that state.
			r.stats.skewed++
			return nil
		case op.actor.level == readUncommitted && r.waiter != nil:
			return nil // it can see the part of its changes that the waiter has made
		}
	}
	if d == nil {
		return nil
	}

	metLock := op.has(" SKIP LOCKED") || want.metLock() || got.metLock()
	sameFreeRows := op.free != nil && compareBags(op.free.want, op.free.got) == ""
	switch {
	case metLock && anyLocks && !sameFreeRows:
		return &verdict{allowed: "a conflict with an unspecified lock"}
	case op.dependsOnProgress():
		return &verdict{allowed: "a scan that has waited"}
	}
	d.detail = op.SQL + "\n" + d.detail
	return wrong(d)
}

// compareValues is compare without the types. Deciding on those needs the reference server's other
// plans, whose locks would disturb the script.
func compareValues(want, got answer, ordered bool) *difference {
	got.types = want.types
	return compare(want, got, ordered)
}

// dependsOnProgress reports whether a statement's effect depends on which rows it had read when it
// began to wait. One server reads them in the order of an index, and the shards independently.
func (op *operation) dependsOnProgress() bool {
	if !op.waited || !op.AnyLocks {
		return false
	}
	// Under REPEATABLE READ, a scan keeps a lock on every row that it has read, so its answer is
	// that of the moment when it ends. But a gateway locks only the chosen rows of a LIMIT, and a
	// row can move or appear on a shard that the statement has not asked.
	releasesRows := op.actor.level == readCommitted || op.actor.level == readUncommitted
	return releasesRows || op.has(" LIMIT ") || op.keysChanged
}

// shardSnapshot is what the checker knows about a transaction's snapshot of one shard.
type shardSnapshot struct {
	// states are the witnesses that agree with all that the transaction has read from the shard.
	states []*session
	// taken is true once the shard has returned a row. No later state is possible then.
	taken bool
}

// witness returns a connection that keeps seeing the reference server's present committed state.
func (r *interleaving) witness() *session {
	if r.current == nil {
		r.current = r.connect(r.reference.Addr)
		r.witnesses = append(r.witnesses, r.current)
		execute(r.t, r.current.conn, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
	}
	return r.current
}

func (r *interleaving) startSnapshots(a *actor) {
	for range r.shards {
		a.txn.snapshots = append(a.txn.snapshots, shardSnapshot{states: []*session{r.witness()}})
	}
}

// committed records that the committed state has changed.
func (r *interleaving) committed() {
	r.current = nil
	for _, a := range r.actors {
		for i := range a.txn.snapshots {
			a.txn.overtaken = true
			if s := &a.txn.snapshots[i]; !s.taken {
				s.states = append(s.states, r.witness())
			}
		}
	}
}

var filterQuery = regexp.MustCompile(`^SELECT \* FROM (\w+) WHERE `)

// filteredTable returns the sharded table of a query that only filters its rows, so that each
// shard's part of the answer can be checked alone. It returns nil for other queries.
func (r *interleaving) filteredTable(op *operation) *table {
	m := filterQuery.FindStringSubmatch(op.SQL)
	if m == nil || op.has("(SELECT ") || op.has(" LIMIT ") {
		return nil
	}
	for _, t := range r.tables {
		if t.Name == m[1] && t.Primary() != nil {
			return t
		}
	}
	return nil
}

// checkSnapshots checks a read under REPEATABLE READ. Each shard must answer all reads of the
// transaction from one committed state, which is no older than the transaction's first statement.
func (r *interleaving) checkSnapshots(op *operation, t *table) *difference {
	txn := &op.actor.txn
	answers := map[*session]answer{}
	for i, shard := range t.Database.Shards {
		onShard := func(a answer) (rows []string) {
			for j, row := range a.values {
				if shard.Range.Contains(r.keyspaceID(t, row)) {
					rows = append(rows, a.rows[j])
				}
			}
			return rows
		}
		want := onShard(op.want.answer)
		got := onShard(op.got.answer)
		snapshot := &txn.snapshots[i]
		snapshot.states = slices.DeleteFunc(snapshot.states, func(witness *session) bool {
			if _, asked := answers[witness]; !asked {
				answers[witness] = witness.run(r.t.Context(), op.Statement)
				must(r.t, answers[witness].err)
			}
			return !agrees(got, onShard(answers[witness]), want, txn.wrote)
		})
		snapshot.taken = snapshot.taken || len(got) > 0
		if len(snapshot.states) == 0 {
			return &difference{"snapshot", fmt.Sprintf("%s\nno state that shard %s may show has the rows %v",
				op.SQL, shard.Name, got)}
		}
	}
	return nil
}

// agrees reports whether the rows got can come from a committed state. A transaction that has
// written sees its own changes instead, and those are the same as in the reference's answer want.
func agrees(got, state, want []string, wrote bool) bool {
	extra := subtract(got, state)
	missing := subtract(state, got)
	if !wrote {
		return len(extra)+len(missing) == 0
	}
	extraAreOwn := len(subtract(extra, want)) == 0
	missingAreOwn := len(subtract(missing, want)) == len(missing)
	return extraAreOwn && missingAreOwn
}

// freeRows has the rows on each side that no transaction has locked, in the form TABLE/ID.
type freeRows struct{ want, got []string }

// unlocked returns the rows that a session with autocommit can lock at once.
func (r *interleaving) unlocked(s *session) (rows []string) {
	for _, t := range r.tables {
		_, ids, err := s.conn.QueryAll(r.t.Context(), "SELECT id FROM "+t.String()+" FOR UPDATE SKIP LOCKED")
		must(r.t, err)
		for _, id := range ids {
			rows = append(rows, t.Name+"/"+id[0].String())
		}
	}
	return rows
}

// isClaim reports whether a statement takes jobs from a queue, as the first one of its transaction
// that locks. All the locks that it meets then belong to other transactions.
func (op *operation) isClaim() bool {
	takesJobs := op.has(" LIMIT ") && op.has(" FOR UPDATE SKIP LOCKED")
	isFirst := !op.autocommit && !op.actor.txn.locks
	// Under SERIALIZABLE, the rows that a statement reads and rejects must stay locked too.
	return takesJobs && isFirst && op.actor.level != serializable
}

// checkLocks asks the other gateway which rows a locking read has left locked. That finds a wrong
// lock even if no later step meets it, and even if the statement's locks depend on its plan.
func (r *interleaving) checkLocks(op *operation) *difference {
	keepsLocks := op.Query && op.locking && !op.autocommit
	if !keepsLocks || op.got.err != nil || len(op.want.columns) == 0 {
		return nil
	}
	free := r.unlocked(r.otherGateway(op.actor))
	for i, column := range op.want.columns {
		for _, row := range op.got.values {
			key := column.OrgTable + "/" + row[i].String()
			if column.OrgName == "id" && slices.Contains(free, key) {
				return &difference{"locks: too few", fmt.Sprintf("%s\nreturned %s without locking it", op.SQL, key)}
			}
		}
	}
	if op.free == nil {
		return nil
	}
	// A claim may lock fewer jobs than a single server, which also locks those that it rejects.
	freeOnReference := r.unlocked(r.want)
	for _, key := range subtract(op.free.got, free) {
		isJob := strings.HasPrefix(key, op.want.columns[0].OrgTable+"/")
		if isJob && slices.Contains(freeOnReference, key) {
			return &difference{"locks: too many", fmt.Sprintf("%s\nhas also locked %s", op.SQL, key)}
		}
	}
	return nil
}

var writtenRow = regexp.MustCompile(`^UPDATE (\w+) SET .* WHERE id = ([0-9]+)$`)

// canWriteDuring reports whether a query reads a snapshot of the present state, and its write
// cannot wait.
func (r *interleaving) canWriteDuring(op *operation) bool {
	a := op.actor
	// Under REPEATABLE READ, no connection could show the transaction's own changes in the state
	// after the write.
	readsPresent := a.level == readCommitted || a.level == repeatableRead && !a.txn.overtaken && !a.txn.wrote
	if op.locking || !readsPresent || r.waiter != nil {
		return false
	}
	if !r.anyTransaction(func(t transaction) bool { return t.locks }) {
		return true
	}
	m := writtenRow.FindStringSubmatch(op.Write)
	isFree := func(s *session) bool { return slices.Contains(r.unlocked(s), m[1]+"/"+m[2]) }
	return m != nil && isFree(r.want) && isFree(r.otherGateway(a))
}

// writeDuring commits a write while the relay holds one of a query's requests. The write changes
// one shard, of which a statement reads one snapshot. So the query sees it everywhere or nowhere.
func (r *interleaving) writeDuring(op *operation) *verdict {
	ctx := r.t.Context()
	a := op.actor
	a.last = op
	op.want = r.begin(a.want, op.Statement)
	<-op.want.done

	h := r.relay.arm(op.WriteAfter)
	op.got = r.begin(a.got, r.tampered(op.Statement))
	held := false
	select {
	case <-h.reached:
		held = true
		r.stats.held++
	case <-op.got.done:
		r.relay.disarm()
	}
	write := script.Statement{SQL: op.Write}
	writeDifference := compare(r.want.run(ctx, write), r.otherGateway(a).run(ctx, write), false)
	close(h.released)
	<-op.got.done
	r.committed()
	r.finish(op)
	if writeDifference != nil {
		return wrong(writeDifference)
	}
	if op.got.refusal() != "" {
		return r.refused(op)
	}

	d := compareValues(op.want.answer, op.got.answer, op.Ordered)
	hasOlderSnapshot := a.txn.consistent && a.level == repeatableRead
	maySeeWrite := held && !hasOlderSnapshot
	later := r.want
	if a.level == readCommitted { // it also shows the transaction's own changes
		later = a.want
	}
	if d == nil || maySeeWrite && compareValues(later.run(ctx, op.Statement), op.got.answer, op.Ordered) == nil {
		return nil
	}
	return wrong(&difference{"snapshot of a statement", op.SQL + "\n" + d.detail})
}
