package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// finishCopy runs Config.PostCopy while replicating changes, and then marks the copy phase as
// complete.
func (c *copier) finishCopy(ctx context.Context) error {
	if c.progress.Done {
		return nil
	}
	if c.PostCopy != nil {
		postCopy, cancel := context.WithCancel(ctx)
		done := make(chan error, 1)
		go func() {
			done <- c.PostCopy(postCopy)
			c.tailer.Wake() // replicate would otherwise wait for the next transaction
		}()
		var err error
		for finished := false; !finished && err == nil; {
			select {
			case err = <-done:
				finished = true
			default:
				err = c.replicate(ctx)
			}
			if err != nil && !finished {
				cancel()
				<-done
			}
		}
		cancel()
		if errors.Is(err, ErrMustFreeze) {
			return c.freeze(ctx, err)
		}
		// A frozen stream leaves a backlog, on which a verification or a cutover would time out.
		if err == nil {
			err = c.tailer.CatchUp(ctx, c.replicate)
		}
		if err != nil {
			return err
		}
	}
	next := c.progress
	next.Done = true
	// A target that loses its indexes in a failover must not take Done from another target.
	next.Batches++
	return c.send(ctx, c.newBatches(), next)
}

// reportCaughtUp applies the backlog and then calls Config.OnCaughtUp.
func (c *copier) reportCaughtUp(ctx context.Context) error {
	if err := c.tailer.CatchUp(ctx, c.replicate); err != nil {
		return err
	}
	if err := c.waitWritten(ctx); err != nil {
		return err
	}
	c.OnCaughtUp(c.progress)
	return nil
}

// coalesceDelay is the minimum delay between a small set of changes and the next read. Each write
// job costs a durable commit on every target, even one that receives no rows. One job per
// transaction, at 200 small transactions per second, used 20% of two CPUs.
const coalesceDelay = 20 * time.Millisecond

// echoDelay replaces coalesceDelay while a stream may be reading only its own commits.
const echoDelay = 100 * time.Millisecond

// delayAfter returns the time between a small set of transactions and the next read.
func (c *copier) delayAfter(txns []tailer.Txn[[]Change]) time.Duration {
	hasRows := func(t tailer.Txn[[]Change]) bool { return len(t.Rows) > 0 }
	// Each saved position is then another transaction to save. The stream cannot skip those,
	// because a cutover waits until it has reached the source's position.
	if c.WritesToSource && !slices.ContainsFunc(txns, hasRows) {
		return echoDelay
	}
	return coalesceDelay
}

// replicate reads the available binlog transactions and queues them for the targets.
func (c *copier) replicate(ctx context.Context) error {
	if delay := time.Until(c.nextReadAt); delay > 0 {
		if err := retry.Sleep(ctx, delay); err != nil {
			return err
		}
	}
	txns, err := c.tailer.Next(ctx)
	if err != nil || len(txns) == 0 {
		return err
	}
	backlog := !isSmall(txns)
	if !backlog {
		c.nextReadAt = time.Now().Add(c.delayAfter(txns))
	} else if err := c.throttleBacklog(ctx, txns); err != nil {
		return err
	}
	job := c.newJob()
	for _, group := range c.divideIntoGroups(txns) {
		batches := c.newBatches()
		// Edits save work during a backlog, but need the target to have every row already.
		if err := c.collect(ctx, group, batches, backlog && c.progress.Copied); err != nil {
			return c.flushBeforeDDL(ctx, batches, err)
		}
		if err := c.addGroup(job, batches, c.progress); err != nil {
			return err
		}
	}
	if err := c.enqueue(ctx, job); err != nil {
		return err
	}
	// A cascade among these changes may have missed rows.
	return c.removeOrphans(ctx)
}

// throttleBacklog calls Config.ThrottleBacklog, unless the changes to the copied tables are small.
func (c *copier) throttleBacklog(ctx context.Context, txns []tailer.Txn[[]Change]) error {
	if c.ThrottleBacklog == nil || c.inTxn {
		return nil
	}
	// Writes to other tables also fill the binlog, but put no load on the targets.
	relevant := slices.DeleteFunc(slices.Clone(txns), func(t tailer.Txn[[]Change]) bool { return len(t.Rows) == 0 })
	if len(relevant) == 0 || isSmall(relevant) {
		return nil
	}
	return c.ThrottleBacklog(ctx, c.progress, relevant[0].Time)
}

// isSmall reports whether txns are complete and use only a small fraction of the read-ahead buffer,
// which means that there is no backlog.
func isSmall(txns []tailer.Txn[[]Change]) bool {
	size := 0
	for i := range txns {
		size += txns[i].Size
	}
	return size < readAheadBytes/16 && !txns[len(txns)-1].More
}

// minGroupChanges is the minimum number of changes that justifies a separate session. At 20 µs
// each, they take ten times as long as the extra commit.
const minGroupChanges = 500

