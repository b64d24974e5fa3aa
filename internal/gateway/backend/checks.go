package backend

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/rowcheck"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// A participant's redo record ends with digests of its rows, so that a replay never commits others.
// They are read at the commit, because most transactions need none. See docs/design/replay.md.

// pendingChecks names the rows that a transaction has written on one shard.
type pendingChecks struct {
	sources []keyed.Source
	// conditions has an index in sources and a length, both as varints, before each condition.
	conditions spill.Buffer
	// volatile has the tables, as in plan.Plan.Tables, in which a replay may store other generated
	// values. Their rows are compared only as they were before.
	volatile []string
	// events has the keyed.Change.Event of each written table, or mixedEvents.
	events map[string]string
	// isIncomplete is true if a write has depended on rows that cannot be named.
	isIncomplete bool
}

const (
	// maxSources bounds the memory of a transaction that writes very many tables.
	maxSources = 1000
	// maxCheckBytes limits the conditions of one query. A server scans a whole index if it needs
	// too much memory for the ranges.
	maxCheckBytes = 16 << 10
	// firstCheckTimeout is when the gateway suspects that a check waits for a table.
	firstCheckTimeout = 100 * time.Millisecond
	// checkTimeout limits one query.
	checkTimeout = 30 * time.Second
)

func (l *redoLog) addChecks(write *keyed.Write, pl *plan.Plan) {
	c := &l.checks
	c.isIncomplete = c.isIncomplete || write.Unchecked || c.mayFollowOwnRows(write)
	c.noteChanges(write.Changes)
	for table := range pl.Volatility.Causes {
		if !containsFold(c.volatile, table) {
			c.volatile = append(c.volatile, table)
		}
	}
	for _, rows := range write.Rows {
		at := slices.Index(c.sources, rows.Source)
		if at < 0 && len(c.sources) == maxSources {
			c.isIncomplete = true
			continue
		}
		if at < 0 {
			at = len(c.sources)
			c.sources = append(c.sources, rows.Source)
		}
		for _, condition := range rows.Conditions {
			tail := binary.AppendUvarint(c.conditions.Tail, uint64(at))
			tail = binary.AppendUvarint(tail, uint64(len(condition)))
			c.conditions.Tail = append(tail, condition...)
		}
	}
}

// mixedEvents marks a table in which a transaction may have written one row twice.
const mixedEvents = "mixed"

func (c *pendingChecks) noteChanges(changes []keyed.Change) {
	for _, change := range changes {
		if c.events == nil {
			c.events = map[string]string{}
		}
		earlier, isWritten := c.events[change.Table]
		meetsOtherRows := earlier == change.Event && earlier != "UPDATE"
		if isWritten && !meetsOtherRows {
			change.Event = mixedEvents
		}
		c.events[change.Table] = change.Event
	}
}

// mayFollowOwnRows reports whether a committed read would have to find the rows of a trigger by way
// of rows that the transaction has written earlier. It cannot see those.
func (c *pendingChecks) mayFollowOwnRows(write *keyed.Write) bool {
	isFollowed := func(rows keyed.Rows) bool { return rows.IsIndirect() && rows.Version == keyed.Before }
	isOwn := func(s keyed.Source) bool { return s.Table == write.Rows[0].Table && s.Version == keyed.After }
	return slices.ContainsFunc(write.Rows, isFollowed) && len(write.Rows[0].Table.Triggers) > 0 &&
		slices.ContainsFunc(c.sources, isOwn)
}

