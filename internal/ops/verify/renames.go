package verify

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// A verification visits tables by name. If two tables swap their names meanwhile, it compares one
// of them twice and the other never. InnoDB's ID of a table survives a rename, and so reveals that.

var errRenamed = errors.New("a table got this name during the verification, and may have been skipped; verify it again")

// tableName is the name of a table on a server.
type tableName struct{ database, table string }

func nameOf(t *move.Table) tableName { return tableName{t.Database, t.Name} }

// storageIDs holds InnoDB's IDs of each table. A partitioned table has several.
type storageIDs map[tableName][]string

// readStorageIDs returns the IDs of all tables on a server.
func (v *shardCheck) readStorageIDs(ctx context.Context, server *topov1.Tablet) (storageIDs, error) {
	conn, err := shards.Dial(ctx, server, v.DBA) // the account for streams lacks PROCESS
	if err != nil {
		return nil, fmt.Errorf("connect to the primary of %s: %w", v.path(), err)
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, v.fl.InnoDBTableIDs())
	if err != nil {
		return nil, fmt.Errorf("read the IDs of the tables of %s: %w", v.path(), err)
	}
	ids := storageIDs{}
	for _, r := range rows {
		name := tableName{r[0].String(), r[1].String()}
		ids[name] = append(ids[name], r[2].String())
	}
	return ids, nil
}

// reportRenames marks the verification as incomplete if one of its tables has got another name
// since before was read. A table that was only truncated or rebuilt has a new ID, and is no
// concern.
func (v *shardCheck) reportRenames(ctx context.Context, primary *topov1.Tablet, before storageIDs) error {
	now, err := v.readStorageIDs(ctx, primary)
	if err != nil {
		return err
	}
	formerNames := map[string]tableName{}
	databases := map[string]bool{}
	for _, t := range v.tables {
		databases[t.Database] = true
		for _, id := range before[nameOf(t.Table)] {
			formerNames[id] = nameOf(t.Table)
		}
	}
	for name, ids := range now {
		// A migration or the trash has taken the table out of use.
		if !databases[name.database] || reserved.IsInternalTable(name.table) {
			continue
		}
		for _, id := range ids {
			if former, isChecked := formerNames[id]; isChecked && former != name {
				v.checkpoint.skip(v.path()+" "+name.database+"."+name.table, errRenamed)
			}
		}
	}
	return nil
}
