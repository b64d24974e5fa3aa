package orphans

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// checkKeptDatabases finds the further databases on a shard that neither serves nor is part of a
// movement. They keep a later reshard from using the shard.
func (f *finder) checkKeptDatabases(ctx context.Context, p *shards.Primary, conn *client.Conn) error {
	all, err := f.Topo.Databases(ctx, p.Keyspace)
	if len(all) <= 1 || err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SHOW DATABASES")
	if err != nil {
		return err
	}
	exists := map[string]bool{}
	for _, r := range rows {
		exists[r[0].String()] = true
	}
	var names []string
	for _, db := range all {
		if !db.IsPermanent() && exists[db.DBName] {
			names = append(names, db.Name)
		}
	}
	if len(names) > 0 {
		f.add(Orphan{
			Kind: KeptTables, Kept: true, Where: p.Path(),
			What: fmt.Sprintf("the shard is not serving but has databases %.300s", strings.Join(names, ", ")),
			Hint: "they were kept by --keep-data; if they are not needed, drop them on its primary or remove the " +
				"shard with `pelorus shard delete`",
		})
	}
	return nil
}

// listRoutedDatabases adds to f.tables the further databases that routing rules name. It returns
// those that exist, together with the keyspaces.
func (f *finder) listRoutedDatabases(
	ctx context.Context, rules *vschema.Rules, keyspaces []string,
) (exists map[string]bool, _ error) {
	exists = move.NameSet(keyspaces)
	for _, r := range rules.Rules {
		for _, table := range append([]string{r.FromTable}, r.ToTables...) {
			name, _, isQualified := strings.Cut(strings.ReplaceAll(table, "`", ""), ".")
			if _, seen := exists[name]; seen || !isQualified {
				continue
			}
			db, err := f.Topo.ResolveDatabase(ctx, name)
			exists[name] = err == nil
			if errors.Is(err, topo.ErrNotFound) {
				continue
			}
			if err != nil {
				return nil, err
			}
			// The check of the shard has reported a failure, and unlisted tables count as unknown.
			if names, err := f.tablesAtHome(ctx, db); err == nil {
				f.tables[name] = names
			}
		}
	}
	return exists, nil
}

// tablesAtHome lists the tables and views of a database.
func (f *finder) tablesAtHome(ctx context.Context, db *topo.ResolvedDatabase) (names []string, _ error) {
	p, err := shards.FindPrimary(ctx, f.Topo, db.Keyspace, db.HomeShard().GetName())
	if err != nil {
		return nil, err
	}
	conn, err := shards.Dial(ctx, p.Tablet, f.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, "SHOW TABLES FROM "+value.Ident(db.DBName))
	for _, r := range rows {
		names = append(names, r[0].String())
	}
	return names, err
}
