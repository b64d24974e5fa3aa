package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// A name that neither the vschema nor the catalog has leads to the home shard, where the session's
// temporary tables are. So most of them need no attention. The session must know those that hide a
// permanent table, and those that DDL names. It remembers which names may be temporary tables, and
// asks its connection whenever the answer matters. See docs/design/unsharded-tables.md.

// maxTemporaryNames is the number of names beyond which those that hide nothing are forgotten.
const maxTemporaryNames = 100

// temporaryName is a name that the session may have given to a temporary table.
type temporaryName struct {
	catalog.Temporary
	// confirmed is true if the server has shown the table, and nothing can have dropped it since.
	confirmed bool
}

// temporaryNames belongs to one session.
type temporaryNames []temporaryName

// index returns the position of a name, or -1.
func (list temporaryNames) index(database, table string) int {
	return slices.IndexFunc(list, func(t temporaryName) bool { return t.Database == database && t.Name == table })
}

// suspect records that a name may be that of a temporary table.
func (list *temporaryNames) suspect(database, table string) {
	if i := list.index(database, table); i >= 0 {
		(*list)[i].confirmed = false
		return
	}
	// The names outlive the text of their statement.
	t := catalog.Temporary{Database: strings.Clone(database), Name: strings.Clone(table)}
	*list = append(*list, temporaryName{Temporary: t})
}

// mayHide reports whether a temporary table may hide a table of the snapshot. The plans of other
// sessions, and earlier ones of its own, are then wrong for the session. It does not allocate.
func (list temporaryNames) mayHide(snap *discovery.Snapshot) bool {
	for _, t := range list {
		if plan.Hides(t.Temporary, snap.VSchema, snap.Catalog) {
			return true
		}
	}
	return false
}

// temporaryTables is what a session knows about its temporary tables.
type temporaryTables struct {
	back  *backend.Backend
	names temporaryNames
}

// noteChanges must precede each planned statement, since DDL and procedures can create,
// rename and drop temporary tables even if they fail.
func (tt *temporaryTables) noteChanges(q *query) {
	p := q.plan
	if p.Class != plan.DDL && p.Class != plan.Other {
		return
	}
	for i := range tt.names {
		tt.names[i].confirmed = false
	}
	if !p.Temporary || p.Fast == nil {
		return
	}
	if len(tt.names) >= maxTemporaryNames {
		tt.names = slices.DeleteFunc(tt.names, func(t temporaryName) bool {
			return !plan.Hides(t.Temporary, q.snap.VSchema, q.snap.Catalog)
		})
	}
	for _, t := range sqlddl.Of(q.tree).Tables { // DDL is never cached, so it has its tree
		tt.names.suspect(cmp.Or(t.Schema.Name, tt.back.Route.Scope.Database), t.Name.Name)
	}
}

// definitionsOf returns the definitions of the given plan.Plan.Tables, with nil for one that may be
// temporary.
func (tt *temporaryTables) definitionsOf(c *catalog.Catalog, names []string) (tables []*catalog.Table) {
	for _, name := range names {
		database, table, _ := strings.Cut(name, ".")
		def := c.Table(database, table)
		switch {
		case tt.names.index(database, table) >= 0:
			tables = append(tables, nil)
		case def != nil || tt.back.Tx.HasCreatedTemporary():
			tables = append(tables, def)
		}
	}
	return tables
}

// forPlanning returns plan.Env.Temporary for a statement. It may query the session's
// connections.
func (tt *temporaryTables) forPlanning(stmt parse.Statement, env plan.Env) (tables []catalog.Temporary, _ error) {
	if !tt.back.Tx.HasCreatedTemporary() {
		tt.names = nil
		return nil, nil
	}
	if env.ForcedShard != "" { // that server resolves all names
		return nil, nil
	}
	// DROP TABLE t must not reach the other shards if t is temporary, even if a procedure has
	// created it. With the word TEMPORARY, it cannot mean anything else.
	var named temporaryNames
	if x := sqlddl.Of(stmt); x != nil && !x.Temporary && x.Object != "DATABASE" {
		for _, t := range append(slices.Clip(x.Tables), x.Like) {
			if t.Name.Name != "" {
				database := cmp.Or(t.Schema.Name, env.Database)
				named.suspect(database, t.Name.Name)
				tt.names.suspect(database, t.Name.Name)
			}
		}
	}

	var kept temporaryNames
	for _, t := range tt.names {
		matters := named.index(t.Database, t.Name) >= 0 || plan.Hides(t.Temporary, env.VSchema, env.Catalog)
		if matters && !t.confirmed {
			definition, err := tt.showCreate(t.Database, t.Name)
			if err != nil {
				return nil, err
			}
			if definition == nil {
				continue
			}
			t.confirmed = true
		}
		kept = append(kept, t)
		tables = append(tables, t.Temporary)
	}
	tt.names = kept
	return tables, nil
}

