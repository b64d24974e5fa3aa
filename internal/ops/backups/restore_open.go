package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has the steps of a restore that follow its point of no return.

// installed reports whether a tablet's server runs on the restored data.
func (r *restore) installed(st *tabletv1.FullStatus) bool {
	phase := r.clone(st).GetPhase()
	return st.GetServer().GetResponding() &&
		(phase == tabletv1.ClonePhase_CLONE_PHASE_JOINING || phase == tabletv1.ClonePhase_CLONE_PHASE_DONE)
}

func (r *restore) install(ctx context.Context) error {
	return r.eachTablet(ctx, "restart on the restored data", func(ctx context.Context, t *topov1.Tablet) error {
		return pollAgent(ctx, func(ctx context.Context) (bool, error) {
			st, err := r.status(ctx, t)
			if err != nil {
				return false, fmt.Errorf("%w; start or delete the tablet", err)
			}
			switch c := r.clone(st); {
			case c == nil, c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED:
				r.work.Note(t.GetAlias(), "it lacks the restored data and will be cloned from its primary")
				return true, nil
			case c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_READY:
				_, err = r.Agents.Backups(t).InstallRestore(ctx,
					connect.NewRequest(&tabletv1.InstallRestoreRequest{Id: c.Id}))
			}
			return r.installed(st), err
		})
	})
}

// eachShard acts on all restored shards in parallel.
func (r *restore) eachShard(
	ctx context.Context, detail string, f func(ctx context.Context, keyspace, shard string) error,
) error {
	return r.work.Each(ctx, r.shards(), run.Quorum{}, detail, func(ctx context.Context, path string) error {
		keyspace, shard, _ := strings.Cut(path, "/")
		return f(ctx, keyspace, shard)
	})
}

func (r *restore) elect(ctx context.Context) error {
	return r.eachShard(ctx, "elect the first primary", func(ctx context.Context, keyspace, shard string) error {
		rec, _, err := r.Topo.Shard(ctx, keyspace, shard)
		if err != nil || rec.GetTerm() > 0 {
			return err
		}
		tablets, err := r.Topo.Tablets(ctx, keyspace, shard)
		if err != nil {
			return err
		}
		for _, t := range tablets {
			st, err := r.status(ctx, t)
			promotable := t.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA &&
				t.GetPromotion() != topov1.Promotion_PROMOTION_MUST_NOT
			if err == nil && r.installed(st) && promotable {
				return r.InitShard(ctx, keyspace, shard, t.GetAlias())
			}
		}
		return errors.New("no responding tablet of type replica has the restored data")
	})
}

// primary returns a shard's primary once its status satisfies ready.
func (r *restore) primary(
	ctx context.Context, keyspace, shard string, ready func(*tabletv1.FullStatus) bool,
) (t *topov1.Tablet, _ error) {
	err := pollAgent(ctx, func(ctx context.Context) (bool, error) {
		rec, _, err := r.Topo.Shard(ctx, keyspace, shard)
		if err != nil {
			return false, err
		}
		if t, _, err = r.Topo.Tablet(ctx, keyspace, shard, rec.GetPrimary()); err != nil {
			return false, err
		}
		st, err := r.status(ctx, t)
		if err != nil {
			return false, err
		}
		// A tablet that does not report the field is not known to accept writes.
		unfenced := st.Fenced != nil && !st.GetFenced()
		return unfenced && st.GetCredentialsFingerprint() != "" && ready(st), nil
	})
	return t, err
}

func anyStatus(*tabletv1.FullStatus) bool { return true }

func (r *restore) finishTransactions(ctx context.Context) error {
	if err := r.eachShard(ctx, "commit decided transactions", func(ctx context.Context, keyspace, shard string) error {
		t, err := r.primary(ctx, keyspace, shard, anyStatus)
		if err != nil {
			return err
		}
		// Users have other accounts in a renamed keyspace, and the transactions may fire triggers.
		if r.keyspaces()[keyspace] != keyspace {
			objects, err := schema.Client{Topo: r.Topo, Agents: r.Agents}.ReassignOn(ctx, t, nil, false)
			if err != nil {
				return err
			}
			if n := len(objects); n > 0 {
				r.work.Note(keyspace+"/"+shard, fmt.Sprintf("%s now %s as the owner of each database",
					prose.Count(n, "stored object"), prose.Pick(n, "runs", "run")))
			}
		}
		res, err := r.Agents.Backups(t).FinishRestore(ctx, connect.NewRequest(&tabletv1.FinishRestoreRequest{}))
		if err == nil && res.Msg.GetCommitted() > 0 {
			r.work.Note(keyspace+"/"+shard, "committed "+prose.Count(res.Msg.GetCommitted(), "transaction"))
		}
		return err
	}); err != nil {
		return err
	}
	if r.work.Dry() {
		return nil
	}
	// This follows the transactions, whose statements may use the tables.
	restored := map[string]*topo.Database{}
	for keyspace := range r.keyspaces() {
		if err := r.settleDatabases(ctx, keyspace); err != nil {
			return err
		}
		k, err := r.readKeyspace(ctx, keyspace)
		if err != nil {
			return err
		}
		if err := r.restoreCodeRecords(ctx, k); err != nil {
			return err
		}
		if err := r.repairIndexes(ctx, k); err != nil {
			return err
		}
		if err := r.removeOrphans(ctx, k); err != nil {
			return err
		}
		maps.Copy(restored, k.stored)
	}
	return r.advanceSequences(ctx, restored)
}

