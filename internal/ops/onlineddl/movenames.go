package onlineddl

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// On MySQL, the name of a CHECK constraint can be too long for ddl.CheckMark. Migration tools drop
// a constraint by the name that they gave it, so a move gives such a name back where it can.

// factCheckNames is the result of shadow.RenamedChecks before the cutover, in JSON by table.
const factCheckNames = "check names"

// maxRenameRows limits the rows of a shard on which CHECK constraints are renamed. The server
// copies the table for that, and its writes wait meanwhile.
const maxRenameRows = 100_000

func (m *mover) recordCheckNames(ctx context.Context, w *run.Work, c shadow.Change, stored *reshardv1.Movement) error {
	return m.OnPrimary(ctx, stored.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
		names := map[string][]string{}
		for _, member := range c.Members() {
			renamed, err := shadow.RenamedChecks(ctx, conn, member)
			if err != nil {
				return err
			}
			if len(renamed) > 0 {
				names[member.GetTable()] = renamed
			}
		}
		data, _ := json.Marshal(names) // cannot fail
		return w.Set(factCheckNames, workflow.Data(data))
	})
}

// restoreCheckNames renames the CHECK constraints on all shards, or on none if the table is large.
// The previous table, which has the names, must have been dropped.
func (m *mover) restoreCheckNames(ctx context.Context, w *run.Work) error {
	var names map[string][]string
	data, _ := w.Facts().Data(factCheckNames)
	if json.Unmarshal(data, &names) != nil || len(names) == 0 {
		return nil
	}
	d, err := m.deps.resolve(ctx, m.database)
	if err != nil {
		return err
	}
	all, err := m.routesOf(w)
	if err != nil {
		return err
	}
	c := m.helperTables(d.Keyspace, d.DBName)
	c.Shards = shardNames(d)
	addTables(c, all)
	for _, member := range c.Members() {
		if err := m.renameChecks(ctx, w, member, names[member.GetTable()]); err != nil {
			return err
		}
	}
	return nil
}

// renameChecks is restoreCheckNames for one table.
func (m *mover) renameChecks(ctx context.Context, w *run.Work, c shadow.Change, names []string) error {
	if len(names) == 0 {
		return nil
	}
	table := c.GetTable()
	statements := make([]string, len(c.Shards))
	isLarge := make([]bool, len(c.Shards))
	if err := m.deps.each(ctx, c, func(ctx context.Context, i int, _ *shards.Primary, conn *client.Conn) (err error) {
		if statements[i], err = shadow.RestoreChecksSQL(ctx, conn, c, names); err != nil {
			return err
		}
		isLarge[i], err = shadow.HasMoreRows(ctx, conn, c, maxRenameRows)
		return err
	}); err != nil {
		return err
	}
	// Once an earlier attempt has changed a shard, the others must follow.
	hasBegun := slices.Contains(statements, "")
	if slices.Contains(isLarge, true) && !hasBegun {
		w.Warn(table + ": " + fmt.Sprintf("the CHECK constraints %v have other names; see SHOW CREATE TABLE", names))
		return nil
	}
	defer m.announceAltered(ctx, m.database, []string{table})
	return m.deps.each(ctx, c, func(ctx context.Context, i int, _ *shards.Primary, conn *client.Conn) error {
		if statements[i] == "" {
			return nil
		}
		// A statement that waits for a metadata lock blocks all other users of the table.
		return conn.ExecAll(ctx, "SET SESSION foreign_key_checks = 0, lock_wait_timeout = 1", statements[i])
	})
}
