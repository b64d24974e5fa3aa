package extsort

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fakeStore keeps blocks in memory.
type fakeStore map[[2]uint64][]byte

func (s fakeStore) Put(_ context.Context, run uint64, first int, blocks [][]byte) error {
	for i, block := range blocks {
		s[[2]uint64{run, uint64(first + i)}] = block
	}
	return nil
}

func (s fakeStore) Get(_ context.Context, run uint64, block int) ([]byte, error) {
	return s[[2]uint64{run, uint64(block)}], nil
}

func readAll(t *testing.T, store Store, chain Chain, limit int) (records [][]byte, _ error) {
	sources, err := Open(t.Context(), store, chain, limit)
	if err != nil {
		return nil, err
	}
	if len(sources) > limit {
		t.Errorf("%d runs are open, want at most %d", len(sources), limit)
	}
	for next := Merge(sources); ; {
		record, err := next(t.Context())
		if record == nil {
			return records, err
		}
		records = append(records, record)
	}
}

func TestSort(t *testing.T) {
	random := testenv.Rand(t)
	store := fakeStore{}
	var chain Chain
	var want [][]byte
	for _, records := range []int{0, 1, 3000, 50, 0, 400, 7} {
		var b Buffer
		for range records {
			// Records repeat, are prefixes of each other, and fill more blocks than one Put takes.
			record := make([]byte, 1+random.IntN(12)+1000*random.IntN(2))
			for i := range min(12, len(record)) {
				record[i] = byte(random.IntN(2))
			}
			b.Add(record)
			want = append(want, record)
		}
		var err error
		if chain, err = Write(t.Context(), store, chain, b.Take()); err != nil {
			t.Fatal(err)
		}
	}
	slices.SortFunc(want, bytes.Compare)
	want = slices.CompactFunc(want, bytes.Equal)
	for limit := 2; limit <= 8; limit++ {
		got, err := readAll(t, maps.Clone(store), chain, limit)
		if err != nil || !slices.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("limit %d: got %d records (%v), want %d in order", limit, len(got), err, len(want))
		}
	}
	for block := range store {
		damaged := maps.Clone(store)
		delete(damaged, block)
		if _, err := readAll(t, damaged, chain, 2+random.IntN(7)); !errors.Is(err, ErrLost) {
			t.Errorf("without block %v: got %v", block, err)
		}
	}
}
