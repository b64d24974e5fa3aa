package diff

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// FindMisplaced scans the sharding columns of a range on one server. It returns the row count and
// the keys of the rows whose keyspace IDs are outside keyRange.
func FindMisplaced(
	ctx context.Context, conn Session, t *move.Table, p *move.Placement, keyRange vindex.KeyRange, r move.Range,
) (n uint64, misplaced []move.Key, err error) {
	rows, err := conn.Query(ctx, p.ValuesSQL(r))
	if err != nil {
		return 0, nil, err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	scratch := make([]byte, 64)
	for rows.Next() {
		n++
		row := rows.Values()
		id, ok, err := p.KeyspaceID(row, scratch)
		if err != nil {
			return n, misplaced, err
		}
		if !ok || !keyRange.Contains(id) {
			misplaced = append(misplaced, t.KeyOf(row))
		}
	}
	return n, misplaced, rows.Err()
}

// appendMisplaced appends the misplaced rows of the last chunk to diffs, unless they are already
// listed.
func (p *Pair) appendMisplaced(t *move.Table, diffs []Difference) []Difference {
	if len(p.misplaced) == 0 {
		return diffs
	}
	known := map[string]bool{}
	for _, d := range diffs {
		known[d.Row.String()] = true
	}
	for _, at := range p.misplaced {
		if key := at.String(); !known[key] {
			known[key] = true
			diffs = append(diffs, Difference{Table: t, Row: at, Kind: Misplaced})
		}
	}
	return diffs
}
