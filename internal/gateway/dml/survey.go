package dml

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A server deletes one row with all its descendants before the next. If foreign keys form a cycle,
// or restrict rows that the statement also deletes, that order decides the count and the errors.
// A survey locks the rows level by level, follows the server's order in memory, and then deletes
// them in batches. See "Deleting in batches" in docs/design/foreign-keys.md.

const (
	// maxSurveyRoots limits the selected rows of one survey. If it has more than one, maxSurveyRows
	// limits the children that it reads. Otherwise only the statement's memory does.
	maxSurveyRoots = 1000
	maxSurveyRows  = 20_000
)

var (
	errTooManyRoots = errors.New("the selected rows need separate surveys")
	errRootSkipped  = errors.New("IGNORE has skipped the selected row")
)

// deleteSurveyed deletes selected rows, each of which is a batch of its own, with their
// descendants. The outcome is that of deleting them one at a time.
func (w *rowWriter) deleteSurveyed(ctx context.Context, selected []*keyBatch) error {
	for i, batch := range selected {
		selected[i] = w.onCurrentShards(batch)[0]
	}
	s := newSurvey(w.storedTable, w.target.KeyWork, selected)
	err := s.decide(ctx)
	if err == nil {
		err = s.write(ctx, func(rows []*storedRow) error { return w.deleteRoots(ctx, rows, selected[0].row) })
	}
	s.release()
	switch {
	case errors.Is(err, errRootSkipped):
		w.modify.skipped++
		return nil
	case !errors.Is(err, errTooManyRoots):
		return err
	}
	// Halving finds the row that fails, or a part that is small enough, in few steps.
	half := len(selected) / 2
	if err := w.deleteSurveyed(ctx, selected[:half]); err != nil {
		return err
	}
	return w.deleteSurveyed(ctx, selected[half:])
}

// deleteRoots deletes selected rows for survey.write. values is keyBatch.row.
func (w *rowWriter) deleteRoots(ctx context.Context, rows []*storedRow, values [][]byte) error {
	before := w.modify.changed
	for _, batch := range w.batchesOfRows(rows) {
		batch.row = values
		if err := w.send(ctx, batch); err != nil {
			return err
		}
	}
	if w.sendsIgnore() && w.modify.changed == before {
		return errRootSkipped
	}
	return w.followChanges(ctx, deletionsOf(rows))
}

// sendsIgnore reports whether the writes by key have IGNORE. A survey can delete children before
// their parent, so trackOrSkip must see the parent's error and undo that. With a trigger, whose
// errors IGNORE also affects, the parent goes first if it can.
func (w *rowWriter) sendsIgnore() bool {
	return w.modify.op.Ignore && (w.target.KeyWork.Survey == nil || w.hasDeleteTrigger())
}

func (t *storedTable) hasDeleteTrigger() bool {
	return slices.ContainsFunc(t.def.Triggers, func(x catalog.Trigger) bool { return x.Event == "DELETE" })
}

// survey has the rows that the deletion of some selected rows meets.
type survey struct {
	*storedTable // that of the selected rows
	work         plan.KeyWork
	selected     []*keyBatch // of one row each
	isComplete   bool        // it also follows the passive keys

	tables map[*vschema.Table]*storedTable
	nodes  map[nodeID]*node
	edges  int
	bytes  int // its share of run.memory
	// lacksOrder is true if it has siblings whose order on a server is unknown, and hasSharedRow if
	// several paths lead to one row.
	lacksOrder, hasSharedRow bool

	// owners has the rows that the gateway must delete, in the server's order.
	owners []*node
	// isNearLimit is true if the action of a passive key may be too deep.
	isNearLimit bool
	// isSettled is true for the keys that can have no children once owners are deleted.
	isSettled map[*vschema.ForeignKey]bool
}

// newSurvey returns a survey for decide. The caller must release it.
func newSurvey(t *storedTable, work plan.KeyWork, selected []*keyBatch) *survey {
	own := *t // addTable changes it
	return &survey{
		storedTable: &own, work: work, selected: selected, tables: map[*vschema.Table]*storedTable{},
		nodes: map[nodeID]*node{}, isSettled: map[*vschema.ForeignKey]bool{},
	}
}

func (s *survey) release() { s.memory.Bytes -= s.bytes }

