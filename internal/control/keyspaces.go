package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// keyspaceService implements KeyspaceService. The schema methods are in schema.go and vschema.go.
type keyspaceService struct{ *Server }

// CreateKeyspace implements the API. It is atomic for up to topo.ShardsPerTxn shards. Beyond that,
// a repeated call adds the shards that are missing.
func (s keyspaceService) CreateKeyspace(
	ctx context.Context, req *connect.Request[controlv1.CreateKeyspaceRequest],
) (*connect.Response[controlv1.CreateKeyspaceResponse], error) {
	m := req.Msg
	for i, name := range m.GetShards() {
		if err := topo.ValidateShardName(name); err != nil {
			return nil, err
		}
		for _, other := range m.GetShards()[:i] {
			if topo.ShardsOverlap(name, other) {
				return nil, connect.NewError(connect.CodeInvalidArgument,
					fmt.Errorf("shards %s and %s overlap", other, name))
			}
		}
	}
	if _, ok := topov1.Durability_name[int32(m.GetDurability())]; !ok {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			fmt.Errorf("unknown durability %d", m.GetDurability()))
	}
	if m.GetDbName() != "" {
		if err := topo.ValidateKeyspaceName(m.GetDbName()); err != nil {
			return nil, fmt.Errorf("database name: %w", err)
		}
	}
	if err := validateCellNames(m.GetPrimaryCells()); err != nil {
		return nil, err
	}
	rec := &topov1.Keyspace{
		Name: new(m.GetName()), Durability: m.Durability, CreatedAt: timestamppb.New(time.Now()),
	}
	if cells := m.GetPrimaryCells(); len(cells) > 0 {
		rec.PrimaryCells = &topov1.NameList{Names: cells}
	}
	if m.GetDbName() != "" {
		rec.DbName = m.DbName
	}
	// The node also does this when it starts, but etcd may have been slow, and the first keyspace
	// ends the chance.
	if err := clusterversion.Create(ctx, s.Topo, upgrade.Own()); err != nil {
		return nil, err
	}
	if err := s.schemas().PrepareForKeyspace(ctx, m.GetName()); err != nil {
		return nil, err
	}
	err := s.Topo.CreateKeyspace(ctx, rec, missingShards(m, nil)...)
	existed := errors.Is(err, topo.ErrExists)
	if err != nil && !existed {
		return nil, err
	}
	if existed {
		// If this read fails, so do the following ones.
		if d, err := s.Topo.Database(ctx, m.GetName()); err == nil && d.Keyspace != m.GetName() {
			return nil, errcode.New(errcode.RecordExists, "in keyspace "+d.Keyspace+", a database", d.Name)
		}
	}
	if existed && !m.GetIfNotExists() {
		if err := s.checkUnfinished(ctx, m); err != nil {
			return nil, err
		}
	}
	for more := existed || len(m.GetShards()) > topo.ShardsPerTxn; more; {
		err := s.Topo.CreateShards(ctx, m.GetName(), func(existing []*topov1.Shard) ([]*topov1.Shard, error) {
			batch := missingShards(m, existing)
			more = len(batch) == topo.ShardsPerTxn
			return batch, nil
		})
		if err != nil {
			return nil, err
		}
	}
	rec, _, err = s.Topo.Keyspace(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	shards, err := s.Topo.Shards(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.CreateKeyspaceResponse{Keyspace: rec, Shards: shards}), nil
}

// missingShards returns the records of the next topo.ShardsPerTxn requested shards that do not
// exist. It omits those that overlap a serving shard: only CreateShard adds such a shard.
func missingShards(m *controlv1.CreateKeyspaceRequest, existing []*topov1.Shard) (batch []*topov1.Shard) {
	for _, name := range m.GetShards() {
		if len(batch) == topo.ShardsPerTxn {
			break
		}
		exists := slices.ContainsFunc(existing, func(s *topov1.Shard) bool { return s.GetName() == name })
		if !exists && servingOverlap(existing, name) == "" {
			batch = append(batch, newShard(m.GetName(), name, true))
		}
	}
	return batch
}

