package backend

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// The gateway decides by Backend.Settings, for example whether to check foreign keys. Every
// connection that the session holds therefore has those settings, or is closed.

// SettingsChange gives a connection that a session holds other settings. Such a connection may be
// in a transaction, so it cannot be reset.
type SettingsChange struct {
	To *pool.Settings
	// SQL is the SET statement that brings about To. OlderSQL is as for pool.Conn.ExecSettings.
	SQL, OlderSQL string
}

// TrySettings makes a change that the client has asked for on all held connections or on none. A
// connection can refuse what a pooled one has accepted, because it is in a transaction. The
// session then keeps its settings, which undo must restore.
func (b *Backend) TrySettings(change, undo SettingsChange) error {
	held := slices.Clone(b.Tx.shardSessions)
	for i, p := range held {
		err := b.changeSettings(p, change)
		if err == nil {
			continue
		}
		if !assignedNothing(err) {
			_ = p.Conn.Kill() // it may be closed already; its next use ends the transaction
		}
		_ = b.imposeSettings(held[:i], undo) // it closes those that fail, and err is the cause
		return err
	}
	b.Settings = change.To
	return nil
}

// ImposeSettings makes a change that the session cannot undo. It closes the connections that
// do not follow, and returns the first one's error.
func (b *Backend) ImposeSettings(change SettingsChange) error {
	b.Settings = change.To
	return b.imposeSettings(slices.Clone(b.Tx.shardSessions), change)
}

func (b *Backend) imposeSettings(held []*ShardSession, change SettingsChange) (first error) {
	for _, p := range held {
		if err := b.changeSettings(p, change); err != nil {
			_ = p.Conn.Kill() // it may be closed already; its next use ends the transaction
			first = cmp.Or(first, err)
		}
	}
	return first
}

// assignedNothing reports whether a SET statement is known to have failed before its first
// assignment. A server checks all assignments before it makes any.
func assignedNothing(err error) bool {
	return errcode.Has(err, errcode.SourceDenied) ||
		errno.Is(err, errno.NotSettableInTxn, errno.MariaDBSkipInTxn, errno.TransactionInProgress,
			errno.UnknownVariable, errno.UnknownCollation, errno.WrongVariableValue, errno.PrivilegeNeeded)
}

func (b *Backend) changeSettings(p *ShardSession, change SettingsChange) error {
	if err := checkSettings(p.shard, change.To); err != nil {
		return err
	}
	set := change.SQL
	if p.Conn.Settings().Level() != "" { // the statement may restore the server's default
		set = p.Conn.WithLevel(set, change.To)
	}
	if err := p.Conn.ExecSettings(b.ctx, set, change.OlderSQL); err != nil {
		return err
	}
	if err := b.restoreRestrictions(p.Conn); err != nil {
		_ = p.Conn.Kill() // it may be closed already; without its restrictions it must not be used
		return err
	}
	// A replay must run the later statements with the same settings.
	if p.mayBeInTxn() {
		p.appendRedo(redo.Statement{SQL: []byte(change.SQL)})
		if len(b.Tx.savepoints) > 0 {
			p.redo.settings = append(p.redo.settings, change.SQL)
		}
		p.hasEffects = true // a new transaction could get another level or access mode
	}
	p.Conn.MarkSettings(change.To)
	return nil
}

// restoreRestrictions gives a connection back what new settings may have lifted: the access mode
// of a read-only user, and the mark of a session on the source of an import.
func (b *Backend) restoreRestrictions(c *pool.Conn) error {
	if c.ReadOnly() {
		if _, err := c.Exec(b.ctx, "SET SESSION TRANSACTION READ ONLY"); err != nil {
			return err
		}
	}
	return c.RenewMark(b.ctx)
}
