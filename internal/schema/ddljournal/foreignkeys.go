package ddljournal

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/keycheck"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// foreignKey is a new remote foreign key. It need not be in a stored vschema yet.
type foreignKey struct {
	keycheck.Key
	// Definition is the key as the servers would print it.
	Definition string
}

func foreignKeyOf(key *vschema.ForeignKey, f *flavor.Flavor) foreignKey {
	return foreignKey{Key: keycheck.KeyOf(key), Definition: key.ForeignKey.SQL(f)}
}

// hasOrphan reports whether a row of the key's child has no parent. Applications write both tables
// meanwhile, unless the client holds locks on them.
func hasOrphan(ctx context.Context, cluster Cluster, key foreignKey, holdsLocks bool) (bool, error) {
	if holdsLocks {
		return keycheck.HasOrphanWhileLocked(ctx, key.Key,
			func(ctx context.Context, database, shard string) (*client.Conn, func(bool), error) {
				c, err := cluster.Connect(ctx, AsReader, Session{}, database, shard)
				if err != nil {
					return nil, nil, err
				}
				return c.Conn, c.Release, nil
			})
	}
	return keycheck.HasOrphan(ctx, key.Key,
		func(ctx context.Context, database, shard string) (*client.Conn, func(), error) {
			c, err := cluster.Connect(ctx, AsReader, Session{}, database, shard)
			if err != nil {
				return nil, nil, err
			}
			return c.Conn, func() { c.Release(false) }, nil
		})
}

// violation returns the error of a server for rows that violate a new key.
func violation(key foreignKey) error {
	return wire.Errorf(errno.NoParentRow,
		"Cannot add or update a child row: a foreign key constraint fails (%s.%s, %s)",
		value.Ident(key.Database), value.Ident(key.Table), key.Definition)
}

// checkNewKeys looks for orphans before anything changes. The check after the decision could remove
// the key again, but not its index or the effects of the statement's other clauses.
func (o *firstOwner) checkNewKeys(ctx context.Context, d *decision, p *plan) error {
	if o.HoldsLocks {
		for _, key := range p.NewKeys {
			if err := o.admitUnderLocks(ctx, key); err != nil {
				return err
			}
		}
	}
	// The ALTER TABLE of a conversion needs connections of its own, which would wait for the
	// session's locks. It may follow the point of no return.
	if o.HoldsLocks && len(p.Conversions) > 0 {
		return errcode.New(errcode.Unsupported, "changing who enforces a foreign key under LOCK TABLES",
			"run UNLOCK TABLES first")
	}
	violated, err := d.ViolatedKey(o.queryAsReader(ctx, d))
	if err != nil {
		return err
	}
	for i, key := range p.NewKeys {
		compiled := d.Validate[i]
		if compiled == violated {
			return violation(key)
		}
		// A column that the statement adds or converts has no values to check yet.
		if !d.keepsColumns(compiled.Child, key.Columns) || !d.keepsColumns(compiled.Parent, key.ParentColumns) {
			continue
		}
		waiting, cancel := o.interruptible(ctx)
		found, err := hasOrphan(waiting, o.client, key, o.HoldsLocks)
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

// admitUnderLocks refuses a new key unless the connections that hold the client's table locks can
// read both of its tables. The client's later writes to the child need the parent's lock too.
func (o *firstOwner) admitUnderLocks(ctx context.Context, key foreignKey) error {
	refuse := func(condition, next string) error {
		return errcode.New(errcode.Unsupported, "checking a foreign key across shards under LOCK TABLES "+condition,
			next+", or run UNLOCK TABLES first")
	}
	if o.MayNotRead {
		return refuse("without the SELECT privilege on both tables", "grant it")
	}
	if ddl.Renames(o.ddl) { // the check would use a name that the client may not have locked
		return refuse("in a statement that renames a table or column", "use two statements")
	}
	database := cmp.Or(key.ParentDatabase, key.Database)
	for _, shard := range key.ParentShards {
		var isLocked bool
		var definition string
		err := withConn(ctx, o.client, AsReader, Session{}, database, shard.Name, func(c *Conn) (err error) {
			isLocked = c.HoldsLocks
			if _, _, err = c.QueryAll(ctx, "SELECT 1 FROM "+rowsOf(key.ParentTable)+" LIMIT 0"); err == nil {
				definition, err = showCreate(ctx, c, value.Ident(key.ParentTable))
			}
			return err
		})
		if errno.Is(err, errno.TableNotLocked) || err == nil && !isLocked {
			return refuse("without a lock on table "+key.ParentTable, "lock that table too")
		}
		if err != nil {
			return err
		}
		if parse.Lexemes([]byte(definition), o.Mode).Starts("CREATE", "TEMPORARY") {
			return refuse("while a temporary table hides table "+key.ParentTable, "drop the temporary table")
		}
	}
	return nil
}

// queryAsReader returns a query that needs no privilege of the client.
func (x *execution) queryAsReader(ctx context.Context, d *decision) constraint.Query {
	return func(database, sql string) (map[string][]string, error) {
		var mu sync.Mutex
		answers := map[string][]string{}
		return answers, fanout.All(fanout.Shards, shardNames(d.before.VSchema.Database(database)),
			func(_ int, shard string) error {
				return withConn(ctx, x.client, AsReader, Session{}, database, shard, func(c *Conn) error {
					_, rows, err := c.QueryAll(ctx, sql)
					mu.Lock()
					defer mu.Unlock()
					for _, row := range rows {
						answers[shard] = append(answers[shard], row[0].String())
					}
					return err
				})
			})
	}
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
		found, err := hasOrphan(waiting, j.cluster, key, j.holdsLocks())
		switch {
		case found:
			return violation(key), nil
		case j.interruption() != nil && err != nil:
			return j.interruption(), nil
		case errno.Is(err, errno.LockWaitTimeout):
			return err, nil
		// Another attempt would fail too, and another owner would wait for the client's locks.
		case err != nil && j.holdsLocks():
			return err, nil
		case err != nil:
			return nil, err
		}
	}
	return nil, nil
}

// removeKeys takes the new keys out of the vschemas again.
func (j *job) removeKeys(ctx context.Context, w *run.Work) error {
	err := j.editVSchemas(ctx, w, func(database string, doc *vschema.Document, _ *vschema.Barriers) bool {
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
	if err == nil {
		// The client's next write must not fail because of such a key. A gateway that misses the
		// fence only enforces the key a little longer, which damages no rows.
		_ = j.fence(ctx, j.plan.Fences)
	}
	return err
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
		if err := fanout.All(fanout.Shards, shards, func(_ int, shard string) error {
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
