// Package newrows finds the rows that an open transaction has added to a table.
//
// No server lists the rows that a trigger has inserted. They are those that the transaction sees
// and another connection does not. Gateways save images of such rows, and agents put the images in
// the place of the rows that a replay has generated. See docs/design/atomic-commit.md.
package newrows

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// maxDifferences limits the rows that only one of the two connections has returned so far.
const maxDifferences = 1_000_000

// Find returns the values that query yields on own but not on other, in the order of query. It must
// return one column, whose value is different for each row, in the order of a unique key.
//
// own has the open transaction, and other must have none. The result also has the rows that are in
// the transaction's snapshot and have been deleted since.
func Find(ctx context.Context, own, other *client.Conn, query string) ([]string, error) {
	ours, err := own.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	defer ours.Close()
	// The first row proves that own has its snapshot. The other one must be newer, or a row that is
	// committed in between would look like the transaction's.
	if !ours.Next() {
		return nil, ours.Err()
	}
	committed, err := other.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	defer committed.Close()

	// Both results have the same order. Reading them in step keeps only the differences in memory,
	// and needs no knowledge of the key's collation.
	var d difference
	d.addOwn(string(ours.Values()[0]))
	for hasOwn, hasOther := true, true; hasOwn || hasOther; {
		hasOther = hasOther && committed.Next()
		if hasOther {
			d.addCommitted(string(committed.Values()[0]))
		}
		hasOwn = hasOwn && ours.Next()
		if hasOwn {
			d.addOwn(string(ours.Values()[0]))
		}
		if len(d.own)+len(d.committed) > maxDifferences {
			return nil, fmt.Errorf("more than %d rows differ from the committed ones", maxDifferences)
		}
	}
	// A result that ended early would make committed rows look new.
	if err := errors.Join(ours.Err(), committed.Err()); err != nil {
		return nil, err
	}
	return d.onlyOwn(), nil
}

// difference has the values that have appeared on only one side.
type difference struct {
	own       map[string]int // the position in its result
	committed map[string]bool
	position  int
}

func (d *difference) addOwn(v string) {
	d.position++
	if d.committed[v] {
		delete(d.committed, v)
		return
	}
	if d.own == nil {
		d.own = map[string]int{}
	}
	d.own[v] = d.position
}

func (d *difference) addCommitted(v string) {
	if d.own[v] != 0 {
		delete(d.own, v)
		return
	}
	if d.committed == nil {
		d.committed = map[string]bool{}
	}
	d.committed[v] = true
}

func (d *difference) onlyOwn() []string {
	return slices.SortedFunc(maps.Keys(d.own), func(a, b string) int { return cmp.Compare(d.own[a], d.own[b]) })
}
