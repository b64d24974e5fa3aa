package reparent

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestRepeatWhileAdvancing(t *testing.T) {
	const waitsNeeded = 3
	for name, c := range map[string]struct {
		positions []string
		waits     int
	}{
		"advances": {[]string{"1", "2", "3"}, waitsNeeded},
		"stalls":   {[]string{"1", "2", "2"}, 2},
		"unknown":  {[]string{"1", ""}, 1},
	} {
		waits := 0
		err := repeatWhileAdvancing(t.Context(), time.Minute, func() string { return c.positions[waits] },
			func(context.Context) error {
				waits++
				if waits < waitsNeeded {
					return errors.New("timed out")
				}
				return nil
			})
		if waits != c.waits || (err == nil) != (c.waits == waitsNeeded) {
			t.Errorf("%s: got %v after %d waits, want %d waits", name, err, waits, c.waits)
		}
	}
}
