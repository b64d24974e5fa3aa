package merge

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

// This file chooses the next transaction. It performs no I/O and reads no clock.

// abortedAge is how much older than the merged transactions one must be to count as aborted, if all
// that has been seen of it are branches without rows. A gateway decides within a minute.
const abortedAge = 10 * time.Minute

// commit is one transaction in the binlog of one shard.
type commit struct {
	id        tailer.ID
	committed uint32 // seconds since 1970
	received  time.Time
	// round is the number of rounds that had started when the commit was received.
	round      int64
	stamp      int64
	saved      []string
	branch     *changev1.Branch
	statements []*changev1.Statement
	chunks     []chunk
	tables     []statement.Table
	// lacksLabels is described at changev1.Logged.
	lacksLabels bool
	// note has a successor or a marker, or is nil.
	note *changev1.ReadChangesResponse
	// bytes estimates the memory in use, and spilledBytes is the size in the spool.
	bytes, spilledBytes int
	// isMerged is true for a branch that is in the log already, or never will be.
	isMerged bool
}

// queue has the commits of one shard that have been received but not passed.
type queue struct {
	shard   string
	commits []*commit
	// bytes and spilledBytes are the sums of those of the commits.
	bytes, spilledBytes int
	// completeRound is the last round whose position on the shard has been received.
	completeRound int64
	// paused is true while the shard waits for others at a marker.
	paused bool
}

// placed is a commit and its queue.
type placed struct {
	*commit
	queue *queue
}

// group has the branches of a cross-shard transaction that are in the queues.
type group struct {
	branches []placed
	// count is the number of all its branches in the keyspace, or 0 until that is known.
	count int
}

// order holds the commits of all shards. The design note shows why its rules never deadlock, and
// why they keep every transaction after those on which it depends.
type order struct {
	queues []*queue
	groups map[string]*group
	// saves counts the redo records of each transaction that are saved by a commit in a queue.
	saves map[string]int
	// ahead, behind and started are described at binlogv1.Checkpoint.
	ahead, behind map[string]uint32
	started       int64
	// newest is the latest stamp of a cross-shard transaction that has been merged.
	newest int64
	// holds is statement.Tracker.Holds.
	holds func(shard string, tables []statement.Table) bool
}

// add appends a complete commit to a queue.
func (o *order) add(q *queue, c *commit) {
	q.commits = append(q.commits, c)
	q.bytes += c.bytes
	q.spilledBytes += c.spilledBytes
	for _, id := range c.saved {
		o.saves[id]++
	}
	if c.branch == nil {
		return
	}
	id := c.branch.GetTransaction()
	// All branches have the stamp of the decision, whatever their statements say.
	c.stamp = stamp.OfTransaction(id)
	if o.ahead[id] > 0 || c.stamp < o.started {
		c.isMerged = true
		return
	}
	if o.groups[id] == nil {
		o.groups[id] = &group{}
	}
	g := o.groups[id]
	g.branches = append(g.branches, placed{c, q})
	g.count = max(g.count, int(c.branch.GetCount()))
}

// choice is what to do next.
type choice struct {
	// head is the commit to pass. If it is missing, reason says why.
	head placed
	// branches has the commits whose rows form the next transaction of the log. It can be empty.
	branches []placed

	reason string
	// needsRound is true if a round would end the wait, and needsBranch if only a commit further on
	// in some shard would.
	needsRound, needsBranch bool
	// blocked is statement.State.Blocked.
	blocked []string
}

// next chooses a commit at the head of a queue, and changes nothing.
func (o *order) next() choice {
	var heads []placed
	isHeld := false
	for _, q := range o.queues {
		if len(q.commits) == 0 {
			continue
		}
		head := placed{q.commits[0], q}
		switch {
		case q.paused:
		case !head.isMerged && o.holds(q.shard, head.tables):
			isHeld = true
		case len(head.statements) > 0 && head.stamp == 0: // CREATE TABLE ... SELECT also has rows
			return choice{head: head, branches: []placed{head}}
		case head.isMerged || !head.needsPlace():
			return choice{head: head}
		// A participant waits for the decision, which has the transaction's place.
		case head.branch != nil && head.branch.Count == nil:
		default:
			heads = append(heads, head)
		}
	}
	slices.SortStableFunc(heads, func(a, b placed) int { return cmp.Compare(a.stamp, b.stamp) })

	var lastResort choice
	for _, head := range heads {
		c := choice{head: head, branches: []placed{head}}
		if head.branch != nil {
			id := head.branch.GetTransaction()
			// What precedes a redo record may have changed the same rows.
			if o.saves[id] > 0 {
				continue
			}
			g := o.groups[id]
			if len(g.branches)+int(o.behind[id]) < g.count {
				return choice{reason: "the other branches of transaction " + id, needsBranch: true}
			}
			c.branches = g.branches
			if slices.ContainsFunc(g.branches, func(b placed) bool { return o.holds(b.queue.shard, b.tables) }) {
				isHeld = true
				continue
			}
		}
		if q := o.mayHaveEarlier(head); q != nil {
			return choice{reason: "shard " + q.shard, needsRound: true}
		}
		if !slices.ContainsFunc(c.branches, placed.mustNotMove) {
			return c
		}
		if lastResort.head.commit == nil {
			lastResort = c
		}
	}
	if lastResort.head.commit != nil {
		return lastResort
	}
	return o.waiting(isHeld)
}

