package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/gateway/sourceguard"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file admits statements to the source of an import. See docs/design/import.md.

// sourceOf returns a database through which p may reach the source of an import, or nil.
func (s *Session) sourceOf(snap *discovery.Snapshot, needs []plan.Need, p *plan.Plan) *discovery.Database {
	own := s.back.Route.Scope.Database
	if p.Fast != nil {
		return snap.SourceDatabase(cmp.Or(p.Fast.Database, own))
	}
	var names []string
	for _, qualified := range p.Tables {
		database, _, _ := strings.Cut(qualified, ".")
		names = append(names, database)
	}
	for _, n := range needs {
		names = append(names, n.Database)
	}
	// A query of information_schema asks the servers of every database that the user sees.
	if p.ReadsMetadata || p.Class == plan.Show || len(names) == 0 {
		names = append(names, slices.DeleteFunc(snap.DatabaseNames(), func(name string) bool {
			return !s.sees(name)
		})...)
	}
	for _, name := range append(names, own) {
		if db := snap.SourceDatabase(name); db != nil {
			return db
		}
	}
	return nil
}

// checkSameSides fails with planfence.ErrStale if traffic has been switched to or from the source
// of an import since planning began. A plan for the source would otherwise escape guardSource.
func checkSameSides(planned *vschema.Cluster, snap *discovery.Snapshot) error {
	if planned == snap.VSchema || planned == nil {
		return nil
	}
	for _, db := range planned.Databases() {
		if topo.IsSourceKeyspace(db.Keyspace) != snap.Databases[db.Name].OnSource() {
			return errcode.Wrap(errcode.VSchemaChanged, planfence.ErrStale, db.Name)
		}
	}
	return nil
}

// guardSource makes the checks of package sourceguard, if p may reach the source of an import. It
// returns further needs for the plan. t has no tree if the parser does not support the statement.
func (s *Session) guardSource(t *text, needs []plan.Need, p *plan.Plan, snap *discovery.Snapshot) ([]plan.Need, error) {
	if !snap.HasSource || t.onlyDescribed {
		return nil, nil
	}
	db := s.sourceOf(snap, needs, p)
	if db == nil {
		return nil, s.checkSparesCopies(t, needs, snap)
	}
	env := s.guardEnv(snap, db)
	env.Whole = p.Fast != nil
	verdict, err := sourceguard.Check(t.sql, t.tree, needs, env)
	// This refusal comes first, because err can show which other databases the source has.
	if err := cmp.Or(s.unlessAdministrator(verdict.AdminOnly), err); err != nil {
		return nil, err
	}
	// Only needs are checked again when another user finds the plan.
	p.NoCache = p.NoCache || verdict.AdminOnly != nil || showsRoutine(t.tree) != nil
	// A change of these catalogs must discard the plan.
	for _, name := range verdict.Catalogs {
		if !slices.Contains(p.Databases, name) {
			p.Databases = append(p.Databases, strings.Clone(name))
		}
		if !slices.Contains(p.AllDatabases(), name) {
			p.WithIndirect = append(p.WithIndirect, strings.Clone(name))
		}
	}
	return verdict.Needs, nil
}

// showsRoutine returns stmt if it asks for the definition of a routine, and otherwise nil.
func showsRoutine(stmt parse.Statement) *parse.ShowStmt {
	kinds := []string{"CREATE PROCEDURE", "CREATE FUNCTION", "CREATE PACKAGE", "CREATE PACKAGE BODY"}
	if x, ok := stmt.(*parse.ShowStmt); ok && slices.Contains(kinds, x.What) {
		return x
	}
	return nil
}

// sourceOfRoutine returns the database of the routine that stmt shows, if showSourceRoutine must
// answer it, and otherwise nil. A source shows the body only to the definer and to accounts that
// may read those of all databases. A forwarding account is neither.
func (s *Session) sourceOfRoutine(snap *discovery.Snapshot, stmt parse.Statement) *discovery.Database {
	if !snap.HasSource || s.user.global.Has(grant.GlobalLevel) {
		return nil
	}
	x := showsRoutine(stmt)
	if x == nil {
		return nil
	}
	database := cmp.Or(x.Table.Schema.Name, s.back.Route.Scope.Database)
	// Only ASCII names are quoted in the same way in every character set.
	if strings.ContainsFunc(database+x.Table.Name.Name, func(r rune) bool { return r > '~' }) {
		return nil
	}
	return snap.SourceDatabase(database)
}

