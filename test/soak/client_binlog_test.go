package soak

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/follower"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// outsideReplica is a plain server that replicates the merged binlog of the bank's keyspace.
type outsideReplica struct {
	*follower.Follower
	// journal is nil until the server has loaded its dump.
	journal *follower.Journal
	// openJournal ties the journal to the whole soak, and not to the subtest that starts it.
	openJournal func() *follower.Journal

	// mu is held while replication is checked or restarted.
	mu sync.Mutex
}

// Binlog has a plain server follow the keyspace. It must apply every transaction with all keys
// enabled, each transfer in one commit, and end up with the same rows.
func (clients) Binlog(s *soak) client {
	// MySQL's definitions name their encryption, so the replica of an encrypted cluster needs keys.
	var options []string
	if isEncrypted() && s.Flavor == servers.MySQL {
		options = append(options, keyringOption(s.t))
	}
	f := follower.Start(s.t, s.Flavor, "", options...)
	r := &outsideReplica{Follower: f, openJournal: f.OpenJournal}
	s.outside = r
	// A replica that stops must fail the soak while the logs still show why.
	watch := s.repeat("the outside replica", 1, 2*time.Second, r.watch)
	return client{check: func(s *soak) {
		watch.check(s)
		databases := append(slices.Sorted(maps.Keys(furtherTables())), bank.Keyspace)
		// The watcher is paused now.
		s.WaitFor("the outside replica to catch up", func() error {
			if err := r.watch(s.ctx, nil, 0, 0); errors.Is(err, errWrong) {
				s.t.Fatal(err)
			}
			return f.Compare(s.ctx, s.gateways[1], databases...)
		})
		for _, name := range s.rows(f.DB, "SHOW DATABASES") {
			isSystem := slices.Contains([]string{"mysql", "sys", "information_schema", "performance_schema"}, name)
			if !isSystem && !slices.Contains(databases, name) {
				s.t.Fatalf("the outside replica has the database %s", name)
			}
		}
		commits, err := r.journal.Read(s.ctx)
		if err != nil {
			s.t.Fatal(err)
		}
		transfers, err := follower.CheckBalances(commits, bank.Keyspace, "account")
		if err != nil || transfers == 0 {
			s.t.Fatalf("the outside replica has applied %d transfers: %v", transfers, err)
		}
		s.logf("the outside replica has applied %d commits, of which %d are transfers", len(commits), transfers)
	}}
}

func (r *outsideReplica) watch(ctx context.Context, _ *rand.Rand, _, _ int) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.Check(ctx)
	if errors.Is(err, follower.ErrStopped) {
		return fmt.Errorf("%w: %w", errWrong, err)
	}
	return err
}

// start enables the log, and loads a dump that it takes while the clients write.
func (r *outsideReplica) start(s *soak) {
	s.run("changes binlog enable " + bank.Keyspace)
	f := r.For(s.t)
	source := follower.Source{Addr: s.Gateway, User: "root"}
	databases := append(slices.Sorted(maps.Keys(furtherTables())), bank.Keyspace)
	// As on one server, DDL can make a dump fail. So can the faults of the other lanes.
	s.WaitFor("a dump for the outside replica", func() error {
		err := f.LoadDump(s.ctx, source, databases...)
		if err != nil {
			s.logf("will repeat: %v", err)
		}
		return err
	})
	r.journal = r.openJournal()
	// Between its two statements, Follow leaves a replica that the watcher would take for stopped.
	r.mu.Lock()
	defer r.mu.Unlock()
	f.Follow(source)
}

// SwitchBinlogGateway has the outside replica continue on a gateway that may be the other one.
func (operations) SwitchBinlogGateway() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		gateway := pick(s.rng, s.list(devcluster.RoleGateway)...)
		s.outside.mu.Lock()
		defer s.outside.mu.Unlock()
		// Following again would also restart a replica that has stopped, and hide its error.
		if s.outside.Check(s.ctx) != nil {
			return
		}
		s.outside.For(s.t).Follow(follower.Source{Addr: fmt.Sprint("127.0.0.1:", gateway.Port), User: "root"})
	}}
}
