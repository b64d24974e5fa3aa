package schema

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// ReadRelated returns the current vschemas, with the catalogs that placement.PlanMove needs for a
// database. It fails with errcode.NoSuchDatabase if there is none.
func (c Client) ReadRelated(ctx context.Context, database string) (constraint.Schema, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return constraint.Schema{}, err
	}
	if vschemas.Database(database) == nil {
		return constraint.Schema{}, errcode.New(errcode.NoSuchDatabase, database)
	}
	var catalogs []*catalog.Database
	for _, name := range placement.Related(vschemas, database) {
		current, err := c.ReadCatalog(ctx, name, checkedShardNames(vschemas.Database(name))...)
		if err != nil {
			return constraint.Schema{}, err
		}
		catalogs = append(catalogs, current)
	}
	return constraint.Schema{
		VSchema: vschemas, Catalog: catalog.New(0, catalogs...), Mode: constraint.ModeOf(catalogs[0]),
	}, nil
}

// RaiseCounter makes the counter from which gateways number a table's rows continue above the
// AUTO_INCREMENT value of a shard. It creates a missing counter, if the table needs one.
func (c Client) RaiseCounter(ctx context.Context, database, dbName, table, shard string) error {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	db := vschemas.Database(database)
	if db == nil {
		return errcode.New(errcode.NoSuchDatabase, database)
	}
	servers, err := c.counterServers(ctx, db)
	if err != nil {
		return err
	}
	defer servers.Close()
	t := autoinc.Table{Database: database, DBName: dbName, Name: table, Servers: servers}
	if err := t.Describe(ctx, shard); err != nil || t.Column == "" {
		return err
	}
	if err := t.Follow(ctx, shard); !errors.Is(err, autoinc.ErrNoCounter) {
		return err
	}
	return t.Create(ctx)
}

// DropSurplusIndexes drops the global indexes of a table that its vschema entry does not want.
func (c Client) DropSurplusIndexes(ctx context.Context, database, table string) error {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	db := vschemas.Database(database)
	if db == nil {
		return nil
	}
	servers, current, err := c.readForIndexes(ctx, db)
	if err != nil {
		return err
	}
	change := &globalindex.Change{Drop: globalindex.Compare(schemaOf(vschemas, current), database, table).Surplus}
	return c.driver().ChangeIndexes(ctx, servers, change, nil)
}