// checkUnfinished returns RecordExists unless an existing keyspace is what an interrupted attempt
// of the request leaves: it has the requested settings, and only some of the requested shards.
func (s keyspaceService) checkUnfinished(ctx context.Context, m *controlv1.CreateKeyspaceRequest) error {
	rec, _, err := s.Topo.Keyspace(ctx, m.GetName())
	if err != nil {
		return err
	}
	shards, err := s.Topo.Shards(ctx, m.GetName())
	if err != nil {
		return err
	}
	exists := errcode.New(errcode.RecordExists, "keyspace", m.GetName())
	otherSettings := rec.GetDurability() != m.GetDurability() || rec.GetDbName() != m.GetDbName()
	otherShards := slices.ContainsFunc(shards, func(s *topov1.Shard) bool {
		return !slices.Contains(m.GetShards(), s.GetName())
	})
	switch {
	case otherSettings:
		return fmt.Errorf("%w, with another durability or database name", exists)
	case !slices.Equal(rec.GetPrimaryCells().GetNames(), m.GetPrimaryCells()):
		return fmt.Errorf("%w, with other primary cells", exists)
	case otherShards:
		return fmt.Errorf("%w, with other shards", exists)
	case len(shards) == len(m.GetShards()) && !isRetry(ctx):
		return exists
	}
	return nil
}

// ListKeyspaces implements the API.
func (s keyspaceService) ListKeyspaces(
	ctx context.Context, _ *connect.Request[controlv1.ListKeyspacesRequest],
) (*connect.Response[controlv1.ListKeyspacesResponse], error) {
	names, err := s.Topo.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	counts, err := s.Topo.CountDatabases(ctx)
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ListKeyspacesResponse{Databases: map[string]uint32{}}
	for _, name := range names {
		rec, _, err := s.Topo.Keyspace(ctx, name)
		if errors.Is(err, topo.ErrNotFound) {
			continue // deleted concurrently
		}
		if err != nil {
			return nil, err
		}
		resp.Keyspaces = append(resp.Keyspaces, rec)
		resp.Databases[name] = uint32(counts[name])
	}
	return connect.NewResponse(resp), nil
}

// GetKeyspace implements the API.
func (s keyspaceService) GetKeyspace(
	ctx context.Context, req *connect.Request[controlv1.GetKeyspaceRequest],
) (*connect.Response[controlv1.GetKeyspaceResponse], error) {
	rec, err := s.keyspace(ctx, req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	shards, err := s.Topo.Shards(ctx, req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	counts, err := s.Topo.CountDatabases(ctx)
	count := uint32(counts[rec.GetName()])
	return respond(&controlv1.GetKeyspaceResponse{Keyspace: rec, Shards: shards, Databases: &count}, err)
}

// keyspace validates a user-supplied name and reads the keyspace record.
func (s *Server) keyspace(ctx context.Context, name string) (*topov1.Keyspace, error) {
	if err := topo.ValidateKeyspaceName(name); err != nil {
		return nil, err
	}
	rec, _, err := s.Topo.Keyspace(ctx, name)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "keyspace", name)
	}
	return rec, err
}

// database reads a database that clients can use. The name of a keyspace stands for its first one.
func (s *Server) database(ctx context.Context, name string) (*topo.Database, error) {
	if err := topo.ValidateDatabaseName(name); err != nil {
		return nil, err
	}
	d, err := s.Topo.Database(ctx, name)
	if errors.Is(err, topo.ErrNotFound) || err == nil && !d.IsVisible() {
		return nil, errcode.Wrap(errcode.RecordMissing, topo.ErrNotFound, "database", name)
	}
	return d, err
}

