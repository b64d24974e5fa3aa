package mirror

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal/compare"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Limits of one statement on one side.
const (
	timeLimit      = 5 * time.Second
	maxResultRows  = 10_000
	maxResultBytes = 4 << 20
)

// work runs the workers until ctx is done.
func (r *run) work(ctx context.Context, cfg Config) {
	targets := cfg.NewWatcher(otherSide(r.record))
	defer targets.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { targets.Run(ctx) })
	// A database that the watcher has yet to read would look like a refusal.
	for _, name := range cfg.Clients.Targets.Current().KeyspaceNames() {
		wait, cancel := context.WithTimeout(ctx, timeLimit)
		_ = targets.AwaitRevision(wait, name, 0) // the keyspace may have been deleted
		cancel()
	}

	var shadow *rewrite.Shadow
	if moved := r.record.GetPlacement(); moved != nil {
		shadow = &rewrite.Shadow{Database: moved.GetDatabase(), Names: moved.GetShadows()}
	}
	serving, other := cfg.NewShared(cfg.Clients.Targets, nil), cfg.NewShared(targets, shadow)
	start := func(loop func(*worker, context.Context)) {
		wg.Go(func() {
			w := &worker{
				run: r, real: serving.Targets, targets: targets,
				serving: session.NewMirror(ctx, serving), other: session.NewMirror(ctx, other),
			}
			defer w.serving.Close()
			defer w.other.Close()
			// As in a client's session, a panic must not end the process.
			defer func() {
				if v := recover(); v != nil {
					serving.Log.Error("a rehearsal's worker panicked", "panic", v, "stack", string(debug.Stack()))
				}
			}()
			loop(w, ctx)
		})
	}
	for range workers {
		start((*worker).takeSamples)
	}
	start((*worker).recheckSuspects)
}

// worker has a session on each side.
type worker struct {
	*run
	real, targets  *discovery.Watcher
	serving, other *session.Mirror
}

func (w *worker) takeSamples(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case sample := <-w.queue:
			w.handle(sample)
			w.active.Add(-1)
		}
	}
}

// handle tries a new sample on both sides.
func (w *worker) handle(sample *session.Sample) {
	a := w.try(sample)
	if a.kind == mismatch {
		if w.suspects.hasRoom(sample) {
			w.tally.add(sample, a.outcome)
			w.suspects.add(&suspect{sample: sample, serving: a.servingPrint})
			return
		}
		a.kind, a.reason = skipped, "too many mismatches were waiting for the other side to catch up"
	}
	w.tally.add(sample, a.outcome)
}

// attempt is the result of trying a sample on both sides.
type attempt struct {
	outcome
	// For a mismatch, these identify the answer of each side.
	servingPrint, otherPrint uint64
}

func skip(reason string) attempt { return attempt{outcome: outcome{kind: skipped, reason: reason}} }

// try plans a sample on both sides, and compares the results if it only reads.
func (w *worker) try(sample *session.Sample) attempt {
	if sample.Obstacle != "" {
		return skip(sample.Obstacle)
	}
	var expected, actual collector
	first, err := w.serving.Try(sample, nil, timeLimit)
	// A log also has statements such as BEGIN, and those of databases that stay behind.
	snap := w.real.Current()
	lacksDatabase := sample.Database != "" && snap.Databases[sample.Database] == nil
	isOutside := errors.Is(err, session.ErrNoRows) || errcode.Has(err, errcode.NoSuchDatabase) || lacksDatabase
	if err == nil {
		isOutside = !w.concerns(snap, first.Plan)
	}
	if isOutside {
		return attempt{}
	}
	if err == nil {
		first, err = w.serving.Try(sample, &expected, timeLimit)
	}
	if err != nil {
		return skip("on the serving side, " + describe(err))
	}
	if w.vschemaHasChanged() {
		return skip("the vschema has changed since the rehearsal started")
	}

	// The other side has the same tables, and its own servers may not be able to describe them.
	if schemas := w.real.Current().Catalog; schemas != w.targets.Current().Catalog {
		w.targets.SetCatalog(schemas)
	}
	if !first.Ran {
		return w.planOnly(sample, first)
	}
	second, err := w.other.Try(sample, &actual, timeLimit)
	var a attempt
	switch {
	case errcode.Has(err, errcode.TimeLimit): // its latency makes the digest count as slower
		a = skip("on the other side, " + describe(err))
	case err != nil && !w.isRefusal(err):
		return skip("on the other side, " + describe(err))
	case err != nil:
		// It may lack a column that has just been added, so this too must persist.
		rules := w.rulesOf(sample)
		return attempt{outcome: outcome{kind: mismatch, err: err}, servingPrint: rules.Fingerprint(&expected.Result)}
	case !second.Ran:
		return attempt{outcome: outcome{kind: planned}}
	case !w.usesStandIn(second):
		return attempt{}
	default:
		a = w.compare(sample, &expected.Result, &actual.Result)
	}
	a.isTimed, a.servingTook, a.otherTook = true, first.Took, second.Took
	return a
}

