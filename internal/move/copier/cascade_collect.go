package copier

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// addCopied adds the rows of a chunk batch. They may have been read before a cascade, so they
// precede all cascades. The changes that follow then overwrite them.
func (c *copier) addCopied(p *chunkBatch, batches []*batchSet) {
	if !slices.ContainsFunc(batches, func(s *batchSet) bool { return len(s.closed) > 0 }) {
		p.addTo(batches)
		return
	}
	first := c.newBatches()
	p.addTo(first)
	for i := range batches {
		batches[i].closed = append(first[i].inWriteOrder(), batches[i].closed...)
	}
}

func hasCascade(t tailer.Txn[[]Change]) bool {
	return slices.ContainsFunc(t.Rows, func(c Change) bool { return c.cascade != nil })
}

// addCascade adds a cascade to the batches of one target.
func (c *copier) addCascade(ctx context.Context, batches []*batchSet, target int, x *cascade) error {
	if err := c.prepareCascade(ctx, x); err != nil {
		return fmt.Errorf("follow foreign key %s of table %s: %w", x.Name, x.ChildTable, err)
	}
	if !x.child.isOn(target) {
		return nil
	}
	set := batches[target]
	// The cascade must see the earlier changes to its tables, and not the later ones.
	set.closeIf(func(table int) bool { return x.reach[c.Tables[table].ID()] })
	step := *x
	step.onTarget = target
	set.addTask(x.target.NewTask(func(s move.Session) error { return step.apply(s, 0) }))
	for _, change := range x.fetched {
		if change.To == target || change.To == allTargets {
			set.of(change.Table).AddChange(move.Row{}, change.After)
		}
	}
	return nil
}

// prepareCascade decides how to apply a cascade, once for all targets. It reads the children that
// are copied again. The source may be ahead, and its later changes overwrite those rows as usual.
func (c *copier) prepareCascade(ctx context.Context, x *cascade) error {
	if x.prepared {
		return nil
	}
	x.prepared = true
	complete := c.progress.Copied && len(c.progress.Stale) == 0
	if x.to == nil {
		c.progress.Orphans = c.progress.Orphans || x.mayMissRows(c.Cascades, complete)
		return nil
	}
	// During a copy, a new key can put a child behind the scan, which would then never read it.
	rule := recopyRule{moved: true, rekeyed: !complete}
	changed := x.columns.Changed(x.old[0], x.to)
	if x.to.HasNull() || !rule.reaches(x.link, changed, 0) {
		return nil
	}
	conn, err := c.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	f := &fetcher{copier: c, rule: rule, source: applier.Session(ctx, conn)}
	// All levels of descendants must come from the same state of the source.
	if err = conn.ExecAll(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT"); err == nil {
		err = f.fetch(x.link, x.to, changed, 0)
	}
	if errors.Is(err, errTooManyChildren) { // a diff finds the rows that an update leaves wrong
		return nil
	}
	x.fetched, x.recopy = f.rows, rule
	return err
}

// mayMissRows reports whether a target may lack rows that connect a deleted parent to its
// descendants. Parents are copied first, so that happens only in a cycle of foreign keys, or if
// another stream deletes the rows in between.
func (l *link) mayMissRows(all *Cascades, copied bool) bool {
	return slices.ContainsFunc(all.reachedBy(l), func(o *link) bool {
		if deletesParents := o.OnDelete == catalog.Cascade && len(o.below) > 0; !deletesParents {
			return false
		}
		inCycle := o.reach[o.ParentTable]
		// Databases are copied in the order of their names, whatever their keys are.
		leavesDatabase := slices.ContainsFunc(o.below, func(next *link) bool {
			return next.child.Database != o.child.Database
		})
		mayBeOutOfOrder := inCycle || leavesDatabase
		return o.foreign || mayBeOutOfOrder && !copied
	})
}

// reachedBy returns l and the links that a cascade through it can set off.
func (c *Cascades) reachedBy(l *link) []*link {
	links := []*link{l}
	for table := range l.reach {
		links = append(links, c.byParent[table]...)
	}
	return links
}

var errTooManyChildren = errors.New("the children do not fit in memory")

// fetcher reads the descendants of an updated parent from the source.
type fetcher struct {
	*copier
	rule   recopyRule
	source move.Session
	rows   []Change
	bytes  int
}

