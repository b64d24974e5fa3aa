package dml

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file locks the rows of a survey, and links each to its children.

// Estimates of a survey's memory, without the values.
const nodeBytes, cellBytes, edgeBytes = 220, 72, 48

type nodeID struct {
	table *vschema.Table
	key   rowDigest
}

// packedRow is a storedRow that needs no memory for the columns that have not been read.
type packedRow struct {
	shard exec.ShardRef
	cells []cell
}

type cell struct {
	column int
	value  []byte
	input  vindex.Value
}

func (n *node) row() *storedRow {
	width := len(n.table.def.Columns)
	row := &storedRow{shard: n.shard, values: make([][]byte, width), inputs: make([]vindex.Value, width)}
	for _, at := range slices.Concat(n.table.vindexColumns, n.table.keyColumns) {
		row.inputs[at].Kind = vindex.Null
	}
	for _, c := range n.cells {
		row.values[c.column] = c.value
		row.inputs[c.column] = c.input
	}
	return row
}

func rowsOf(nodes []*node) []*storedRow {
	rows := make([]*storedRow, len(nodes))
	for i, n := range nodes {
		rows[i] = n.row()
	}
	return rows
}

// addTable makes t read the columns of all keys of the survey, which include local ones.
func (s *survey) addTable(t *storedTable) {
	columns := slices.Clone(t.keyColumns)
	for _, keys := range s.work.Survey {
		for _, key := range keys {
			if key.Child == t.table {
				columns = append(columns, t.positions(key.Columns)...)
			}
			if key.Parent == t.table {
				columns = append(columns, t.positions(key.ParentColumns)...)
			}
		}
	}
	slices.Sort(columns)
	t.keyColumns = slices.DeleteFunc(slices.Compact(columns), func(at int) bool { return at < 0 })
	t.keysOnly = true
	if s.tables[t.table] == nil {
		s.tables[t.table] = t
	}
}

// nodeOf returns the node for a row of t, and adds it if it is new. Identical rows share a node.
func (s *survey) nodeOf(t *storedTable, row *storedRow) (*node, error) {
	id := nodeID{t.table, digest(row.shard, pick(row.values, t.rowKey))}
	n, size := s.nodes[id], edgeBytes
	if n == nil {
		n = &node{packedRow: packedRow{shard: row.shard}, table: s.tables[t.table]}
		s.nodes[id] = n
		size += nodeBytes
		for at, v := range row.values {
			if input := row.inputs[at]; v != nil || input.Raw != nil {
				n.cells = append(n.cells, cell{at, v, input})
				size += cellBytes + len(v) + len(input.Raw)
			}
		}
	}
	return n, s.useMemory(size)
}

// lockAll locks the selected rows and their descendants, and returns the result of lockRoots.
func (s *survey) lockAll(ctx context.Context) ([]*node, error) {
	roots, err := s.lockRoots(ctx)
	// A server fails before it looks for the children of a deeper level.
	for level, depth := roots, 0; err == nil && depth < plan.MaxCascadeDepth; depth++ {
		level, err = s.lockLevel(ctx, level)
	}
	return roots, err
}

// lockRoots returns the selected rows in their order, without those that an earlier survey has
// deleted.
func (s *survey) lockRoots(ctx context.Context) (roots []*node, _ error) {
	s.addTable(s.storedTable)
	keys := map[exec.ShardRef][][][]byte{}
	for _, batch := range s.selected {
		keys[batch.shard] = append(keys[batch.shard], batch.keys[0])
	}
	for _, batch := range batchesOf(keys) {
		rows, err := s.lockBatch(ctx, batch, s.rowKey, batch.limit())
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			n, err := s.nodeOf(s.storedTable, row)
			if err != nil {
				return nil, err
			}
			n.isSearched = true
			if len(s.selected) == 1 {
				return []*node{n}, nil
			}
		}
	}
	for _, batch := range s.selected {
		if n := s.nodes[nodeID{s.table, digest(batch.shard, batch.keys[0])}]; n != nil {
			roots = append(roots, n)
		}
	}
	// The statement's query can return a key in another form, for example without ZEROFILL.
	if len(roots) != len(s.nodes) {
		return nil, errTooManyRoots
	}
	return roots, nil
}

// lockLevel finds the children of one level, and returns the next.
func (s *survey) lockLevel(ctx context.Context, level []*node) (next []*node, _ error) {
	err := s.inPages(level, func(t *storedTable, parents []*node) error {
		keys := slices.SortedStableFunc(slices.Values(s.work.Survey[t.table]), func(a, b *plan.SurveyKey) int {
			return t.compareForeignKeys(a.ForeignKey, b.ForeignKey, parentColumns)
		})
		for _, key := range keys {
			if key.IsPassive && !s.isComplete {
				continue
			}
			if err := s.link(ctx, parents, key); err != nil {
				return err
			}
		}
		return nil
	})
	for _, parent := range level {
		for _, e := range parent.children {
			if e.key.Action(true) != vschema.Cascade {
				s.hasSharedRow = s.hasSharedRow || !e.key.IsPassive
				continue
			}
			s.hasSharedRow = s.hasSharedRow || e.child.isSearched
			if !e.child.isSearched {
				e.child.isSearched = true
				next = append(next, e.child)
			}
		}
	}
	return next, err
}

