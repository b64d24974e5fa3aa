package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/show"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// maxPlanAttempts limits how often a statement is planned because the catalog has changed. A
	// plan can reveal another database, as that of a view does, and then a mismatch.
	maxPlanAttempts = 5
	// maxSuspects limits the tables that a statement has checked. The agents find all other
	// changes.
	maxSuspects = 100
)

// planWithCatalog is planner.Build with an up-to-date catalog. It waits for databases that were not
// in use, and has the servers checked for schema changes if the statement does not fit the catalog.
func (s *Session) planWithCatalog(t *text, needs []plan.Need, env plan.Env) (*plan.Plan, error) {
	if s.shared.Schemas == nil {
		return s.planOnce(t, env)
	}
	if err := checkNamedDatabases(t, env, s.user.login.User, s.back.Route.Visible); err != nil {
		return nil, err
	}
	for attempt, checked := 1, false; ; attempt++ {
		p, err := s.planOnce(t, env)
		var d dependencies
		if err != nil {
			d = dependenciesOfFailure(err, needs, env)
		} else {
			d = dependenciesOfPlan(p, needs, env)
			p.Databases = slices.Clip(d.databases)
			p.CodeReaches = databasesOfNewCode(t, env)
			p.UnknownCode = hasUnknownCode(t.tree, p, needs, env)
			d.addIndirect(p, s.shared.Targets.Current(), env)
		}
		if err := s.meta.LoadDatabases(d.databases, d.required); err != nil {
			return nil, err
		}

		// The statement may be right, and the catalog may lack DDL that has just run on a server. A
		// single server resolves names against its own schema, and so does a named shard.
		isFresh := sameSchemas(s.shared.Targets.Current().Catalog, env.Catalog, d.databases)
		if isFresh && !checked && env.ForcedShard == "" {
			failed := err != nil
			lacksColumn := !failed && p.Fast == nil && hasUnknownColumn(t.tree, p, env)
			if failed || d.lacksTable || lacksColumn {
				s.checkSuspects(d, failed)
				checked = true
			}
		}

		current := s.shared.Targets.Current().Catalog
		if sameSchemas(current, env.Catalog, d.databases) || attempt == maxPlanAttempts {
			return p, err
		}
		env.Catalog = current
	}
}

// planOnce runs the planner, and settles the session's account for that.
func (s *Session) planOnce(t *text, env plan.Env) (*plan.Plan, error) {
	p, err := planner.Build(t.sql, t.slots, t.tree, env)
	switch {
	case err != nil:
	case s.ddl.DynamicSQLReason(p) != "":
		p, err = planner.Interpreted(t.sql, t.slots, t.tree, env, s.ddl.DynamicSQLReason(p))
	case s.stmt.takesOverCall && p.CallsProcedure:
		reason := "the transaction has written to another shard"
		switch {
		case codeHost{s}.sharesPreparedName(p):
			reason = "it uses the name of one of the session's prepared statements"
		case s.back.Tx.IsSplit():
			reason = "the transaction reads from replicas"
		case !s.back.Tx.HasWrittenBesides(nil):
			reason = "another shard holds its named locks"
		}
		p, err = planner.Interpreted(t.sql, t.slots, t.tree, env, reason)
	}
	s.planning.finish(t.sql, p)
	return p, err
}

// sameSchemas reports whether two catalogs agree in some databases. Others are being loaded all the
// time if there are thousands.
func sameSchemas(a, b *catalog.Catalog, databases []string) bool {
	if a == b {
		return true
	}
	for _, name := range databases {
		if a.Database(name) != b.Database(name) {
			return false
		}
	}
	return true
}

// dependencies lists the parts of the catalog on which the planning of a statement depends.
type dependencies struct {
	databases []string
	// required are those without which no plan is valid.
	required []string
	// tables are those that the statement uses directly, by database.
	tables map[string][]string
	// lacksTable is true if the plan uses a sharded table that the catalog lacks.
	lacksTable bool
}

// addDatabase ignores a system schema, and a name that is no database.
func (d *dependencies) addDatabase(name string, env plan.Env) {
	if env.VSchema.Database(name) != nil && !slices.Contains(d.databases, name) {
		d.databases = append(d.databases, strings.Clone(name)) // a plan outlives the statement's text
	}
}

// addTable adds a table or view. withLinked adds the databases of its lookup tables and copies.
func (d *dependencies) addTable(database, table string, withLinked bool, env plan.Env) {
	db := env.VSchema.Database(database)
	if db == nil {
		return
	}
	d.addDatabase(database, env)
	if d.tables == nil {
		d.tables = map[string][]string{}
	}
	d.tables[database] = append(d.tables[database], table)
	if withLinked {
		for _, linked := range plan.Linked(db.Table(table)) {
			d.addDatabase(linked.Database.Name, env)
		}
	}
}

