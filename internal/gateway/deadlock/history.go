package deadlock

import (
	"maps"
	"slices"
)

// history combines consecutive rounds. Servers are read at different moments, and pooled
// connections pass between sessions, so one round can show a cycle that never existed.
type history struct {
	// waits has the waits of the last round. lasting has those that the round before also had.
	waits   map[wait]bool
	lasting []wait
	waiters map[uint64]sighting
}

// sighting is a waiter that the last round had.
type sighting struct {
	waiter
	// first is the announcing gateway's round when it was first seen. renewed is true once that
	// gateway has announced it in a later round.
	first   uint64
	renewed bool
	// blocked is true once one of this gateway's waiters has been seen in a lock wait. It stays
	// true, because a round misses the waits of a server that fails.
	blocked bool
}

// add records a round. own has this gateway's waiters at its start.
func (h *history) add(o observation, own []waiter) {
	waits, waiters := map[wait]bool{}, map[uint64]sighting{}
	requesters := map[Conn]bool{}
	h.lasting = nil
	for _, w := range o.waits {
		waits[w] = true
		requesters[w.from] = true
		if h.waits[w] {
			h.lasting = append(h.lasting, w)
		}
	}
	for _, w := range own {
		old, seen := h.waiters[w.ID]
		waitsNow := slices.ContainsFunc(w.Conns, func(c Conn) bool { return requesters[c] })
		waiters[w.ID] = sighting{waiter: w, renewed: seen, blocked: old.blocked || waitsNow}
	}
	for _, a := range o.announcements {
		for _, w := range a.Waiters {
			s := sighting{waiter: w, first: a.Round}
			if old, seen := h.waiters[w.ID]; seen {
				s.first, s.renewed = old.first, a.Round > old.first
			}
			if !waiters[w.ID].renewed {
				waiters[w.ID] = s
			}
		}
	}
	h.waits, h.waiters = waits, waiters
}

// confirmed returns the waiters and waits that existed together between the last two rounds.
func (h *history) confirmed() (waiters []waiter, _ []wait) {
	for _, s := range h.waiters {
		if s.renewed {
			waiters = append(waiters, s.waiter)
		}
	}
	return waiters, h.lasting
}

// anyBlocked reports whether a waiter of this gateway has been seen in a lock wait.
func (h *history) anyBlocked() bool {
	for _, s := range h.waiters {
		if s.blocked {
			return true
		}
	}
	return false
}

// servers returns the servers to observe for own. Most statements are slow for other reasons than
// a lock, which the servers that run them can show. Only a blocked waiter needs all of its servers,
// and those of the waiters that it is known to wait for, directly or not.
func (h *history) servers(own []waiter) []string {
	owners, edges := map[Conn][]Conn{}, map[Conn][]Conn{}
	for _, s := range h.waiters {
		for _, c := range s.Conns {
			owners[c] = s.Conns
		}
	}
	for w := range h.waits {
		edges[w.from] = append(edges[w.from], w.to)
	}
	var todo []Conn
	seen, servers := map[Conn]bool{}, map[string]bool{}
	for _, w := range own {
		for _, c := range w.running {
			servers[c.Server] = true
		}
		if h.waiters[w.ID].blocked {
			todo = append(todo, w.Conns...)
		}
	}
	for len(todo) > 0 {
		c := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if !seen[c] {
			seen[c], servers[c.Server] = true, true
			todo = append(append(todo, owners[c]...), edges[c]...)
		}
	}
	return slices.Sorted(maps.Keys(servers))
}