// showSourceRoutine reads the definition of a routine in db with the import's account.
func (s *Session) showSourceRoutine(snap *discovery.Snapshot, db *discovery.Database, x *parse.ShowStmt) error {
	needs := planner.NeedsOf(x, s.env(snap))
	further, err := s.guardSource(s.stmt.text, needs, &plan.Plan{Fast: &plan.Fast{Database: db.Name}}, snap)
	if err := cmp.Or(err, s.checkNeeds(needs), s.checkNeeds(further)); err != nil {
		return s.fail(err)
	}
	query := "SHOW " + x.What + " " + value.Ident(db.Name) + "." + value.Ident(x.Table.Name.Name)
	columns, rows, err := s.back.QuerySource(db, query, s.back.Settings)
	if err != nil {
		return s.fail(err)
	}
	result := new(show.Result)
	for _, column := range columns {
		result.Names = append(result.Names, column.Name)
	}
	for _, row := range rows {
		values := make([]show.Value, len(row))
		for i, v := range row {
			values[i] = show.Value{Text: v.String(), Null: v.IsNull()}
		}
		result.Rows = append(result.Rows, values)
	}
	return s.sendTextResult(result)
}

// mustPlanAgain reports whether p may have checks of guardSource that hold for only one execution.
func mustPlanAgain(snap *discovery.Snapshot, p *plan.Plan) bool { return snap.HasSource && p.NoCache }

// checkSparesCopies refuses a statement for shards that names a database which a source serves.
// The shards would use the copy that the import is filling.
func (s *Session) checkSparesCopies(t *text, needs []plan.Need, snap *discovery.Snapshot) error {
	var names []string
	for _, n := range needs {
		names = append(names, n.Database)
	}
	x := sqlddl.Of(t.tree)
	definesCode := x != nil && x.Stored != nil
	if definesCode || t.tree == nil || props.IsCompound(props.Body(t.tree)) {
		names = append(names, sourceguard.Qualifiers(parse.Lexemes(t.sql, s.back.Mode))...)
	}
	for _, name := range names {
		// A database that the user cannot see is like a missing one. The server denies its use.
		if db := snap.SourceDatabase(name); db != nil && s.sees(name) {
			what := "this use of " + name + " from another database"
			return errcode.New(errcode.NotOnSource, what, db.Import.GetWorkflow())
		}
	}
	return nil
}

// unlessAdministrator returns refusal, which may be nil, unless the user has all privileges.
func (s *Session) unlessAdministrator(refusal error) error {
	if s.user.global.Has(grant.GlobalLevel) {
		return nil
	}
	return refusal
}

// guardEnv describes the source that serves db.
func (s *Session) guardEnv(snap *discovery.Snapshot, db *discovery.Database) sourceguard.Env {
	server := db.Import.GetSource()
	sourceMode := s.back.Mode
	sourceMode.MariaDB = server.GetFlavor() == "mariadb"
	sourceMode.Version = rewrite.VersionNumber(server.GetServerVersion())
	return sourceguard.Env{
		Workflow: db.Import.GetWorkflow(), Imported: db.Import.GetDatabases().GetList(),
		Database: s.back.Route.Scope.Database, RunsIn: db.Name, Mode: s.back.Mode, SourceMode: sourceMode,
		IsKnown:      func(name string) bool { return snap.Databases[name] != nil },
		AllDatabases: func() ([]string, error) { return s.back.SourceDatabases(db) },
		Catalog: func(name string) (*catalog.Database, error) {
			err := s.meta.LoadDatabase(name, true)
			return s.shared.Targets.Current().Catalog.Database(name), err
		},
	}
}

// guardLocal is guardSource for a statement without a plan.
func (s *Session) guardLocal(st *statement) error {
	if !st.snap.HasSource {
		return nil
	}
	own := s.back.Route.Scope.Database
	if x, isLoad := st.tree.(*parse.LoadDataStmt); isLoad {
		p := &plan.Plan{Fast: &plan.Fast{Database: cmp.Or(x.Table.Schema.Name, own)}}
		needs, err := s.guardSource(st.text, planner.NeedsOf(x, s.env(st.snap)), p, st.snap)
		return cmp.Or(err, s.checkNeeds(needs))
	}
	db := st.snap.SourceDatabase(own)
	if db == nil {
		return nil
	}
	if _, changesVSchema := st.tree.(*parse.VSchemaStmt); changesVSchema {
		return errcode.New(errcode.NotOnSource, "ALTER VSCHEMA", db.Import.GetWorkflow())
	}
	// The source evaluates the expressions of SET and similar statements.
	return s.unlessAdministrator(sourceguard.CheckComments(st.sql, s.guardEnv(st.snap, db)))
}
