package shadow

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// maxComparisons is how often a row that keeps differing is copied again before that is an error.
const maxComparisons = 3

// newSizer returns the sizer for one pass over a table.
func newSizer(t *move.Table) *chunk.Sizer {
	// The first chunk is small, because its rows may be large. A replica applies each chunk as one
	// transaction, so chunks must be short.
	limits := chunk.Limits{
		FirstRows: 16, MinRows: 16, MaxRows: 50_000, UnseekableRows: 50_000, Growth: 8,
		Duration: 300 * time.Millisecond,
	}
	if t.HasLargeValues() {
		limits.UnseekableRows = 1000 // the rows stay on the server, so their size is not measured
	}
	return chunk.NewSizer(limits)
}

// chunkJob is a range of rows that one session processes.
type chunkJob struct {
	move.Range
	rows uint64
	// keys lists the rows that verification found to differ. err is the error of a copy.
	keys []move.Key
	err  error
}

// forChunks calls fn concurrently for the next chunks of a table, one for each of conns.
func (s *stream) forChunks(
	ctx context.Context, conns []*client.Conn, t *move.Table,
	fn func(ctx context.Context, conn *client.Conn, ch *chunkJob) error,
) (jobs []*chunkJob, err error) {
	if s.progress.LastKey == nil || s.sizer == nil {
		s.sizer = newSizer(t)
	}
	// Each round starts from the progress, because a TRUNCATE in the binlog can reset it.
	scan := chunk.NewScan(t, s.progress.lastKey(), s.sizer)
	g, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for _, conn := range conns {
		if scan.Done() {
			break
		}
		next, err := scan.Next(ctx, conn)
		if err != nil {
			g.Go(func() error { return err }) // cancels the chunks that have started
			break
		}
		job := &chunkJob{Range: next.Range}
		if !scan.Done() { // the size of the last chunk is unknown
			job.rows = uint64(next.Rows)
		}
		jobs = append(jobs, job)
		g.Go(func() error { return fn(ctx, conn, job) })
	}
	err = g.Wait()
	// The chunks ran side by side, so each took about as long as all of them.
	s.sizer.Observe(t, chunk.Result{Rows: s.sizer.Rows(), Elapsed: time.Since(start)})
	return jobs, err
}

// copied returns the condition for the source rows that the copy phase has passed.
func (s *stream) copied() string {
	if s.progress.Phase != Copy {
		return "TRUE"
	}
	if s.progress.LastKey == nil {
		return "FALSE"
	}
	return s.plan.scan.RangeCondition(sourceAlias, move.Range{Upto: s.progress.lastKey()})
}

// copyChunks copies the next chunks. A chunk can fail because of a stale row, a row left by an
// earlier run, or a row that does not fit. It is then copied by key. So are the chunks after it,
// since resolving a conflict can remove their rows.
func (s *stream) copyChunks(ctx context.Context) error {
	scan := s.plan.scan
	chunks, err := s.forChunks(ctx, s.conns, scan, func(ctx context.Context, conn *client.Conn, ch *chunkJob) error {
		ch.err = s.transact(ctx, conn, func() error {
			inChunk := scan.RangeCondition(sourceAlias, ch.Range)
			ok, err := conn.Exec(ctx, s.plan.insertSQL(inChunk, false))
			if err != nil {
				return err
			}
			ch.rows = ok.Affected
			return s.checkParents(ctx, conn, inChunk)
		})
		if isDataError(ch.err) || errno.Is(ch.err, errno.Deadlock) {
			return nil
		}
		return ch.err
	})
	if err != nil {
		return err
	}
	next := Verify
	if s.progress.Deferred != "" {
		next = Index
	}
	byKey := false
	for _, ch := range chunks {
		if byKey = byKey || ch.err != nil; byKey {
			keys, err := s.queryKeys(ctx, s.conn,
				"SELECT "+s.plan.sourceKey()+s.plan.fromSource()+" WHERE "+scan.RangeCondition(sourceAlias, ch.Range))
			if err == nil {
				ch.rows, err = uint64(len(keys)), s.recopy(ctx, keys,
					scan.RangeCondition(sourceAlias, move.Range{Upto: ch.Upto}), nil)
			}
			if err != nil {
				return err
			}
		}
		s.progress.advance(ch.Upto, ch.rows, next)
	}
	return nil
}

// comparesDirectly reports whether verification can compare a source value with its copy as they
// are.
func (p *plan) comparesDirectly(x pair) bool {
	mergesCharacters := x.from.isText() && x.mayMergeCharacters()
	return x.keepsValues() && !mergesCharacters && !slices.Contains(p.rounded, x)
}

// converted returns the pairs whose values verification must convert before it can compare them.
func (p *plan) converted() (pairs []pair, columns []*column) {
	for _, x := range p.copied {
		if !p.comparesDirectly(x) {
			pairs, columns = append(pairs, x), append(columns, x.to)
		}
	}
	return pairs, columns
}

