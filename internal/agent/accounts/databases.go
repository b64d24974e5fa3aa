package accounts

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// databaseKey has what determines the grants on a database. A database that is dropped and created
// again between two passes therefore keeps them.
type databaseKey struct{ name, dbName string }

func keyOf(d *topo.Database) databaseKey { return databaseKey{d.Name, d.DBName} }

// GrantedOperations returns the IDs of the operations on those of Desired.Others whose grants are
// complete. An account that lacks them has an outdated password too, so its gateways wait for it.
func (m *Manager) GrantedOperations() (ids []uint64) {
	for _, d := range m.desired.Others {
		if op := d.Record.GetOperation(); op != nil && m.granted[keyOf(d)] != nil {
			ids = append(ids, op.GetId())
		}
	}
	return ids
}

// syncDatabases grants the privileges on the databases that have appeared in Desired.Others, and
// revokes them on those that have left. It reads nothing from the server and changes no password,
// so its statements depend only on the accounts that may use those databases.
func (m *Manager) syncDatabases(ctx context.Context) (more bool, _ error) {
	d := m.desired
	if d.Users == nil {
		return false, nil
	}
	// After a start, most grants exist. Comparing each account with the server finds the others.
	if m.granted == nil {
		if len(d.Others) > 0 {
			m.Reexamine()
		}
		m.granted = make(map[databaseKey]*topo.Database, len(d.Others))
		for _, other := range d.Others {
			if other.Record.GetOperation() == nil {
				m.granted[keyOf(other)] = other
			}
		}
	}
	var added []*topo.Database
	removed := maps.Clone(m.granted)
	for _, other := range d.Others {
		if removed[keyOf(other)] == nil {
			added = append(added, other)
		}
		delete(removed, keyOf(other))
	}
	if len(added)+len(removed) == 0 {
		return false, nil
	}

	list := slices.AppendSeq(systemAccounts(m.fl, m.creds, d, m.cfg.Adopted), maps.Values(m.users))
	left := maxStatements
	// Revocations come first, because a new database may have the same name on the server.
	for key, other := range removed {
		if left <= 0 {
			return true, nil
		}
		n, err := m.changeDatabase(ctx, list, other, false)
		if err != nil {
			return false, fmt.Errorf("revoke the privileges on database %s: %w", other.Name, err)
		}
		left -= n
		delete(m.granted, key)
	}
	for _, other := range added {
		if left <= 0 {
			return true, nil
		}
		n, err := m.changeDatabase(ctx, list, other, true)
		if err != nil {
			return false, fmt.Errorf("grant the privileges on database %s: %w", other.Name, err)
		}
		left -= n
		m.granted[keyOf(other)] = other
	}
	return false, nil
}

// changeDatabase gives accounts their privileges on a database, or takes them away. It returns the
// number of statements.
func (m *Manager) changeDatabase(
	ctx context.Context, list []*account, d *topo.Database, isAdded bool,
) (statements int, _ error) {
	var changes []*change
	for _, a := range list {
		// The account's own repair handles columns and routines, which a new database lacks.
		wanted := a.grantsIn(d).without(func(grant.Object, string, string) bool {
			if r := m.records[a.Account]; r != nil {
				r.audit = true
			}
			return true
		})
		isStream := a.internal && a.Role == flavor.RoleStream
		keepsGrants := !isAdded && m.desired.NonServing && isStream
		if len(wanted) == 0 || keepsGrants {
			continue
		}
		// This stands for the account within d alone.
		part := &account{Account: a.Account}
		ch := &change{account: part}
		if isAdded {
			part.grants = wanted
			ch.statements = part.grantChanges(nil)
		} else {
			ch.statements = part.grantChanges(wanted)
		}
		changes = append(changes, ch)
		statements += len(ch.statements)
	}
	for batch := range slices.Chunk(changes, maxStatements) {
		err := m.write(ctx, func(ctx context.Context, c *dba.Conn, _ bool) error {
			for _, ch := range batch {
				err := ch.run(ctx, c, ch.statements)
				// An account that is missing, or lacks a grant, is left to its own repair.
				needsRepair := errno.Is(err,
					errno.GrantCreatesUser, errno.NoSuchAccount, errno.NoSuchGrant, errno.NoSuchTableGrant)
				if err != nil && !needsRepair {
					return err
				}
				if r := m.records[ch.Account]; r != nil && needsRepair {
					r.audit = true
				}
			}
			return nil
		})
		if err != nil {
			return 0, err
		}
	}
	return statements, nil
}
