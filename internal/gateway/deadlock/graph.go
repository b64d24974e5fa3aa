package deadlock

import (
	"cmp"
	"slices"
)

// Conn is a connection on a server, which is named by its address.
type Conn struct {
	Server string `json:"s"`
	ID     uint32 `json:"c"`
}

// waiter describes a statement of a transaction with several connections.
type waiter struct {
	// Began is the time at which the transaction got its second connection, in Unix microseconds.
	// It may include restartableOffset.
	Began int64 `json:"t"`
	// ID is random, and differs for each statement.
	ID    uint64 `json:"id"`
	Conns []Conn `json:"conns"`
	// running has those of Conns on which the statement runs. Only its own gateway knows them.
	running []Conn
}

// wait is a row lock wait on one server.
type wait struct {
	from, to Conn
	// lock identifies the two InnoDB transactions and the requested lock.
	lock string
}

// victims returns the IDs of the waiters to abort so that no cycle with a waiter remains. Gateways
// reach the same result without agreeing on it: a waiter is a victim if it closes a cycle among
// older waiters that are not victims.
func victims(waiters []waiter, waits []wait) (ids []uint64) {
	waiters = slices.SortedFunc(slices.Values(waiters), func(a, b waiter) int {
		return cmp.Or(cmp.Compare(a.Began, b.Began), cmp.Compare(a.ID, b.ID))
	})
	// A transaction is represented by its first connection. Other connections stand for themselves.
	owner, absent := map[Conn]Conn{}, map[Conn]bool{}
	for _, w := range waiters {
		for _, c := range w.Conns {
			owner[c], absent[w.Conns[0]] = w.Conns[0], true
		}
	}
	edges := map[Conn][]Conn{}
	for _, w := range waits {
		from := cmp.Or(owner[w.from], w.from)
		edges[from] = append(edges[from], cmp.Or(owner[w.to], w.to))
	}
	for _, w := range waiters {
		if len(w.Conns) == 0 {
			continue
		}
		// A victim stays absent, so that the cycles which its abort ends claim no second victim.
		if onCycle(w.Conns[0], edges, absent) {
			ids = append(ids, w.ID)
		} else {
			delete(absent, w.Conns[0])
		}
	}
	return ids
}

// onCycle reports whether a path that avoids the absent nodes leads from start back to it.
func onCycle(start Conn, edges map[Conn][]Conn, absent map[Conn]bool) bool {
	seen := map[Conn]bool{}
	for todo := slices.Clone(edges[start]); len(todo) > 0; {
		n := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if n == start {
			return true
		}
		if !seen[n] && !absent[n] {
			seen[n], todo = true, append(todo, edges[n]...)
		}
	}
	return false
}
