package copier

import (
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
)

// batchSet holds what one write job has for one target. A stream can have tens of thousands of
// tables and fifty jobs a second, so only a table with changes gets a batch.
type batchSet struct {
	// tables holds all tables under their names on the target.
	tables      []*move.Table
	interleaved bool
	// closed holds tasks, and the batches that must precede them. It is written before open, which
	// has the later changes by table index.
	closed []*move.Batch
	open   map[int]*move.Batch
}

// newBatches creates an empty set for each target.
func (c *copier) newBatches() []*batchSet {
	out := make([]*batchSet, len(c.Targets))
	for i, t := range c.Targets {
		out[i] = &batchSet{tables: c.targetTables, interleaved: len(t.OtherStreams) > 0}
	}
	return out
}

// of returns the open batch of a table.
func (s *batchSet) of(table int) *move.Batch {
	b := s.open[table]
	if b == nil {
		if s.open == nil {
			s.open = map[int]*move.Batch{}
		}
		b = s.tables[table].NewBatch()
		b.Interleaved = s.interleaved
		s.open[table] = b
	}
	return b
}

// openTables returns the indexes of the tables with open batches. They are sorted, so that all
// streams into a target lock tables in the same order.
func (s *batchSet) openTables() []int { return slices.Sorted(maps.Keys(s.open)) }

// closeIf closes the batches of the tables that match, so that they precede the next task.
func (s *batchSet) closeIf(matches func(table int) bool) {
	for _, table := range s.openTables() {
		if matches(table) {
			s.closed = append(s.closed, s.open[table])
			delete(s.open, table)
		}
	}
}

func (s *batchSet) addTask(task *move.Batch) { s.closed = append(s.closed, task) }

// inWriteOrder returns all batches in the order in which to write them.
func (s *batchSet) inWriteOrder() []*move.Batch {
	out := slices.Clone(s.closed)
	for _, table := range s.openTables() {
		out = append(out, s.open[table])
	}
	return out
}