// addIndirect adds the databases that only the views and stored code of p name, and records them in
// p. Such code can reach only the databases on its own server.
func (d *dependencies) addIndirect(p *plan.Plan, snap *discovery.Snapshot, env plan.Env) {
	for name := range p.Elsewhere {
		for _, direct := range p.Databases {
			switch ks := snap.KeyspaceOf(direct); {
			case ks == nil:
			case ks == snap.KeyspaceOf(name.Database):
				d.addDatabase(name.Database, env)
			case ks.First != nil && ks.First.DBName == name.Database:
				d.addDatabase(ks.First.Name, env)
			}
		}
	}
	if len(d.databases) > len(p.Databases) {
		p.WithIndirect = d.databases
	}
}

// addRemoteKeys adds the databases from which information_schema describes the remote foreign keys
// of db.
func (d *dependencies) addRemoteKeys(db *vschema.Database, env plan.Env) {
	for _, t := range db.Tables() {
		for _, key := range t.ForeignKeys {
			d.addDatabase(db.Name, env)
			d.addDatabase(key.Parent.Database.Name, env)
		}
	}
}

// dependenciesOfFailure returns the parts of the catalog that may have caused a planning error.
func dependenciesOfFailure(err error, needs []plan.Need, env plan.Env) (d dependencies) {
	// The statement need not name this table: it can belong to a view or be a reference table's
	// source.
	missingIn := errcode.Arg(err, errcode.MissingTable, "keyspace")
	d.addTable(missingIn, errcode.Arg(err, errcode.MissingTable, "table"), false, env)
	for _, n := range needs {
		d.addTable(n.Database, n.Table, true, env)
		d.addTable(n.Alias.Database, n.Alias.Table, false, env)
	}
	// A function of the default database needs no privilege that the gateway checks.
	if d.tables[env.Database] == nil {
		d.addTable(env.Database, "", false, env)
	}
	return d
}

// dependenciesOfPlan returns the parts of the catalog on which a plan depends.
func dependenciesOfPlan(p *plan.Plan, needs []plan.Need, env plan.Env) (d dependencies) {
	// A statement that one shard runs by itself must not wait for the database of a lookup table.
	withLinked := p.Fast == nil || p.Class == plan.DDL
	readsMetadata := p.Class == plan.Show
	for _, qualified := range p.Tables {
		name, table, _ := strings.Cut(qualified, ".")
		db := env.VSchema.Database(name)
		readsMetadata = readsMetadata || table == "information_schema"
		// The servers describe a database themselves. "*" stands for one as a whole.
		onlyDescribes := table == "information_schema" || table == "*" && p.Class == plan.Show
		if db != nil && db.HasForeignKeys && table == "information_schema" {
			d.addRemoteKeys(db, env)
		}
		if db == nil || onlyDescribes {
			continue
		}
		d.addTable(name, table, withLinked, env)
		// An unknown name goes to the home. That is wrong for a new view of sharded tables, but
		// right for a temporary table, and for any name if all tables are there. DDL may be about
		// to create the table.
		isTemporary := slices.ContainsFunc(env.Temporary, func(t catalog.Temporary) bool {
			return t.Database == name && t.Name == table
		})
		mustExist := !isTemporary && p.Class != plan.DDL && table != "*"
		if mustExist && env.Catalog.Table(name, table) == nil {
			// A new view can also lead to a table with a remote foreign key or inert triggers.
			needsGateways := db.HasForeignKeys || db.Sharded && env.Catalog.Database(name).HasGatewayTriggers()
			d.lacksTable = d.lacksTable || !db.AllAtHome() || needsGateways
		}
	}

	// The catalog has the bodies of routines and triggers, from which their effects on the
	// connection follow. A plan names no routines, and that for a named shard no tables either.
	mayCallRoutine := p.Uses&props.CallsStored != 0 || p.Class == plan.Other
	if mayCallRoutine {
		d.addDatabase(env.Database, env)
	}
	// Routing in a sharded database depends on column types, and so do remote foreign keys. Other
	// plans work without them.
	for _, name := range d.databases {
		isDirect := d.tables[name] != nil || mayCallRoutine && name == env.Database
		db := env.VSchema.Database(name)
		needsCatalog := db.Sharded || db.HasForeignKeys && p.Class == plan.Write
		if isDirect && env.ForcedShard == "" && needsCatalog {
			d.required = append(d.required, name)
		}
	}
	if p.Fast != nil {
		// The shard that answers depends on whether the shards differ; see route.Drifts.
		db := env.VSchema.Database(p.Fast.Database)
		choosesShard := readsMetadata && db != nil && db.Sharded
		if choosesShard || mayCallRoutine { // a routing rule can redirect a routine
			d.addDatabase(p.Fast.Database, env)
		}
	}
	if mayCallRoutine || p.Class == plan.DDL || env.ForcedShard != "" {
		for _, n := range needs {
			d.addTable(n.Database, n.Table, withLinked, env)
			if n.AnyOf == grant.Drop && env.ForcedShard == "" {
				d.requireEmptied(n.Database, n.Table, env)
			}
		}
	}
	return d
}

