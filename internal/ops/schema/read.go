package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
)

// ReadCatalog reads the schema of a database from the primaries of the given shards, or of all its
// shards that are not being filled by a reshard. It has no row estimates.
func (c Client) ReadCatalog(ctx context.Context, database string, only ...string) (*catalog.Database, error) {
	d, err := c.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	primaries, err := shards.Primaries(ctx, c.Topo, database, only)
	if err != nil {
		return nil, err
	}
	perShard := make([]*catalog.Shard, len(primaries))
	if err := fanout.UntilError(ctx, fanout.Shards, primaries,
		func(ctx context.Context, i int, p shards.Primary) (err error) {
			r := infoschema.Reader{DBName: d.DBName, Paged: true}
			r.Query = func(sql string, row func([]string)) error { return c.QueryPages(ctx, p, sql, row) }
			if perShard[i], err = r.Shard(p.Shard); err != nil {
				return fmt.Errorf("schema of %s/%s: %w", database, p.Shard, err)
			}
			events, err := r.Events()
			perShard[i].Routines = append(perShard[i].Routines, events...)
			return err
		}); err != nil {
		return nil, err
	}
	return catalog.Merge(database, perShard...), nil
}

// QueryPages runs a query through an agent, which returns a limited number of rows per request.
func (c Client) QueryPages(ctx context.Context, p shards.Primary, sql string, row func([]string)) error {
	const pageRows = 10_000
	for offset := 0; ; offset += pageRows {
		page := sql
		if strings.HasPrefix(sql, "SELECT") {
			page += fmt.Sprintf(" LIMIT %d, %d", offset, pageRows)
		}
		resp, err := c.Agents.Agent(p.Tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: &page, MaxRows: new(uint32(pageRows)),
		}))
		if err != nil {
			return err
		}
		for _, r := range resp.Msg.GetRows() {
			fields := make([]string, len(r.GetValues()))
			for i, v := range r.GetValues() {
				fields[i] = string(v.GetText())
			}
			row(fields)
		}
		if resp.Msg.GetTruncated() {
			return errors.New("the agent truncated the result")
		}
		if len(resp.Msg.GetRows()) < pageRows || page == sql {
			return nil
		}
	}
}

// ReadColumn runs a statement and returns the first column of its rows. A statement on
// application tables must set asOwner, because a user may have replaced one with a view.
func (c Client) ReadColumn(
	ctx context.Context, p shards.Primary, database, sql string, asOwner bool,
) (values []string, _ error) {
	resp, err := c.Agents.Agent(p.Tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
		Sql: &sql, Database: &database, MaxRows: new(uint32(constraint.SampleRows)), AsOwner: &asOwner,
	}))
	if err != nil {
		return nil, fmt.Errorf("query shard %s: %w", p.Shard, err)
	}
	for _, row := range resp.Msg.GetRows() {
		values = append(values, string(row.GetValues()[0].GetText()))
	}
	return values, nil
}

// Defined converts the definitions that an agent has read, for package schemadiff.
func Defined(d *tabletv1.Definitions) schemadiff.Schema {
	out := schemadiff.Schema{Database: d.GetDatabase()}
	for _, o := range d.GetObjects() {
		out.Objects = append(out.Objects, schemadiff.Object{
			Kind: o.GetKind(), Name: o.GetName(), Create: string(o.GetCreate()), Collations: o.GetCollations(),
			Source: o.GetSource(),
		})
	}
	return out
}

// tablesPerRequest is the number of tables that Describe asks for at a time, if one response cannot
// hold them all.
const tablesPerRequest = 250

// Describe returns the definitions of the tables on a primary that are named in only, or of all.
func (c Client) Describe(
	ctx context.Context, p shards.Primary, dbName string, only []string,
) ([]*tabletv1.TableSchema, error) {
	get := func(req *tabletv1.GetSchemaRequest) ([]*tabletv1.TableSchema, error) {
		req.Database = &dbName
		resp, err := c.Agents.Agent(p.Tablet).GetSchema(ctx, connect.NewRequest(req))
		if err != nil {
			return nil, err
		}
		return resp.Msg.GetTables(), nil
	}
	tables, err := get(&tabletv1.GetSchemaRequest{Tables: only})
	if connect.CodeOf(err) != connect.CodeResourceExhausted {
		return tables, err
	}
	listed, err := get(&tabletv1.GetSchemaRequest{Tables: only, SizesOnly: new(true)})
	if err != nil {
		return nil, err
	}
	for batch := range slices.Chunk(listed, tablesPerRequest) {
		names := make([]string, len(batch))
		for i, t := range batch {
			names[i] = t.GetName()
		}
		described, err := get(&tabletv1.GetSchemaRequest{Tables: names})
		if err != nil {
			return nil, err
		}
		// MariaDB matches a list of names without regard to case.
		tables = append(tables, slices.DeleteFunc(described, func(t *tabletv1.TableSchema) bool {
			return !slices.Contains(names, t.GetName())
		})...)
	}
	return tables, nil
}

// Placed returns the vschemas together with the catalog of a database on one of its shards. The
// catalog is empty if the vschema says nothing about any table.
func (c Client) Placed(ctx context.Context, database, shard string) (constraint.Schema, error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return constraint.Schema{}, err
	}
	db := vschemas.Database(database)
	if db == nil {
		return constraint.Schema{}, errcode.New(errcode.NoSuchDatabase, database)
	}
	if len(db.Tables()) == 0 && !db.AutoShard {
		return constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0)}, nil
	}
	current, err := c.ReadCatalog(ctx, database, shard)
	if err != nil {
		return constraint.Schema{}, err
	}
	return schemaOf(vschemas, current), nil
}

// Supplement adds the placement and the remote foreign keys to the definitions that Describe has
// returned for a shard.
func (c Client) Supplement(ctx context.Context, database, shard string, tables []*tabletv1.TableSchema) error {
	s, err := c.Placed(ctx, database, shard)
	if err != nil {
		return err
	}
	for _, described := range tables {
		if t := s.VSchema.Database(database).Resolve(described.GetName()); t != nil {
			described.CreateStatement = new(placement.SupplementOf(s.Catalog, t).Apply(described.GetCreateStatement()))
		}
	}
	return nil
}