// link adds the edges of one key to parents of one table.
func (s *survey) link(ctx context.Context, parents []*node, key *plan.SurveyKey) error {
	t := parents[0].table
	l, err := t.lookUp(key.ForeignKey, key.ParentColumns, key.Child, key.Columns)
	// DDL may be adding the key. Its ordinary action then fails if there is a child.
	if err != nil || l == nil || !l.hasColumns() {
		return err
	}
	l.seeksChildren = true
	s.addTable(l.storedTable)
	rows := rowsOf(parents)
	// A new child locks its parent in the key's index, and so far only the primary key is locked.
	// During DDL a child can choose yet another index, so such a key is never settled.
	if usesPrimaryKey(t.def, key.ParentColumns) {
		s.isSettled[key.ForeignKey] = isUniqueKey(t.def, key.ParentColumns) && !s.mayMissChildren(key.ForeignKey)
	} else if err := t.lockInIndex(ctx, key.ForeignKey, rows); err != nil {
		return err
	}

	search := &childSearch{keyLookup: l, survey: s, surveyKey: key, parents: map[rowDigest][]*node{}}
	for i, row := range rows {
		v := valueIn(row, l.sources)
		search.parents[v] = append(search.parents[v], parents[i])
	}
	size := maxLookupValues
	isString := func(at int) bool { return t.def.Columns[at].Kind == value.KindString }
	if !isUniqueKey(t.def, key.ParentColumns) && slices.ContainsFunc(l.sources, isString) {
		size = 1 // a child of 'ann' can be one of 'Ann' too
	}
	for batch := range slices.Chunk(l.distinct(rows), size) {
		if err := search.link(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

func valueIn(row *storedRow, columns []int) rowDigest {
	return digest(exec.ShardRef{}, pick(row.values, columns))
}

// isUniqueKey reports whether the columns include all those of a unique index.
func isUniqueKey(def *catalog.Table, columns []string) bool {
	isOther := func(part catalog.IndexPart) bool { return indexOfName(columns, part.Column) < 0 }
	isCovered := func(x catalog.Index) bool { return x.Unique && !slices.ContainsFunc(x.Parts, isOther) }
	return slices.ContainsFunc(def.Indexes, isCovered)
}

// lockInIndex locks parents in the index to which a key refers.
func (t *storedTable) lockInIndex(ctx context.Context, key *vschema.ForeignKey, parents []*storedRow) error {
	l, err := t.lookUp(key, key.ParentColumns, t.table, key.ParentColumns)
	if err != nil || l == nil {
		return err
	}
	byShard := map[exec.ShardRef][]*storedRow{}
	for _, row := range parents {
		byShard[row.shard] = append(byShard[row.shard], row)
	}
	shards := exec.SortedShards(byShard)
	return l.onParts(len(shards), func(i int) error {
		for batch := range slices.Chunk(l.distinct(byShard[shards[i]]), maxLookupValues) {
			where, err := l.condition(batch, false)
			if err != nil {
				return err
			}
			query := l.ownQuery(fmt.Appendf(nil, "SELECT 1 FROM %s%s WHERE %s%s FOR UPDATE",
				l.sqlName(), l.hint, where, exec.NoLimit))
			query.Lock = true
			if err := exec.ForEachRow(ctx, l.session, shards[i], query, discardRow); err != nil {
				return err
			}
		}
		return nil
	})
}

// childSearch reads the children under one key for a survey.
type childSearch struct {
	*keyLookup
	survey    *survey
	surveyKey *plan.SurveyKey
	parents   map[rowDigest][]*node // by their value of the key
}

// foundChild is a child with its value of the key, and the values of childSearch.indexOrder.
type foundChild struct {
	*node
	value    rowDigest
	position [][]byte
}

// link adds the edges of the parents that have the values of batch.
func (c *childSearch) link(ctx context.Context, batch []*storedRow) error {
	children, isSorted, err := c.lockChildren(ctx, batch)
	if err != nil {
		return err
	}
	// Only a server can tell which parent 'Ann' has, if none has exactly these bytes.
	isUnmatched := func(child foundChild) bool { return c.parents[child.value] == nil }
	if half := len(batch) / 2; half > 0 && slices.ContainsFunc(children, isUnmatched) {
		if err := c.link(ctx, batch[:half]); err != nil {
			return err
		}
		return c.link(ctx, batch[half:])
	}
	// With shard_local, a local key does not see the children on other shards.
	hasCopies := c.from.table.Placement() == vschema.Reference || c.table.Placement() == vschema.Reference
	staysOnShard := c.surveyKey.IsLocal && !hasCopies
	first := valueIn(batch[0], c.sources)
	for _, child := range children {
		if len(batch) == 1 {
			child.value = first
		}
		for i, parent := range c.parents[child.value] {
			if staysOnShard && parent.shard != child.shard {
				continue
			}
			parent.children = append(parent.children, edge{child.node, c.surveyKey})
			if i == 0 { // nodeOf has counted one edge
				continue
			}
			if err := c.survey.useMemory(edgeBytes); err != nil {
				return err
			}
		}
	}
	leadsOn := c.key.Action(true) == vschema.Cascade && len(c.survey.work.Survey[c.table]) > 0
	if leadsOn && !isSorted && len(children) > 1 {
		c.survey.lacksOrder = true
	}
	return nil
}

func (s *survey) useMemory(bytes int) error {
	s.bytes += bytes
	return s.memory.Add(0, bytes)
}

// lockChildren returns all children of parents. If isSorted is true, siblings are in the order of
// the key's index.
func (c *childSearch) lockChildren(
	ctx context.Context, parents []*storedRow,
) (children []foundChild, isSorted bool, _ error) {
	shards, err := c.childShards(ctx, parents, func(rows []*storedRow) ([]byte, error) {
		return c.condition(rows, false)
	})
	if err != nil {
		return nil, false, err
	}
	s, limit := c.survey, exec.NoLimit
	if len(s.selected) > 1 {
		limit = fmt.Sprint(" LIMIT ", maxSurveyRows+1)
	}
	items, sortKeys, isSorted := c.indexOrder()
	columns := c.positions(c.columns)
	found := make([][]foundChild, len(shards))
	var compare func(a, b [][]byte) int
	var mu sync.Mutex // guards compare and the survey
	err = c.onParts(len(shards), func(i int) error {
		found[i] = nil
		query, inputColumns := c.lockQuery(c.hint, shards[i].where, limit, items...)
		result, err := c.queryChildren(ctx, shards[i], query)
		if result == nil {
			return err
		}
		at := len(c.def.Columns) + len(inputColumns)
		mu.Lock()
		compare = exec.RowOrder(sortKeys, result.Columns()[at:])
		mu.Unlock()
		for err == nil && result.Next() {
			row := c.rowOf(shards[i].shard, exec.CloneRow(result.Values()[:at]), result.Columns(), inputColumns)
			child := foundChild{value: valueIn(row, columns), position: exec.CloneRow(result.Values()[at:])}
			mu.Lock()
			child.node, err = s.nodeOf(c.storedTable, row)
			found[i] = append(found[i], child)
			s.edges++
			if len(s.selected) > 1 && s.edges > maxSurveyRows {
				err = errTooManyRoots
			}
			mu.Unlock()
		}
		return exec.CloseWithError(result, cmp.Or(err, result.Err()))
	})
	if err != nil {
		return nil, false, err
	}
	children = slices.Concat(found...)
	slices.SortStableFunc(children, func(a, b foundChild) int { return compare(a.position, b.position) })
	return children, isSorted, c.session.Interrupted()
}

// indexOrder returns select items, and keys on them, that sort siblings as the key's index does: by
// its further columns, and then by the primary key. isExact is false if they cannot.
func (c *childSearch) indexOrder() (items []string, keys []plan.Key, isExact bool) {
	var parts []catalog.IndexPart
	if at := indexFor(c.def, c.columns); at >= 0 {
		parts = c.def.Indexes[at].Parts[len(c.columns):]
	}
	isColumn := func(part catalog.IndexPart, at int) bool { return c.def.ColumnIndex(part.Column) == at }
	isRowKey := func(x catalog.Index) bool { return x.Unique && slices.EqualFunc(x.Parts, c.rowKey, isColumn) }
	if c.rowKeyUnique {
		parts = slices.Concat(parts, c.def.Indexes[slices.IndexFunc(c.def.Indexes, isRowKey)].Parts)
	}
	for _, part := range parts {
		column := c.def.Column(part.Column)
		if column == nil { // a user's expression must not run with the gateway's privileges
			return items, keys, false
		}
		item := value.Ident(column.Name)
		if part.Prefix > 0 {
			item = fmt.Sprintf("LEFT(%s, %d)", item, part.Prefix)
		}
		key := plan.Key{Col: plan.Column(len(items)), Weight: plan.NoColumn, Desc: part.Descending}
		switch column.Kind {
		case value.KindString:
			weight := plan.WeightText(0, plan.FixedText(item), !column.PadSpace())
			key.Weight = key.Col
			item = string(weight.Fill(nil, plan.Bindings{}))
		case value.KindNull: // MariaDB's UUID sorts by its type, and not by its bytes
		default:
			item = exact.Select(item, &column.Type)
		}
		items = append(items, item)
		keys = append(keys, key)
	}
	return items, keys, c.rowKeyUnique
}