// differing returns the keys of the selected source rows that the target lacks or has with other
// values. A value that the target has kept from the time when it served does not differ.
func (s *stream) differing(ctx context.Context, conn *client.Conn, condition string) ([]move.Key, error) {
	p := s.plan
	from := p.fromSource() + " LEFT JOIN " + p.aliasedTarget() + " ON " + p.findTarget(sourceRef)
	if pairs, columns := p.converted(); len(pairs) > 0 {
		// A value that does not fit is stored altered. Its row is pending, so it is copied again.
		if err := conn.ExecAll(ctx, "DELETE FROM "+p.temporary(convertedTable),
			p.fillTemporary("INSERT IGNORE", convertedTable, columns)+
				join(pairs, ", ", func(_ int, x pair) string { return x.value(sourceAlias) })+p.fromSource()+
				" WHERE "+condition); err != nil {
			return nil, err
		}
		from += " LEFT JOIN " + p.joinTemporary(convertedTable, "z")
	}
	if len(p.lossy) > 0 {
		if err := conn.ExecAll(ctx, "DELETE FROM "+p.temporary(atSwapTable), p.fillAtSwapSQL(condition)); err != nil {
			return nil, err
		}
		from += " LEFT JOIN " + p.joinTemporary(atSwapTable, "b")
	}
	equal := join(p.copied, " AND ", func(_ int, x pair) string {
		isCopy := x.to.equal(x.to.in("t"), x.to.in("z"))
		if p.comparesDirectly(x) {
			isCopy = x.from.equal(x.from.in(sourceAlias), x.to.in("t"))
		}
		if slices.Contains(p.lossy, x) {
			return "(" + isCopy + " OR " + x.isUnchanged("t") + ")"
		}
		return isCopy
	})
	return s.queryKeys(ctx, conn, "SELECT "+p.sourceKey()+from+" WHERE "+condition+" AND NOT ("+equal+")")
}

// extra returns the keys of the selected target rows that the source lacks or that lost a parent.
func (s *stream) extra(ctx context.Context, conn *client.Conn, condition string) ([]move.Key, error) {
	p := s.plan
	isStale := append(p.lostParentConditions(), p.key[0].from.in(sourceAlias)+" IS NULL")
	return s.queryKeys(ctx, conn, "SELECT "+p.targetKey()+" FROM "+aliased(p.target, "t")+" LEFT JOIN "+
		aliased(p.source, sourceAlias)+" ON "+p.findSource()+" WHERE "+condition+" AND ("+
		strings.Join(isStale, " OR ")+")")
}

// verifyChunks compares the next chunks. Rows differ if their changes are still pending, or if a
// write bypassed the binlog. Either way they are copied again, and must then match.
func (s *stream) verifyChunks(ctx context.Context) error {
	t := s.plan.scan
	alias := sourceAlias
	find := s.differing
	inKeys := s.plan.inSource
	next := VerifyExtra
	searches := s.ancestry.searches
	if s.progress.Phase == VerifyExtra {
		t, alias, find, next = s.plan.scanTarget, "t", s.extra, Ready
		inKeys = func(keys []move.Key) string { return s.plan.inTarget("t", keys) }
	}
	chunks, err := s.forChunks(ctx, s.conns, t, func(ctx context.Context, c *client.Conn, ch *chunkJob) (err error) {
		ch.keys, err = find(ctx, c, t.RangeCondition(alias, ch.Range))
		return err
	})
	if err != nil {
		return err
	}
	var keys []move.Key
	for _, ch := range chunks {
		keys = append(keys, ch.keys...)
	}
	for attempt := 0; len(keys) > 0; attempt++ {
		if attempt == maxComparisons {
			return rowdata.Errorf("%w: row (%s) of table %s", ErrDiffers, keys[0].Printable(), s.GetTable())
		}
		if keys, err = s.compareAgain(ctx, keys, func(batch []move.Key) ([]move.Key, error) {
			return find(ctx, s.conn, inKeys(batch))
		}); err != nil {
			return err
		}
	}
	// A TRUNCATE restarts the copy, and a cascade can restart the pass.
	if s.progress.Phase != Copy && s.ancestry.searches == searches {
		for _, ch := range chunks {
			s.progress.advance(ch.Upto, ch.rows, next)
		}
	}
	return nil
}

// compareAgain copies rows and returns those that still differ although they have not changed.
func (s *stream) compareAgain(
	ctx context.Context, keys []move.Key, find func([]move.Key) ([]move.Key, error),
) (left []move.Key, _ error) {
	if err := s.recopy(ctx, keys, "TRUE", nil); err != nil {
		return nil, err
	}
	for batch := range slices.Chunk(keys, maxKeys) {
		found, err := find(batch)
		if err != nil {
			return nil, err
		}
		left = append(left, found...)
	}
	if len(left) == 0 {
		return nil, nil
	}
	// The rows may have changed again after the copy. collect removes those that the binlog has.
	s.suspects = map[string]move.Key{}
	defer func() { s.suspects = nil }()
	for _, k := range left {
		s.suspects[k.String()] = k
	}
	err := s.tailer.CatchUp(ctx, s.applyAndSave)
	return slices.DeleteFunc(left, func(k move.Key) bool { return s.suspects[k.String()] == nil }), err
}
