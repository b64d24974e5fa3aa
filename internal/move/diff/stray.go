package diff

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Strays reads by what the rows of a range are placed on one server. It returns how many rows there are, and the places of those whose keyspace ids the server's shard does not have.
func Strays(ctx context.Context, conn Session, t *move.Table, p *move.Placement, own vindex.KeyRange, r move.Range) (n uint64, strays []move.Place, err error) {
	rows, err := conn.Query(ctx, p.Rows(r))
	if err != nil {
		return 0, nil, err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	scratch := make([]byte, 64)
	for rows.Next() {
		n++
		row := rows.Values()
		id, ok, err := p.ID(row, scratch)
		if err != nil {
			return n, strays, err
		}
		if !ok || !own.Contains(id) {
			strays = append(strays, t.PlaceOf(row))
		}
	}
	return n, strays, rows.Err()
}

// astray adds the rows of the last part that are on the wrong server to those that differ, unless they are among them.
func (p *Pair) astray(t *move.Table, differ []Difference) []Difference {
	if len(p.strays) == 0 {
		return differ
	}
	known := map[string]bool{}
	for _, d := range differ {
		known[d.Row.String()] = true
	}
	for _, at := range p.strays {
		if key := at.String(); !known[key] {
			known[key] = true
			differ = append(differ, Difference{Table: t, Row: at, What: Misplaced})
		}
	}
	return differ
}
