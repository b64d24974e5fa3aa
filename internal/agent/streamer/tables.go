package streamer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// part is one database of a stream's movement that the stream's source has.
type part struct {
	*reshardv1.Movement
	// further is nil for the database that the movement's ends name.
	further *reshardv1.MovedDatabase
	// database is the name on the source.
	database string
	// isFirstSource is true if this source supplies the tables that every source of the part has in
	// full.
	isFirstSource bool
	// onlyOn is the value for copier.Table.OnlyOn.
	onlyOn *int
}

// parts returns the databases that this stream carries. targets is the result of move.TargetsOf.
func (s *stream) parts(targets []int) []part {
	var out []part
	for i, p := range move.Parts(s.movement) {
		source := slices.IndexFunc(p.GetSources(), s.isLocalShard)
		if source < 0 {
			continue
		}
		next := part{Movement: p, database: p.GetSources()[source].GetDatabase(), isFirstSource: source == 0}
		if i > 0 {
			next.further = s.movement.GetDatabases()[i-1]
		}
		if next.further != nil && !next.further.GetSpread() {
			// This source and that target both contain the home, so the stream has that target.
			next.onlyOn = new(slices.IndexFunc(targets, func(at int) bool {
				return s.movement.GetTargets()[at].GetShard() == p.GetTargets()[0].GetShard()
			}))
		}
		out = append(out, next)
	}
	return out
}

// moves reports whether this stream carries a table. If every source has all rows, only the first
// source does.
func (p part) moves(t *reshardv1.MovedTable) bool { return t.GetOnSources() != nil || p.isFirstSource }

func (p part) id(table string) string { return move.TableID(p.Movement, table) }

// target returns a session on a target that has the database, and its name there.
func (p part) target(cfg *copier.Config) (*client.Conn, string) {
	at := 0
	if p.onlyOn != nil {
		at = *p.onlyOn
	}
	return cfg.Targets[at].Conn, p.GetTargets()[0].GetDatabase()
}

// loadedPart is what a stream reads from the servers about a part. It is immutable.
type loadedPart struct {
	spec *reshardv1.MovedDatabase
	// tables has those that the stream copies, in the order of the movement. referenceParents has
	// the parents that the first source supplies, if this is another one. Its own copies of them
	// cascade into its own rows.
	tables, referenceParents []copier.Table
	keys                     []catalog.Reference
	// sizes holds the estimated row counts, by table ID.
	sizes map[string]uint64
}

// partCache keeps the further databases of a stream from one run to the next. A run ends at each
// DDL statement and whenever a table joins, and reading thousands of databases takes far longer
// than applications leave between those.
type partCache struct {
	// resumes is the movement's count of that name. An operator may alter the targets before a
	// resume.
	resumes uint32
	// parts maps the name of a database on the source to a *loadedPart.
	parts sync.Map
}

// forget makes the next run read the databases of the given tables again.
func (c *partCache) forget(tables map[string]string) {
	c.parts.Range(func(database, loaded any) bool {
		for _, t := range loaded.(*loadedPart).tables {
			if _, listed := tables[t.ID()]; listed {
				c.parts.Delete(database)
			}
		}
		return true
	})
}

// loadTables sets the tables and cascades of cfg, and records the tables' estimated sizes in the
// stream status. The targets must be connected, and the Recovery set.
func (s *stream) loadTables(
	ctx context.Context, source *client.Conn, cfg *copier.Config, parts []part, useLoadData bool,
) error {
	byDatabase := make(map[string]part, len(parts))
	for _, p := range parts {
		byDatabase[p.database] = p
	}
	s.cache.parts.Range(func(database, _ any) bool {
		if _, isMoved := byDatabase[database.(string)]; !isMoved {
			s.cache.parts.Delete(database)
		}
		return true
	})
	sizes := map[string]uint64{}
	var keys []catalog.Reference
	var referenceParents []copier.Table
	for _, p := range parts {
		loaded, err := s.cachedPart(ctx, source, cfg, p)
		if err != nil {
			return err
		}
		for _, t := range loaded.tables {
			if useLoadData {
				t.Table = t.WithLoadData()
			}
			cfg.Tables = append(cfg.Tables, t)
			sizes[t.ID()] = loaded.sizes[t.ID()]
		}
		referenceParents = append(referenceParents, loaded.referenceParents...)
		for _, k := range loaded.keys {
			parent, isMoved := p, true
			if k.ParentDatabase != "" {
				parent, isMoved = byDatabase[k.ParentDatabase]
			}
			if isMoved {
				k.ChildTable = p.id(k.ChildTable)
				k.ParentTable = parent.id(k.ParentTable)
				keys = append(keys, k)
			}
		}
	}
	s.status.start(sizes)
	if len(keys) > 0 {
		cfg.Cascades = copier.NewCascades(keys, cfg.Tables, referenceParents, cfg.TargetDatabase)
	}
	return nil
}

