package streamer

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// relateTables puts cfg.Tables into the order of the movement, in which parents come first. It
// then sets their owners, and their cascades.
func (s *stream) relateTables(ctx context.Context, source *client.Conn, cfg *copier.Config) error {
	cfg.IgnoreTriggers = move.MovesObjects(s.movement)
	specs := s.movement.GetTables()
	from := s.movement.GetSources()[s.source]
	position := func(name string) int {
		return slices.IndexFunc(specs, func(t *reshardv1.MovedTable) bool { return t.GetName() == name })
	}
	slices.SortStableFunc(cfg.Tables, func(a, b copier.Table) int { return position(a.Name) - position(b.Name) })
	for i, t := range cfg.Tables {
		own := specs[position(t.Name)].GetOnSources()
		if own == nil || len(s.movement.GetSources()) == 1 {
			continue
		}
		placement, err := t.PlacementFromProto(own)
		if err != nil {
			return err
		}
		keyRange, err := vindex.ParseShardName(from.GetShard())
		if err != nil {
			return err
		}
		cfg.Tables[i].Owner = &copier.Owner{Placement: placement, Range: keyRange}
	}
	keys, err := tabledef.CascadingKeys(ctx, source, from.GetDatabase())
	if err != nil || len(keys) == 0 {
		return err
	}
	others, err := s.referenceParents(ctx, source, keys)
	if err != nil {
		return err
	}
	cfg.Cascades = copier.NewCascades(keys, cfg.Tables, others, cfg.TargetDatabase)
	return nil
}

// referenceParents returns the parent tables that the first source supplies, if this is another
// one. Its own copies of them cascade into its own rows.
func (s *stream) referenceParents(
	ctx context.Context, source *client.Conn, keys []catalog.Reference,
) (out []copier.Table, _ error) {
	if s.source == 0 {
		return nil, nil
	}
	var names []string
	for _, t := range s.movement.GetTables() {
		onEverySource := t.GetOnSources() == nil && t.GetInto() == ""
		isParent := slices.ContainsFunc(keys, func(k catalog.Reference) bool { return k.ParentTable == t.GetName() })
		if onEverySource && isParent {
			names = append(names, t.GetName())
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	list, err := tabledef.Load(ctx, source, s.movement.GetSources()[s.source].GetDatabase(), names)
	if err != nil {
		return nil, fmt.Errorf("read the parents of foreign keys: %w", err)
	}
	for _, t := range list {
		out = append(out, copier.Table{Table: t})
	}
	return out, nil
}
