package dml

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file lets the independent steps of an insert of one child row share their round trips. See
// "Sharing round trips" in docs/design/insert.md.

// counterTimeout is how long a statement that can start again keeps the locks on its parents while
// it waits for the counter.
const counterTimeout = 250 * time.Millisecond

// canLockAhead reports whether the statement's rows suit writeChild.
func (ins *inserter) canLockAhead(rows []*insertRow) bool {
	// An autocommit statement must be able to give up its connections if the counter is down. A
	// client's transaction has to wait with those that it has anyway.
	mayHoldLocks := ins.input.TriesNoWait || ins.input.FollowsOthers
	// A staged row is inside an enclosing Atomic, which would keep its locks during that wait.
	isOneLiteralRow := ins.singleRow && len(rows) == 1 && !rows[0].staged
	if !isOneLiteralRow || !mayHoldLocks || !ins.hasParents(rows) {
		return false
	}
	return ins.auto == nil || !slices.ContainsFunc(ins.op.KeyWork.Parents, func(key *vschema.ForeignKey) bool {
		return indexOfName(key.Columns, ins.auto.column) >= 0
	})
}

// writeChild writes the statement's only row. It locks the row's parents while it reserves the
// AUTO_INCREMENT value, which a server also uses up before it checks a foreign key.
func (ins *inserter) writeChild(ctx context.Context, rows []*insertRow) (err error) {
	var counterErr error
	reserved := make(chan struct{})
	if ins.auto.hasCounter() && countMissing(rows) > 0 {
		go func() { // it owns ins.auto and the session's memo until it ends
			defer close(reserved)
			_, counterErr = ins.coveredRows(ctx, rows)
		}()
	} else {
		close(reserved)
	}
	// Canceling the call could lose its value. The next attempt gets it from the memo.
	defer func() {
		<-reserved
		if errors.Is(err, exec.ErrWouldWait) && counterErr != nil { // it must not wait a second time
			err = counterErr
		}
	}()

	return ins.executor.Atomic(ctx, true, func() error {
		if err := ins.lockAhead(ctx, rows); err != nil {
			return err
		}
		var tooLate <-chan time.Time
		if ins.input.TriesNoWait {
			tooLate = time.After(counterTimeout)
		}
		select {
		case <-tooLate: // the outage of the counter's shard must not spread to those of the parents
			return exec.ErrWouldWait
		case <-reserved:
		}
		if counterErr != nil {
			return counterErr
		}
		return ins.writeInOrder(ctx, rows)
	})
}

// lockAhead locks parents of the only row, and records their keys in ins.lockedKeys. It leaves the
// report of a missing parent to lockNewParents. It can fail with exec.ErrWouldWait.
func (ins *inserter) lockAhead(ctx context.Context, rows []*insertRow) error {
	keys := slices.DeleteFunc(ins.inServerOrder(ins.op.KeyWork.Parents, childColumns),
		func(key *vschema.ForeignKey) bool { return len(ins.referring(key, rows)) == 0 })
	row := []*storedRow{&rows[0].storedRow}
	if lookups := ins.simultaneousLookups(keys); lookups != nil {
		if err := ins.lockAtOnce(ctx, lookups, row); err != nil {
			return err
		}
		ins.lockedKeys = keys
		return nil
	}
	for _, key := range keys {
		if err := ins.lockParents(ctx, key, row, ins.shareMode()); err != nil {
			return exceptMissingParent(err)
		}
		ins.lockedKeys = append(ins.lockedKeys, key)
	}
	return nil
}

// simultaneousLookups returns a search of the parent for each key, or nil if the parents must be
// locked in turn.
func (ins *inserter) simultaneousLookups(keys []*vschema.ForeignKey) (lookups []*keyLookup) {
	if len(keys) < 2 || !ins.input.TriesNoWait {
		return nil
	}
	for _, key := range keys {
		// Two databases can share a shard, to which the transaction has only one connection.
		if key.Parent.Err() != nil || key.Parent.Database.Name != ins.table.Database.Name {
			return nil
		}
		// One table can make a whole query run with the gateway's privileges, so all must allow
		// that. lockParents reports an error in its turn.
		l, err := ins.lookUp(key, key.Columns, key.Parent, key.ParentColumns)
		if err != nil || l == nil || !l.linked {
			return nil
		}
		l.mayGuess = true
		lookups = append(lookups, l)
	}
	return lookups
}

