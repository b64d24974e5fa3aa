package dml

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A server deletes one row with all its descendants before the next. If foreign keys form a cycle,
// or restrict rows that the statement also deletes, that order decides the count and the errors.
// A survey locks the rows level by level, follows the server's order in memory, and then deletes
// them in batches. See "Deleting in batches" in docs/design/foreign-keys.md.

const (
	// maxSurveyRoots limits the selected rows of one survey, and maxSurveyRows all its rows.
	maxSurveyRoots = 1000
	maxSurveyRows  = 20_000
	// surveyColumnBytes estimates the memory of a surveyed row for each column of its table.
	surveyColumnBytes = 96
)

// The reasons why a survey deletes nothing.
var (
	errNotSurveyed = errors.New("the rows are too many to survey, or cannot be identified")
	errNeedsOrder  = errors.New("only the server's order shows whether the rows can be deleted")
)

// deleteSurveyed deletes selected rows, each of which is a batch of its own, with their
// descendants. The outcome is that of deleting them one at a time.
func (w *rowWriter) deleteSurveyed(ctx context.Context, roots []*keyBatch) error {
	s := &survey{writer: w, tables: map[*vschema.Table]*storedTable{}, nodes: map[nodeID]*node{}}
	err := s.run(ctx, roots)
	if !errors.Is(err, errNotSurveyed) && !errors.Is(err, errNeedsOrder) {
		return err
	}
	// Halving finds the row that fails, or a part that is small enough, in few steps.
	if half := len(roots) / 2; half > 0 {
		if err := w.deleteSurveyed(ctx, roots[:half]); err != nil {
			return err
		}
		return w.deleteSurveyed(ctx, roots[half:])
	}
	w.keyWork.Ordered = w.target.KeyWork.Ordered || errors.Is(err, errNeedsOrder)
	return w.writeBatches(ctx, roots)
}

// survey has the rows that the deletion of some selected rows meets through the keys of a
// plan.Survey.
type survey struct {
	writer *rowWriter
	tables map[*vschema.Table]*storedTable
	nodes  map[nodeID]*node
	bytes  int // its share of run.memory

	// waves has the selected rows that a server deletes itself, and so counts. Those of one wave
	// can go in any order, after all earlier waves. cascaded has the rows that its cascades delete.
	waves    [][]*node
	cascaded []*node
}

type nodeID struct {
	table *vschema.Table
	key   rowDigest
}

// node is a locked row.
type node struct {
	*storedRow
	table      *vschema.Table
	children   []edge // in the order in which a server visits them
	isSearched bool   // its children are known, or are in the level that is read next

	// root is the selected row whose deletion removes this one, or nil if none has reached it yet.
	root   *node
	isDone bool // its own cascades have ended
	wave   int  // of a root
}

// edge leads from a parent to a child.
type edge struct {
	child     *node
	restricts bool // otherwise the key cascades
}

// run deletes the rows. After errNotSurveyed or errNeedsOrder, it has only locked some.
func (s *survey) run(ctx context.Context, selected []*keyBatch) error {
	w := s.writer
	defer func() { w.memory.Bytes -= s.bytes }()
	roots, err := s.lockRoots(ctx, selected)
	for level, depth := roots, 0; err == nil && len(level) > 0; depth++ {
		if depth == maxCascadeDepth {
			return errNeedsOrder
		}
		level, err = s.lockChildren(ctx, level)
	}
	if isOverLimit(err) {
		return errNotSurveyed
	}
	if err != nil {
		return err
	}
	if !s.simulate(roots) {
		return errNeedsOrder
	}
	if len(s.nodes) <= 1 { // there is no other order to try, so it needs no savepoint
		return s.write(ctx)
	}

	// A key outside the survey can restrict a row, and a local key can object to the order of the
	// batches. Only the server's order shows which error is the first, if any.
	before := w.modify.totals
	err = w.attempt(ctx, func() error { return s.write(ctx) })
	if errno.Is(err, errno.RowIsReferenced) {
		w.modify.totals = before
		return errNeedsOrder
	}
	return err
}

func isOverLimit(err error) bool {
	return errcode.Has(err, errcode.RowLimit) || errcode.Has(err, errcode.ByteLimit) ||
		errcode.Has(err, errcode.MemoryLimit)
}

