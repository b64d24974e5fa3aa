package diff

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"

	"golang.org/x/sync/errgroup"
)

// total is what move.Table.Sum reads, of all servers of a side.
type total struct {
	rows uint64
	sum  string
}

// share is what it reads of one server, and the answer to its rider.
type share struct {
	rows   uint64
	digest *big.Int
	answer client.Value
}

// fold is the fastest way for one of the pair's servers that comes to the result of all others.
func (p *Pair) fold(s Session) move.Fold {
	switch {
	case has(flavor.BitwiseBytes, s):
		return move.FoldBytes
	case has(flavor.CRC32C, p.Source...) && has(flavor.CRC32C, p.Copy...):
		return move.FoldCRC
	}
	return move.FoldNumber
}

func has(c flavor.Capability, all ...Session) bool {
	return !slices.ContainsFunc(all, func(s Session) bool {
		fl, _, unknown := flavor.Detect(s.ServerVersion())
		return unknown != nil || !fl.Has(c)
	})
}

func readShare(ctx context.Context, s Session, query string) (out share, err error) {
	_, rows, err := s.QueryAll(ctx, query)
	if err != nil {
		return out, err
	}
	if len(rows) != 1 || len(rows[0]) < 2 {
		return out, errors.New("the answer is no sum")
	}
	var ok bool
	if out.digest, ok = new(big.Int).SetString(rows[0][1].String(), 10); !ok {
		return out, fmt.Errorf("the digest %q is no number", rows[0][1])
	}
	if len(rows[0]) > 2 {
		out.answer = rows[0][2]
	}
	out.rows, err = strconv.ParseUint(rows[0][0].String(), 10, 64)
	return out, err
}

// add adds up what n servers compute, all at the same time.
func add(t *move.Table, n int, read func(server int) (share, error)) (out total, err error) {
	shares := make([]share, n)
	var g errgroup.Group
	for i := range shares {
		g.Go(func() (err error) { shares[i], err = read(i); return err })
	}
	if err := g.Wait(); err != nil {
		return out, err
	}
	all := new(big.Int)
	for _, s := range shares {
		if out.rows += s.rows; t.Walkable() {
			all.Xor(all, s.digest)
		} else {
			all.Add(all, s.digest)
		}
	}
	out.sum = all.String()
	return out, nil
}

// sum is the total of a side.
func (p *Pair) sum(ctx context.Context, side []Session, t *move.Table, r move.Range) (total, error) {
	return add(t, len(side), func(i int) (share, error) { return readShare(ctx, side[i], t.Sum(r, p.fold(side[i]), move.Rider{})) })
}

// placedSum is the total of the copy, whose strays it finds too. Rows are gone through for that a second time only where the sum does not show that there are none.
func (p *Pair) placedSum(ctx context.Context, t *move.Table, of part) (total, error) {
	if p.Place == nil {
		return p.sum(ctx, p.Copy, t, of.Range)
	}
	strays, riders := make([][]move.Place, len(p.Copy)), p.Place.Riders(of.Range, of.rows, p.Ranges)
	out, err := add(t, len(p.Copy), func(i int) (share, error) {
		s := p.Copy[i]
		got, err := readShare(ctx, s, t.Sum(of.Range, p.fold(s), riders[i]))
		if err == nil && !riders[i].Placed(got.answer, got.rows) {
			_, strays[i], err = Strays(ctx, s, t, p.Place, p.Ranges[i], of.Range)
		}
		return got, err
	})
	p.strays = slices.Concat(strays...)
	return out, err
}

// sums reads the sums of a part, which both sides compute at the same time. What one of them fails at does not break off the other.
func (p *Pair) sums(ctx context.Context, t *move.Table, of part) (here, there total, err error) {
	var g errgroup.Group
	var missing error
	g.Go(func() (err error) { here, err = p.sum(ctx, p.Source, t, of.Range); return err })
	g.Go(func() error { there, missing = p.placedSum(ctx, p.there(t), of); return nil })
	if err := g.Wait(); err != nil {
		return here, there, err
	}
	return here, there, ofCopy(missing)
}
