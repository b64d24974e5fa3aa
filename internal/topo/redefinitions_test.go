package topo

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

func TestRedefinitionsAreBounded(t *testing.T) {
	all := withRedefinition(nil, &topov1.Redefinition{Workflow: new("slow"), Tables: []string{"t"}, Open: new(true)}, 1)
	const last = 100
	for generation := uint64(2); generation <= last; generation++ {
		all = withRedefinition(all, &topov1.Redefinition{Tables: []string{fmt.Sprint(generation)}}, generation)
	}
	if !all.List[0].GetOpen() || len(all.List) != maxClosedRedefinitions+1 {
		t.Fatalf("want the open one and the latest closed ones, got %v", all)
	}
	if got := all.GetForgotten(); got != last-maxClosedRedefinitions {
		t.Errorf("generation %d counts as forgotten", got)
	}

	if withRedefinition(all, &topov1.Redefinition{Workflow: new("other")}, last+1) != nil {
		t.Error("closing what is not open has changed the record")
	}
	all = withRedefinition(all, &topov1.Redefinition{Workflow: new("slow")}, last+1)
	closed := all.List[len(all.List)-1]
	if slices.ContainsFunc(all.List, (*topov1.Redefinition).GetOpen) || !slices.Equal(closed.Tables, []string{"t"}) {
		t.Errorf("after closing: %v", all)
	}
}

func TestNoSwapIsForgotten(t *testing.T) {
	var all *topov1.Redefinitions
	latest := map[string]uint64{}
	for generation := uint64(1); generation < 300; generation++ {
		table := fmt.Sprint(generation * generation % 101)
		latest[table] = generation
		all = withSwap(all, table, generation)
		all = withRedefinition(all, &topov1.Redefinition{Tables: []string{table}}, generation)
		for table, at := range latest {
			covers := func(s *topov1.TableSwap) bool {
				return (s.Table == nil || s.GetTable() == table) && s.GetGeneration() >= at
			}
			if len(all.Swaps) > maxSwaps || !slices.ContainsFunc(all.Swaps, covers) {
				t.Fatalf("table %s was swapped in generation %d, and the record has %v", table, at, all.Swaps)
			}
		}
	}
}

func TestMarkOutlastsSwaps(t *testing.T) {
	all := &topov1.Redefinitions{Swaps: []*topov1.TableSwap{{}}}
	for generation := uint64(1); generation < 3*maxSwaps; generation++ {
		all = withSwap(all, fmt.Sprint("t", generation), generation)
		if !HasRenamingCode(all.Swaps) || LastSwap(all) != generation || len(all.Swaps) > maxSwaps {
			t.Fatalf("in generation %d, the record has %v", generation, all.Swaps)
		}
	}
}