// addTable makes t read the columns of all keys of the survey, which include local ones.
func (s *survey) addTable(t *storedTable) {
	for _, keys := range s.writer.target.Survey {
		for _, key := range keys {
			if key.Child == t.table {
				t.keyColumns = append(t.keyColumns, t.positions(key.Columns)...)
			}
			if key.Parent == t.table {
				t.keyColumns = append(t.keyColumns, t.positions(key.ParentColumns)...)
			}
		}
	}
	slices.Sort(t.keyColumns)
	t.keyColumns = slices.Compact(t.keyColumns)
	if s.tables[t.table] == nil {
		s.tables[t.table] = t
	}
}

// nodeOf returns the node for a row of t, and adds it if it is new.
func (s *survey) nodeOf(t *storedTable, row *storedRow) (*node, error) {
	id := nodeID{t.table, digest(row.shard, pick(row.values, t.rowKey))}
	if n := s.nodes[id]; n != nil {
		return n, nil
	}
	if len(s.nodes) == maxSurveyRows {
		return nil, errNotSurveyed
	}
	s.nodes[id] = &node{storedRow: row, table: t.table}
	size := batchOverhead
	for at, v := range row.values {
		size += surveyColumnBytes + len(v) + len(row.inputs[at].Raw)
	}
	s.bytes += size
	return s.nodes[id], t.memory.Add(0, size)
}

// lockRoots returns the selected rows in their order, without those that an earlier survey has
// deleted.
func (s *survey) lockRoots(ctx context.Context, selected []*keyBatch) (roots []*node, _ error) {
	w := s.writer
	s.addTable(w.storedTable)
	var ids []nodeID
	keys := map[exec.ShardRef][][][]byte{}
	for _, batch := range selected {
		shard := w.onCurrentShards(batch)[0].shard
		keys[shard] = append(keys[shard], batch.keys[0])
		ids = append(ids, nodeID{w.table, digest(shard, batch.keys[0])})
	}
	for _, batch := range batchesOf(keys) {
		rows, err := w.lockBatch(ctx, batch, w.rowKey, batch.limit())
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			if _, err := s.nodeOf(w.storedTable, row); err != nil {
				return nil, err
			}
		}
	}
	for _, id := range ids {
		if n := s.nodes[id]; n != nil && !n.isSearched {
			n.isSearched = true
			roots = append(roots, n)
		}
	}
	// The statement's query can return a key in another form, for example without ZEROFILL.
	if len(roots) < len(s.nodes) {
		return nil, errNotSurveyed
	}
	return roots, nil
}

// tableRows is some nodes of one table, and their rows.
type tableRows struct {
	*storedTable
	nodes []*node
	rows  []*storedRow
}

// byTable divides nodes among their tables, in the order of each table's first node.
func (s *survey) byTable(nodes []*node) (groups []*tableRows) {
	for _, n := range nodes {
		at := slices.IndexFunc(groups, func(g *tableRows) bool { return g.table == n.table })
		if at < 0 {
			at = len(groups)
			groups = append(groups, &tableRows{storedTable: s.tables[n.table]})
		}
		groups[at].nodes = append(groups[at].nodes, n)
		groups[at].rows = append(groups[at].rows, n.storedRow)
	}
	return groups
}

// lockChildren finds the children of one level, and returns the next.
func (s *survey) lockChildren(ctx context.Context, level []*node) (next []*node, _ error) {
	for _, parents := range s.byTable(level) {
		for _, key := range parents.inServerOrder(s.writer.target.Survey[parents.table], parentColumns) {
			if err := s.link(ctx, parents, key); err != nil {
				return nil, err
			}
		}
	}
	for _, parent := range level {
		for _, e := range parent.children {
			if !e.restricts && !e.child.isSearched {
				e.child.isSearched = true
				next = append(next, e.child)
			}
		}
	}
	return next, nil
}

