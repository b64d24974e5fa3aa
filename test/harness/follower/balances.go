package follower

import (
	"cmp"
	"fmt"
	"strconv"
)

// CheckBalances returns an error unless each commit leaves the sum of a table's column balance as
// it was. transfers counts the commits that have changed the table.
func CheckBalances(commits []Transaction, database, table string) (transfers int, _ error) {
	for _, commit := range commits {
		sum := 0
		var changes []Change
		for _, c := range commit.Changes {
			if c.Database != database || c.Table != table {
				continue
			}
			before, beforeErr := strconv.Atoi(cmp.Or(c.Before["balance"], "0"))
			after, afterErr := strconv.Atoi(cmp.Or(c.After["balance"], "0"))
			if err := cmp.Or(beforeErr, afterErr); err != nil {
				return transfers, fmt.Errorf("read the balance in %v: %w", c, err)
			}
			sum += after - before
			changes = append(changes, c)
		}
		if sum != 0 {
			return transfers, fmt.Errorf("a commit on the replica has changed the total by %d: %v", sum, changes)
		}
		if len(changes) > 0 {
			transfers++
		}
	}
	return transfers, nil
}
