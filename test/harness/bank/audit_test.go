package bank

import (
	"errors"
	"strconv"
	"strings"
	"testing"
)

func TestViolations(t *testing.T) {
	results := []result{{id: "acked"}, {id: "refused", err: errors.New("no")}, {id: "unknown", err: errInDoubt}}
	for want, change := range map[string]func(snapshot){
		"":                      func(s snapshot) { s.sides["unknown"] = 2 },
		"but is missing":        func(s snapshot) { delete(s.sides, "acked") },
		"refused but is stored": func(s snapshot) { s.sides["refused"] = 2 },
		"1 of 2":                func(s snapshot) { s.sides["unknown"] = 1 },
		"ledger rows give":      func(s snapshot) { s.balances["0"]++; s.balances["1"]-- },
		"total balance":         func(s snapshot) { delete(s.balances, "0") },
	} {
		s := snapshot{balances: map[string]int{}, sides: map[string]int{"acked": 2}}
		for i := range accounts {
			s.balances[strconv.Itoa(i)] = openingBalance
		}
		change(s)
		if got := strings.Join(s.violations(results), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("violations %q, want %q", got, want)
		}
	}
}