// shardProbe is the query for the parents that can be on one shard.
type shardProbe struct {
	shard   exec.ShardRef
	selects [][]byte // of probeSQL, labeled with the positions of their lookups
	tables  []string // that they read
	receive func() (exec.Rows, error)
}

// lockAtOnce locks the parents of one row in one round trip, or fails with exec.ErrWouldWait.
//
// A server locks them in turn, and has no later one while it waits or after one was missing. So in
// both cases the statement starts again, which releases what it has got.
func (ins *inserter) lockAtOnce(ctx context.Context, lookups []*keyLookup, row []*storedRow) error {
	probes, err := probesFor(ctx, lookups, row, ins.shareMode()+" NOWAIT")
	if err != nil {
		return err
	}
	for _, p := range probes {
		p.receive = ins.session.Send(ctx, p.shard, exec.Query{
			SQL: unionAll(p.selects), Internal: true, Lock: true, ChecksKey: true,
			Linked: p.tables[0], AlsoLinked: p.tables[1:],
		})
	}
	found := make([]bool, len(lookups))
	var failure, obstacle error
	for _, p := range probes { // every response must be read
		err := p.read(found)
		isLocked := errno.Is(err, errno.LockNoWait, errno.LockWaitTimeout)
		meetsDDL := errno.Is(err, errno.NoSuchTable, errno.BadField, errno.NoSuchIndex)
		isWrongGuess := func(l *keyLookup) bool {
			return l.guessed != nil && l.guessed.Shard == p.shard && l.guessed.IsRefuted(ctx)
		}
		mayPass := isLocked || meetsDDL
		if mayPass || err != nil && slices.ContainsFunc(lookups, isWrongGuess) {
			obstacle = exec.ErrWouldWait
		} else {
			failure = cmp.Or(failure, err)
		}
	}
	if err := cmp.Or(failure, obstacle); err != nil {
		return err
	}
	for i, l := range lookups {
		l.reportOutcome(found[i])
	}
	if slices.Contains(found, false) {
		return exec.ErrWouldWait
	}
	return nil
}

// probesFor divides the lookups of one row among the shards. lock is their locking clause.
func probesFor(
	ctx context.Context, lookups []*keyLookup, row []*storedRow, lock string,
) (probes []*shardProbe, _ error) {
	for i, l := range lookups {
		parts, _, err := l.route(ctx, row)
		if err != nil {
			return nil, err
		}
		where, err := l.condition(row, false)
		if err != nil {
			return nil, err
		}
		for _, part := range parts {
			at := slices.IndexFunc(probes, func(p *shardProbe) bool { return p.shard == part.shard })
			if at < 0 {
				at = len(probes)
				probes = append(probes, &shardProbe{shard: part.shard})
			}
			probes[at].selects = append(probes[at].selects, l.probeSQL(i, where, lock))
			probes[at].tables = append(probes[at].tables, l.table.Name)
		}
	}
	return probes, nil
}

// read receives the response, and sets the elements of found whose lookups have a match.
func (p *shardProbe) read(found []bool) error {
	rows, err := p.receive()
	if err != nil {
		return err
	}
	for rows.Next() {
		i, err := labelOf(rows.Values())
		if err != nil {
			return exec.CloseWithError(rows, err)
		}
		found[i] = true
	}
	return exec.CloseWithError(rows, rows.Err())
}

// canProveEarly reports whether the locks on the parents of the written rows can be proven while
// their entries are claimed, and whether that is likely to spare the commit its own proof.
func (ins *inserter) canProveEarly(rows []*insertRow) bool {
	// A transaction of many inserts needs only one proof, at its end. So does an atomic commit.
	mayBeOnlyWrite := ins.input.TriesNoWait && len(ins.table.ColumnVindexes) <= 1
	isPlainChild := len(ins.lockedKeys) > 0 && !ins.op.Resolves() && !rows[0].unchecked
	if !mayBeOnlyWrite || !isPlainChild || !ins.needsEntry(&rows[0].storedRow) {
		return false
	}
	// The deletion of a parent would search such an index, and miss a child that has no entry yet.
	leadsToChild := func(x *globalindex.Index) bool {
		return slices.ContainsFunc(ins.op.KeyWork.Parents, func(key *vschema.ForeignKey) bool {
			first := x.Parts[0].Column
			return first < 0 || indexOfName(key.Columns, x.Def.Columns[first].Name) >= 0
		})
	}
	return !slices.ContainsFunc(ins.indexes, leadsToChild)
}
