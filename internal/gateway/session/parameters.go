package session

import (
	"bytes"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/prepared"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// describable is a form of a statement that one shard can prepare.
type describable struct {
	to           backend.Target
	sql          []byte
	plan         *plan.Plan // by which to was chosen
	isTranslated bool       // the shard has other names for the databases
}

// describable returns the text and the shard that describe t, whose plan is p. substituted is t
// with the session's values, or nil if it uses none.
func (s *Session) describable(
	t *text, substituted []byte, p *plan.Plan, snap *discovery.Snapshot,
) (describable, error) {
	// The types of the columns must be those of the text that will run.
	sql := t.sql
	if substituted != nil {
		sql = substituted
	}
	if !goesUnchanged(p) {
		tree := t.tree
		if substituted != nil { // see substitute
			rewritten, _ := s.parseDerived(sql) // the server reports an error
			tree = rewritten.tree
		}
		if described, database := planner.Describe(sql, tree, s.env(snap)); described != nil {
			sql = described
			if p.Fast == nil || p.Fast.Database != database { // otherwise only its shard may have all tables
				p = &plan.Plan{Fast: &plan.Fast{Database: database}}
			}
		}
	}
	to, err := s.back.DescribeTarget(snap, p) // all shards have the same schema
	if err != nil {
		return describable{}, err
	}
	translated, err := s.back.ForServer(to.Shard, sql)
	return describable{to: to, sql: translated, plan: p, isTranslated: !bytes.Equal(translated, sql)}, err
}

// finalQueryOf returns the Gather of p if no server has all its tables, so that only its final
// query can describe the result. Otherwise it returns nil.
func finalQueryOf(p *plan.Plan) *plan.Gather {
	if g := plan.AsGather(p.Root); g != nil && (g.Session || spansDatabases(p)) {
		return g
	}
	return nil
}

// describeParameters returns the types that a server derives for the placeholders of t, whose plan
// is p. It returns nil if no server derives any.
func (s *Session) describeParameters(t *text, p *plan.Plan, snap *discovery.Snapshot) ([]wire.Column, error) {
	if s.shared.MariaDB || p.Class == plan.DDL {
		return nil, nil
	}
	d, err := s.describable(t, rewrite.Statement(t.tree, t.sql, s.back.Mode, s.Values()).SQL, p, snap)
	if err != nil {
		return nil, err
	}
	shared := s.shared.Prepared.Table.Retain(string(d.sql))
	defer s.shared.Prepared.Table.Release(shared)
	params, _, err := s.back.Describe(d.to, shared)
	// The tables of other databases have stand-ins, but their functions and the session's temporary
	// tables on other shards do not. Such a statement is valid, and gets the types of its values.
	if finalQueryOf(p) != nil && rejectsText(err) {
		return nil, nil
	}
	return params, err
}

// rejectsText reports whether an error of Describe is a server's verdict on the statement, which
// another attempt would not change.
func rejectsText(err error) bool {
	my, fromServer := errors.AsType[*wire.MySQLError](err)
	_, fromGateway := errors.AsType[*errcode.Error](err) // it can wrap the error of a failed login
	if !fromServer || fromGateway {
		return false
	}
	switch my.Errno {
	case errno.LockWaitTimeout, errno.Deadlock, errno.Interrupted, errno.TooManyStatements:
		return false
	}
	return true
}

// refreshParameters derives the parameter types of the running prepared statement again if a schema
// has changed, as a server does.
func (s *Session) refreshParameters(st *statement) error {
	ps := st.prepared
	if ps.Params == 0 || ps.Contexts.IsCurrent(st.snap) {
		return nil
	}
	return s.deriveContexts(&ps.Contexts, ps.SQL, st.snap)
}

// deriveContexts sets c to the contexts of the placeholders in sql. It leaves the errors of the
// parser and the planner to the execution, because they may go away once the values are known.
func (s *Session) deriveContexts(c *prepared.Contexts, sql []byte, snap *discovery.Snapshot) error {
	t := &text{sql: sql}
	t.slots, _ = parse.Slots(sql, s.back.Mode)
	n := prepared.CountParams(t.slots)
	if err := s.reserveForParse(t); err != nil {
		return err
	}
	if s.parse(t) != nil {
		return nil
	}
	// No server may see such a statement. The execution refuses it.
	isForbidden := rewrite.ReferencesSidecar(t.sql, t.slots) || variables.CheckStatementSet(t.tree) != nil
	if isLocal(t.tree) || isForbidden {
		*c = prepared.NewContexts(t.tree, n, nil, nil, snap)
		return nil
	}
	p, err := s.authorizedPlan(t, s.env(snap))
	if startsAgain(err) {
		return err
	}
	if err != nil {
		c.KeepOrGuess(t.tree, n)
		return nil
	}
	snap = s.meta.WithLoadedCatalog(snap)
	definitions, err := s.describeParameters(t, p, snap)
	if err != nil {
		return err
	}
	*c = prepared.NewContexts(t.tree, n, definitions, p, snap)
	return nil
}