// advanceSequences moves the restored sequences past the restored rows. A sequence is updated
// outside the transactions that use its values, so its shard's cut can precede them. restored has
// the databases by their new names.
func (r *restore) advanceSequences(ctx context.Context, restored map[string]*topo.Database) error {
	// A live database is left out, and so are the tables that use its sequences.
	inputs := map[string]vschema.Input{}
	for name, d := range restored {
		in := d.Input()
		in.Shards = r.shardsOf(d.Keyspace)
		inputs[name] = in
	}
	// onShards returns the first value of a statement on each shard of a table.
	onShards := func(ctx context.Context, t *vschema.Table, statement string) (values []string, _ error) {
		d := restored[t.Database.Name]
		for _, shard := range r.shardsOf(d.Keyspace) {
			if !d.BelongsOn(shard) {
				continue
			}
			v, err := r.execute(ctx, d.Keyspace, shard, d.DBName, statement)
			if err != nil {
				return nil, err
			}
			values = append(values, v)
		}
		return values, nil
	}
	cluster, _ := vschema.NewCluster(inputs, "", 0) // an invalid table had no rows from a sequence
	for _, db := range cluster.Databases() {
		for _, t := range db.Tables() {
			auto := t.AutoIncrement
			if auto == nil || auto.Sequence == nil {
				continue
			}
			if err := r.work.Act(ctx, auto.Sequence.String(), "advance past "+t.String(),
				func(ctx context.Context) error {
					values, err := onShards(ctx, t,
						"SELECT MAX("+value.Ident(auto.Column)+") FROM "+value.Ident(t.Name)+move.NoView)
					highest := int64(0)
					for _, v := range values {
						n, _ := strconv.ParseInt(v, 10, 63) // NULL counts as 0
						highest = max(highest, n)
					}
					if err == nil {
						_, err = onShards(ctx, auto.Sequence,
							fmt.Sprintf("UPDATE %s SET next_id = GREATEST(next_id, %d) "+
								"WHERE id = 0", value.Ident(auto.Sequence.Name)+move.NoView, highest+1))
					}
					return err
				}); err != nil {
				return err
			}
		}
	}
	return nil
}

// execute runs a statement on a primary and returns its first value. A table that did not exist at
// the restore point gives "".
func (r *restore) execute(ctx context.Context, keyspace, shard, database, statement string) (string, error) {
	t, err := r.primary(ctx, keyspace, shard, anyStatus)
	if err != nil {
		return "", err
	}
	res, err := r.Agents.Agent(t).ExecuteSql(ctx,
		connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: &statement, Database: &database, AsOwner: new(true)}))
	if err != nil && !errno.Is(err, errno.NoSuchTable, errno.BadField) {
		return "", err
	}
	if err != nil || len(res.Msg.GetRows()) == 0 {
		return "", nil
	}
	return string(res.Msg.GetRows()[0].GetValues()[0].GetText()), nil
}

func (r *restore) serve(ctx context.Context) error {
	if err := r.eachShard(ctx, "start serving", func(ctx context.Context, keyspace, shard string) error {
		if err := r.Topo.UpdateShard(ctx, keyspace, shard, func(s *topov1.Shard) error {
			// A failover may have lost repaired entries, and sets this flag only on a serving
			// shard.
			if s.GetTerm() > 1 && !s.GetServing() {
				s.CommitsLost = new(true)
			}
			s.Serving = new(true)
			return nil
		}); err != nil {
			return err
		}
		_, err := r.primary(ctx, keyspace, shard, func(st *tabletv1.FullStatus) bool {
			return st.AppAccountLocked != nil && !st.GetAppAccountLocked()
		})
		return err
	}); err != nil || r.work.Dry() {
		return err
	}
	_, resumed := r.work.Facts().Flag(factDriftReported)
	for keyspace := range r.keyspaces() {
		if r.repo == nil || resumed {
			break
		}
		// The archive of a restored shard starts at the restore, so it needs a backup of its own.
		if _, err := r.Workflows.Begin(ctx, backupRequest(keyspace, nil, "workflow "+r.work.ID())); err != nil {
			r.work.Note(keyspace, "its first backup could not be started: "+err.Error())
		}
	}
	// The shards serve first, so that an operator can examine and repair them with the usual tools.
	drift, err := r.checkDefinitions(ctx, resumed)
	if err != nil {
		return err
	}
	return r.work.Set(FactResult, workflow.Text("restored every transaction that was acknowledged before "+
		backup.FormatTime(r.plan.GetPoint().AsTime())+drift))
}
