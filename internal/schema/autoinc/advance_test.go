package autoinc

import (
	"context"
	"errors"
	"testing"
)

// downServers implements Servers for one shard that fails every statement.
type downServers struct{ statements int }

func (s *downServers) Shards() []string      { return []string{"-"} }
func (s *downServers) Records([]byte) Server { return s.Tables("-") }

func (s *downServers) Tables(string) Server {
	return func(context.Context, string) (Result, error) {
		s.statements++
		return Result{}, errors.New("the shard is down")
	}
}

func TestAdvanceSkipsOnlyThePrimaryThatFailed(t *testing.T) {
	var counters Counters
	down := new(downServers)
	for _, step := range []struct {
		name       string
		term       uint64
		statements int // so far
	}{
		{"first failure", 1, 1},
		{"same primary", 1, 1},
		{"new primary", 2, 2},
		{"statement with an older view", 1, 2},
	} {
		table := &Table{Database: "shop", Name: "t", Max: 100, Servers: down, Written: down.Shards, Term: step.term}
		counters.Advance(t.Context(), table, 7)
		if down.statements != step.statements {
			t.Errorf("%s: got %d statements, want %d", step.name, down.statements, step.statements)
		}
	}
}
