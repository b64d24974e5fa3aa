package movement

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestKeptKeysError(t *testing.T) {
	for name, c := range map[string]struct {
		cause                  error
		isCancel, force, fails bool
	}{
		"complete with duplicates":        {cause: errDuplicates, fails: true},
		"forced complete with duplicates": {cause: errDuplicates, force: true, fails: true},
		"complete loses a connection":     {cause: io.EOF, fails: true},
		"cancel loses a connection":       {cause: io.EOF, isCancel: true, fails: true},
		"forced cancel":                   {cause: io.EOF, isCancel: true, force: true},
	} {
		err := keptKeysError("table t", c.cause, c.isCancel, c.force)
		if (err != nil) != c.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestShareValue(t *testing.T) {
	listOf := func(values []string, end error) iter.Seq2[string, error] {
		return func(yield func(string, error) bool) {
			for _, v := range values {
				if !yield(v, nil) {
					return
				}
			}
			if end != nil {
				yield("", end)
			}
		}
	}
	rng := testenv.Rand(t)
	for range 1000 {
		var lists []iter.Seq2[string, error]
		var earlier []string
		want := false
		for range 1 + rng.IntN(5) {
			values := make([]string, rng.IntN(8))
			for i := range values {
				values[i] = fmt.Sprint(rng.IntN(80))
				want = want || slices.Contains(earlier, values[i])
			}
			slices.Sort(values)
			earlier = append(earlier, values...)
			lists = append(lists, listOf(values, nil))
		}
		if got, err := shareValue(t.Context(), lists); got != want || err != nil {
			t.Fatalf("%v: got %t, %v", earlier, got, err)
		}
	}
	broken := []iter.Seq2[string, error]{listOf([]string{"a"}, io.EOF), listOf([]string{"b"}, nil)}
	if _, err := shareValue(t.Context(), broken); !errors.Is(err, io.EOF) {
		t.Errorf("a list that breaks off gives %v", err)
	}
}