// waiting explains why no head can be passed.
func (o *order) waiting(isHeld bool) choice {
	if isHeld {
		return choice{reason: "a statement that only some shards have run", blocked: o.blocked()}
	}
	for _, q := range o.queues {
		if len(q.commits) > 0 && q.commits[0].branch != nil {
			return choice{reason: "the decision of transaction " + q.commits[0].branch.GetTransaction()}
		}
	}
	return choice{}
}

// blocked returns the shards that have commits, if no commit that is still to arrive could let one
// of their heads pass. What a head waits for was visible before the head was received.
func (o *order) blocked() (shards []string) {
	var newest int64
	for _, q := range o.queues {
		if len(q.commits) == 0 {
			continue
		}
		newest = max(newest, q.commits[0].round)
		shards = append(shards, q.shard)
	}
	if slices.ContainsFunc(o.queues, func(q *queue) bool { return len(q.commits) == 0 && q.completeRound <= newest }) {
		return nil
	}
	return shards
}

// needsPlace reports whether a commit gives the log a transaction, or a part of one. A participant
// without rows looks the same as the abort of its transaction, so it must not wait for a decision.
func (c *commit) needsPlace() bool {
	return len(c.chunks) > 0 || len(c.statements) > 0 || c.branch.GetDecides()
}

// mustNotMove reports whether a branch would overtake commits that may have changed its rows.
func (b placed) mustNotMove() bool { return b.branch.GetLostLocks() && b.queue.commits[0] != b.commit }

// mayHaveEarlier returns a shard that may have a commit on which c depends, and which has not been
// received. Such a commit was visible before c was received, so any later round includes it.
func (o *order) mayHaveEarlier(c placed) *queue {
	if c.stamp == 0 {
		return nil
	}
	for _, q := range o.queues {
		if len(q.commits) == 0 && q.completeRound <= c.round {
			return q
		}
	}
	return nil
}

// pass removes the head of a choice from its queue.
func (o *order) pass(c choice) {
	head, q := c.head.commit, c.head.queue
	q.commits[0] = nil
	q.commits = q.commits[1:]
	q.bytes -= head.bytes
	q.spilledBytes -= head.spilledBytes
	for _, id := range head.saved {
		decrement(o.saves, id)
	}
	if head.branch == nil {
		return
	}
	id := head.branch.GetTransaction()
	switch g := o.groups[id]; {
	case head.isMerged:
		decrement(o.ahead, id)
	case len(c.branches) == 0:
		o.behind[id]++
		g.branches = slices.DeleteFunc(g.branches, func(b placed) bool { return b.commit == head })
		if len(g.branches) == 0 {
			delete(o.groups, id)
		}
	default:
		for _, b := range c.branches {
			if b.commit != head {
				b.isMerged = true
				o.ahead[id]++
			}
		}
		delete(o.groups, id)
		delete(o.behind, id)
		o.newest = max(o.newest, head.stamp)
	}
}

func decrement[N int | uint32](counts map[string]N, key string) {
	if counts[key] <= 1 {
		delete(counts, key)
		return
	}
	counts[key]--
}

// forgetAborted removes the transactions whose decision would have been passed long ago.
func (o *order) forgetAborted() {
	maps.DeleteFunc(o.behind, func(id string, _ uint32) bool {
		return o.groups[id] == nil && stamp.OfTransaction(id) < o.newest-abortedAge.Microseconds()
	})
}

// String describes the commit in errors.
func (b placed) String() string {
	return fmt.Sprintf("transaction %s of shard %s", b.id, b.queue.shard)
}