// cachedPart is loadPart with the stream's partCache.
func (s *stream) cachedPart(ctx context.Context, source *client.Conn, cfg *copier.Config, p part) (*loadedPart, error) {
	// Under the other policies, definitions change without the stream's doing.
	isCacheable := p.further != nil && cfg.OnDDL == copier.ApplyDDL
	// A suspension of this run is not in the record, so the result would lack a table later on.
	if len(cfg.Recovery.Suspend) > 0 {
		isCacheable = isCacheable && !slices.ContainsFunc(p.GetTables(), func(t *reshardv1.MovedTable) bool {
			return cfg.Recovery.Suspend[p.id(t.GetName())] != ""
		})
	}
	if cached, ok := s.cache.parts.Load(p.database); ok && isCacheable {
		loaded := cached.(*loadedPart)
		if sameTables(loaded.spec, p.further) {
			return loaded, nil
		}
	}
	s.cache.parts.Delete(p.database)
	loaded, err := s.loadPart(ctx, source, cfg, p)
	if err == nil && isCacheable {
		s.cache.parts.Store(p.database, loaded)
	}
	return loaded, err
}

// sameTables reports whether a stream sees no difference between two versions of a database.
func sameTables(a, b *reshardv1.MovedDatabase) bool {
	equal := func(x, y *reshardv1.MovedTable) bool { return proto.Equal(x, y) }
	sameDatabase := a.GetName() == b.GetName() && a.GetId() == b.GetId() && a.GetSpread() == b.GetSpread()
	return sameDatabase && slices.EqualFunc(a.GetTables(), b.GetTables(), equal)
}

// loadPart reads the tables of a part that this source must move, and their cascades.
func (s *stream) loadPart(ctx context.Context, source *client.Conn, cfg *copier.Config, p part) (*loadedPart, error) {
	loaded := &loadedPart{spec: p.further, sizes: map[string]uint64{}}
	var specs []*reshardv1.MovedTable
	for _, t := range p.GetTables() {
		if p.moves(t) && !skips(cfg.Recovery, p.id(t.GetName())) {
			specs = append(specs, t)
		}
	}
	// A stream that follows DDL needs the definitions at its own position. The targets have those,
	// while the source may be ahead.
	schemaConn, schemaDB := source, p.database
	if cfg.OnDDL != copier.StopAtDDL {
		schemaConn, schemaDB = p.target(cfg)
	}
	definitions, err := loadDefinitions(ctx, schemaConn, schemaDB, specs)
	// An operator can restore a table that a target lacks, but not one that the source has dropped.
	if errors.Is(err, tabledef.ErrNoTable) && schemaConn == source {
		return nil, fmt.Errorf("%w: %w", errSourceTable, err)
	}
	if err != nil {
		return nil, err
	}
	for _, spec := range specs {
		t, err := s.describeMoved(p, spec, definitions[spec.GetName()])
		if err != nil {
			return nil, err
		}
		loaded.tables = append(loaded.tables, t)
	}
	// The estimates open every table, and the reverse streams of a reshard have no copy phase.
	isReverse := move.Reshards(p.Movement) && p.GetGeneration() > 1
	if len(specs) > 0 && !isReverse {
		rows, err := tabledef.EstimateRows(ctx, source, p.database)
		if err != nil {
			return nil, err
		}
		for name, n := range rows {
			loaded.sizes[p.id(name)] = n
		}
	}
	if loaded.keys, err = tabledef.CascadingKeysInto(ctx, source, p.database); err != nil {
		return nil, err
	}
	// The run would not know the real parent of such a key, and so would miss its cascades.
	if at := slices.IndexFunc(loaded.keys, shadow.IsMovingKey); at >= 0 && move.Reshards(p.Movement) {
		return nil, fmt.Errorf("read the keys of table %s: %w", loaded.keys[at].ChildTable, shadow.ErrParentIsMoving)
	}
	loaded.referenceParents, err = p.loadReferenceParents(ctx, source, loaded.keys)
	return loaded, err
}