// node is a locked row.
type node struct {
	packedRow
	table    *storedTable
	children []edge // in the order in which a server visits them

	// root is the selected row whose deletion removes this one, or nil if none has reached it yet.
	// owner is the row itself, unless a shard removes it through local keys from that ancestor.
	root, owner *node
	// An owner is deleted in a later wave, counted from 1, than the owners in after.
	after []*node
	wave  int

	isSearched  bool // its children are known, or are in the level that is read next
	isDone      bool // its own cascades have ended
	isScheduled bool // schedule has been called for it
}

// edge leads from a parent to a child.
type edge struct {
	child *node
	key   *plan.SurveyKey
}

// decide locks the rows, and returns the error of a server if it would not delete them. With
// several selected rows, it returns errTooManyRoots instead. It changes no row.
func (s *survey) decide(ctx context.Context) error {
	hasSeveralRoots := len(s.selected) > 1
	roots, err := s.lockAll(ctx)
	if hasSeveralRoots && isOverLimit(err) {
		return errTooManyRoots
	}
	if err != nil {
		return err
	}
	failure := s.simulate(roots)
	if failure != nil || s.isNearLimit {
		if hasSeveralRoots {
			return errTooManyRoots
		}
		if err := s.checkAllKeys(ctx, failure); err != nil {
			return err
		}
	}
	switch {
	case s.findOrder():
		return nil
	case hasSeveralRoots:
		return errTooManyRoots
	}
	return s.unsupported("in which a shard's own key would reach a row too early")
}

// findOrder schedules the owners, and reports whether it has found an order that shards accept.
func (s *survey) findOrder() bool {
	const rootFirst, serverOrder = true, false
	// A row with a trigger goes first if it can, so that IGNORE can skip it with nothing to undo.
	if s.hasDeleteTrigger() {
		return s.schedule(rootFirst) || (!s.work.TriggerSeesCascade && s.schedule(serverOrder))
	}
	// If a root and a descendant each wait for the other, either may be able to go first. Several
	// roots must keep their order for a replica.
	return s.schedule(serverOrder) || (len(s.selected) == 1 && s.schedule(rootFirst))
}

// checkAllKeys repeats the survey with the passive keys, which can fail first or be too deep.
// failure is the result without them. If all is well, the new survey replaces s, because a passive
// key may have to remove a row before a shard's own key reaches it too deep.
func (s *survey) checkAllKeys(ctx context.Context, failure error) error {
	all := newSurvey(s.storedTable, s.work, s.selected)
	all.isComplete = true
	defer all.release()
	roots, err := all.lockAll(ctx)
	if err == nil {
		err = all.simulate(roots)
	}
	if err == nil && failure == nil {
		*s, *all = *all, *s
		clear(s.isSettled) // write deletes the children that it knows, but sets none to NULL
		return nil
	}
	cannotTell := isOverLimit(err) || errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied)
	if err == nil || (cannotTell && failure != nil) {
		return failure
	}
	return err
}

func isOverLimit(err error) bool {
	return errcode.Has(err, errcode.RowLimit) || errcode.Has(err, errcode.ByteLimit) ||
		errcode.Has(err, errcode.MemoryLimit)
}

func (s *survey) unsupported(detail string) error {
	return errcode.New(errcode.Unsupported, "a cascade from "+s.table.String()+" "+detail,
		"delete or update the child rows first")
}

// simulate visits the rows as a server does, and returns its error.
func (s *survey) simulate(roots []*node) error {
	if s.lacksOrder && s.hasSharedRow {
		return s.unsupported("that depends on the order of rows without a primary key, or in a functional index,")
	}
	for _, root := range roots {
		if root.root != nil { // the cascade of an earlier row has deleted it
			continue
		}
		root.root = root
		root.owner = root
		if err := s.visit(root, 0); err != nil {
			return err
		}
	}
	return nil
}

// visit is simulate for a row that the deletion of its root reaches through depth cascades.
func (s *survey) visit(n *node, depth int) error {
	if n.owner == n {
		s.owners = append(s.owners, n)
	}
	s.isNearLimit = s.isNearLimit || s.mayBeTooDeep(n, depth)
	for _, e := range n.children {
		// See inserter.keysOfReplaced.
		isExempt := depth == 0 && !e.key.IsLocal && !slices.Contains(s.work.Children, e.key.ForeignKey)
		if isExempt {
			continue
		}
		if err := s.visitChild(n, e, depth+1); err != nil {
			return err
		}
		// The shard may no longer have the local key that should remove this child.
		if e.child.owner != e.child {
			s.isSettled[e.key.ForeignKey] = false
		}
	}
	n.isDone = true
	return nil
}

