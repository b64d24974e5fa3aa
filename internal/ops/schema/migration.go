package schema

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// CheckMigration refuses an online schema change that would break a constraint across shards or
// hide rows, or that needs a change of the vschemas which a cutover cannot make. submitted is the
// client's statement, and m has the result of MigrationSQL.
func (c Client) CheckMigration(ctx context.Context, m *migrationv1.SchemaChange, submitted string) error {
	if namesOtherEngine([]byte(m.GetSql())) {
		return ddl.Refuse("the new definition must use InnoDB")
	}
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	p, err := c.planMigration(ctx, vschemas, m, submitted)
	if err != nil {
		return err
	}
	database := cmp.Or(m.GetDatabaseName(), m.GetKeyspace())
	if p == nil {
		return c.checkDDL(ctx, vschemas, database, []string{m.GetSql()})
	}
	if reason := p.obstacle(database, m.GetSql()); reason != "" {
		return ddl.Refuse(reason)
	}
	statements := []string{m.GetSql()}
	if err := checkIndexSyntax(statements); err != nil {
		return err
	}
	if err := globalindex.CheckDeclarations(p.before, database, statements); err != nil {
		return err
	}
	if err := p.checkNewKeys(c.shardQuery(ctx, vschemas)); err != nil {
		return err
	}
	return p.Check(c.shardQuery(ctx, vschemas))
}

// namesOtherEngine reports whether DDL names a storage engine other than InnoDB. The shadow table
// would not show that on MariaDB, which replaces the engine by itself.
func namesOtherEngine(sql []byte) bool {
	mode := parse.Mode{MariaDB: true}
	tree, _ := parse.Parse(sql, mode) // the servers report syntax errors
	x := ddl.Of(tree)
	if x == nil {
		return false
	}
	substitution, err := ddl.WithInnoDB(sql, x, mode)
	return substitution != nil || err != nil
}

// PlanRowCheck returns the part of CheckMigration that reads rows, or nil if the statement needs
// none. A cutover repeats that part while it stops the writes of the table and of the parents of
// its new remote keys. The table must not have been swapped yet.
func (c Client) PlanRowCheck(
	ctx context.Context, m *migrationv1.SchemaChange, sql string,
) (func(context.Context) error, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	p, err := c.planMigration(ctx, vschemas, m, sql)
	if err != nil || p == nil {
		return nil, err
	}
	if !p.ChecksRows() && len(p.Validate) == 0 {
		return nil, nil
	}
	return func(ctx context.Context) error {
		if err := p.checkNewKeys(c.lockingQuery(ctx, vschemas)); err != nil {
			return err
		}
		return p.Check(c.shardQuery(ctx, vschemas))
	}, nil
}

// lockingQuery is shardQuery for a SELECT that must wait for the open writers of its rows. Stopping
// the writes does not end a transaction that has already deleted a parent row, and a plain read
// would still find that row.
func (c Client) lockingQuery(ctx context.Context, vschemas *vschema.Cluster) constraint.Query {
	// Writes wait meanwhile, so the cutover gives up early and tries again later.
	const timeout = 2 * time.Second
	return func(database, sql string) (map[string][]string, error) {
		ctx, cancel := c.Topo.WithTimeout(ctx, timeout+shards.FanOutTime(len(vschemas.Database(database).Shards)), 3)
		defer cancel()
		answers, err := c.shardQuery(ctx, vschemas)(database, sql+" LOCK IN SHARE MODE")
		if err != nil {
			// The cause is kept as text, because an error with a code would end the migration.
			return nil, fmt.Errorf("lock the parent row of a new foreign key, which a transaction may be changing: %s",
				err.Error())
		}
		return answers, nil
	}
}

