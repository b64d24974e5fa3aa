package undo

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file joins the three kinds of mistakes: transactions, entries of the trash and migrations.

const (
	// maxNamedTables limits the tables in Mistake.effect.
	maxNamedTables = 2
	// estimateTimeout limits the wait for the size of a migrated table.
	estimateTimeout = 5 * time.Second
	// Values of Mistake.kind. An entry of the trash has the kind of its statement.
	transactionKind, migrationKind = "transaction", "migration"
)

// ListUndoable implements the API.
func (s *Service) ListUndoable(
	ctx context.Context, request *connect.Request[undov1.ListUndoableRequest],
) (*connect.Response[undov1.ListUndoableResponse], error) {
	filter := request.Msg
	if filter.GetDatabase() == "" { // the other services would list all databases
		return nil, errcode.New(errcode.NoSuchDatabase, "")
	}
	dropped, err := s.Trash.ListDropped(ctx,
		connect.NewRequest(&controlv1.ListDroppedRequest{Database: filter.Database}))
	if err != nil {
		return nil, err
	}
	c := s.newCluster()
	res, err := c.listTransactions(ctx, filter)
	if wasDropped := errcode.Has(err, errcode.NoSuchDatabase) && len(dropped.Msg.GetEntries()) > 0; wasDropped {
		res = new(undov1.ListUndoableResponse)
	} else if err != nil {
		return nil, err
	}
	if res.Mistakes, err = c.listMigrations(ctx, filter); err != nil {
		return nil, err
	}
	for _, e := range dropped.Msg.GetEntries() {
		m := &undov1.Mistake{
			Id: e.Id, Kind: e.Kind, Time: e.Time, User: e.User, Statement: e.Statement, Rows: e.Rows,
			Effect:  new(effectOf(e)),
			Expires: e.Expires, Obstacle: e.Obstacle,
		}
		if isSelected(filter, m, e.GetTables()...) {
			res.Mistakes = append(res.Mistakes, m)
			res.Dropped = append(res.Dropped, e)
		}
	}
	for _, t := range res.GetTransactions() {
		res.Mistakes = append(res.Mistakes, mistakeOf(t))
	}
	sortMistakes(res.Mistakes, filter.GetNewestFirst())

	gaps, err := c.describeGaps(ctx, filter)
	if err != nil {
		return nil, err
	}
	res.Notes = slices.Concat(res.Notes, dropped.Msg.GetWarnings(), gaps)
	// Any other note is a likelier reason for an empty list.
	if filter.GetTable() != "" && len(res.Mistakes)+len(res.Notes) == 0 {
		res.Notes = append(res.Notes, "no transaction names table "+filter.GetTable()+
			"; if a foreign key has changed its rows, search for the parent table")
	}
	return connect.NewResponse(res), nil
}

func effectOf(e *controlv1.Dropped) string {
	switch e.GetKind() {
	case "DROP DATABASE":
		return "database dropped"
	case "TRUNCATE":
		return prose.List(e.GetTables(), maxNamedTables) + ": all rows removed"
	}
	return prose.List(e.GetTables(), maxNamedTables) + ": dropped"
}

// isSelected applies a filter to a mistake that is not a transaction. Those are few, so neither the
// limit nor the default period hides one.
func isSelected(filter *undov1.ListUndoableRequest, m *undov1.Mistake, tables ...string) bool {
	at := m.GetTime().AsTime()
	tooEarly := filter.Since != nil && at.Before(filter.GetSince().AsTime())
	tooLate := filter.Until != nil && at.After(filter.GetUntil().AsTime())
	inPeriod := !tooEarly && !tooLate
	wantedTable := filter.GetTable() == "" || slices.Contains(tables, filter.GetTable())
	wantedUser := filter.GetUser() == "" || filter.GetUser() == m.GetUser()
	// A server's estimate can still be 0 for a table that has rows.
	tooSmall := m.GetRows() > 0 && m.GetRows() < filter.GetMinRows()
	isWanted := wantedTable && wantedUser
	return inPeriod && isWanted && !tooSmall
}

func sortMistakes(mistakes []*undov1.Mistake, newestFirst bool) {
	size := func(m *undov1.Mistake) uint64 {
		if newestFirst || m.Rows == nil { // a mistake of unknown size may be the largest
			return math.MaxUint64
		}
		return m.GetRows()
	}
	// A binlog has only the second of a transaction. One in the last second of a migration counts
	// as later, because the migration has usually begun before that second.
	migrationEnds := map[int64]int64{} // in nanoseconds, by second
	for _, m := range mistakes {
		if m.GetKind() == migrationKind {
			second := m.GetTime().GetSeconds()
			migrationEnds[second] = max(migrationEnds[second], m.GetTime().AsTime().UnixNano())
		}
	}
	moment := func(m *undov1.Mistake) int64 {
		if end, ok := migrationEnds[m.GetTime().GetSeconds()]; ok && m.GetKind() == transactionKind {
			return end + 1
		}
		return m.GetTime().AsTime().UnixNano()
	}
	slices.SortStableFunc(mistakes, func(a, b *undov1.Mistake) int {
		return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(moment(b), moment(a)))
	})
}

