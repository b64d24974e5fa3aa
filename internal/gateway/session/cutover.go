package session

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// awaitCutovers buffers st during the cutover of an online schema change of one of its tables, and
// then returns errRestart. It rolls back a transaction that is older than such a cutover.
func (s *Session) awaitCutovers(st *statement) error {
	// This is the only cost for a statement while no cutover concerns its session.
	if !s.cutovers.MayApply() {
		return nil
	}
	// BEGIN and COMMIT need no wait, and neither does a transaction that only sets variables.
	if !st.local {
		switch database, err := s.cutovers.AdmitTxn(s.back.WaitContext()); {
		case err != nil:
			return cmp.Or(s.back.Interrupted(), err)
		case database != "":
			s.awaitSwitch(database)
			return errRestart
		}
	}
	uses := s.objectsOf(st)
	if s.back.Tx.OnServers() && len(uses.Written) > 0 {
		err := s.parse(st.text)
		uses.IsPlainWrite = err == nil && isPlainWrite(st.tree)
	}
	waited, err := s.cutovers.Admit(s.back.WaitContext(), uses)
	switch {
	case waited && err != nil:
		return cmp.Or(s.back.Interrupted(), err)
	case waited: // the plan is for the old schema
		return errRestart
	case err == nil:
		return nil
	case s.back.Tx.Locked(): // it can use only the tables that it has locked, which no cutover can swap
		return nil
	case errors.Is(err, schematrack.ErrCopying):
		return cmp.Or(s.awaitCopy(), errRestart)
	}
	// The error promises the client a rollback, as after a deadlock.
	return s.back.Abort(err)
}

// checkSwaps implements backend.Statement.CheckTables for the running statement.
func (s *Session) checkSwaps(st *statement) error {
	uses := func() schematrack.Uses { return s.objectsOf(st) }
	if c := s.shared.Cutovers; c != nil && c.SwappedSince(&s.cutovers, uses) {
		return errRestart // awaitCutovers then buffers it until the swap has ended
	}
	return nil
}

// awaitCopy waits for a blocking copy as a server waits for a metadata lock. A timeout fails only
// the statement.
func (s *Session) awaitCopy() error {
	timeout, err := s.back.ReadTimeout("lock_wait_timeout")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), timeout)
	defer cancel()
	if err := s.cutovers.AwaitCopy(ctx); err != nil {
		if s.back.WaitContext().Err() != nil {
			return cmp.Or(s.back.Interrupted(), err)
		}
		return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
	}
	return nil
}

// isPlainWrite gives the value of schematrack.Uses.IsPlainWrite.
func isPlainWrite(stmt parse.Statement) bool {
	isPlain := false
	switch stmt.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
		isPlain = true
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n.(type) {
		case *parse.SelectStmt, *parse.TableStmt:
			isPlain = false
		}
		return isPlain
	})
	return isPlain
}

// objectsOf returns the tables and routines that a statement uses directly. st has a plan, a tree
// or both.
func (s *Session) objectsOf(st *statement) schematrack.Uses {
	p, database := st.plan, s.back.Route.Scope.Database
	if p != nil && p.Fast != nil {
		database = cmp.Or(p.Fast.Database, database) // a routing rule can redirect a routine
	}

	var uses schematrack.Uses
	// A plan does not name the routines that it calls, so even a cached one needs the tree.
	mayRunCode := p == nil || p.Class == plan.Other || p.Uses&props.CallsStored != 0
	if mayRunCode {
		err := s.parse(st.text)
		if err != nil || !st.local && hidesObjects(st.tree) {
			return schematrack.UsesOfCode(database, parse.Lexemes(st.sql, s.back.Mode))
		}
		uses.Routines = schematrack.UsesOfTree(database, st.tree).Routines
	}

	// The needs are the named tables after routing rules, and all others that the plan uses. Unlike
	// Plan.Tables, they exist for a session that targets one shard.
	var needs []plan.Need
	if p != nil {
		needs = p.Needs
	} else {
		needs = planner.NeedsOf(st.tree, s.env(st.snap))
	}
	for _, n := range needs {
		name := schematrack.Name{Database: n.Database, Name: n.Table}
		uses.AddTable(name, n.AnyOf&(grant.Insert|grant.Update|grant.Delete) != 0)
	}
	// The copies of a reference table need no privileges, so only Plan.Tables has them.
	if p != nil {
		for _, qualified := range p.Tables {
			database, table, _ := strings.Cut(qualified, ".")
			name := schematrack.Name{Database: database, Name: table}
			if !slices.Contains(uses.Tables, name) {
				uses.AddTable(name, p.Writes())
			}
		}
	}
	return uses
}

// hidesObjects reports whether a server that runs stmt may use objects that the tree does not name.
func hidesObjects(stmt parse.Statement) bool {
	switch x := stmt.(type) {
	case *parse.OtherStmt: // the tree of a compound statement or HANDLER has only the first words
		return true
	case *parse.ExecuteStmt: // it reaches a server only inside SET STATEMENT
		return true
	case *parse.SetStmt:
		return hidesObjects(x.Body)
	}
	return false
}
