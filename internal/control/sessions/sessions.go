// Package sessions joins the threads of all servers with the clients of all gateways, and follows
// their lock waits to the root blockers. A server knows only which of its threads wait for which,
// and only a gateway knows which threads form one transaction. The package does no I/O.
package sessions

import (
	"cmp"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
)

// routineAge is the age below which a thread of Pelorus itself is listed only for a lock wait.
// Servers count whole seconds, so any statement can appear to be one second old.
const routineAge = 2 * time.Second

// Server is the report of one agent.
type Server struct {
	// Shard is "keyspace/shard", and Addr is the server's host:port.
	Tablet, Shard, Addr string
	// NotBefore is the earliest time at which the threads can have been read.
	NotBefore time.Time
	Threads   []*activityv1.Thread
}

// Gateway is the report of one gateway, which must have been requested after those of the servers
// had arrived.
type Gateway struct {
	Name string
	// NotAfter is the latest time at which the clients can have been read.
	NotAfter time.Time
	Clients  []*activityv1.Client
}

type session = activityv1.Session

// Join returns the sessions in the order of GetActivityResponse. It completes and returns the
// messages of its arguments.
func Join(servers []Server, gateways []Gateway) []*activityv1.Session {
	type thread struct {
		addr string
		id   uint64
	}
	byAddr := map[string]Server{}
	for _, server := range servers {
		byAddr[server.Addr] = server
	}

	var all []*session
	owners := map[thread]*session{}
	for _, g := range gateways {
		for _, c := range g.Clients {
			s := c.GetSession()
			id := ID{Kind: OnGateway, Process: g.Name, Connection: s.GetConnectionId()}
			if len(c.GetCheckouts()) > 0 {
				id.Stamp = c.GetCheckouts()[0].GetStamp()
			} else {
				s.Protection = new("it has no server connection, and so no lock; use `pelorus user kill`")
			}
			s.Id = new(id.String())
			s.Gateway = &g.Name
			all = append(all, s)
			for _, checkout := range c.GetCheckouts() {
				server, known := byAddr[checkout.GetServer()]
				if !known {
					continue
				}
				s.Shards = append(s.Shards, server.Shard)
				// A client that took the connection after the server was read must not be blamed
				// for the locks of the previous one.
				if checkout.GetAge().AsDuration() >= g.NotAfter.Sub(server.NotBefore) {
					owners[thread{server.Addr, checkout.GetConnectionId()}] = s
				}
			}
			slices.Sort(s.Shards)
			s.Shards = slices.Compact(s.Shards)
		}
	}

	waiters := map[*session][]*session{}
	for _, server := range servers {
		for _, t := range server.Threads {
			s := t.GetSession()
			key := thread{server.Addr, s.GetConnectionId()}
			if owner := owners[key]; owner != nil {
				if age := s.GetTransactionAge(); age != nil && age.AsDuration() >= owner.TransactionAge.AsDuration() {
					owner.TransactionAge = age
				}
				continue
			}
			s.Id = new(ID{Kind: OnServer, Process: server.Tablet, Connection: key.id, Stamp: t.GetStamp()}.String())
			s.Tablet = &server.Tablet
			s.Shards = []string{server.Shard}
			owners[key] = s
			all = append(all, s)
		}
		for _, t := range server.Threads {
			if t.GetLock() == "" {
				continue
			}
			s := owners[thread{server.Addr, t.GetSession().GetConnectionId()}]
			// The gateway was read after the server, so the wait of its idle client is over.
			if s.Gateway != nil && s.GetIdle() {
				continue
			}
			wait := &activityv1.Wait{Shard: &server.Shard, Tablet: &server.Tablet, Lock: t.Lock, Inferred: t.Inferred}
			for _, id := range t.GetBlockers() {
				if blocker := owners[thread{server.Addr, id}]; blocker != nil && blocker != s {
					wait.Blockers = append(wait.Blockers, blocker.GetId())
					waiters[blocker] = append(waiters[blocker], s)
				}
			}
			s.Waits = append(s.Waits, wait)
		}
	}

	all = slices.DeleteFunc(all, func(s *session) bool {
		routine := s.Tablet != nil && s.GetProtection() != "" && ageOf(s) < routineAge
		return routine && len(s.Waits) == 0 && len(waiters[s]) == 0
	})
	slices.SortStableFunc(all, func(a, b *session) int { return cmp.Compare(ageOf(b), ageOf(a)) })
	return arrange(all, waiters)
}

func ageOf(s *session) time.Duration {
	return max(s.GetTime().AsDuration(), s.GetTransactionAge().AsDuration())
}

// tree holds all sessions that wait for a root, each below its blocker nearest to the root.
type tree struct {
	root     *session
	members  map[*session]bool
	children map[*session][]*session
}

func treeOf(root *session, waiters map[*session][]*session) tree {
	t := tree{root: root, members: map[*session]bool{root: true}, children: map[*session][]*session{}}
	for queue := []*session{root}; len(queue) > 0; queue = queue[1:] {
		for _, w := range waiters[queue[0]] {
			if !t.members[w] {
				t.members[w] = true
				t.children[queue[0]] = append(t.children[queue[0]], w)
				queue = append(queue, w)
			}
		}
	}
	return t
}

// arrange sets Blocks and Depth, and moves the trees of waits to the front, largest first.
func arrange(all []*session, waiters map[*session][]*session) (out []*session) {
	placed := map[*session]bool{}
	var place func(t tree, s *session, depth uint32)
	place = func(t tree, s *session, depth uint32) {
		if placed[s] { // it also waits for an earlier root
			return
		}
		placed[s] = true
		s.Depth = &depth
		if depth == 0 {
			s.Blocks = new(uint32(len(t.members) - 1))
		}
		out = append(out, s)
		for _, child := range t.children[s] {
			place(t, child, depth+1)
		}
	}
	// The second pass finds deadlocks, in which every blocker waits. A member of the cycle has a
	// larger tree than any session that only waits for it, and so becomes the root.
	for _, mayWait := range []bool{false, true} {
		var trees []tree
		for _, s := range all {
			waits := slices.ContainsFunc(s.Waits, func(w *activityv1.Wait) bool { return len(w.Blockers) > 0 })
			if len(waiters[s]) > 0 && !placed[s] && waits == mayWait {
				trees = append(trees, treeOf(s, waiters))
			}
		}
		slices.SortStableFunc(trees, func(a, b tree) int { return cmp.Compare(len(b.members), len(a.members)) })
		for _, t := range trees {
			place(t, t.root, 0)
		}
	}
	return append(out, slices.DeleteFunc(all, func(s *session) bool { return placed[s] })...)
}