// divideIntoGroups divides transactions into groups with similar numbers of changes, at most one
// per target session. It returns a single group if there are statements or partial transactions.
func (c *copier) divideIntoGroups(txns []tailer.Txn[[]Change]) [][]tailer.Txn[[]Change] {
	left := 0
	splittable := !c.inTxn
	for _, t := range txns {
		left += len(t.Rows)
		// Groups are applied concurrently, and only row changes reveal on what they depend.
		// And at a suspension, flushBeforeDDL writes only one group.
		maySuspend := len(t.Statements) > 0 || hasDeparture(t)
		if t.More || maySuspend || hasCascade(t) {
			splittable = false
		}
	}
	n := left / minGroupChanges
	for _, t := range c.Targets {
		n = min(n, 1+len(t.ExtraConns))
	}
	var out [][]tailer.Txn[[]Change]
	for size, i := 0, 0; splittable && n > 1 && i < len(txns)-1; {
		size += len(txns[i].Rows)
		i++
		if size >= left/n {
			out, txns = append(out, txns[:i]), txns[i:]
			left, n, size, i = left-size, n-1, 0, 0
		}
	}
	return append(out, txns)
}

// flushBeforeDDL queues the changes collected so far if cause is ErrAltered. It returns cause
// unless queuing fails.
func (c *copier) flushBeforeDDL(ctx context.Context, batches []*batchSet, cause error) error {
	if !errors.Is(cause, ErrAltered) {
		return cause
	}
	return cmp.Or(c.send(ctx, batches, c.progress), cause)
}

// collect adds the changes of txns to the batches of the targets that have not applied them.
//
// Unless allowEdits is true, it writes full rows. That is required while a target may lack a row or
// hold a newer version. It is also worthwhile while the stream keeps up, because it repairs rows
// that were modified on a target and change too often for a diff to compare.
func (c *copier) collect(
	ctx context.Context, txns []tailer.Txn[[]Change], batches []*batchSet, allowEdits bool,
) error {
	for _, txn := range txns {
		for _, q := range txn.Statements {
			if c.LogsDDL {
				c.progress.DDL = c.progress.DDL.with(q)
			}
			if err := c.checkStatement(q); err != nil {
				if err = c.handleStatement(&txn, q, err); err != nil {
					return err
				}
			}
		}
		if err := c.checkDepartures(txn.Rows, txn.More); err != nil {
			return err
		}
		for i := range c.Targets {
			if txn.ID.In(c.startPositions[i]) { // this target was ahead when the run started
				continue
			}
			for k := range txn.Rows {
				change := &txn.Rows[k]
				if change.cascade != nil {
					if err := c.addCascade(ctx, batches, i, change.cascade); err != nil {
						return err
					}
					continue
				}
				// A row that changes its target is a delete on one and an insert on the other.
				var before, after move.Row
				if change.From == i || change.From == allTargets {
					before = change.Before
				}
				if change.To == i || change.To == allTargets {
					after = change.After
				}
				if !allowEdits {
					after = after.WithoutEdit()
				}
				if !before.IsZero() || !after.IsZero() {
					batches[i].of(change.Table).AddChange(before, after)
				}
			}
		}
		// The position must not include a transaction until its last part is in the batches.
		c.inTxn = txn.More
		if !c.inTxn {
			c.tracker.Add(txn.ID)
		}
		c.progress.Changes += uint64(len(txn.Rows))
		c.progress.Committed, c.progress.PendingXA = txn.Time, txn.PendingXA
	}
	return nil
}

// checkStatement returns ErrAltered for a statement that may affect a copied table.
func (c *copier) checkStatement(q tailer.Statement) error {
	affected, unparsed := c.affectedTables(q)
	switch {
	case len(affected) == 0:
		return nil
	case unparsed: // it may be a write in statement format
		return rowdata.Errorf("%w: %s", ErrAltered, rowdata.Statement(plainText(q), 200))
	}
	return fmt.Errorf("%w: %.200s", ErrAltered, plainText(q))
}

// affectedTables returns the indexes of the tables that a statement may affect. unparsed is true if
// the first is merely mentioned in its text.
func (c *copier) affectedTables(q tailer.Statement) (affected []int, unparsed bool) {
	if strings.HasPrefix(q.Text, marker.RelatedComment) {
		return nil, false
	}
	scope := ddl.ScopeOf([]byte(q.Text), q.Mode())
	if scope.Trigger && (c.IgnoreTriggers || move.IsWriteBlockStatement(q.Text)) {
		return nil, false
	}
	text := ""
	if scope.Unknown {
		text = plainText(q) // a comment may mention any table
	}
	// The tables of a database are adjacent, so the text is searched once for each database.
	database, inDatabase := "", false
	for i, t := range c.Tables {
		// Servers with lower_case_table_names accept any spelling of a name.
		isNamed := slices.ContainsFunc(scope.Tables, func(n parse.TableName) bool {
			return strings.EqualFold(n.Name.Name, t.Name) &&
				strings.EqualFold(cmp.Or(n.Schema.Name, q.Database), t.Database)
		})
		if isNamed || strings.EqualFold(scope.Database, t.Database) {
			affected = append(affected, i)
			continue
		}
		// If the parser cannot tell what a statement changes, any mention of the table counts.
		if !scope.Unknown {
			continue
		}
		if t.Database != database {
			database = t.Database
			inDatabase = q.Database == database || move.Mentions(text, database)
		}
		if inDatabase && move.Mentions(text, t.Name) {
			unparsed = unparsed || len(affected) == 0
			affected = append(affected, i)
		}
	}
	return affected, unparsed
}

// plainText returns a statement without comments and with single spaces between its tokens.
func plainText(q tailer.Statement) string {
	src := []byte(q.Text)
	if !parse.Tokenizes(src, q.Mode()) {
		return q.Text
	}
	return parse.Lexemes(src, q.Mode()).Text(src)
}