// PlanRevertCheck returns a check of the unique keys that a revert brings back, or nil if it needs
// none. The check reads the table named old, which must then have all rows.
func (c Client) PlanRevertCheck(
	ctx context.Context, m *migrationv1.SchemaChange, old string,
) (func(context.Context) error, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	database := cmp.Or(m.GetDatabaseName(), m.GetKeyspace())
	primaries, err := shards.Primaries(ctx, c.Topo, database, nil)
	if err != nil || len(primaries) == 1 { // a single server finds its own duplicates
		return nil, err
	}
	current, err := c.ReadCatalog(ctx, database, primaries[0].Shard)
	if err != nil {
		return nil, err
	}
	schema := schemaOf(vschemas, current)
	reader := infoschema.Reader{DBName: m.GetDatabase()}
	reader.Query = func(sql string, row func([]string)) error { return c.QueryPages(ctx, primaries[0], sql, row) }
	tables, err := reader.Definitions(schema.Mode.MariaDB, []string{old})
	if err == nil && tables[old] == nil {
		err = errcode.New(errcode.MissingTable, database, old)
	}
	if err != nil {
		return nil, err
	}
	r := constraint.Replacement{
		Database: database, Table: m.GetTable(), Definition: tables[old], Sources: map[string]string{},
	}
	for _, pair := range m.GetColumns() {
		r.Sources[strings.ToLower(pair.GetOldName())] = pair.GetNewName()
	}

	errNeedsRows := errors.New("the check needs rows")
	err = schema.CheckReplacement(r, func(string, string) (map[string][]string, error) { return nil, errNeedsRows })
	if !errors.Is(err, errNeedsRows) {
		return nil, err
	}
	return func(ctx context.Context) error { return schema.CheckReplacement(r, c.shardQuery(ctx, vschemas)) }, nil
}

// MigrationSQL returns what the servers get of the statement of an online schema change.
func (c Client) MigrationSQL(ctx context.Context, m *migrationv1.SchemaChange) (string, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return "", err
	}
	p, err := c.planMigration(ctx, vschemas, m, m.GetSql())
	if err != nil || p == nil {
		return m.GetSql(), err
	}
	if _, err := ddl.ParseAlter(string(p.SQL), p.before.Mode); errors.Is(err, ddl.ErrDirect) {
		return "", ddl.Refuse("it changes only foreign keys")
	}
	return string(p.SQL), nil
}

// MigrationVSchemas returns the vschemas in which the cutover of an online schema change renames
// columns or changes remote keys. forward is false for its revert. The table must not have been
// swapped yet.
func (c Client) MigrationVSchemas(
	ctx context.Context, m *migrationv1.SchemaChange, submitted string, forward bool,
) ([]topo.VSchemaEdit, error) {
	if submitted != m.GetSql() {
		return c.keyVSchemas(ctx, m, submitted)
	}
	var renames []string
	for _, pair := range m.GetColumns() {
		from, to := pair.GetOldName(), pair.GetNewName()
		if !forward {
			from, to = to, from
		}
		if !strings.EqualFold(from, to) {
			renames = append(renames, "RENAME COLUMN "+value.Ident(from)+" TO "+value.Ident(to))
		}
	}
	if len(renames) == 0 {
		return nil, nil
	}
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	p, err := c.planMigration(ctx, vschemas, m,
		"ALTER TABLE "+value.Ident(m.GetTable())+" "+strings.Join(renames, ", "))
	if err != nil || p == nil {
		return nil, err
	}
	return p.edits(), nil
}

// keyVSchemas is MigrationVSchemas for a statement that changes remote keys. It plans them again,
// because their parents may have moved during the copy.
func (c Client) keyVSchemas(
	ctx context.Context, m *migrationv1.SchemaChange, submitted string,
) ([]topo.VSchemaEdit, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	p, err := c.planMigration(ctx, vschemas, m, submitted)
	if err != nil {
		return nil, err
	}
	if p == nil {
		return nil, ddl.Refuse("the table's foreign keys have changed during the copy")
	}
	if reason := p.obstacle(cmp.Or(m.GetDatabaseName(), m.GetKeyspace()), m.GetSql()); reason != "" {
		return nil, ddl.Refuse(reason)
	}
	return p.edits(), nil
}

func (p *migrationPlan) edits() (edits []topo.VSchemaEdit) {
	for _, name := range slices.Sorted(maps.Keys(p.Documents)) {
		edits = append(edits, topo.VSchemaEdit{
			Database: name, Before: p.before.VSchema.Database(name).Input().JSON, After: p.Documents[name],
		})
	}
	return edits
}

// checkNewKeys refuses a new remote key that the rows would violate. The journal then gets the
// statement, and reports that as a server does.
func (p *migrationPlan) checkNewKeys(query constraint.Query) error {
	key, err := p.ViolatedKey(query)
	if key != nil {
		return ddl.Refuse("the rows would violate foreign key " + key.Name)
	}
	return err
}

// migrationPlan is the effect of a statement on vschemas and on foreign keys across shards.
type migrationPlan struct {
	*placement.Change
	before constraint.Schema
	sql    []byte
	alter  *ddl.Alter
}

