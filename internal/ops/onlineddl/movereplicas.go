package onlineddl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// replicaWait is how long a workflow waits for the replicas. A control node goes on afterwards.
	replicaWait, replicaPollInterval = 500 * time.Millisecond, 20 * time.Millisecond
	// absentTabletTimeout is how long a tablet that does not serve or answer keeps the reads of a
	// moved table on the primaries. One that returns later lags too much for gateways to choose it.
	absentTabletTimeout = 15 * time.Minute
)

// replication follows one switch of placement to the replicas. See vschema.MoveDoc.Unreplicated.
type replication struct {
	database, table, token string
	began                  time.Time
	// positions has a position of each shard's primary from after the swap.
	positions sync.Map
}

// settle lets gateways read the table on replicas if they all have its new rows, and reports
// whether it has.
func (d Deps) settle(ctx context.Context, r *replication) (settled bool, _ error) {
	db, err := d.resolve(ctx, r.database)
	if err != nil {
		return false, err
	}
	views, err := d.Topo.ReadShards(ctx, db.Keyspace)
	if err != nil {
		return false, err
	}
	if forEach(shardNames(db), func(_ int, shard string) error {
		return d.checkReplicas(ctx, r,
			views[shard])
	}) != nil {
		return false, nil // a lagging or dead replica is reported elsewhere
	}
	return true, d.editVSchema(ctx, r.database, func(doc *vschema.Document) {
		doc.EditMove(r.table, func(state *vschema.MoveDoc) {
			if state.Unreplicated == r.token { // otherwise the table has moved again
				state.Unreplicated = ""
			}
		})
	})
}

// checkReplicas fails unless the replicas of a shard have the swap.
func (d Deps) checkReplicas(ctx context.Context, r *replication, view *topo.ShardView) error {
	if view == nil {
		return errors.New("the keyspace has been resharded")
	}
	shard := view.Shard.GetName()
	primary := view.Tablets[view.Shard.GetPrimary()]
	if primary == nil {
		return errcode.New(errcode.NoPrimary, shard)
	}
	if len(view.Tablets) == 1 {
		return nil
	}
	// The position of a failed primary can have transactions that no other server will get.
	key := fmt.Sprint(shard, " ", view.Shard.GetTerm())
	swap, known := r.positions.Load(key)
	if !known {
		position, err := d.position(ctx, primary)
		if err != nil {
			return err
		}
		swap, _ = r.positions.LoadOrStore(key, position)
	}
	mayReturnSoon := time.Since(r.began) < absentTabletTimeout
	return forEach(slices.Collect(maps.Values(view.Tablets)), func(_ int, t *topov1.Tablet) error {
		if t.GetAlias() == primary.GetAlias() {
			return nil
		}
		position, err := d.position(ctx, t)
		if err == nil && position.Contains(swap.(gtid.Position)).IsTrue() {
			return nil
		}
		serves := t.GetType() == topov1.TabletType_TABLET_TYPE_REPLICA ||
			t.GetType() == topov1.TabletType_TABLET_TYPE_RDONLY
		if mayReturnSoon || serves && err == nil {
			return fmt.Errorf("%s may lack the swap", t.GetAlias())
		}
		return nil
	})
}

func (d Deps) position(ctx context.Context, t *topov1.Tablet) (gtid.Position, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	conn, err := shards.Dial(ctx, t, d.Login)
	if err != nil {
		return gtid.Position{}, err
	}
	defer conn.Close()
	return shards.ExecutedPosition(ctx, conn, false)
}

// awaitReplicas settles a table's switch if the replicas are current.
func (d Deps) awaitReplicas(ctx context.Context, database, table string) {
	ctx, cancel := d.Topo.WithTimeout(ctx, replicaWait, announceRequests)
	defer cancel()
	doc, err := d.VSchemaDocument(ctx, database)
	if err != nil || doc.Moving[table].Unreplicated == "" {
		return
	}
	r := &replication{database: database, table: table, token: doc.Moving[table].Unreplicated, began: time.Now()}
	_ = retry.Poll(ctx, replicaPollInterval, func() (bool, error) { return d.settle(ctx, r) }) // see settleAll
}

// settleAll settles the switches that their workflows have left, until ctx is done.
func (s *Service) settleAll(ctx context.Context) {
	updates := s.Topo.WatchVSchemas(ctx)
	tick := time.NewTicker(expiryInterval)
	defer tick.Stop()
	var pending map[string]*replication
	for {
		select {
		case inputs, ok := <-updates:
			if !ok {
				return
			}
			pending = unreplicated(inputs, pending)
		case <-tick.C:
			for _, r := range pending {
				limited, cancel := s.Topo.WithTimeout(ctx, settleTimeout, 20)
				if _, err := s.settle(limited, r); err != nil && ctx.Err() == nil {
					s.Log.Debug("replica_reads_not_restored", "database", r.database, "table", r.table, "error", err)
				}
				cancel()
			}
		}
	}
}

// unreplicated returns the finished switches in some vschemas by token. It reuses those of known.
func unreplicated(inputs map[string]vschema.Input, known map[string]*replication) map[string]*replication {
	found := map[string]*replication{}
	for database, in := range inputs {
		// Parsing thousands of vschemas after each change would be slow.
		if !strings.Contains(in.JSON, `"unreplicated"`) {
			continue
		}
		doc, err := vschema.Parse(in.JSON)
		if err != nil {
			continue
		}
		for table, state := range doc.Moving {
			if token := state.Unreplicated; token != "" && !in.Barriers.Has(vschema.RowsBarrier, table) {
				found[token] = cmp.Or(known[token],
					&replication{database: database, table: table, token: token, began: time.Now()})
			}
		}
	}
	return found
}