// checkNotHidden refuses a write that the gateway takes apart, if a temporary table of stored code
// hides one of its tables. The gateway would maintain the global indexes and foreign keys of the
// permanent table for the rows of the temporary one.
func (tt *temporaryTables) checkNotHidden(p *plan.Plan) error {
	if p.Class != plan.Write || p.Fast != nil || !tt.back.Tx.MayHaveUnknownTemporary() {
		return nil
	}
	for _, n := range p.Needs {
		isPermanent := tt.back.Route.Snapshot().Catalog.Table(n.Database, n.Table) != nil
		if !isPermanent || tt.names.index(n.Database, n.Table) >= 0 {
			continue
		}
		isHidden, err := tt.back.HasTemporary(n.Database, n.Table)
		if err != nil {
			return err
		}
		if isHidden {
			return errcode.New(errcode.Unsupported,
				"this write while a temporary table of stored code hides table "+n.Table,
				"drop the temporary table, or give it another name")
		}
	}
	return nil
}

// showCreate returns the CREATE statement of a temporary table, or nil if there is none.
func (tt *temporaryTables) showCreate(database, table string) ([]byte, error) {
	db := tt.back.Route.Snapshot().Databases[database]
	if db == nil || db.HomeShard() == nil {
		return nil, nil
	}
	return tt.back.ShowTemporary(db.HomeShard(), table)
}

// defineTemporary returns the temporary tables among those that an UPDATE or DELETE names, with
// their definitions. The gateway needs their keys if it must select the rows first, as for a join
// with a sharded table. So it does for an INSERT with a function that it may have to run itself. It
// returns nil for any other statement.
func (s *Session) defineTemporary(stmt parse.Statement, needs []plan.Need) (tables []catalog.Temporary, _ error) {
	switch x := stmt.(type) {
	case *parse.UpdateStmt, *parse.DeleteStmt:
	case *parse.InsertStmt:
		// A view in its query can call the function too.
		if x.Query == nil && props.UsesOf(x, s.back.Mode)&props.CallsStored == 0 {
			return nil, nil
		}
	default:
		return nil, nil
	}
	var seen temporaryNames // a table can have several needs
	for _, n := range needs {
		db := s.shared.Targets.Current().Catalog.Database(n.Database)
		if db == nil || n.Table == "" || seen.index(n.Database, n.Table) >= 0 {
			continue
		}
		seen.suspect(n.Database, n.Table)
		sql, err := s.temporary.showCreate(n.Database, n.Table)
		if err != nil {
			return nil, err
		}
		if sql == nil {
			continue
		}
		created, err := s.parseDerived(sql)
		x := sqlddl.Of(created.tree)
		if err != nil || x == nil || len(x.Opaque) > 0 { // the client gets the planner's refusal
			continue
		}
		x.Temporary = false // a draft ignores temporary tables
		if def := ddldriver.DraftOf(db, sql, x, s.back.Mode).Tables[x.Tables[0].Name.Name]; def != nil {
			tables = append(tables, catalog.Temporary{Database: n.Database, Name: n.Table, Def: def})
		}
	}
	return tables, nil
}

// dropTables runs a DROP TABLE in steps. The permanent tables come first, because only their
// statement can fail once the session has confirmed its temporary tables.
func (s *Session) dropTables(op *plan.DropTables) error {
	var failure error
	var warnings []backend.Warning
	for _, sql := range op.Statements() {
		_, r, err := s.runStep([]byte(sql))
		if err == nil {
			warnings = append(warnings, r.Warnings...)
			continue
		}
		failure = cmp.Or(failure, s.back.HandleError(err))
		// If one table is missing, MySQL drops none, and MariaDB drops the others.
		if !s.shared.MariaDB || !errno.Is(err, errno.DropMissingTable) {
			break
		}
	}
	if failure != nil {
		return s.fail(failure)
	}
	s.last.setWarnings(warnings...)
	s.last.rowCount = 0
	return s.resp.OK(wire.OK{Warnings: uint16(len(warnings))}, s.stmt.more)
}