func mistakeOf(t *undov1.Transaction) *undov1.Mistake {
	var tables []string
	for _, c := range t.GetTables() {
		var counts []string
		add := func(n uint64, verb string) {
			if n > 0 {
				counts = append(counts, fmt.Sprint(n, " ", verb))
			}
		}
		add(c.GetDeleted(), "deleted")
		add(c.GetUpdated(), "updated")
		add(c.GetInserted(), "inserted")
		tables = append(tables, c.GetTable()+": "+strings.Join(counts, ", "))
	}
	m := &undov1.Mistake{
		Id: t.Id, Kind: new(transactionKind), Time: t.Committed, User: t.User,
		Rows: new(undo.TotalRows(t.GetTables())), Effect: new(prose.List(tables, maxNamedTables)),
	}
	if len(t.GetStatements()) > 0 {
		m.Statement = new(strings.Join(t.GetStatements(), "; "))
	}
	return m
}

// listMigrations returns the selected migrations that are in their revert windows.
func (c *cluster) listMigrations(
	ctx context.Context, filter *undov1.ListUndoableRequest,
) (mistakes []*undov1.Mistake, _ error) {
	db := c.databases[filter.GetDatabase()]
	if db == nil {
		return nil, nil
	}
	list, err := c.Migrations.ListMigrations(ctx,
		connect.NewRequest(&controlv1.ListMigrationsRequest{Keyspace: &db.Name}))
	if err != nil {
		return nil, err
	}
	for _, migration := range list.Msg.GetMigrations() {
		// The name of a keyspace's first database selects the migrations of all its databases.
		if migration.GetState() != movement.Switched || migration.GetSpec().GetKeyspace() != db.Name {
			continue
		}
		w, _, err := c.Movement.Topo.Workflow(ctx, migration.GetId())
		if err != nil {
			return nil, err
		}
		tables := append([]string{migration.GetTable()}, migration.GetFurtherTables()...)
		m := &undov1.Mistake{
			Id: migration.Id, Kind: new(migrationKind), Time: w.GetOperation().GetEndedAt(),
			User: new(strings.TrimPrefix(w.GetCreatedBy(), "SQL user ")), Statement: new(migration.GetSpec().GetSql()),
			Effect: new(prose.List(tables, maxNamedTables) + ": altered"), Expires: migration.GetEndsAt(),
		}
		hasProblem := func(s *controlv1.MigrationShard) bool { return s.GetDetail() != "" }
		if slices.ContainsFunc(migration.GetShards(), hasProblem) {
			*m.Effect += " (its revert is held up; see workflow show)"
		}
		if isSelected(filter, m, tables...) {
			m.Rows = c.estimateRows(ctx, db, tables)
		}
		if isSelected(filter, m, tables...) { // now with its size
			mistakes = append(mistakes, m)
		}
	}
	return mistakes, nil
}

// estimateRows returns the sum of the primaries' estimates, or nil if one does not answer.
func (c *cluster) estimateRows(ctx context.Context, db *topo.ResolvedDatabase, tables []string) *uint64 {
	ctx, cancel := context.WithTimeout(ctx, estimateTimeout)
	defer cancel()
	primaries, err := shards.Primaries(ctx, c.Schemas.Topo, db.Name, nil)
	if err != nil {
		return nil
	}
	var rows atomic.Uint64
	err = fanout.All(fanout.Shards, primaries, func(_ int, p shards.Primary) error {
		res, err := c.Movement.Agents.Agent(p.Tablet).GetSchema(ctx, connect.NewRequest(&tabletv1.GetSchemaRequest{
			Database: &db.DBName, Tables: tables, SizesOnly: new(true),
		}))
		if err != nil {
			return err
		}
		for _, t := range res.Msg.GetTables() {
			rows.Add(t.GetRowsEstimate())
		}
		return nil
	})
	if err != nil {
		return nil
	}
	return new(rows.Load())
}

// describeGaps returns a note if some of a database's statements have not run on its shards.
func (c *cluster) describeGaps(ctx context.Context, filter *undov1.ListUndoableRequest) ([]string, error) {
	db := c.databases[filter.GetDatabase()]
	if db == nil {
		return nil, nil
	}
	keyspace, _, err := c.Movement.Topo.Keyspace(ctx, db.Keyspace)
	imported := topo.ImportOf(keyspace, db.Name)
	if err != nil || imported == nil {
		return nil, err
	}
	return []string{"the statements that the source of import " + imported.GetWorkflow() +
		" runs before the switch cannot be undone, and the tables that it drops are not kept"}, nil
}

// restore is Undo for an entry of the trash.
func (s *Service) restore(
	ctx context.Context, req *undov1.UndoRequest,
) (*connect.Response[undov1.UndoResponse], error) {
	res, err := s.Trash.RestoreDropped(ctx,
		connect.NewRequest(&controlv1.RestoreDroppedRequest{Id: req.Id, Into: req.Into, DryRun: req.DryRun}))
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&undov1.UndoResponse{Restore: res.Msg}), nil
}

// revert is Undo for a migration. It returns once the workflow has recorded the request.
func (s *Service) revert(ctx context.Context, req *undov1.UndoRequest) (*connect.Response[undov1.UndoResponse], error) {
	// The workflow would refuse a repeated call, because it is reverting already.
	started, err := s.Workflows.Journal().Requested(ctx, "")
	if err != nil {
		return nil, err
	}
	res := connect.NewResponse(&controlv1.RevertMigrationResponse{Workflow: started})
	if started == nil {
		res, err = s.Migrations.RevertMigration(ctx,
			connect.NewRequest(&controlv1.RevertMigrationRequest{Id: req.Id, By: req.By, DryRun: req.DryRun}))
	}
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&undov1.UndoResponse{Revert: res.Msg}), nil
}
