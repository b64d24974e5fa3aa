package movement

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// CheckStrayTables returns an Obstacle for each table of a database that has a reserved name
// although Pelorus has not created it. A movement would leave it behind. dbName is the name on the
// server of conn.
func (j *Job) CheckStrayTables(ctx context.Context, conn *client.Conn, dbName string) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(dbName)+" AND "+flavor.HasPrefixSQL("table_name", "_")+" ORDER BY 1")
	if err != nil {
		return err
	}
	var names []string
	for _, row := range rows {
		names = append(names, row[0].String())
	}
	// A cutover calls this while writes wait, so etcd is read only if it can matter.
	if len(strayTables(names, dbName, nil)) == 0 {
		return nil
	}
	movements, err := j.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	var obstacles []error
	for _, name := range strayTables(names, dbName, movements) {
		obstacles = append(obstacles, preflight.Obstacle("table "+name,
			"its name is reserved for the tables of Pelorus, so it would be left behind",
			"rename or drop it; in a keyspace, select its shard first"))
	}
	return errors.Join(obstacles...)
}

// checkStrayTablesOf is CheckStrayTables for some further databases of a reshard. It returns a
// report.
func (j *Job) checkStrayTablesOf(ctx context.Context, w *run.Work, s *Sessions, parts []*reshardv1.Movement) error {
	var found []error
	for _, part := range parts {
		for i, conn := range s.forPart(part).Sources {
			err := j.CheckStrayTables(ctx, conn, part.GetSources()[i].GetDatabase())
			found = append(found, preflight.In(move.SourceDatabase(part), err))
		}
		w.Progress()
	}
	return preflight.Report(found...)
}

// strayTables returns those of a database's tables that movements skip, but that have neither a
// generated name nor a materialization that fills them.
func strayTables(names []string, dbName string, movements []*reshardv1.Movement) (stray []string) {
	isInDatabase := func(e *reshardv1.MovementEnd) bool { return e.GetDatabase() == dbName }
	for _, name := range names {
		// The servers may store names in lower case.
		isTarget := func(t *reshardv1.MovedTable) bool { return strings.EqualFold(t.GetInto(), name) }
		isStaging := slices.ContainsFunc(movements, func(m *reshardv1.Movement) bool {
			return slices.ContainsFunc(m.GetTables(), isTarget) && slices.ContainsFunc(m.GetTargets(), isInDatabase)
		})
		isSkipped := reserved.IsInternalTable(name)
		if isSkipped && !reserved.IsGeneratedTable(name) && !isStaging {
			stray = append(stray, name)
		}
	}
	return stray
}
