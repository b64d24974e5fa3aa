package devcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/progress"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

const (
	// healthPollInterval is the interval between requests for the status.
	healthPollInterval = 50 * time.Millisecond
)

// awaitPrimaries waits for the primary of each local shard that has had one.
func (st *starter) awaitPrimaries(ctx context.Context, api *controlClient) error {
	res, err := callControl(ctx, st, api.shards.ListShards, &controlv1.ListShardsRequest{})
	if err != nil {
		return fmt.Errorf("list the shards: %w", err)
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, shard := range res.GetShards() {
		if shard.GetTerm() > 0 {
			g.Go(func() error { return st.awaitPrimary(ctx, shard.GetKeyspace(), shard.GetName()) })
		}
	}
	return g.Wait()
}

// firstTablet returns the tablet that is planned as the shard's first primary.
func (s *state) firstTablet(keyspace, shard string) string {
	for _, p := range s.byRole(RoleTablet) {
		if p.Keyspace == keyspace && p.Shard == shard {
			return p.Tablet
		}
	}
	return ""
}

// awaitPrimary waits until the shard has a writable primary again after a restart.
func (st *starter) awaitPrimary(ctx context.Context, keyspace, shard string) error {
	what := fmt.Sprintf("the primary of %s/%s is writable", keyspace, shard)
	// A promotion first applies the relay log, which moves the position of a server.
	var applied atomic.Bool
	positions := map[string]string{}
	sensor := func(context.Context) bool { return applied.Swap(false) }
	err := st.poll(ctx, what, sensor, func(ctx context.Context) error {
		current, err := readDir(st.d.path) // the reconciler may add and remove tablets meanwhile
		if err != nil || current.state.firstTablet(keyspace, shard) == "" {
			return progress.Fatal(err)
		}
		for _, p := range current.state.byRole(RoleTablet) {
			if p.Keyspace != keyspace || p.Shard != shard {
				continue
			}
			s, err := st.d.agentStatus(ctx, p)
			if position := s.GetServer().GetExecuted(); position != "" && position != positions[p.Name] {
				positions[p.Name] = position
				applied.Store(true)
			}
			isPrimary := err == nil && s.GetPrimaryAlias() == p.Tablet
			// A fence that the agent does not report is unknown, not lifted.
			if isPrimary && s.Fenced != nil && !s.GetFenced() {
				return nil
			}
		}
		return errors.New("no tablet reports that it is the primary and not fenced")
	})
	if err != nil {
		return fmt.Errorf("%w; the logs are in %s", err, st.d.path)
	}
	return nil
}

// load applies the schema and vschema files that have not been applied yet.
func (st *starter) load(ctx context.Context, api *controlClient) error {
	file := st.d.state.File
	for _, k := range file.spec.Keyspaces {
		s := st.d.state
		k.Schema, k.VSchema = file.path(k.Schema), file.path(k.VSchema)
		if slices.Contains(s.Loaded, k.Name) {
			continue
		}
		// The vschema comes first, because DDL adds to it: the entries of SHARD BY, and the foreign
		// keys that span shards. Applying it again in the middle of the schema would remove those.
		isResuming := s.Loading != nil && s.Loading.Keyspace == k.Name
		if k.VSchema != "" && !isResuming {
			doc, err := readText(k.VSchema)
			if err != nil {
				return fmt.Errorf("vschema of keyspace %s: %w", k.Name, err)
			}
			resp, err := callControl(ctx, st, api.keyspaces.ApplyVSchema,
				&controlv1.ApplyVSchemaRequest{Database: &k.Name, Json: &doc})
			if err != nil {
				return fmt.Errorf("apply vschema %s to keyspace %s: %w", k.VSchema, k.Name, err)
			}
			for _, w := range resp.GetWarnings() {
				st.logf("warning: vschema of %s: %s", k.Name, w)
			}
		}
		if k.Schema != "" {
			if err := st.loadSchema(ctx, api, k); err != nil {
				return fmt.Errorf("apply %s to keyspace %s: %w", k.Schema, k.Name, err)
			}
		}
		if err := st.d.update(ctx, func(s *state) error {
			s.Loaded = append(s.Loaded, k.Name)
			s.Loading = nil
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// loadSchema runs a schema file one statement at a time and saves its progress, so that an
// interrupted start can resume. The first statement after resuming may have run before, so an
// "already applied" error counts as success for it.
func (st *starter) loadSchema(ctx context.Context, api *controlClient, k spec.Keyspace) error {
	text, err := readText(k.Schema)
	if err != nil {
		return err
	}
	// A dry run returns the statements of the file one by one.
	res, err := callControl(ctx, st, api.keyspaces.ApplySchema,
		&controlv1.ApplySchemaRequest{Database: &k.Name, Sql: &text, DryRun: new(true)})
	if err != nil {
		return err
	}
	earlier := st.d.state.Loading
	resuming := earlier != nil && earlier.Keyspace == k.Name
	for i, sql := range res.GetStatements() {
		if resuming && i < earlier.Done {
			continue
		}
		if err := st.d.update(ctx, func(s *state) error {
			s.Loading = &schemaProgress{Keyspace: k.Name, Done: i}
			return nil
		}); err != nil {
			return err
		}
		res, err := callControl(ctx, st, api.keyspaces.ApplySchema,
			&controlv1.ApplySchemaRequest{Database: &k.Name, Sql: &sql})
		if err != nil {
			return err
		}
		for _, r := range res.GetResults() {
			err := apierr.From(r)
			if err != nil && !(resuming && alreadyApplied(err)) {
				return fmt.Errorf("statement %d on shard %s: %w", i+1, r.GetShard(), err)
			}
		}
		resuming = false
	}
	return nil
}

// alreadyApplied reports whether err shows that a statement has already taken effect: the object or
// row to create exists, or the one to drop does not.
func alreadyApplied(err error) bool {
	return errno.Is(err, errno.DatabaseExists, errno.DropMissingDatabase, errno.TableExists, errno.DropMissingTable,
		errno.DuplicateColumn, errno.DuplicateIndex, errno.DuplicateConstraint, errno.DropMissingColumnOrKey,
		errno.DuplicateEntry, errno.RoutineExists, errno.NoSuchRoutine, errno.TriggerExists, errno.NoSuchTrigger,
		errno.EventExists, errno.NoSuchEvent)
}

// healthyTimeout is how long `up` waits for replicas to connect and report.
const healthyTimeout = 15 * time.Second

// awaitHealthy waits until the control node reports every serving shard as ok. A shard that needs a
// longer repair is logged and does not fail the start.
func (st *starter) awaitHealthy(ctx context.Context, api *controlClient) {
	ctx, cancel := context.WithTimeout(ctx, healthyTimeout)
	defer cancel()
	var unhealthy []string
	err := retry.Poll(ctx, healthPollInterval, func() (bool, error) {
		res, err := api.cluster.GetStatus(ctx, connect.NewRequest(&controlv1.GetStatusRequest{}))
		if err != nil {
			return false, err
		}
		unhealthy = nil
		for _, k := range res.Msg.GetKeyspaces() {
			for _, s := range k.GetShards() {
				if s.GetShard().GetServing() && s.GetHealth() != controlv1.Health_HEALTH_OK {
					unhealthy = append(unhealthy, k.GetName()+"/"+s.GetName())
				}
			}
		}
		return len(unhealthy) == 0, nil
	})
	if err != nil && len(unhealthy) > 0 {
		st.logf("not yet healthy: %s; see `pelorus status`", strings.Join(unhealthy, ", "))
	}
}

// awaitShards waits until every serving shard responds through each of the gateways.
func (st *starter) awaitShards(ctx context.Context, gateways []*member) error {
	// Another keyspace may be the target of an unfinished restore.
	names := slices.DeleteFunc(st.d.state.shards(), func(name string) bool {
		keyspace, _, _ := strings.Cut(name, "/")
		return st.d.state.File.spec.Keyspace(keyspace) == nil
	})
	// A reshard may have replaced some shards. If the control node does not respond, wait for all
	// of them.
	if res, err := st.d.newControlClient(st.d.state.control()).shards.ListShards(ctx,
		connect.NewRequest(&controlv1.ListShardsRequest{})); err == nil {
		names = slices.DeleteFunc(names, func(name string) bool {
			return !slices.ContainsFunc(res.Msg.GetShards(), func(s *topov1.Shard) bool {
				return s.GetKeyspace()+"/"+s.GetName() == name && (s.Serving == nil || s.GetServing())
			})
		})
	}
	// A restarted gateway serves the other shards while one has no process left to recover it.
	if st.restarting {
		running, err := st.d.findProcesses()
		if err != nil {
			return err
		}
		names = slices.DeleteFunc(names, func(name string) bool {
			return !slices.ContainsFunc(st.d.state.byRole(RoleTablet), func(p *member) bool {
				return p.Keyspace+"/"+p.Shard == name && !running.lacksTablet(p)
			})
		})
	}
	return st.await(ctx, gateways, "all shards are reachable",
		func(ctx context.Context, p *member) error {
			for _, name := range names {
				keyspace, shard, _ := strings.Cut(name, "/")
				if err := checkShard(ctx, addr(p), keyspace, shard); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
			}
			return nil
		})
}