// visitChild applies the action of a key to one child of n.
func (s *survey) visitChild(n *node, e edge, depth int) error {
	child, action := e.child, e.key.Action(true)
	// InnoDB removes a row from the primary key before its cascades, and from other indexes later.
	isGone := child.isDone || (child.root != nil && usesPrimaryKey(child.table.def, e.key.Columns))
	switch {
	case isGone:
		s.noteRemoved(n, e, depth)
	case action == vschema.Restrict:
		return n.table.keyError(errno.RowIsReferenced, e.key.ForeignKey, e.key.Child)
	case depth >= plan.MaxCascadeDepth: // even if the child is an ancestor
		return n.table.tooDeep(e.key.ForeignKey)
	case child.root != nil: // an ancestor
	case action == vschema.SetNull:
		if !e.key.IsPassive || depth+e.key.Height > plan.MaxCascadeDepth {
			return s.unsupported("that sets a column of another foreign key to NULL")
		}
	default:
		child.root = n.root
		child.owner = child
		if e.key.IsLocal {
			child.owner = n.owner
		}
		return s.visit(child, depth)
	}
	return nil
}

func usesPrimaryKey(def *catalog.Table, columns []string) bool {
	at := indexFor(def, columns)
	return at >= 0 && def.Indexes[at].Name == "PRIMARY"
}

// mayBeTooDeep reports whether a passive key can exceed the limit below a row at the given depth.
func (s *survey) mayBeTooDeep(n *node, depth int) bool {
	return slices.ContainsFunc(s.work.Survey[n.table.table], func(key *plan.SurveyKey) bool {
		return key.IsPassive && depth+key.Height >= plan.MaxCascadeDepth
	})
}

// noteRemoved records that a server has removed a child before it comes to n. A replica or shard
// that follows the key must not meet that child either. depth is that of the child.
func (s *survey) noteRemoved(n *node, e edge, depth int) {
	// A replica of the merged binlog gets only the roots, and has all keys.
	if e.child.root != n.root {
		n.root.after = append(n.root.after, e.child.root)
	}
	// A shard has the local keys. It does no harm if it deletes a row without children early,
	// unless that row is too deep.
	isDeep := depth >= plan.MaxCascadeDepth || s.mayBeTooDeep(e.child, depth)
	matters := e.key.Action(true) == vschema.Restrict || len(e.child.children) > 0 || isDeep
	if e.key.IsLocal && matters && e.child.owner != n.owner {
		n.owner.after = append(n.owner.after, e.child.owner)
	}
}

// schedule sets the waves of the owners. It returns false if the shards may refuse that order.
func (s *survey) schedule(rootIsFirst bool) bool {
	for _, n := range s.owners {
		n.wave = 0
		n.isScheduled = rootIsFirst && n.root == n
		if n.isScheduled {
			n.wave = 1
		}
	}
	for _, n := range s.owners {
		n.schedule()
	}
	for _, n := range s.owners {
		// Its local keys then lead to rows that a server would no longer have.
		isEarly := slices.ContainsFunc(n.after, func(earlier *node) bool { return earlier.wave >= n.wave })
		if isEarly && !s.shardAccepts(n, 0, n.wave, map[*node]bool{}) {
			return false
		}
	}
	return true
}

// schedule puts an owner into a wave after those of n.after, except where they form a cycle.
func (n *node) schedule() {
	if n.isScheduled {
		return
	}
	n.isScheduled = true
	wave := 1
	for _, earlier := range n.after {
		earlier.schedule()
		wave = max(wave, earlier.wave+1)
	}
	n.wave = wave
}

