package backend

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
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
	// trace leads from those rows to the rows of triggers and cascades.
	trace keyed.Trace
}

const (
	// maxSources bounds the memory of a transaction that writes very many tables.
	maxSources = 1000
	// firstCheckTimeout is when the gateway suspects that a check waits for a table.
	firstCheckTimeout = 100 * time.Millisecond
	// tableWaitInterval is how often it then asks the server whether the check does.
	tableWaitInterval = 25 * time.Millisecond
	// checkTimeout limits one query.
	checkTimeout = 30 * time.Second
)

func (l *redoLog) addChecks(write *keyed.Write, pl *plan.Plan) {
	c := &l.checks
	c.trace.Add(write)
	for table := range pl.Volatility.Causes {
		c.trace.NoteVolatile(table)
	}
	for _, rows := range write.Rows {
		at := slices.Index(c.sources, rows.Source)
		if at < 0 && len(c.sources) == maxSources {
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

// forEachBatch combines the conditions of each source into few queries.
func (c *pendingChecks) forEachBatch(f func(keyed.Rows) error) error {
	if len(c.sources) == maxSources {
		return keyed.ErrTooMany
	}
	batches := make([][]string, len(c.sources))
	sizes := make([]int, len(c.sources))
	flush := func(at int) error {
		batch := batches[at]
		batches[at] = nil
		sizes[at] = 0
		if len(batch) == 0 {
			return nil
		}
		return f(keyed.Rows{Source: c.sources[at], Conditions: slices.Compact(batch)})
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
		if sizes[at] < keyed.MaxConditionBytes {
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
	errs := make([]error, len(participants))
	var others sync.WaitGroup
	for i, p := range participants[1:] {
		others.Go(func() { errs[i+1] = b.saveChecks(p) })
	}
	errs[0] = b.saveChecks(participants[0])
	others.Wait()
	return cmp.Or(errs...)
}

// saveChecks adds the digests of p's rows to its log. If they cannot be read, the transaction still
// commits, and its record says that it is unchecked. After an error, it must be rolled back.
func (b *Backend) saveChecks(p *ShardSession) (err error) {
	defer func() { // outside the session's goroutine, a panic would end the gateway
		if v := recover(); v != nil {
			b.cfg.Log.Error("panic while reading a transaction's rows", "stack", string(debug.Stack()))
			err = errcode.Wrap(errcode.PrepareFailed, fmt.Errorf("internal error: %v", v), p.name())
		}
	}()
	pending, r := &p.redo.checks, &rowReader{b: b, p: p}
	for table, rows := range p.audits {
		if rows.above > 0 && !slices.Contains(p.rewritten, table) {
			pending.trace.NoteAppended(table, rows.above)
		}
	}
	if p.redo.hasImages { // any other table could have a copy of a value that the images restore
		pending.trace.NoteAllShown()
	}
	pending.trace.SetHidden(b.hiddenOn(p))
	err = pending.forEachBatch(func(rows keyed.Rows) error { return pending.trace.Follow(rows, r) })
	if err == nil {
		err = pending.trace.Finish(r)
	}
	if err == nil {
		err = r.runQueued()
	}
	// An unchecked record is acceptable only because a participant rarely fails during a commit.
	// A server that turns connections away is about to end the participant's too.
	if r.hasLostTxn.Load() || isTurnedAway(err) {
		return errcode.Wrap(errcode.PrepareFailed, err, p.name())
	}
	if err != nil {
		cause := fmt.Sprint("error ", errno.Of(err)) // a server's message can show values
		isTooComplex := errors.Is(err, keyed.ErrTooMany) || errors.Is(err, keyed.ErrRandomCascade)
		if isTooComplex || errors.Is(err, errBlockedByDDL) {
			cause = err.Error()
		}
		b.cfg.Log.Info("txn_unchecked", "shard", p.name(), "cause", cause)
		p.appendRedo(redo.Statement{Kind: redo.Unchecked})
	}
	for _, parent := range pending.trace.Parents() {
		kind := redo.CheckOnUpdate
		if parent.Deletes {
			kind = redo.CheckOnDelete
		}
		p.appendRedo(redo.Statement{Kind: kind, Database: parent.DBName, SQL: []byte(parent.Table)})
	}
	return nil
}

// isTurnedAway reports whether a query has failed because its server is fenced or stopping.
func isTurnedAway(err error) bool {
	_, isAnswered := errors.AsType[*wire.MySQLError](err)
	return isAnswered && route.IsUnreachable(err) || errors.Is(err, syscall.ECONNREFUSED)
}

// rowReader implements keyed.Reader for the transaction on p.
type rowReader struct {
	b *Backend
	p *ShardSession
	// hasLostTxn is true if a query may have ended that transaction.
	hasLostTxn atomic.Bool
	// queued has checks that lack their digests.
	queued []redo.Statement
}

// maxParallelChecks limits the connections on which a commit reads the rows of one shard.
const maxParallelChecks = 4

// maxValueBytes limits the result of rowReader.Values.
const maxValueBytes = 32 << 20

func (r *rowReader) Values(query string, version keyed.Use) (rows [][][]byte, err error) {
	view := rowcheck.CommittedView
	if version == keyed.After {
		view = rowcheck.DirtyView
	}
	size := 0
	err = r.unlessBlocked(query, func(read rowcheck.Read) error {
		rows, size = nil, 0
		return read(view, func(values [][]byte) {
			const overhead = 32
			row := make([][]byte, len(values))
			for i, v := range values {
				row[i] = bytes.Clone(v)
				size += len(v) + overhead
			}
			if size <= maxValueBytes {
				rows = append(rows, row)
			}
		})
	})
	if size > maxValueBytes {
		return nil, keyed.ErrTooMany
	}
	return rows, err
}

func (r *rowReader) Require(query string) error { return r.save(redo.CheckBefore, query) }

func (r *rowReader) Compare(rows keyed.Rows) error {
	kind := redo.CheckChanges
	switch rows.Use {
	case keyed.Before:
		kind = redo.CheckBefore
	case keyed.After:
		kind = redo.CheckAfter
	case keyed.Overwritten:
		kind = redo.CheckOverwritten
	}
	if err := rows.CheckSize(r); err != nil {
		return err
	}
	return r.save(kind, rows.Query())
}

// save queues a check for runQueued.
func (r *rowReader) save(kind redo.Kind, query string) error {
	r.queued = append(r.queued, redo.Statement{Kind: kind, SQL: []byte(query)})
	// The other kinds also use the transaction's connection, so no two of them can run together.
	canWait := kind == redo.CheckBefore || kind == redo.CheckAfter
	if canWait && len(r.queued) < maxParallelChecks {
		return nil
	}
	return r.runQueued()
}

// runQueued runs the queued checks in one round trip, and adds them to the redo log.
func (r *rowReader) runQueued() error {
	checks := r.queued
	r.queued = nil
	err := fanout.Earliest(maxParallelChecks, checks, func(i int, check redo.Statement) error {
		return r.unlessBlocked(string(check.SQL), func(read rowcheck.Read) (err error) {
			checks[i].Digest, err = rowcheck.Digest(check.Kind, read)
			return err
		})
	})
	if err != nil {
		return err
	}
	for _, check := range checks {
		r.p.appendRedo(check)
	}
	if log := &r.p.redo; log.Spilled() && len(log.Tail) > redo.PartBytes {
		return log.Spill(&r.b.Disk)
	}
	return nil
}

// unlessBlocked calls f, possibly twice, with a function that runs a query. DDL that waits for the
// transaction blocks the query on other connections, which therefore gives up soon.
func (r *rowReader) unlessBlocked(query string, f func(rowcheck.Read) error) error {
	ctx, cancel := context.WithTimeout(r.b.ctx, checkTimeout)
	defer cancel()
	run := func(limited string, isWatched bool) error {
		return f(func(view rowcheck.View, row func([][]byte)) error {
			if view == rowcheck.OwnView {
				return r.readInTxn(query, row)
			}
			return r.readBesideTxn(ctx, view, limited, isWatched, row)
		})
	}
	if r.b.cfg.MariaDB {
		return run("SET STATEMENT lock_wait_timeout = 0 FOR "+query, false)
	}
	// MySQL's shortest wait for a table is a second, after which a cutover would have given up.
	hint := fmt.Sprintf("SELECT /*+ MAX_EXECUTION_TIME(%d) */", firstCheckTimeout.Milliseconds())
	err := run(hint+strings.TrimPrefix(query, "SELECT"), false)
	if !errno.Is(err, errno.QueryTimeout) || r.hasLostTxn.Load() {
		return err
	}
	// The query may only have been slow. DDL that waits for another table is no reason to give up.
	return run(query, true)
}

// errBlockedByDDL means that a check waits for a table, behind DDL that waits for the transaction.
var errBlockedByDDL = errors.New("DDL is waiting for the table")

// scanUnlessBlocked is rowcheck.Scan, but fails with errBlockedByDDL as soon as the server shows
// that the query waits for a table. list returns the first column of a query on another connection
// to that server. After an error, c must be discarded.
func scanUnlessBlocked(
	ctx context.Context, c *client.Conn, query string, row func([][]byte),
	list func(ctx context.Context, query string) ([]string, error),
) error {
	selectWaiter := fmt.Sprintf("SELECT ID FROM information_schema.PROCESSLIST "+
		"WHERE ID = %d AND STATE LIKE 'Waiting for table%%'", c.ConnectionID())
	scanCtx, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	var cause error
	watcher.Go(func() {
		defer stop()
		for cause == nil && retry.Sleep(scanCtx, tableWaitInterval) == nil {
			var waiters []string
			// With scanCtx, the end of the scan would break the connection of this query.
			if waiters, cause = list(ctx, selectWaiter); len(waiters) > 0 {
				cause = errBlockedByDDL
			}
		}
	})
	err := rowcheck.Scan(scanCtx, c, query, row)
	stop()
	watcher.Wait()
	if err != nil {
		return cmp.Or(cause, err)
	}
	return nil
}

func (r *rowReader) readBesideTxn(
	ctx context.Context, view rowcheck.View, query string, isWatched bool, row func([][]byte),
) error {
	settings := peekCommitted
	if view == rowcheck.DirtyView {
		settings = peekUncommitted
	}
	c, err := r.b.connectScratch(ctx, r.p.shard, r.p.endpoint, SharedIdentity, r.b.Class, settings)
	if err != nil {
		return err
	}
	defer c.Release()
	if isWatched {
		err = scanUnlessBlocked(ctx, c.Conn, query, row, func(ctx context.Context, query string) ([]string, error) {
			return listRecords(ctx, r.p.server, query)
		})
	} else {
		err = rowcheck.Scan(ctx, c.Conn, query, row)
	}
	// An interrupted scan has broken the connection, whatever the cause.
	if err != nil && (isWatched || isConnBroken(err)) {
		c.Discard()
	}
	return err
}

// readInTxn runs a query with the client's account and settings.
func (r *rowReader) readInTxn(query string, row func([][]byte)) error {
	c := r.p.Conn
	needsUTF8 := strings.ContainsFunc(query, func(r rune) bool { return r > unicode.MaxASCII })
	mayMisreadNames := r.p.tempTables || needsUTF8 && !strings.HasPrefix(c.Settings().Charset(), "utf8")
	if mayMisreadNames {
		return rowcheck.ErrNoOwnView
	}
	query += " LIMIT 18446744073709551615" // it overrides sql_select_limit
	// At these levels, a plain read would wait for the changes of others, or would show them.
	if level := r.b.levelIn(r.p.shard.Database.Name); level == levelSerializable || level == levelUncommitted {
		query += " /*!80000 FOR SHARE */ /*M! LOCK IN SHARE MODE */ SKIP LOCKED"
		if c.Has(flavor.SnapshotIsolation) {
			query = "SET STATEMENT " + redo.NoSnapshotIsolation + " FOR " + query
		}
	}
	err := rowcheck.Scan(r.b.ctx, c.Conn, query, row)
	if err == nil {
		return nil
	}
	// An error does not say whether the server has rolled the whole transaction back.
	_, statusErr := c.Exec(r.b.ctx, "DO 0")
	if statusErr != nil || c.Status()&wire.StatusInTrans == 0 {
		r.hasLostTxn.Store(true)
		return err
	}
	return rowcheck.ErrNoOwnView
}