func (f *fetcher) fetch(l *link, key move.Key, changed move.ColumnSet, depth int) error {
	t, where, scratch := l.child, l.columns.In(key), make([]byte, 64)
	if f.rule.covers(l, changed) {
		at := slices.IndexFunc(f.Tables, func(o Table) bool { return o.ID() == t.ID() })
		err := f.source.Query(t.SelectWhereSQL(t.Placement, where), func(values [][]byte) (err error) {
			c := Change{Table: at, After: t.RowFromText(values[:len(t.WritableColumns())])}
			f.bytes += c.size()
			if f.bytes > maxBufferedChangeBytes {
				return errTooManyChildren
			}
			c.To, err = f.router.routeText(t, values, scratch)
			f.rows = append(f.rows, c)
			return err
		})
		if err != nil {
			return err
		}
	}
	for _, next := range l.below {
		passed := next.referenced.Corresponding(changed, next.columns)
		if !f.rule.reaches(next, passed, depth+1) {
			continue
		}
		if err := eachPage(f.source, next.referenced, t.Table, where, func(keys []move.Key) (err error) {
			for i := 0; err == nil && i < len(keys); i++ {
				err = f.fetch(next, keys[i], passed, depth+1)
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// removeOrphans finishes the cascades that may have missed rows. It looks for children without a
// parent on the targets, and treats the parent as deleted unless the source has such children too.
func (c *copier) removeOrphans(ctx context.Context) error {
	if !c.progress.Orphans {
		return nil
	}
	// Until all rows have arrived, a child can lack its parent without being an orphan.
	if !c.progress.Copied || c.inTxn || c.recopying() {
		return nil
	}
	conn, err := c.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := 0; c.Cascades != nil && i < len(c.Cascades.links); i++ {
		l := c.Cascades.links[i]
		for target := range c.Targets {
			hasBoth := l.child.isOn(target) && l.parent.isOn(target)
			for more := hasBoth && catalog.ChangesChildren(l.OnDelete) && !l.foreign; more; {
				if more, err = c.removeOrphansOf(ctx, applier.Session(ctx, conn), l, target); err != nil {
					return fmt.Errorf("follow foreign key %s of table %s: %w", l.Name, l.ChildTable, err)
				}
			}
		}
	}
	next := c.progress
	next.Orphans = false
	return c.send(ctx, c.newBatches(), next)
}

// recopying reports whether a table that is not suspended has yet to be copied again.
func (c *copier) recopying() bool {
	return slices.ContainsFunc(c.Tables, func(t Table) bool {
		_, stale := c.progress.Stale[t.ID()]
		return stale
	})
}

// removeOrphansOf runs one pass for a link on a target. It reports whether another is needed.
func (c *copier) removeOrphansOf(
	ctx context.Context, source move.Session, l *link, target int,
) (more bool, err error) {
	where := l.columns.WithoutParent(l.referenced, l.parent.WithName(c.TargetDatabase, l.parent.TargetName))
	batches := c.newBatches()
	batches[target].addTask(l.target.NewTask(func(s move.Session) error {
		x := cascade{link: l, onTarget: target}
		if err := eachPage(s, l.columns, l.target, where, func(keys []move.Key) (err error) {
			for i := 0; err == nil && i < len(keys) && len(x.old) < maxOwnedValues; i++ {
				found := false
				err = source.Query("SELECT 1 FROM "+l.child.String()+move.NoView+
					" WHERE "+l.columns.In(keys[i])+" LIMIT 1",
					func([][]byte) error { found = true; return nil })
				if !found {
					x.old = append(x.old, keys[i])
				}
			}
			return err
		}); err != nil {
			return err
		}
		own := *l // the orphans of other sources may be waiting for their parents
		own.owner, x.link = l.child.Owner, &own
		more = len(x.old) == maxOwnedValues && own.owner == nil
		return x.apply(s, 0)
	}))
	if err := c.send(ctx, batches, c.progress); err != nil {
		return false, err
	}
	// The task runs on the writer's goroutine, so its result is known only after the write.
	if err := c.waitWritten(ctx); err != nil {
		return false, err
	}
	return more, nil
}