// link adds the edges of one key to the parents.
func (s *survey) link(ctx context.Context, parents *tableRows, key *vschema.ForeignKey) error {
	l, err := parents.lookUp(key, key.ParentColumns, key.Child, key.Columns)
	if err != nil {
		return err
	}
	if l == nil || !l.hasColumns() { // DDL is changing the key
		return errNotSurveyed
	}
	l.seeksChildren = true
	s.addTable(l.storedTable)
	valueOf := func(row *storedRow, columns []int) rowDigest {
		return digest(exec.ShardRef{}, pick(row.values, columns))
	}
	byValue := map[rowDigest][]*node{}
	for _, n := range parents.nodes {
		v := valueOf(n.storedRow, l.sources)
		byValue[v] = append(byValue[v], n)
	}
	columns := l.positions(key.Columns)
	for batch := range slices.Chunk(l.distinct(parents.rows), maxLookupValues) {
		rows, err := l.lockAllChildren(ctx, batch)
		if err != nil {
			return err
		}
		for _, row := range rows {
			child, err := s.nodeOf(l.storedTable, row)
			if err != nil {
				return err
			}
			// Only a server can tell which parent 'Ann' has, if none has exactly these bytes.
			matches := byValue[valueOf(row, columns)]
			if len(matches) != 1 {
				return errNeedsOrder
			}
			matches[0].children = append(matches[0].children, edge{child, key.Action(true) == vschema.Restrict})
		}
	}
	return nil
}

// lockAllChildren returns the children of parents in the order of their keys, or errNotSurveyed.
func (l *keyLookup) lockAllChildren(ctx context.Context, parents []*storedRow) ([]*storedRow, error) {
	shards, err := l.childShards(ctx, parents, func(rows []*storedRow) ([]byte, error) {
		return l.condition(rows, false)
	})
	if err != nil {
		return nil, err
	}
	rows, unfinished, err := l.lockPage(ctx, shards, maxSurveyRows)
	if err == nil && len(unfinished) > 0 {
		return nil, errNotSurveyed
	}
	slices.SortStableFunc(rows, l.compareKeys)
	return rows, err
}

// simulate visits the rows as a server does, and sets waves and cascaded. It returns false if the
// server may fail.
func (s *survey) simulate(roots []*node) bool {
	for _, root := range roots {
		if root.root != nil { // the cascade of an earlier row has deleted it
			continue
		}
		if !s.visit(root, root, 0) {
			return false
		}
		if root.wave == len(s.waves) {
			s.waves = append(s.waves, nil)
		}
		s.waves[root.wave] = append(s.waves[root.wave], root)
	}
	return true
}

// visit is simulate for a row that the deletion of root reaches through depth cascades.
func (s *survey) visit(n, root *node, depth int) bool {
	// Any child would be too deep, also one of a key outside the survey.
	if depth+1 >= maxCascadeDepth {
		return false
	}
	n.root = root
	if n != root {
		s.cascaded = append(s.cascaded, n)
	}
	for _, e := range n.children {
		switch child := e.child; {
		case e.restricts && !child.isDone:
			return false
		case child.root == nil:
			if !s.visit(child, root, depth+1) {
				return false
			}
		case child.root != root:
			// A replica of the merged binlog runs the cascades itself, and must not meet this row.
			root.wave = max(root.wave, child.root.wave+1)
		}
	}
	n.isDone = true
	return true
}

// write deletes the rows, and then applies the keys that the survey has not settled.
func (s *survey) write(ctx context.Context) error {
	w := s.writer
	for _, wave := range s.waves {
		for _, batch := range w.batchesOfRows(s.byTable(wave)[0].rows) {
			if err := w.session.Interrupted(); err != nil {
				return err
			}
			if err := w.send(ctx, batch); err != nil {
				return err
			}
		}
	}
	for _, t := range s.byTable(s.cascaded) {
		if err := t.writeByKey(ctx, t.rows, t.deleteSQL, stamp.Implied); err != nil {
			return err
		}
	}
	for _, t := range s.byTable(slices.Concat(slices.Concat(s.waves...), s.cascaded)) {
		w.session.NoteRemovedParent()
		c := &cascade{table: t.storedTable, changes: deletionsOf(t.rows), isSurveyed: true}
		if err := t.followChanges(ctx, c.changes); err != nil {
			return err
		}
		if err := c.follow(ctx, slices.DeleteFunc(slices.Clone(t.env.Children(t.table)), s.isSettled)); err != nil {
			return err
		}
	}
	return nil
}

// isSettled reports whether the survey has found all children under a key. A new child locks its
// parent in the key's index. FOR UPDATE excludes that lock only in the primary key, so any other
// key can get children until the parent is deleted.
func (s *survey) isSettled(key *vschema.ForeignKey) bool {
	if !slices.Contains(s.writer.target.Survey[key.Parent], key) {
		return false
	}
	def := s.tables[key.Parent].def
	at := indexFor(def, key.ParentColumns)
	return at >= 0 && def.Indexes[at].Name == "PRIMARY" && len(def.Indexes[at].Parts) == len(key.ParentColumns)
}