// requireEmptied requires the databases of the lookup tables and copies that TRUNCATE or DROP TABLE
// may empty along with a table. The planner skips those that the catalog lacks, so their rows would
// stay behind without an error.
func (d *dependencies) requireEmptied(database, table string, env plan.Env) {
	db := env.VSchema.Database(database)
	if db == nil || db.Table(table) == nil {
		return
	}
	t := db.Table(table)
	for _, copied := range plan.Copies(t) {
		d.required = append(d.required, copied.Database.Name)
	}
	for _, v := range t.Owned() {
		if v.Lookup != nil {
			d.required = append(d.required, v.Lookup.Database.Name)
		}
	}
}

// checkSuspects has the tables of a statement checked for changes, and the routines if it failed.
func (s *Session) checkSuspects(d dependencies, failed bool) {
	for database, tables := range d.tables {
		suspects := shardschema.Changes{Routines: failed}
		// An error can be due to the drift of an object that only a view or a trigger names.
		for _, drift := range s.shared.Targets.Current().Catalog.Database(database).Drifts() {
			tables = append(tables, drift.Name)
		}
		for _, name := range tables[:min(len(tables), maxSuspects)] {
			suspects.Names = append(suspects.Names, strings.Clone(name))
		}
		s.shared.Schemas.Check(s.back.WaitContext(), database, suspects)
	}
}

// awaitSchemas brings the databases of st up to date, if they were not in use. It returns
// errRestart if they have changed since st began. For a cached plan whose
// databases are in use, it takes no lock and does not allocate.
func (s *Session) awaitSchemas(st *statement) error {
	schemas := s.shared.Schemas
	if schemas == nil {
		return nil
	}
	var databases []string
	needsEstimates := false
	if p := st.plan; p != nil {
		databases = p.AllDatabases()
		// Inserts count too, or the first report after a load would be planned for empty tables.
		_, inserts := p.Root.(*plan.Insert)
		gathers := plan.AsGather(p.Root) != nil
		joins := p.Fast == nil && len(p.Tables) > 1
		needsEstimates = joins || gathers || inserts
	} else {
		databases = s.databasesOfLocal(st)
	}
	if len(databases) == 0 {
		return nil
	}
	if !schemas.Use(databases, needsEstimates) {
		if err := s.meta.LoadDatabases(databases, nil); err != nil {
			return err
		}
	}

	// Another session may just have brought a database up to date, so this applies even if Use has
	// returned true. The cutovers also take their state from the start of the attempt. One restart
	// is enough, and more could go on for as long as DDL does.
	if sameSchemas(s.shared.Targets.Current().Catalog, st.snap.Catalog, databases) {
		st.hasNewCatalog = false
		return nil
	}
	if !st.hasNewCatalog {
		st.hasNewCatalog = true
		return errRestart
	}
	// A later attempt needs a restart of its own: while a cutover buffers the statement, its
	// database can become idle, and the old plan then stays in the cache until the next load.
	st.hasNewCatalog = false
	st.snap = s.meta.WithLoadedCatalog(st.snap)
	return nil
}

// databasesOfLocal returns the databases whose schemas a local statement uses without planning.
func (s *Session) databasesOfLocal(st *statement) []string {
	var d dependencies
	switch x := st.tree.(type) {
	// After LOCK TABLES, the server might be unable to describe the tables.
	case *parse.LoadDataStmt, *parse.ExplainStmt, *parse.LockTablesStmt:
		env := s.env(st.snap)
		for _, n := range planner.NeedsOf(x, env) {
			d.addDatabase(n.Database, env)
		}
	case *parse.ShowStmt:
		if show.Kind(x) != "PELORUS DRIFT" {
			return nil
		}
		for name, db := range st.snap.Databases {
			if len(db.Shards) > 1 {
				d.databases = append(d.databases, name)
			}
		}
	}
	// These statements have not been authorized yet.
	return slices.DeleteFunc(d.databases, func(name string) bool { return !s.sees(name) })
}

// hasUnknownColumn reports whether a statement uses a name that is neither an alias nor a column of
// the plan's tables. The planner leaves that error to a server, which may see only gathered
// columns.
func hasUnknownColumn(stmt parse.Statement, p *plan.Plan, env plan.Env) bool {
	isAlias := map[string]bool{} // has all names, in lower case
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if name := strings.ToLower(x.Name.Name); !isAlias[name] {
				isAlias[name] = false
			}
		case *parse.SelectStmt:
			for _, item := range x.Items {
				isAlias[strings.ToLower(item.Alias.Name)] = true
			}
		}
		return true
	})
	for name, alias := range isAlias {
		hasColumn := func(qualified string) bool {
			database, table, _ := strings.Cut(qualified, ".")
			return env.Catalog.Table(database, table).Column(name) != nil
		}
		// Qualifiers and scopes are ignored. A wrong answer only changes the urgency of a check.
		if !alias && !slices.ContainsFunc(p.Tables, hasColumn) {
			return true
		}
	}
	return false
}