// planMigration plans a statement with the settings of a migration. It returns nil if the statement
// cannot affect a vschema.
func (c Client) planMigration(
	ctx context.Context, vschemas *vschema.Cluster, m *migrationv1.SchemaChange, sql string,
) (*migrationPlan, error) {
	// The servers' version is unknown until their catalog has been read.
	alter, err := ddl.ParseAlter(sql, ddl.ModeOf(m.GetSqlMode(), ""))
	if err != nil {
		return nil, err
	}
	statement := placement.Statement{
		SQL: []byte(sql), Tree: alter.Stmt, Database: cmp.Or(m.GetDatabaseName(), m.GetKeyspace()),
		NoKeyChecks: m.GetSkipForeignKeyChecks(),
	}
	var catalogs []*catalog.Database
	for _, name := range placement.Databases(vschemas, statement) {
		current, err := c.ReadCatalog(ctx, name, checkedShardNames(vschemas.Database(name))...)
		if err != nil {
			return nil, err
		}
		catalogs = append(catalogs, current)
	}
	if len(catalogs) == 0 {
		return nil, nil
	}
	before := constraint.Schema{
		VSchema: vschemas, Catalog: catalog.New(0, catalogs...), NumbersRows: m.Numbering != nil,
		Mode: constraint.ModeOf(catalogs[0]).WithSQLMode(m.GetSqlMode()),
	}
	if alter, err = ddl.ParseAlter(sql, before.Mode); err != nil {
		return nil, err
	}
	statement.Tree = alter.Stmt
	change, err := placement.Plan(before, statement)
	if _, coded := errcode.Of(err); err != nil && !coded {
		// It is the error that one server would give. Only a direct statement reports it as such.
		return nil, ddl.Refuse(err.Error())
	}
	return &migrationPlan{Change: change, before: before, sql: statement.SQL, alter: alter}, err
}

// obstacle returns why a cutover cannot carry out the plan, or "". serverSQL is the statement that
// the shadow tables get.
func (p *migrationPlan) obstacle(database, serverSQL string) string {
	movesRows := p.Moves != nil || len(p.Spread) > 0
	keysNeedJournal := len(p.Conversions) > 0 || !p.KnowsNewKeys()
	if movesRows || keysNeedJournal || string(p.SQL) != serverSQL {
		return "it changes a placement, or a foreign key that gateways enforce; run it without a strategy"
	}
	changesKeys := !bytes.Equal(p.SQL, p.sql)
	if changesKeys && len(p.alter.Renamed) > 0 {
		return "it renames a column and changes a foreign key that gateways enforce; use two statements"
	}
	if changesKeys || len(p.Documents) == 0 {
		return ""
	}
	if len(p.alter.Renamed) == 0 {
		return "it changes more of the vschema than the names of columns; run it without a strategy"
	}
	// A cutover stores the vschema before it swaps the tables. Meanwhile a gateway would look for
	// children by a column that does not exist, and find none.
	if p.renamesKeyColumn(database) {
		return "it renames a column of a foreign key that gateways enforce; " +
			"do that in a statement of its own, without a strategy"
	}
	// A gateway that has missed the new vschema fails on a name that no longer exists. It would
	// misplace rows if that name had passed to another column.
	before := p.before.Catalog.Table(database, p.alter.Table)
	after := p.After.Catalog.Table(database, p.alter.Table)
	for _, from := range slices.Sorted(maps.Keys(p.alter.Renamed)) {
		to := p.alter.Renamed[from]
		reusesName := after.Column(from) != nil || before.Column(to) != nil
		if reusesName && !strings.EqualFold(from, to) {
			return "it renames a column of the vschema, and gives one column's name to another; use two statements"
		}
	}
	return ""
}

// renamesKeyColumn reports whether the statement renames a column on either side of a remote
// foreign key.
func (p *migrationPlan) renamesKeyColumn(database string) bool {
	t := p.before.VSchema.Database(database).Resolve(p.alter.Table)
	if t == nil {
		return false
	}
	var columns []string
	for _, key := range t.ForeignKeys {
		columns = append(columns, key.Columns...)
	}
	for _, key := range t.Children {
		columns = append(columns, key.ParentColumns...)
	}
	for from, to := range p.alter.Renamed {
		isInKey := slices.ContainsFunc(columns, func(column string) bool { return strings.EqualFold(column, from) })
		if isInKey && !strings.EqualFold(from, to) {
			return true
		}
	}
	return false
}
