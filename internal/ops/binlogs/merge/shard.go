package merge

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move/cdc"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
)

const (
	// queueBytes is the memory of all queues together at which the readers pause. A queue may have
	// minQueueBytes however many there are.
	queueBytes, minQueueBytes = 64 << 20, 1 << 20
	// lookaheadFactor is how much more memory a queue can use while a branch is missing. Its rows
	// go to the spool meanwhile.
	lookaheadFactor = 16
	// commitOverheadBytes is the memory of a commit without its rows.
	commitOverheadBytes = 400
	// silenceTimeout is how long an agent is silent before it counts as not answering.
	silenceTimeout = 1500 * time.Millisecond
)

// shard is the state of a shard that is being read. Merger.mu guards it.
type shard struct {
	*queue
	flavor gtid.Flavor
	// place is the shard's entry in the cursor. Its position is a copy of passed, and can be older.
	place  *changev1.ShardPosition
	passed *tailer.Tracker
	// passedCount counts the commits that have left the queue.
	passedCount int64
	// received is the position after the queue.
	received     gtid.Position
	lastResponse time.Time
	// maxBytes is the shard's share of queueBytes.
	maxBytes int
	// targets has the rounds that are not complete, oldest first.
	targets []target
	// completeUntil is when the last complete round began. passedUntil is its value at a time when
	// the queue was empty.
	completeUntil, passedUntil time.Time
}

func (s *shard) hasRoom() bool { return s.bytes+s.spilledBytes < s.maxBytes }

// updateShards starts and ends queues so that they match the cursor. The caller must hold m.mu.
func (m *Merger) updateShards(ctx context.Context) error {
	places := m.progress.Shards()
	// A reader ends with the commit that has removed its shard from the cursor.
	m.order.queues = slices.DeleteFunc(m.order.queues, func(q *queue) bool {
		hasEnded := !slices.Contains(places, m.shards[q].place)
		if hasEnded {
			delete(m.shards, q)
		}
		return hasEnded
	})
	for _, place := range places {
		if slices.ContainsFunc(m.order.queues, func(q *queue) bool { return m.shards[q].place == place }) {
			continue
		}
		position, err := movement.ParsePosition(place.GetPosition())
		if err != nil {
			return fmt.Errorf("parse the position of shard %s: %w", place.GetShard(), err)
		}
		s := &shard{
			queue: &queue{shard: place.GetShard()}, flavor: position.Flavor(), place: place,
			passed: tailer.NewTracker(position), received: position, lastResponse: time.Now(),
		}
		m.shards[s.queue] = s
		m.order.queues = append(m.order.queues, s.queue)
		r := &reader{Merger: m, shard: s, from: proto.CloneOf(place)}
		m.wg.Go(func() { r.run(ctx) })
	}
	for _, s := range m.shards {
		s.maxBytes = max(queueBytes/len(m.shards), minQueueBytes)
	}
	return nil
}

// reader fills the queue of one shard.
type reader struct {
	*Merger
	shard *shard
	// from is where to continue after an outage.
	from *changev1.ShardPosition
	// partial is a commit that continues in the next response, or nil.
	partial *commit
}

