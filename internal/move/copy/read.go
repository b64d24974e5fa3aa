package copy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"

	"golang.org/x/sync/errgroup"
)

// leastChunk is from how many rows on they are worth a session of their own. So many ordinary rows, of 64 KB at most, are no more than mostBytes.
const leastChunk = 256

// part is what is read at one time, and written in one transaction: chunks that follow each other without a gap, of one table or of several. So one place says how far a copy is.
type part struct {
	chunks []*chunk
	// bytes are those of all chunks, while they are read.
	bytes atomic.Int64
	err   error
	// done is closed when all of that is known.
	done chan struct{}
}

// chunk is what one session reads: the first rows of a range, at most so many.
type chunk struct {
	table int
	move.Range
	most  int
	rows  []routed
	bytes int
	// short says that its range may have more rows.
	short bool
}

// routed is a row that was read, and where it belongs.
type routed struct {
	row move.Row
	to  int
}

// end is up to where the table was read; nil if to its end.
func (ch *chunk) end() move.Place {
	if ch.short {
		return ch.rows[len(ch.rows)-1].row.Place()
	}
	return ch.Upto
}

// fill puts the rows into the batches of their targets.
func (p *part) fill(batches [][]*move.Batch) {
	for _, ch := range p.chunks {
		for _, r := range ch.rows {
			for i := range batches {
				if r.to == everywhere || r.to == i {
					batches[i][ch.table].Fill(r.row)
				}
			}
		}
	}
}

// reader reads parts, one at a time.
type reader struct {
	*Config
	router *Router
	// conns has a place for the session of each chunk of a part, which is opened when it is needed.
	conns []*client.Conn
}

// close ends the sessions from one on.
func (r *reader) close(from int) {
	for i := from; i < len(r.conns); i++ {
		if r.conns[i] != nil {
			_ = r.conns[i].Close() // it has only read
			r.conns[i] = nil
		}
	}
}

// begin reads the next part, from behind a place of a table on, with about n rows of that table.
func (r *reader) begin(ctx context.Context, table int, after move.Place, n int) *part {
	p := &part{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		var work errgroup.Group
		p.err = r.cut(ctx, p, &work, table, after, n)
		p.err = errors.Join(p.err, work.Wait())
		if i := slices.IndexFunc(p.chunks, func(ch *chunk) bool { return ch.short }); i >= 0 {
			p.chunks = p.chunks[:i+1] // what is behind a gap is read again
		}
	}()
	return p
}

// alone says that a chunk of a table has none beside it: since a few rows may fill the memory, or since it costs as much to find its end as to read it.
func (t Table) alone() bool { return t.Bulky() || !t.Seekable() }

// cut finds the chunks of a part, and lets each be read as soon as it is known. Where a table ends the part goes on with the next one.
func (r *reader) cut(ctx context.Context, p *part, work *errgroup.Group, table int, after move.Place, n int) (err error) {
	left := max(1, min(len(r.conns), n/leastChunk)) // chunks of this table
	if r.Tables[table].alone() {
		left = 1
	}
	for i, size := 0, n/left; ; i++ {
		if r.conns[i] == nil {
			if r.conns[i], err = r.Dial(ctx); err != nil {
				return fmt.Errorf("copy: %w", err)
			}
		}
		t := r.Tables[table]
		last := i+1 == len(r.conns) || t.alone()
		ch := &chunk{table: table, Range: move.Range{After: after}, most: size}
		if !last {
			_, end, err := r.conns[i].QueryAll(ctx, t.Next(after, size))
			if err != nil {
				return fmt.Errorf("copy %s: %w", t, err)
			}
			if ch.most *= 2; len(end) > 0 { // room for rows that come meanwhile
				ch.Upto = t.PlaceOf(client.Raw(end[0]))
			}
		}
		p.chunks = append(p.chunks, ch)
		work.Go(func() error {
			if err := r.read(ctx, i, p, ch); err != nil {
				return fmt.Errorf("copy %s: %w", t, err)
			}
			return nil
		})
		if after, left = ch.Upto, left-1; after == nil && table+1 < len(r.Tables) && !r.Tables[table+1].alone() {
			table, left, size = table+1, 1, leastChunk
		} else if after == nil {
			left = 0
		}
		if last || left == 0 {
			r.close(i + 1) // they might be idle for longer than a server allows
			return nil
		}
	}
}

// read reads a chunk by one of the sessions. It breaks off when the part has become too large.
func (r *reader) read(ctx context.Context, session int, p *part, ch *chunk) (err error) {
	t := r.Tables[ch.table]
	query := t.Read(ch.Range, ch.most)
	if t.Place != nil {
		query = t.Place.Read(ch.Range, ch.most)
	}
	conn := r.conns[session]
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return err
	}
	full := false
	defer func() {
		if !full {
			err = errors.Join(err, rows.Close())
			return
		}
		_ = conn.Kill() // the server would send all the rest first
		_ = rows.Close()
		r.conns[session] = nil
	}()
	ch.rows = make([]routed, 0, min(ch.most, mostPart))
	scratch, text := make([]byte, 64), t.NewReader()
	for !full && rows.Next() {
		values := rows.Values()
		row := routed{row: text.Row(values[:len(t.Written())]), to: everywhere}
		if t.Place != nil {
			id, ok, err := t.Place.IDOfText(values, scratch)
			if err == nil {
				row.to, err = r.router.target(t, id, ok)
			}
			if err != nil {
				return err
			}
		}
		ch.rows, ch.bytes = append(ch.rows, row), ch.bytes+len(rows.Raw())
		full = p.bytes.Add(int64(len(rows.Raw()))) > mostBytes && len(ch.rows) < ch.most
	}
	ch.short = full || len(ch.rows) == ch.most
	return nil
}
