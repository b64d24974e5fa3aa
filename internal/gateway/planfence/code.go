package planfence

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file holds the statements that may write any table of their servers, while a redefinition in
// any database of their keyspace asks for that. See docs/design/trash.md.

// anyKeyspace stands for a keyspace that is unknown, or for several.
const anyKeyspace = ""

func keyspaceOf(db *discovery.Database) string {
	if db == nil || db.Keyspace == nil {
		return anyKeyspace
	}
	return db.Keyspace.Name
}

// keyspaceOfPlan returns the keyspace on whose servers a plan runs, or anyKeyspace.
func keyspaceOfPlan(snap *discovery.Snapshot, p *plan.Plan) string {
	if p.Fast != nil {
		return keyspaceOf(snap.Databases[p.Fast.Database])
	}
	keyspace := anyKeyspace
	for i, database := range p.Databases {
		next := keyspaceOf(snap.Databases[database])
		if i > 0 && next != keyspace {
			return anyKeyspace
		}
		keyspace = next
	}
	return keyspace
}

// mayInclude reports whether a keyspace may be in a list. Both can have anyKeyspace.
func mayInclude(keyspaces []string, keyspace string) bool {
	return slices.ContainsFunc(keyspaces, func(other string) bool {
		return other == keyspace || other == anyKeyspace || keyspace == anyKeyspace
	})
}

func holdsUnknownCode(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetUnknownCode() }

// BeginUnknownCode must precede a plan that may write tables which it does not list. A fence with
// gatewayfence.Change.UnknownCode then waits until EndUnknownCode and the end of the transaction.
// It fails with a *RedefinitionError, or with errcode.VSchemaOutdated.
func (s *Session) BeginUnknownCode(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) error {
	keyspace := keyspaceOfPlan(snap, p)
	// A later step of a statement must not wait for a fence that is waiting for the statement.
	if s.Fence == nil || slices.Contains(s.runningCode, keyspace) {
		return nil
	}
	s.register()
	// As in Begin, either Confirm counts this statement, or the check sees the requirement.
	s.mu.Lock()
	s.runningCode = append(s.runningCode, keyspace)
	s.mu.Unlock()
	err := s.Fence.checkUnknownCode(ctx, s.runningCode)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.runningCode = s.runningCode[:len(s.runningCode)-1]
	}
	return err
}

// checkUnknownCode fails unless unknown code may run in the keyspaces.
func (f *Fence) checkUnknownCode(ctx context.Context, keyspaces []string) error {
	required := f.requirements()
	for _, db := range required.mayHoldCode {
		// Only a keyspace with a merged binlog has such holds. In any other, an outdated vschema
		// need not affect the statements of other databases.
		if keyspace := keyspaceOf(db); !mayInclude(keyspaces, keyspace) || f.current().Binlogs[keyspace] == nil {
			continue
		}
		if required.excludes(required.vschemas, db.Name) {
			if err := f.await(ctx, db.Name); err != nil {
				return err
			}
			return f.checkUnknownCode(ctx, keyspaces)
		}
		for _, r := range db.Redefinitions.GetList() {
			if holdsUnknownCode(r) && !slices.Contains(f.definitions.of(db.Name).abandoned, r.GetGeneration()) {
				return &RedefinitionError{Database: db.Name, Redefinition: r, isForCode: true}
			}
		}
	}
	return nil
}

// recheckUnknownCode refuses another connection to the statement of BeginUnknownCode if a fence may
// have ended without this gateway. The error is not ErrStale, because some code may have run.
func (s *Session) recheckUnknownCode(ctx context.Context) error {
	if len(s.runningCode) == 0 || s.Fence.isRegistered() {
		return nil
	}
	err := s.Fence.checkUnknownCode(ctx, s.runningCode)
	if held, isHeld := errors.AsType[*RedefinitionError](err); isHeld {
		return errcode.New(errcode.VSchemaOutdated, held.Database)
	}
	return err
}

// EndUnknownCode records that an attempt to run a statement has ended. EndStatement does not imply
// that, because DDL calls it before the journal runs the statement.
func (s *Session) EndUnknownCode(inTransaction bool) {
	if len(s.runningCode)+len(s.uncommittedCode) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, keyspace := range s.runningCode {
		if !slices.Contains(s.uncommittedCode, keyspace) {
			s.uncommittedCode = append(s.uncommittedCode, keyspace)
		}
	}
	s.runningCode = s.runningCode[:0]
	if !inTransaction {
		s.uncommittedCode = s.uncommittedCode[:0]
	}
}
