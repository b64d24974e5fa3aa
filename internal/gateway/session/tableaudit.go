package session

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/gateway/tableaudit"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// tableAuditor records the uses of audited tables. A statement collects them over its attempts, and
// gets its entries when it ends. A step of stored code is a statement of its own.
type tableAuditor struct{ s *Session }

// isCurrent reports whether p lists the audited tables for the running attempt, which must have a
// choice of tables. It does not allocate.
func (a tableAuditor) isCurrent(st *statement, p *plan.Plan) bool {
	list := &p.Audit
	if list.Version != st.audited.Version {
		return false
	}
	for _, name := range list.Absent {
		if st.snap.VSchema.Database(name) != nil {
			return false
		}
	}
	if len(list.Databases) == 0 {
		return true
	}
	// The gateway follows the schema of a database only while it is in use.
	schemas := a.s.shared.Schemas
	isFollowed := schemas == nil || schemas.Use(list.Databases, false)
	return isFollowed && sameSchemas(list.Catalog, st.snap.Catalog, list.Databases)
}

// noteNamed notes the audited tables that st names, so that a refusal is recorded with them.
func (a tableAuditor) noteNamed(st *statement) {
	if st.audited != nil {
		st.auditedUses = tableaudit.Merge(st.auditedUses, st.audited.Named(st.tree, a.s.env(st.snap))...)
	}
}

// admit notes all audited tables that st may use, and keeps the list in its plan. It returns an
// error if the statement must not run.
func (a tableAuditor) admit(st *statement) error {
	if st.audited == nil {
		return nil
	}
	p := st.plan
	// No session may modify a cached plan, and reusePlan has checked its list.
	if st.hasSharedPlan || p != nil && a.isCurrent(st, p) {
		st.auditedUses = tableaudit.Merge(st.auditedUses, p.Audit.Tables...)
		return nil
	}
	if _, isTxn := st.tree.(*parse.TxnStmt); isTxn {
		return nil
	}
	_ = a.s.parse(&st.source) // without a tree, the statement may use any table
	found, env, err := a.find(st)
	st.auditedUses = tableaudit.Merge(st.auditedUses, found.Tables...)
	if err != nil {
		return err
	}
	if p != nil && found.IsReusable {
		p.Audit = plan.Audit{Version: st.audited.Version, Tables: found.Tables, Absent: found.Absent}
		for _, name := range found.Databases {
			if !slices.Contains(p.AllDatabases(), name) {
				p.Audit.Databases = append(p.Audit.Databases, name)
				p.Audit.Catalog = env.Catalog
			}
		}
	}
	return st.audited.CheckRenames(st.source.tree, env.Database)
}

// find is Choice.Find with up-to-date schemas. Each schema that it loads can lead to others.
func (a tableAuditor) find(st *statement) (tableaudit.Result, plan.Env, error) {
	s := a.s
	input := tableaudit.Statement{
		Tree: st.source.tree, Env: s.env(s.meta.WithLoadedCatalog(st.snap)),
		IsTemporary: func(database, table string) bool { return s.temporary.names.index(database, table) >= 0 },
	}
	if st.plan != nil && st.plan.Fast != nil {
		input.RunsIn = st.plan.Fast.Database
	}
	for attempt := 1; ; attempt++ {
		found := st.audited.Find(input)
		if s.shared.Schemas == nil {
			return found, input.Env, nil
		}
		err := s.meta.LoadDatabases(found.Databases, nil)
		current := s.shared.Targets.Current().Catalog
		if err != nil || attempt == maxPlanAttempts || sameSchemas(current, input.Env.Catalog, found.Databases) {
			return found, input.Env, err
		}
		input.Env.Catalog = current
	}
}

// record writes the entries of a statement that has ended.
func (a tableAuditor) record(st *statement) {
	s, d := a.s, &st.digest
	// The client is responsible for the code that it calls, even that of another definer.
	actor := cmp.Or(s.user.client, s.user.account)
	entry := audit.Entry{
		Actor: actorName(actor.Name), Peer: s.conn.socket.RemoteAddr().String(), Result: audit.OK,
	}
	if shape := d.Recorded(); shape != nil {
		entry.Detail = shape.Text
	}
	// The message of an error can quote data. The number comes first, because a long text is cut.
	if d.Errno != 0 {
		entry.Result = audit.Failed
		entry.Detail = fmt.Sprintf("error %d; %s", d.Errno, entry.Detail)
	}
	if slices.Contains(deniedErrnos, d.Errno) {
		entry.Result = audit.Denied
	}
	for _, use := range st.auditedUses {
		entry.Action = tableaudit.Action(use)
		entry.Object = use.Table
		s.shared.Audit.Record(entry)
	}
}
