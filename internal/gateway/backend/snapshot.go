package backend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// snapshotTimeout is how long a snapshot waits for the session's keyspace. It outlasts the
	// transactions of a hung gateway.
	snapshotTimeout = 45 * time.Second
	// otherKeyspaceTimeout is how long it waits for the other keyspaces, which it then leaves out.
	otherKeyspaceTimeout = 3 * time.Second
)

// startSnapshot begins the transaction on every shard now, for WITH CONSISTENT SNAPSHOT.
func (b *Backend) startSnapshot() error {
	scope := b.Route.Scope
	// One shard needs no coordination, and pausing commits would not align replicas.
	if scope.Shard != "" || !scope.Primary() {
		return b.beginOnKeyspace()
	}
	began := time.Now()
	next, begin := b.Tx.next, b.Tx.begin // the rollback of an attempt clears them
	waitForAll := otherKeyspaceTimeout
	if scope.Keyspace == "" { // mysqldump selects its database afterwards
		waitForAll = snapshotTimeout
	}
	for attempt := 1; ; attempt++ {
		keyspaces, err := b.trySnapshot()
		failed, waited := keyspaces[scope.Keyspace], time.Since(began)
		// At first any keyspace is worth another attempt. Later only the session's own is.
		if waited <= waitForAll {
			for _, reason := range keyspaces {
				failed = cmp.Or(failed, reason)
			}
		}
		err = cmp.Or(err, failed)
		if err == nil {
			b.Tx.snapshot = keyspaces
			return nil
		}
		// The shards' snapshots must be of one moment, so those that succeeded cannot be kept.
		b.Rollback()
		delay := retry.Backoff{Min: 5 * time.Millisecond, Max: 500 * time.Millisecond}.Delay(attempt)
		if _, coded := errcode.Of(keyspaces[scope.Keyspace]); coded { // it has already waited
			return keyspaces[scope.Keyspace]
		}
		if waited > snapshotTimeout || retry.Sleep(b.WaitContext(), delay) != nil {
			return b.orInterrupted(errcode.New(errcode.NoSnapshot, err.Error()))
		}
		b.Tx.open(next, begin)
	}
}

// beginOnKeyspace begins the transaction on the replicas or the shard that the session targets.
func (b *Backend) beginOnKeyspace() error {
	ks := b.Route.Snapshot().Keyspaces[b.Route.Scope.Keyspace]
	if ks == nil { // there is no keyspace to take a snapshot of
		return nil
	}
	for _, sh := range ks.Shards {
		if b.Route.Scope.Shard != "" && b.Route.Scope.Shard != sh.Name {
			continue
		}
		p, err := b.ShardSession(b.WaitContext(), sh, false)
		if err == nil {
			err = b.BeginOn(b.ctx, p)
		}
		if err != nil {
			b.Rollback()
			return err
		}
	}
	return nil
}

// trySnapshot takes snapshots in all keyspaces that the user can use. It maps each of them to nil,
// or to the reason why it is not part of the snapshot.
func (b *Backend) trySnapshot() (keyspaces map[string]error, err error) {
	keyspaces = map[string]error{}
	snap := b.Route.Snapshot()
	// The connections are opened first, so that the pause of commits is as short as possible.
	var sessions []*ShardSession
	for _, name := range snap.Names() {
		if ks := snap.Keyspaces[name]; name == b.Route.Scope.Keyspace || b.mayUse(ks) {
			joined, err := b.joinKeyspace(ks)
			keyspaces[name] = err
			sessions = append(sessions, joined...)
		}
	}
	begin := func(check func(string, *pool.Pool) error) {
		for _, p := range sessions {
			if err := check(p.name(), p.server); err != nil {
				keyspaces[p.shard.Keyspace.Name] = fmt.Errorf("%s: %v", p.name(), err)
			}
		}
		b.beginOnAll(slices.DeleteFunc(slices.Clone(sessions), func(p *ShardSession) bool {
			return keyspaces[p.shard.Keyspace.Name] != nil // waiting for it would prolong the pause
		}), keyspaces)
	}
	// Commits are not paused for a single shard, nor for an attempt that has already failed.
	if len(sessions) <= 1 || keyspaces[b.Route.Scope.Keyspace] != nil {
		begin(func(string, *pool.Pool) error { return nil })
	} else {
		err = b.cfg.Committer.Quiesce(b.WaitContext(), primariesOf(b.Route.Snapshot()), begin)
	}
	// A keyspace is part of the snapshot with all of its shards or with none.
	for _, p := range slices.Clone(b.Tx.shardSessions) {
		p.unused = true
		if keyspaces[p.shard.Keyspace.Name] != nil && !p.reserved() {
			b.Drop(p)
		}
	}
	return keyspaces, err
}

func primariesOf(snap *discovery.Snapshot) txn.Primaries {
	// These are of all keyspaces, because any shard can coordinate a transaction.
	primaries := txn.Primaries{}
	for _, ks := range snap.Keyspaces {
		for _, sh := range ks.Shards {
			if sh.Primary != nil {
				primaries[ks.Name+"/"+sh.Name] = sh.Primary.Pool
			}
		}
	}
	return primaries
}

// mayUse reports whether the user's statements can reach a keyspace, if only through a lookup
// vindex.
func (b *Backend) mayUse(ks *discovery.Keyspace) bool {
	id := b.identity(ks.Name)
	return id == nil || !id.NoDatabase
}

// joinKeyspace returns a shard session for each shard of a keyspace.
func (b *Backend) joinKeyspace(ks *discovery.Keyspace) (sessions []*ShardSession, _ error) {
	ctx := b.WaitContext()
	// Another keyspace that is down is left out, and must not delay the session.
	if ks.Name != b.Route.Scope.Keyspace {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, otherKeyspaceTimeout)
		defer cancel()
	}
	for _, sh := range ks.Shards {
		p, err := b.ShardSession(ctx, sh, false)
		if err != nil {
			return nil, err
		}
		sessions = append(sessions, p)
	}
	return sessions, nil
}

// beginOnAll begins the transaction concurrently, and adds the failures to keyspaces.
func (b *Backend) beginOnAll(sessions []*ShardSession, keyspaces map[string]error) {
	pending := make([]client.Pending, len(sessions))
	for i, p := range sessions {
		statements := b.beginStatements(p)
		last := len(statements) - 1
		// One write sends them all, so the shards take their snapshots at nearly the same time.
		for _, sql := range statements[:last] {
			p.Conn.Prepend(sql)
		}
		pending[i] = p.Conn.Send(b.ctx, []byte(statements[last]))
	}
	for i, p := range sessions {
		if _, err := pending[i].Wait(); err != nil {
			keyspaces[p.shard.Keyspace.Name] = fmt.Errorf("%s: %v", p.name(), err)
			b.Drop(p)
		} else {
			b.markBegun(p)
		}
	}
}

// checkSnapshot returns an error if a shard should have been part of the transaction's snapshot
// and is not. p is its session, or nil.
func (t *Txn) checkSnapshot(sh *discovery.Shard, p *ShardSession) error {
	reason, wanted := t.snapshot[sh.Keyspace.Name]
	// A shard without a session is new since the snapshot. Beginning there now would show later
	// commits.
	if !wanted || reason == nil && p != nil {
		return nil
	}
	reason = cmp.Or(reason, errors.New("the transaction has no snapshot of shard "+sh.Name))
	return errcode.New(errcode.NoSnapshot, "keyspace "+sh.Keyspace.Name+" is not part of it: "+reason.Error())
}
