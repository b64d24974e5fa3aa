package schema

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// statementTTL is how long after its control node has died a statement counts as running.
	statementTTL          = 15 * time.Second
	statementPollInterval = 200 * time.Millisecond
)

// statementLocks is not the prefix of gatewayfence.RunUnknownCode, because a restore must not wait
// for DDL that waits for the restore.
func statementLocks(keyspace string) string { return "statement/" + keyspace + "/" }

// runRegistered runs the script's next statement under a lock. The lock precedes guardScans, and a
// barrier precedes AwaitStatements, so one sees the other.
func (s *script) runRegistered(ctx context.Context) error {
	name := statementLocks(s.db.Keyspace) + strings.ToLower(rand.Text())
	lock, err := s.c.Topo.Lock(ctx, name, "schema apply", statementTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	// The loss of the lock does not end the wait, because the servers would go on anyway.
	return s.runBesideRestores(ctx)
}

// AwaitStatements waits for the statements that `schema apply` is running in a keyspace, but not
// for later ones. It fails if ctx ends first.
func AwaitStatements(ctx context.Context, t *topo.Topo, keyspace string) error {
	running, err := t.HeldLocks(ctx)
	if err != nil {
		return err
	}
	err = retry.Poll(ctx, statementPollInterval, func() (bool, error) {
		held, err := t.HeldLocks(ctx)
		if err != nil {
			return false, err
		}
		maps.DeleteFunc(running, func(name, _ string) bool {
			_, isHeld := held[name]
			return !isHeld || !strings.HasPrefix(name, statementLocks(keyspace))
		})
		return len(running) == 0, nil
	})
	if err != nil {
		return fmt.Errorf("wait for `schema apply` in keyspace %s: %w", keyspace, err)
	}
	return nil
}