func (w *worker) planOnly(sample *session.Sample, first session.Trial) attempt {
	_, err := w.other.Try(sample, nil, timeLimit)
	switch {
	case err == nil:
		return attempt{outcome: outcome{kind: planned}}
	case first.UsesSession: // the real values might make it acceptable
		return skip("the statement depends on the state of its session")
	case !w.isRefusal(err):
		return skip("on the other side, " + describe(err))
	}
	return attempt{outcome: outcome{kind: refused, err: err}}
}

func (w *worker) compare(sample *session.Sample, expected, actual *compare.Result) attempt {
	// This is by far the most common case, and needs no syntax tree.
	if compare.Identical(expected, actual) {
		return attempt{outcome: outcome{kind: equal}}
	}
	rules := w.rulesOf(sample)
	verdict, difference := rules.Compare(expected, actual)
	switch verdict {
	case compare.Equal:
		return attempt{outcome: outcome{kind: equal}}
	case compare.Open:
		return skip("SQL leaves the result open")
	}
	return attempt{
		outcome:      outcome{kind: mismatch, difference: difference},
		servingPrint: rules.Fingerprint(expected), otherPrint: rules.Fingerprint(actual),
	}
}

// rulesOf returns the rules for the sample that the serving side has just run.
func (w *worker) rulesOf(sample *session.Sample) compare.Rules {
	env := w.serving.Env()
	tree, _ := parse.Parse(sample.SQL, env.Mode) // it has been planned
	return compare.RulesOf(sample.SQL, props.Body(tree), semantics.Env{
		VSchema: env.VSchema, Catalog: env.Catalog, Database: env.Database, Mode: env.Mode,
	}, env.SelectLimit)
}

// usesStandIn reports whether a read has reached a server of the other side. If only some shards
// are rehearsed, the rest would be compared with themselves.
func (w *worker) usesStandIn(t session.Trial) bool {
	standIns := w.record.GetTablets()
	return len(standIns) == 0 || slices.ContainsFunc(t.Shards, func(sh *discovery.Shard) bool {
		return sh.Keyspace.Name == w.record.GetKeyspace() && standIns[sh.Name] != ""
	})
}

// vschemaHasChanged reports whether the vschemas of a SHARD BY lack a later change.
func (w *worker) vschemaHasChanged() bool {
	for name, generation := range w.record.GetPlacement().GetGenerations() {
		if db := w.real.Current().VSchema.Database(name); db == nil || db.Generation != generation {
			return true
		}
	}
	return false
}

// isRefusal reports whether an error of the other side is its verdict on the statement, and not an
// outage or a limit of the rehearsal.
func (w *worker) isRefusal(err error) bool {
	if e, coded := errcode.Of(err); coded {
		isOutage := e.Retry() || e.Closes() || e.RPC() == errcode.Unavailable
		return !isOutage && e.Code() != errcode.Killed && e.Code() != errcode.TimeLimit
	}
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	if !fromServer || errno.IsLoginDenied(err) {
		return false
	}
	switch my.Errno {
	case errno.LockWaitTimeout, errno.Deadlock, errno.Interrupted, errno.QueryTimeout, errno.MariaDBStatementTimeout:
		return false
	case errno.TableAccessDenied, errno.ColumnAccessDenied:
		// A grant on a table does not cover its shadow table.
		return w.record.GetPlacement() == nil
	}
	return true
}

// describe returns the reason for an error, without anything that could quote a row or a literal.
func describe(err error) string {
	switch {
	case errors.Is(err, errTooLarge):
		return errTooLarge.Error()
	case errors.Is(err, rewrite.ErrIndirect):
		return rewrite.ErrIndirect.Error()
	case errcode.Has(err, errcode.TimeLimit):
		return fmt.Sprint("it took more than ", timeLimit)
	}
	return "it failed with " + codeOf(err)
}

func codeOf(err error) string {
	if e, coded := errcode.Of(err); coded {
		return e.Code().String()
	}
	if my, fromServer := errors.AsType[*wire.MySQLError](err); fromServer {
		return fmt.Sprint("MySQL error ", my.Errno)
	}
	return "a connection error"
}

var errTooLarge = errors.New("the result is too large to compare")

// collector is an exec.Sink that keeps a result in memory.
type collector struct {
	compare.Result
	bytes int
}

// Columns implements exec.Sink.
func (c *collector) Columns(columns []wire.Column) error {
	c.Result.Columns = len(columns)
	return nil
}

// Row implements exec.Sink.
func (c *collector) Row(values [][]byte) error { return c.keep(wire.AppendTextRow(nil, values)) }

// RawRow implements exec.Sink.
func (c *collector) RawRow(payload []byte) error { return c.keep(bytes.Clone(payload)) }

func (c *collector) keep(payload []byte) error {
	const bytesPerSlice = 24
	c.bytes += len(payload) + bytesPerSlice*c.Result.Columns
	if len(c.Rows) == maxResultRows || c.bytes > maxResultBytes {
		return errTooLarge
	}
	row, err := wire.ParseTextRow(payload, make([][]byte, c.Result.Columns))
	c.Rows = append(c.Rows, row)
	return err
}