// forEachQuery combines the conditions of each source into few queries.
func (c *pendingChecks) forEachQuery(f func(source *keyed.Source, query string) error) error {
	batches := make([][]string, len(c.sources))
	sizes := make([]int, len(c.sources))
	flush := func(at int) error {
		source, batch := c.sources[at], batches[at]
		batches[at] = nil
		sizes[at] = 0
		isVolatile := containsFold(c.volatile, source.Database.Name+"."+source.Table.Name)
		if len(batch) == 0 {
			return nil
		}
		if isVolatile && source.Version == keyed.After {
			source.Version = keyed.Before
			// A committed read may not find the rows of a trigger.
			c.isIncomplete = c.isIncomplete || source.IsIndirect()
			source.MayBeUnlocked = source.MayBeUnlocked || source.IsIndirect()
		}
		// A check sees only the first or last values of a row. If there were others in between,
		// those may have led the trigger or cascade to other rows.
		source.MayBeUnlocked = source.MayBeUnlocked || c.events[source.Via] == mixedEvents
		return f(&source, source.Query(batch))
	}
	for r := bufio.NewReader(c.conditions.Reader()); ; {
		at, err := binary.ReadUvarint(r)
		if errors.Is(err, io.EOF) {
			break
		}
		length, lengthErr := binary.ReadUvarint(r)
		if err := cmp.Or(err, lengthErr); err != nil {
			return err
		}
		condition := make([]byte, length)
		if _, err := io.ReadFull(r, condition); err != nil {
			return err
		}
		batches[at] = append(batches[at], string(condition))
		sizes[at] += len(condition)
		if sizes[at] < maxCheckBytes {
			continue
		}
		if err := flush(int(at)); err != nil {
			return err
		}
	}
	for at := range batches {
		if err := flush(at); err != nil {
			return err
		}
	}
	return nil
}

// completeLogs adds the row images and the checks to the logs of a commit's participants.
func (b *Backend) completeLogs(participants []*ShardSession) error {
	for _, p := range participants {
		if !p.showsAudits {
			continue
		}
		if err := b.saveImages(p); err != nil {
			return errcode.Wrap(errcode.PrepareFailed, err, p.name())
		}
	}
	var others sync.WaitGroup
	for _, p := range participants[1:] {
		others.Go(func() { b.saveChecks(p) })
	}
	b.saveChecks(participants[0])
	others.Wait()
	return nil
}

// saveChecks adds the digests of p's rows to its log. If they cannot be read, the transaction still
// commits, and its record says that it is unchecked.
func (b *Backend) saveChecks(p *ShardSession) {
	err := p.redo.checks.forEachQuery(func(source *keyed.Source, query string) (err error) {
		check := redo.Statement{Kind: redo.CheckAfter, SQL: []byte(query), MayBeUnlocked: source.MayBeUnlocked}
		settings := peekUncommitted
		if source.Version == keyed.Before {
			check.Kind = redo.CheckBefore
			settings = peekCommitted
		}
		if check.Digest, err = b.readDigest(p, settings, query); err != nil {
			return err
		}
		p.appendRedo(check)
		if p.redo.Spilled() && len(p.redo.Tail) > redo.PartBytes {
			return p.redo.Spill()
		}
		return nil
	})
	if err != nil {
		b.cfg.Log.Info("redo record has no digest of its rows", "shard", p.name(), "errno", errno.Of(err))
	}
	if err != nil || p.redo.checks.isIncomplete {
		p.appendRedo(redo.Statement{Kind: redo.Unchecked})
	}
}

// readDigest runs the query of a check beside the transaction on p. DDL that waits for that
// transaction blocks the query, which therefore gives up soon.
func (b *Backend) readDigest(p *ShardSession, settings *pool.Settings, query string) (uint64, error) {
	ctx, cancel := context.WithTimeout(b.ctx, checkTimeout)
	defer cancel()
	run := func(sql string) (uint64, error) {
		c, err := b.connectScratch(ctx, p.shard, p.endpoint, SharedIdentity, b.Class, settings)
		if err != nil {
			return 0, err
		}
		defer c.Release()
		digest, err := rowcheck.Digest(ctx, c.Conn, sql)
		if err != nil && isConnBroken(err) {
			c.Discard()
		}
		return digest, err
	}
	if b.cfg.MariaDB {
		return run("SET STATEMENT lock_wait_timeout = 0 FOR " + query)
	}
	// MySQL's shortest wait for a table is a second, after which a cutover would have given up.
	hint := fmt.Sprintf("SELECT /*+ MAX_EXECUTION_TIME(%d) */", firstCheckTimeout.Milliseconds())
	digest, err := run(hint + strings.TrimPrefix(query, "SELECT"))
	if !errno.Is(err, errno.QueryTimeout) {
		return digest, err
	}
	const selectWaiter = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for table%' LIMIT 1"
	if waiters, listErr := listRecords(ctx, p.server, selectWaiter); listErr != nil || len(waiters) > 0 {
		return 0, err
	}
	return run(query)
}