func (r *reader) run(ctx context.Context) {
	for {
		err := r.cfg.Feed.ReadLogged(ctx, r.cfg.Keyspace, r.from, func(response *changev1.ReadChangesResponse) error {
			return r.receive(ctx, response)
		})
		if err == nil {
			return
		}
		if connect.CodeOf(err) != connect.CodeUnavailable {
			r.fail(err)
			return
		}
		if retry.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// receive adds the commits of a response to the queue, and then waits until that has room.
func (r *reader) receive(ctx context.Context, response *changev1.ReadChangesResponse) error {
	s := r.shard
	// The agent has started again before an incomplete transaction.
	if len(response.GetLogged()) == 0 && response.Position != nil && r.partial != nil {
		r.release(r.partial)
		r.partial = nil
	}
	r.mu.Lock()
	isOverfull := !s.hasRoom()
	r.mu.Unlock()
	var complete []*commit
	for _, part := range response.GetLogged() {
		isLarge := r.partial != nil || part.GetMore()
		if r.partial == nil {
			r.partial = &commit{id: cdc.LoggedID(part), bytes: commitOverheadBytes}
		}
		if err := r.addPart(r.partial, part, isLarge || isOverfull); err != nil {
			return fmt.Errorf("read transaction %s of shard %s: %w", r.partial.id, s.shard, err)
		}
		if !part.GetMore() {
			complete = append(complete, r.partial)
			r.partial = nil
		}
	}
	hasNote := response.Successor != nil || response.Marker != nil
	if hasNote && len(complete) > 0 {
		note := &changev1.ReadChangesResponse{Successor: response.Successor, Marker: response.Marker}
		complete[len(complete)-1].note = note
		if response.Successor != nil {
			r.from.Successors = append(r.from.Successors, proto.CloneOf(response.GetSuccessor()))
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	s.lastResponse = time.Now()
	for _, c := range complete {
		// A response that ends inside a transaction has no position, so the next attempt can repeat
		// the commits before that transaction.
		if c.id.In(s.received) {
			r.release(c)
			continue
		}
		c.round = r.rounds
		c.received = s.lastResponse
		r.order.add(s.queue, c)
	}
	if err := r.advance(response, complete); err != nil {
		return err
	}
	s.completeRounds()
	signal(r.wake)
	for ctx.Err() == nil && !r.mayRead() {
		r.room.Wait()
	}
	s.lastResponse = time.Now()
	return context.Cause(ctx)
}

// advance adds commits to the position of what has been received.
func (r *reader) advance(response *changev1.ReadChangesResponse, complete []*commit) (err error) {
	tracker := tailer.NewTracker(r.shard.received)
	for _, c := range complete {
		if !c.id.In(r.shard.received) {
			tracker.Add(c.id)
		}
	}
	if response.Position != nil {
		r.from.Position = response.Position
	}
	r.shard.received, err = tracker.Position()
	return err
}

// mayRead reports whether the queue may grow. The caller must hold r.mu.
func (r *reader) mayRead() bool {
	s := r.shard
	return s.hasRoom() || r.waiting.needsBranch && s.bytes < lookaheadFactor*s.maxBytes
}

// addPart adds a part of a transaction to its commit.
func (r *reader) addPart(c *commit, part *changev1.Logged, spills bool) error {
	c.committed = part.GetCommitted()
	c.stamp = max(c.stamp, part.GetStamp())
	c.lacksLabels = part.GetLacksLabels()
	c.saved = append(c.saved, part.GetSaved()...)
	c.statements = append(c.statements, part.GetStatements()...)
	for _, s := range part.GetStatements() {
		c.bytes += proto.Size(s)
		c.tables = append(c.tables, statement.Table{})
	}
	if part.Branch != nil {
		c.branch = part.GetBranch()
	}
	rows := part.GetRows()
	if len(rows) == 0 {
		return nil
	}
	for _, events := range rows {
		table := statement.Table{Database: events.GetDatabase(), Name: events.GetTable()}
		if len(events.GetBodies()) > 0 && !slices.Contains(c.tables, table) {
			c.tables = append(c.tables, table)
		}
	}
	if spills {
		spilled, err := r.spool.write(rows)
		if err != nil {
			return err
		}
		c.chunks = append(c.chunks, spilled)
		// These bytes count too, or the reader would never pause and the spool would fill with a
		// backlog of large transactions.
		c.spilledBytes += int(spilled.length)
		return nil
	}
	c.chunks = append(c.chunks, chunk{rows: rows})
	for _, events := range rows {
		c.bytes += commitOverheadBytes + len(events.GetTableMap())
		for _, body := range events.GetBodies() {
			c.bytes += len(body)
		}
	}
	return nil
}

// release frees the files of a commit.
func (m *Merger) release(c *commit) {
	for _, part := range c.chunks {
		m.spool.release(part)
	}
}
