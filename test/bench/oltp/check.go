package oltp

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// condition is an equation between two sums of queries. The last column of each query is a number,
// and the others are a key. The sums must be equal for every key.
//
// The client adds the numbers, so that a check does not depend on the gateway's joins and grouping
// across shards, nor on its limits for them.
type condition struct {
	name        string
	left, right []string
}

func equal(name, left, right string) condition {
	return condition{name, []string{left}, []string{right}}
}

// checkAll returns an error for each condition that does not hold.
func checkAll(ctx context.Context, c *client.Conn, conditions []condition) error {
	var violations []error
	for _, cond := range conditions {
		s := &session{ctx: ctx, conn: c}
		differences := map[string]int{}
		add := func(sign int, queries []string) {
			for _, sql := range queries {
				s.each(sql, func(r record) {
					last := len(r) - 1
					differences[strings.Join(r[:last], ", ")] += sign * r.cents(last)
				})
			}
		}
		add(1, cond.left)
		add(-1, cond.right)
		if s.err != nil {
			return fmt.Errorf("check %s: %w", cond.name, s.err)
		}
		maps.DeleteFunc(differences, func(_ string, difference int) bool { return difference == 0 })
		if len(differences) > 0 {
			key := slices.Min(slices.Collect(maps.Keys(differences)))
			violations = append(violations, fmt.Errorf("%s fails for %d keys; the sides differ by %.2f for (%s)",
				cond.name, len(differences), float64(differences[key])/100, key))
		}
	}
	return errors.Join(violations...)
}
