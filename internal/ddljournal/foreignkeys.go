package ddljournal

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// ForeignKey is a new remote foreign key. It need not be in a stored vschema yet.
type ForeignKey struct {
	// ParentDatabase is the name that clients use, and empty for Database.
	catalog.ForeignKey
	Database, Table string
	// Shards and ParentShards are the serving shards that can have rows of the child and of the
	// parent. One stands for all copies of a reference table.
	Shards, ParentShards []string
	// Definition is the key as the servers would print it.
	Definition string
}

func foreignKeyOf(key *vschema.ForeignKey, f *flavor.Flavor) ForeignKey {
	return ForeignKey{
		ForeignKey: key.ForeignKey, Database: key.Child.Database.Name, Table: key.Child.Name,
		Shards: shardsWithRows(key.Child), ParentShards: shardsWithRows(key.Parent), Definition: key.ForeignKey.SQL(f),
	}
}

func shardsWithRows(t *vschema.Table) []string {
	switch t.Placement() {
	case vschema.Sharded:
		return shardNames(t.Database)
	case vschema.Reference:
		return []string{shardOf(t.Database, t.Database.Home)}
	}
	return []string{shardOf(t.Database, t.KeyspaceID())}
}

// hasOrphan reports whether a row of the key's child has no parent. Applications write both tables
// meanwhile. An error with a code is final.
func hasOrphan(ctx context.Context, cluster Cluster, key ForeignKey) (bool, error) {
	var filled []string
	for _, column := range key.Columns {
		filled = append(filled, value.Ident(column)+" IS NOT NULL")
	}
	sql := "SELECT 1 FROM " + rowsOf(key.Table) + " WHERE " + strings.Join(filled, " AND ") + " LIMIT 1"
	return false, eachShard(key.Shards, func(_ int, shard string) error {
		return withConn(ctx, cluster, AsReader, Session{}, key.Database, shard, func(c *Conn) error {
			_, rows, err := c.QueryAll(ctx, sql)
			if len(rows) > 0 {
				return errcode.New(errcode.Unsupported, "checking existing rows against a foreign key across shards",
					"check them yourself, and add the key with foreign_key_checks = 0")
			}
			return err
		})
	})
}

// violation returns the error of a server for rows that violate a new key.
func violation(key ForeignKey) error {
	return wire.Errorf(errno.NoParentRow, "Cannot add or update a child row: a foreign key constraint fails (%s.%s, %s)",
		value.Ident(key.Database), value.Ident(key.Table), key.Definition)
}

// checkNewKeys looks for orphans before anything changes. The check after the decision could remove
// the key again, but not its index or the effects of the statement's other clauses.
func (o *firstOwner) checkNewKeys(ctx context.Context, d *decision, p *plan) error {
	for i, key := range p.NewKeys {
		compiled := d.Validate[i]
		// A column that the statement adds or converts has no values to check yet.
		if !d.keepsColumns(compiled.Child, key.Columns) || !d.keepsColumns(compiled.Parent, key.ParentColumns) {
			continue
		}
		waiting, cancel := o.interruptible(ctx)
		found, err := hasOrphan(waiting, o.client, key)
		cancel()
		if found {
			return violation(key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// keepsColumns reports whether some columns of a table exist before the statement as they are
// afterward.
func (d *decision) keepsColumns(t *vschema.Table, columns []string) bool {
	before := d.before.Catalog.Table(t.Database.Name, t.Name)
	after := d.After.Catalog.Table(t.Database.Name, t.Name)
	return !ddl.Renames(d.x.ddl) && !slices.ContainsFunc(columns, func(column string) bool {
		old, next := before.Column(column), after.Column(column)
		return old == nil || next == nil || !reflect.DeepEqual(old.Type, next.Type)
	})
}

// validateKeys returns the client's error if the rows violate a key that all gateways enforce by
// now. Rows may have been written without it since checkNewKeys.
func (j *job) validateKeys(ctx context.Context) (rejection, err error) {
	waiting, cancel := j.interruptible(ctx)
	defer cancel()
	for _, key := range j.plan.NewKeys {
		found, err := hasOrphan(waiting, j.cluster, key)
		switch {
		case found:
			return violation(key), nil
		case j.interruption() != nil && err != nil:
			return j.interruption(), nil
		case errcode.Has(err, errcode.Unsupported):
			return err, nil
		case err != nil:
			return nil, err
		}
	}
	return nil, nil
}

// removeKeys takes the new keys out of the vschemas again. A gateway that still enforces one does
// no harm, so no fence follows.
func (j *job) removeKeys(ctx context.Context, w *run.Work) error {
	return j.editVSchemas(ctx, w, func(database string, doc *vschema.Document) bool {
		for _, key := range j.plan.NewKeys {
			entry, isDeclared := doc.Tables[key.Table]
			if key.Database != database || !isDeclared {
				continue
			}
			entry.ForeignKeys = slices.DeleteFunc(entry.ForeignKeys, func(d vschema.ForeignKeyDoc) bool {
				return d.Name == key.Name
			})
			doc.Tables[key.Table] = entry
			if sameJSON(entry, vschema.TableDoc{FromDDL: true}) {
				delete(doc.Tables, key.Table)
			}
		}
		return false
	})
}

// convert moves the foreign keys of one direction between the servers and the vschemas. It returns
// the tables that it has changed.
func (j *job) convert(ctx context.Context, toRemote bool) (changed []name, _ error) {
	for _, conversion := range j.plan.Conversions {
		if conversion.ToRemote != toRemote {
			continue
		}
		d, err := j.topo.ResolveDatabase(ctx, conversion.Database)
		if err != nil {
			return changed, err
		}
		var shards []string
		for _, shard := range d.Shards {
			shards = append(shards, shard.GetName())
		}
		changed = append(changed, name{conversion.Database, conversion.Table})
		if err := eachShard(shards, func(_ int, shard string) error {
			return j.withSystem(ctx, conversion.Database, shard, func(c *Conn) error {
				return runConversion(ctx, c, conversion)
			})
		}); err != nil {
			return changed, err
		}
	}
	return changed, nil
}

// runConversion adds or drops a key on one server, unless an earlier attempt has.
func runConversion(ctx context.Context, c *Conn, conversion placement.Conversion) error {
	text, err := showCreate(ctx, c, value.Ident(conversion.Table))
	if err != nil || text == "" {
		return err
	}
	def, err := ddl.ParseDefinition(text)
	if err != nil {
		return run.Permanent(err)
	}
	isOnServer := slices.ContainsFunc(parse.ElementsOf[*parse.ForeignKeyDef](def.Elements),
		func(key *parse.ForeignKeyDef) bool { return strings.EqualFold(key.Name.Name, conversion.Key) })
	if isOnServer != conversion.ToRemote {
		return nil
	}
	_, err = c.Exec(ctx, conversion.SQL)
	return permanentIfRefused(err)
}