// shardAccepts reports whether a shard can follow the local keys of n in the given wave, when only
// the rows of earlier waves are certain to be gone. isDone has an entry for each row that this
// cascade has reached.
func (s *survey) shardAccepts(n *node, depth, wave int, isDone map[*node]bool) bool {
	if !s.isComplete && s.mayBeTooDeep(n, depth) {
		return false
	}
	isDone[n] = false
	for _, e := range n.children {
		child, action := e.child, e.key.Action(true)
		hasEnded, isReached := isDone[child]
		isOfEarlierWave := child.owner != nil && child.owner.wave < wave
		hasLeftIndex := hasEnded || (isReached && usesPrimaryKey(child.table.def, e.key.Columns))
		isGone := isOfEarlierWave || hasLeftIndex
		switch {
		case !e.key.IsLocal || isGone:
		case action == vschema.Restrict || depth+1 >= plan.MaxCascadeDepth:
			return false
		case action == vschema.SetNull && depth+e.key.Height >= plan.MaxCascadeDepth:
			return false
		case action == vschema.Cascade && !isReached:
			if !s.shardAccepts(child, depth+1, wave, isDone) {
				return false
			}
		}
	}
	isDone[n] = true
	return true
}

// write deletes the rows after decide, and then applies the keys that the survey has not settled.
// It calls deleteRoots for the selected rows that a server deletes itself, and so counts.
func (s *survey) write(ctx context.Context, deleteRoots func([]*storedRow) error) error {
	waves := map[int][]*node{}
	for _, n := range s.owners {
		waves[n.wave] = append(waves[n.wave], n)
	}
	for _, wave := range slices.Sorted(maps.Keys(waves)) {
		s.session.NoteRemovedParent()
		roots := slices.DeleteFunc(slices.Clone(waves[wave]), func(n *node) bool { return n.root != n })
		err := s.inPages(roots, func(_ *storedTable, page []*node) error { return deleteRoots(rowsOf(page)) })
		// The rows of earlier waves would have to come back, but the trigger's writes to stay.
		if errors.Is(err, errRootSkipped) && wave > 1 {
			return s.unsupported("in which IGNORE skips a row with a trigger after its children")
		}
		if err != nil {
			return err
		}
		cascaded := slices.DeleteFunc(waves[wave], func(n *node) bool { return n.root == n })
		err = s.inPages(cascaded, func(t *storedTable, page []*node) error {
			return t.deleteChildren(ctx, rowsOf(page), stamp.Implied)
		})
		if err != nil {
			return err
		}
	}
	// A trigger can change the rows after the survey has read them.
	isSettled := func(key *vschema.ForeignKey) bool { return s.isSettled[key] && !s.hasDeleteTrigger() }
	return s.inPages(s.owners, func(t *storedTable, page []*node) error {
		c := &cascade{table: t, changes: deletionsOf(rowsOf(page)), isSurveyed: true}
		return c.follow(ctx, slices.DeleteFunc(slices.Clone(t.env.Children(t.table)), isSettled))
	})
}

// inPages calls f for up to childPageRows nodes of one table at a time.
func (s *survey) inPages(nodes []*node, f func(*storedTable, []*node) error) error {
	var tables []*storedTable
	byTable := map[*storedTable][]*node{}
	for _, n := range nodes {
		if byTable[n.table] == nil {
			tables = append(tables, n.table)
		}
		byTable[n.table] = append(byTable[n.table], n)
	}
	for _, t := range tables {
		for page := range slices.Chunk(byTable[t], childPageRows) {
			// KILL QUERY can arrive between two queries, when there is none to kill.
			if err := s.session.Interrupted(); err != nil {
				return err
			}
			if err := f(t, page); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteReplaced deletes a conflict of row with its descendants.
func (ins *inserter) deleteReplaced(ctx context.Context, c conflict, row *insertRow) error {
	work, role := ins.keysOfReplaced(c.storedRow, row), ins.roleOfReplaced(c.storedRow, row)
	deleteRow := func([]*storedRow) error { return ins.deleteConflict(ctx, c, role) }
	if work.Survey != nil {
		s := newSurvey(ins.storedTable, work, ins.batchesOfRows([]*storedRow{c.storedRow}))
		defer s.release()
		if err := s.decide(ctx); err != nil {
			return err
		}
		// A replica repeats no action of an unchecked write, so the ordinary actions must log them.
		if role != stamp.Unchecked {
			return s.write(ctx, deleteRow)
		}
	}
	if err := deleteRow(nil); err != nil {
		return err
	}
	changes := []rowChange{{before: c.storedRow}}
	deletion := &cascade{table: ins.storedTable, changes: changes, unchecked: role == stamp.Unchecked}
	return deletion.follow(ctx, work.Children)
}
