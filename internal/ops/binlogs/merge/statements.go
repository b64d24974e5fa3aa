package merge

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// This file connects the merge with package statement.

// usersTimeout limits the request for the users.
const usersTimeout = 10 * time.Second

// passStatements appends the statements that must precede the rows of a choice.
func (m *Merger) passStatements(ctx context.Context, c choice) error {
	state := func() statement.State { return m.statementState(ctx, nil) }
	head := c.head
	for _, s := range head.statements {
		due, err := m.statements.Pass(state(), statement.Input{
			Shard: head.queue.shard, Committed: head.committed, Received: head.received, Statement: s,
		})
		if err == nil {
			err = m.appendStatements(ctx, due)
		}
		if err != nil {
			return err
		}
	}
	if marker := head.note.GetMarker(); marker != nil {
		m.statements.Relocate(marker.GetDatabase())
	}
	for _, b := range c.branches {
		due := m.statements.Before(state, b.queue.shard, b.committed, b.tables)
		if b.lacksLabels {
			due = append(due, statement.Unlabeled(state().Keyspace, b.queue.shard, b.committed, b.tables)...)
		}
		if err := m.appendStatements(ctx, due); err != nil {
			return err
		}
	}
	return nil
}

func (m *Merger) appendStatements(ctx context.Context, list []statement.Output) error {
	for _, s := range list {
		if err := m.cfg.Log.AppendStatement(ctx, s.Committed, s.Statement); err != nil {
			return err
		}
	}
	return nil
}

func (m *Merger) statementState(ctx context.Context, blocked []string) statement.State {
	m.mu.Lock()
	defer m.mu.Unlock()
	state := statement.State{
		Keyspace: &m.keyspace, CompleteUntil: map[string]time.Time{}, Blocked: blocked,
		User: func(account string) (grant.Name, error) { return m.userOf(ctx, account) },
	}
	for _, q := range m.order.queues {
		s := m.shards[q]
		state.MariaDB = s.flavor == gtid.MariaDB
		state.Shards = append(state.Shards, q.shard)
		if len(q.commits) == 0 {
			s.passedUntil = s.completeUntil
		}
		state.CompleteUntil[q.shard] = s.passedUntil
	}
	return state
}

// userOf implements statement.State.User. The name of an account is a hash of the user's.
func (m *Merger) userOf(ctx context.Context, account string) (grant.Name, error) {
	if user, isKnown := m.users[account]; isKnown {
		return user, nil
	}
	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()
	records, err := m.cfg.Feed.Movement.Topo.Users(ctx)
	if err != nil {
		return grant.Name{}, fmt.Errorf("read the users, to name a definer: %w", err)
	}
	m.users = map[string]grant.Name{}
	for _, record := range records {
		for _, a := range users.Accounts(record) {
			m.users[privilege.AccountName(a.Name, m.cfg.Keyspace)] = a.Name
		}
	}
	return m.users[account], nil
}
