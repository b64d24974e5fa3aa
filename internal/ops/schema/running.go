package schema

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// statementTTL is how long after its control node has died a statement counts as running.
	statementTTL          = 15 * time.Second
	statementPollInterval = 200 * time.Millisecond
)

// anyTable stands for the table of a statement that is not known to change only one.
const anyTable = ""

// statementLocks is not the prefix of gatewayfence.RunUnknownCode, because a restore must not wait
// for DDL that waits for the restore. The hash makes any table's name valid in that of a lock.
func statementLocks(keyspace, table string) string {
	return fmt.Sprintf("statement/%s/%.8x/", keyspace, sha256.Sum256([]byte(strings.ToLower(table))))
}

// runRegistered runs the script's next statement under a lock. The lock precedes guardScans, and a
// barrier precedes AwaitStatements, so one sees the other. Neither an agent nor the journal begins
// the statement after the lock has ended.
func (s *script) runRegistered(ctx context.Context) (err error) {
	b, table := s.batch, anyTable
	_, tree := s.parse(b.statements[s.next])
	if x := ddl.Of(tree); x != nil && ddl.AltersTable(x) {
		if len(x.Tables) == 1 && len(x.Opaque) == 0 {
			table = x.Tables[0].Name.Name
		}
	}
	b.lockName = statementLocks(s.db.Keyspace, table) + strings.ToLower(rand.Text())
	if b.lock, err = s.c.Topo.Lock(ctx, b.lockName, scriptAuthor, statementTTL); err != nil {
		return err
	}
	defer b.lock.Unlock()
	// The loss of the lock does not end the wait, because the servers would go on anyway.
	return s.runBesideRestores(ctx)
}

// AwaitStatements waits for the statements of `schema apply` and the journaled DDL that may affect
// a table, but not for later ones. It fails if ctx ends first. A statement that has outlived its
// lock on a server is left to a fence with gatewayfence.Change.Orphans, which must follow.
func AwaitStatements(ctx context.Context, t *topo.Topo, keyspace, table string) error {
	general, own := statementLocks(keyspace, anyTable), statementLocks(keyspace, table)
	err := awaitListed(ctx, "`schema apply`", func() (names []string, _ error) {
		held, err := t.HeldLocks(ctx)
		for name := range held {
			if strings.HasPrefix(name, general) || strings.HasPrefix(name, own) {
				names = append(names, name)
			}
		}
		return names, err
	})
	if err != nil {
		return err
	}
	// A control node finishes these after their senders have died.
	return awaitListed(ctx, "DDL", func() (ids []string, _ error) {
		open, err := t.OpenDDL(ctx, keyspace, "")
		for _, entry := range open {
			if ddljournal.MayAffect(entry.Record, table) {
				ids = append(ids, entry.Record.GetId())
			}
		}
		return ids, err
	})
}

// awaitListed repeats list until it returns nothing of its first result.
func awaitListed(ctx context.Context, what string, list func() ([]string, error)) error {
	awaited, err := list()
	if err != nil || len(awaited) == 0 {
		return err
	}
	err = retry.Poll(ctx, statementPollInterval, func() (bool, error) {
		current, err := list()
		if err != nil {
			return false, err
		}
		awaited = slices.DeleteFunc(awaited, func(name string) bool { return !slices.Contains(current, name) })
		return len(awaited) == 0, nil
	})
	if err != nil {
		return fmt.Errorf("wait for %s (%s): %w", what, prose.List(awaited, 3), err)
	}
	return nil
}