// loadDefinitions returns the given tables by name.
func loadDefinitions(
	ctx context.Context, conn *client.Conn, database string, specs []*reshardv1.MovedTable,
) (map[string]*move.Table, error) {
	if len(specs) == 0 {
		return nil, nil
	}
	names := make([]string, len(specs))
	for i, t := range specs {
		names[i] = t.GetName()
	}
	list, err := tabledef.Load(ctx, conn, database, names)
	if err != nil {
		return nil, err
	}
	tables := tablesByName(list)
	for _, name := range names {
		if tables[name] == nil {
			return nil, fmt.Errorf("%w: database %s spells %s differently", tabledef.ErrNoTable, database, name)
		}
	}
	return tables, nil
}

func tablesByName(list []*move.Table) map[string]*move.Table {
	tables := make(map[string]*move.Table, len(list))
	for _, t := range list {
		tables[t.Name] = t
	}
	return tables
}

// describeMoved combines a table's entry in the movement with its definition.
func (s *stream) describeMoved(p part, spec *reshardv1.MovedTable, t *move.Table) (copier.Table, error) {
	onSources, onTargets := spec.GetOnSources(), spec.GetOnTargets()
	// The definition may come from a target, but the stream reads the table on the source.
	t = t.WithName(p.database, spec.GetName()).WithID(p.id(spec.GetName()))
	// The gateways assign the IDs of other tables, and a cutover to another database reads the
	// counters.
	isUnsharded := p.onlyOn != nil || move.IsPinned(onTargets)
	if isUnsharded && move.Reshards(p.Movement) {
		t = t.KeepingCounter()
	}
	out := copier.Table{
		Table: t, TargetName: spec.GetInto(), SingleSource: onSources == nil, OnlyOn: p.onlyOn,
		ShardingColumns: slices.Concat(onSources.GetColumns(), onTargets.GetColumns()),
		IsShadow:        move.KindOf(p.Movement) == move.KindPlacement,
	}
	var err error
	if out.Placement, err = t.PlacementFromProto(onTargets); err != nil || onSources == nil {
		return out, err
	}
	own, err := vindex.ParseShardName(s.cfg.Shard)
	if err != nil {
		return out, err
	}
	if id := move.PinnedID(onSources); id != nil {
		out.NoRows = !own.Contains(id)
	}
	if len(p.GetSources()) == 1 {
		return out, nil
	}
	// A row can move between sources, whose streams then race for it on the target.
	out.Table = t.MultiSource(onSources.GetColumns())
	out.Owner = &copier.Owner{Range: own}
	out.Owner.Placement, err = out.PlacementFromProto(onSources)
	return out, err
}

// loadReferenceParents returns the value for loadedPart.referenceParents.
func (p part) loadReferenceParents(
	ctx context.Context, source *client.Conn, keys []catalog.Reference,
) ([]copier.Table, error) {
	isParent := map[string]bool{}
	for _, k := range keys {
		if k.ParentDatabase == "" {
			isParent[k.ParentTable] = true
		}
	}
	var specs []*reshardv1.MovedTable
	for _, t := range p.GetTables() {
		if !p.moves(t) && t.GetInto() == "" && isParent[t.GetName()] {
			specs = append(specs, t)
		}
	}
	definitions, err := loadDefinitions(ctx, source, p.database, specs)
	if err != nil {
		return nil, fmt.Errorf("read the parents of foreign keys: %w", err)
	}
	var out []copier.Table
	for _, spec := range specs {
		out = append(out, copier.Table{Table: definitions[spec.GetName()].WithID(p.id(spec.GetName()))})
	}
	return out, nil
}
