package diff

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// sideChecksum is the combined result of move.Table.ChecksumSQL on all servers of one side.
type sideChecksum struct {
	rows uint64
	sum  string
}

// serverChecksum is the result on one server, including its key range check.
type serverChecksum struct {
	rows       uint64
	digest     *big.Int
	rangeCheck client.Value
}

// fold returns the fastest fold for s whose result is compatible with all other servers of the
// pair.
func (p *Pair) fold(s Session) move.Fold {
	switch {
	case allSupport(flavor.BitwiseBytes, s):
		return move.FoldBytes
	case allSupport(flavor.CRC32C, p.Source...) && allSupport(flavor.CRC32C, p.Target...):
		return move.FoldCRC
	}
	return move.FoldNumber
}

func allSupport(c flavor.Capability, all ...Session) bool {
	return !slices.ContainsFunc(all, func(s Session) bool {
		fl, _, err := flavor.Detect(s.ServerVersion())
		return err != nil || !fl.Has(c)
	})
}

func readChecksum(ctx context.Context, s Session, query string) (out serverChecksum, err error) {
	_, rows, err := s.QueryAll(ctx, query)
	if err != nil {
		return out, err
	}
	if len(rows) != 1 || len(rows[0]) < 2 {
		return out, errors.New("unexpected result of the checksum query")
	}
	var ok bool
	if out.digest, ok = new(big.Int).SetString(rows[0][1].String(), 10); !ok {
		return out, fmt.Errorf("checksum %q is not a number", rows[0][1])
	}
	if len(rows[0]) > 2 {
		out.rangeCheck = rows[0][2]
	}
	out.rows, err = strconv.ParseUint(rows[0][0].String(), 10, 64)
	return out, err
}

// combineChecksums reads the checksums of n servers concurrently and combines them.
func combineChecksums(
	t *move.Table, n int, read func(server int) (serverChecksum, error),
) (out sideChecksum, err error) {
	results := make([]serverChecksum, n)
	if err := fanout.Earliest(len(results), results, func(i int, _ serverChecksum) (err error) {
		results[i], err = read(i)
		return err
	}); err != nil {
		return out, err
	}
	all := new(big.Int)
	for _, s := range results {
		out.rows += s.rows
		// Without a key, equal rows can repeat, and would cancel each other out in an XOR.
		if t.HasKey() {
			all.Xor(all, s.digest)
		} else {
			all.Add(all, s.digest)
		}
	}
	out.sum = all.String()
	return out, nil
}

// checksum returns the checksum of one side.
func (p *Pair) checksum(ctx context.Context, side []Session, t *move.Table, r move.Range) (sideChecksum, error) {
	return combineChecksums(t, len(side), func(i int) (serverChecksum, error) {
		return readChecksum(ctx, side[i], t.ChecksumSQL(r, p.fold(side[i]), move.KeyRangeCheck{}))
	})
}

// targetChecksum returns the checksum of the target and records its misplaced rows. It scans the
// rows a second time only if the key range check is inconclusive.
func (p *Pair) targetChecksum(ctx context.Context, t *move.Table, c chunk.Chunk) (sideChecksum, error) {
	if p.Placement == nil {
		return p.checksum(ctx, p.Target, t, c.Range)
	}
	misplaced := make([][]move.Key, len(p.Target))
	checks := p.Placement.KeyRangeChecks(c.Range, c.Rows, p.Ranges)
	out, err := combineChecksums(t, len(p.Target), func(i int) (serverChecksum, error) {
		s := p.Target[i]
		got, err := readChecksum(ctx, s, t.ChecksumSQL(c.Range, p.fold(s), checks[i]))
		if err == nil && !checks[i].Confirms(got.rangeCheck, got.rows) {
			_, misplaced[i], err = FindMisplaced(ctx, s, t, p.Placement, p.Ranges[i], c.Range)
		}
		return got, err
	})
	p.misplaced = slices.Concat(misplaced...)
	return out, err
}

// checksums computes the checksums of a chunk on both sides concurrently. An error on one side does
// not cancel the other.
func (p *Pair) checksums(ctx context.Context, t *move.Table, c chunk.Chunk) (source, target sideChecksum, err error) {
	var g errgroup.Group
	var targetErr error
	g.Go(func() (err error) { source, err = p.checksum(ctx, p.Source, t, c.Range); return err })
	g.Go(func() error { target, targetErr = p.targetChecksum(ctx, p.targetTable(t), c); return nil })
	if err := g.Wait(); err != nil {
		return source, target, err
	}
	return source, target, targetError(targetErr)
}