// UpdateKeyspace implements the API.
func (s keyspaceService) UpdateKeyspace(
	ctx context.Context, req *connect.Request[controlv1.UpdateKeyspaceRequest],
) (*connect.Response[controlv1.UpdateKeyspaceResponse], error) {
	m := req.Msg
	if _, err := s.keyspace(ctx, m.GetName()); err != nil {
		return nil, err
	}
	setsDurability := m.Durability != nil && topov1.Durability_name[int32(m.GetDurability())] != ""
	hasSetting := setsDurability || m.TrashPeriod != nil || m.SkipsDiskCheck != nil
	hasList := m.PrimaryCells != nil || m.VacatingTablets != nil
	if !hasSetting && !hasList && !m.GetMakeDefault() {
		return nil, connect.NewError(connect.CodeInvalidArgument,
			errors.New("nothing to change: specify durability, primary_cells, trash_period, skips_disk_check or "+
				"make_default"))
	}
	if m.TrashPeriod != nil && m.TrashPeriod.AsDuration() < 0 {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the trash period is negative"))
	}
	if err := s.checkDeclaredTrashPeriod(ctx, m); err != nil {
		return nil, err
	}
	if err := s.checkPrimaryCells(ctx, m.GetName(), m.GetPrimaryCells().GetNames()); err != nil {
		return nil, err
	}
	var previous *topov1.Keyspace // the default keyspace
	var err error
	if m.GetMakeDefault() {
		if previous, err = databases.DefaultKeyspace(ctx, s.Topo); err != nil {
			return nil, err
		}
	}
	var out *topov1.Keyspace
	err = s.Topo.UpdateKeyspace(ctx, m.GetName(), func(rec *topov1.Keyspace) error {
		if setsDurability {
			rec.Durability = m.Durability
		}
		if m.TrashPeriod != nil {
			rec.TrashPeriod = m.TrashPeriod
		}
		if m.PrimaryCells != nil {
			rec.PrimaryCells = m.PrimaryCells
		}
		if m.VacatingTablets != nil {
			rec.VacatingTablets = m.VacatingTablets
		}
		if m.SkipsDiskCheck != nil {
			rec.SkipsDiskCheck = m.SkipsDiskCheck
		}
		if previous != nil && previous.GetName() != rec.GetName() {
			rec.DefaultPriority = new(previous.GetDefaultPriority() + 1)
		}
		out = rec
		return nil
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.UpdateKeyspaceResponse{Keyspace: out}), nil
}

func validateCellNames(cells []string) error {
	for _, cell := range cells {
		if err := topo.ValidateCellName(cell); err != nil {
			return err
		}
	}
	return nil
}

// checkPrimaryCells refuses primary cells in which a serving shard could not have its primary. A
// shard without a primary may still be waiting for its tablets.
func (s keyspaceService) checkPrimaryCells(ctx context.Context, keyspace string, cells []string) error {
	if err := validateCellNames(cells); err != nil || len(cells) == 0 {
		return err
	}
	shards, err := s.Topo.Shards(ctx, keyspace)
	if err != nil {
		return err
	}
	for _, shard := range shards {
		if !shard.GetServing() || shard.GetTerm() == 0 {
			continue
		}
		tablets, err := s.Topo.Tablets(ctx, keyspace, shard.GetName())
		if err != nil {
			return err
		}
		if !recovery.CanHavePrimaryIn(cells, tablets) {
			return errcode.Refused("cannot set the primary cells of keyspace %s: shard %s has no promotable replica "+
				"in %s; add one first", keyspace, shard.GetName(), strings.Join(cells, " or "))
		}
	}
	return nil
}

// checkDeclaredTrashPeriod refuses a trash period that the reconciler would revert within seconds.
func (s keyspaceService) checkDeclaredTrashPeriod(ctx context.Context, m *controlv1.UpdateKeyspaceRequest) error {
	if m.TrashPeriod == nil {
		return nil
	}
	stored, _, err := s.Reconciler().Store.Record(ctx)
	if err != nil {
		return err
	}
	declared, invalid := spec.Parse(stored.GetDocument())
	if invalid != nil { // the reconciler does not act without a valid file either
		return nil
	}
	wanted := m.TrashPeriod.AsDuration()
	if k := declared.Keyspace(m.GetName()); k != nil && k.TrashPeriod.Or(wanted) != wanted {
		return errcode.Refused("cannot set the trash period of keyspace %s: the cluster file sets it to %s; "+
			"change or remove trash_period there, and run `pelorus apply`", m.GetName(), k.TrashPeriod)
	}
	return nil
}

// DeleteKeyspace implements the API.
func (s keyspaceService) DeleteKeyspace(
	ctx context.Context, req *connect.Request[controlv1.DeleteKeyspaceRequest],
) (*connect.Response[controlv1.DeleteKeyspaceResponse], error) {
	m := req.Msg
	if _, err := s.keyspace(ctx, m.GetName()); err != nil {
		return nil, err
	}
	shards, err := s.Topo.Shards(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	tablets, err := s.Topo.Tablets(ctx, m.GetName(), "")
	if err != nil {
		return nil, err
	}
	counts, err := s.Topo.CountDatabases(ctx)
	if err != nil {
		return nil, err
	}
	further := max(counts[m.GetName()]-1, 0) // every keyspace has one database
	if len(shards)+len(tablets)+further > 0 && !m.GetRecursive() {
		contents := prose.Count(len(shards), "shard") + " and " + prose.Count(len(tablets), "tablet")
		if further > 0 {
			contents = prose.Count(1+further, "database") + ", " + contents
		}
		return nil, errcode.New(errcode.RecordInUse, "keyspace", m.GetName(),
			contents+"; --recursive deletes their records too")
	}
	if err := s.deleteShards(ctx, shards, true, m.GetForce()); err != nil {
		return nil, err
	}
	// Tablets may have registered in shards that were never created.
	for _, t := range tablets {
		if err := s.Topo.DeleteTablet(ctx, t.GetAlias()); err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, err
		}
	}
	if err := s.Topo.DeleteKeyspace(ctx, m.GetName()); err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.DeleteKeyspaceResponse{}), nil
}
