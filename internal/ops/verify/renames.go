package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// A verification visits tables by name. If two tables swap their names meanwhile, it compares one
// of them twice and the other never. InnoDB's ID of a table survives a rename, and so reveals that.

var errRenamed = errors.New("a table got this name during the verification, and may have been skipped; verify it again")

// outline identifies a table as far as InnoDB's name for it does; see flavor.SplitInnoDBName.
// Tables with the same outline all count as checked, which errs on the safe side.
type outline struct{ database, table string }

func outlineOf(t *move.Table) outline {
	return outline{flavor.NameOutline(t.Database), flavor.NameOutline(t.Name)}
}

// storage is InnoDB's name of a table, and the ID of the table or of one of its partitions.
type storage struct{ name, id string }

// storageIDs holds the storage of all tables.
type storageIDs map[outline][]storage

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
		database, table := flavor.SplitInnoDBName(r[0].String())
		ids[outline{database, table}] = append(ids[outline{database, table}], storage{r[0].String(), r[1].String()})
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
	formerNames := map[string]string{}
	databases := map[string]bool{}
	fullNames := map[outline][]string{}
	for _, t := range v.tables {
		name := outlineOf(t.Table)
		databases[name.database] = true
		fullNames[name] = append(fullNames[name], t.Database+"."+t.Name)
		for _, s := range before[name] {
			formerNames[s.id] = s.name
		}
	}
	for name, stored := range now {
		// A migration or the trash has taken the table out of use.
		if !databases[name.database] || reserved.IsInternalTable(name.table) {
			continue
		}
		for _, s := range stored {
			if former, isChecked := formerNames[s.id]; isChecked && former != s.name {
				object := cmp.Or(strings.Join(fullNames[name], " or "), name.database+"."+name.table)
				v.checkpoint.skip(v.path()+" "+object, errRenamed)
			}
		}
	}
	return nil
}
