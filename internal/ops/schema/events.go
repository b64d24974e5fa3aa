package schema

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A scheduled event that uses no sharded table exists on the home shard alone. See
// docs/design/unsharded-tables.md.

// homeOfEvents returns the name of the home shard, or "" if all events of db, which may be nil,
// belong on all of its shards.
func homeOfEvents(db *vschema.Database) string {
	if db == nil || !db.Sharded {
		return ""
	}
	home := vschema.Locate(db.Shards, db.Home)
	if home < 0 || len(db.Shards) == 1 {
		return ""
	}
	return db.Shards[home].Name
}

// EventsAtHome returns the names of the events that the other shards of a database are meant to
// lack, and the shard that has them.
func (c Client) EventsAtHome(ctx context.Context, database string) (events []string, home string, _ error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, "", err
	}
	db := vschemas.Database(database)
	if home = homeOfEvents(db); home == "" {
		return nil, "", nil
	}
	current, err := c.ReadCatalog(ctx, database, home)
	if err != nil {
		return nil, "", err
	}
	schema := schemaOf(vschemas, current)
	for _, r := range current.Routines() {
		if r.Kind == catalog.Event && schema.EventAtHome(db, r) {
			events = append(events, r.Name)
		}
	}
	return events, home, nil
}

// placeEvents sets b.onlyOn for the statements about events that belong on the home shard.
func (b *batch) placeEvents(ctx context.Context, vschemas *vschema.Cluster, db *vschema.Database) error {
	home := homeOfEvents(db)
	if home == "" || !slices.ContainsFunc(b.statements, isAboutEvent) {
		return nil
	}
	atHome, err := b.ReadCatalog(ctx, db.Name, home)
	if err != nil {
		return err
	}
	other := slices.IndexFunc(db.Shards, func(s vschema.ShardInfo) bool { return s.Name != home })
	elsewhere, err := b.ReadCatalog(ctx, db.Name, db.Shards[other].Name)
	if err != nil {
		return err
	}
	b.onlyOn, err = eventShards(schemaOf(vschemas, atHome), elsewhere, b.statements, b.call.Retry)
	return err
}

func isAboutEvent(sql string) bool {
	stmt, _ := parse.Parse([]byte(sql), parse.Mode{MariaDB: true, Version: parse.AnyVersion})
	x := ddl.Of(stmt) // the servers report syntax errors
	return x != nil && x.Object == catalog.Event
}

// eventShards maps the index of each statement that must run on the home shard alone to the name of
// that shard. schema has the home's catalog, and elsewhere is that of another shard. isRetry is
// true if some shards may have run some of the statements.
func eventShards(
	schema constraint.Schema, elsewhere *catalog.Database, statements []string, isRetry bool,
) (map[int]string, error) {
	db := schema.VSchema.Database(elsewhere.Name)
	atHome := schema.Catalog.Database(db.Name)
	// isHomeOnly has an entry for each existing event, under its lower-case name.
	isHomeOnly := map[string]bool{}
	for _, shard := range []*catalog.Database{atHome, elsewhere} {
		for _, r := range shard.Routines() {
			if r.Kind == catalog.Event {
				isHomeOnly[strings.ToLower(r.Name)] = shard == atHome
			}
		}
	}

	onlyOn := map[int]string{}
	draft := ddl.NewDraft(atHome, schema.Mode)
	for i, sql := range statements {
		stmt, _ := parse.Parse([]byte(sql), schema.Mode) // the servers report syntax errors
		x := ddl.Of(stmt)
		if x == nil {
			continue
		}
		draft.Apply([]byte(sql), x)
		if x.Object != catalog.Event {
			continue
		}
		name := strings.ToLower(x.Name.Name.Name)
		homeOnly, exists := isHomeOnly[name]
		event := slices.IndexFunc(draft.Routines, func(r *catalog.Routine) bool {
			return r.Kind == catalog.Event && strings.EqualFold(r.Name, name)
		})
		hasBody := x.Stored != nil && x.Stored.Body != parse.Span{}
		replacesBody := x.Verb == "ALTER" || x.OrReplace
		switch {
		case hasBody && event >= 0:
			predicted := schemaOf(schema.VSchema, catalog.Merge(db.Name, &draft.Shard))
			belongsAtHome := predicted.EventAtHome(db, draft.Routines[event])
			// The first attempt may have created the event on some of the shards that need it.
			if !exists || isRetry && x.Verb == "CREATE" {
				homeOnly = belongsAtHome
			}
			if replacesBody && homeOnly != belongsAtHome {
				return nil, constraint.EventChangesShard(x.Name.Name.Name, belongsAtHome)
			}
			isHomeOnly[name] = homeOnly
		case !exists:
			// The first attempt may have dropped it. The home's agent knows, and the others would
			// fail.
			homeOnly = isRetry
		}
		if x.Verb == "DROP" {
			delete(isHomeOnly, name)
		}
		if homeOnly {
			onlyOn[i] = homeOfEvents(db)
		}
	}
	return onlyOn, nil
}
