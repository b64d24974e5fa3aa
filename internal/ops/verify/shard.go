package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// placementChunkRows is the chunk size of the scan for misplaced rows. unseekableChunkRows applies
// if the server must scan the table for every chunk.
const placementChunkRows, unseekableChunkRows = 20_000, 200_000

// shardCheck verifies one shard.
type shardCheck struct {
	*job
	work       *run.Work
	checkpoint *checkpoint
	shard      *topov1.Shard
	databases  []*topo.Database
	vschemas   *vschema.Cluster
	movements  []*reshardv1.Movement

	primary *client.Conn
	fl      *flavor.Flavor
	// tables has the tables of all databases on the shard, sorted by ID.
	tables []table
	// differs is true once a difference has been found on the current replica.
	differs bool
}

// table is a table on the primary. Its ID is its name in the keyspace's first database, and is
// qualified in any other.
type table struct {
	*move.Table
	database *topo.Database
}

// wasDropped reports whether the primary has refused a query because a client has dropped a further
// database, or a table of it. A test runner does that all the time.
func (t table) wasDropped(err error) bool {
	isGone := errno.IsMissingTable(err) || errno.Is(err, errno.TableAccessDenied) || errors.Is(err, tabledef.ErrNoTable)
	return !t.database.IsPermanent() && !errors.Is(err, diff.ErrTarget) && isGone
}

func (v *shardCheck) path() string { return v.shard.GetKeyspace() + "/" + v.shard.GetName() }

func (v *shardCheck) run(ctx context.Context) error {
	if v.shard.GetPrimary() == "" {
		return errcode.New(errcode.NoPrimary, v.path())
	}
	tablets, err := v.Topo.Tablets(ctx, v.shard.GetKeyspace(), v.shard.GetName())
	if err != nil {
		return err
	}
	// The checkpoint is a single name, so the units must be processed in name order.
	slices.SortFunc(tablets, func(a, b *topov1.Tablet) int { return cmp.Compare(a.GetAlias(), b.GetAlias()) })
	primaryIndex := slices.IndexFunc(tablets, func(t *topov1.Tablet) bool {
		return t.GetAlias() == v.shard.GetPrimary()
	})
	if primaryIndex < 0 {
		return fmt.Errorf("%s has no record of its primary tablet %s", v.path(), v.shard.GetPrimary())
	}
	if v.primary, err = shards.Dial(ctx, tablets[primaryIndex], v.Login); err != nil {
		return fmt.Errorf("connect to the primary of %s: %w", v.path(), err)
	}
	defer v.primary.Close()
	if v.fl, _, err = flavor.Detect(v.primary.ServerVersion()); err != nil {
		return err
	}
	ids, err := v.readStorageIDs(ctx, tablets[primaryIndex])
	if err != nil {
		return err
	}
	err = v.loadTables(ctx)
	if errors.Is(err, tabledef.ErrNoTable) {
		if !v.shard.GetServing() && len(v.spec.GetShards()) == 0 {
			return nil // it is empty before or after a reshard
		}
		return run.Permanent(err)
	}
	if err != nil {
		return err
	}
	v.checkpoint.beginShard(v.path(), v.shard.GetPrimary(), tablesDigest(v.lastingTables(), ids))
	for _, t := range tablets {
		if t.GetAlias() == v.shard.GetPrimary() {
			err = v.checkPlacement(ctx, t.GetAlias())
		} else {
			err = v.verifyReplica(ctx, t)
		}
		if err != nil {
			return err
		}
	}
	return v.reportRenames(ctx, tablets[primaryIndex], ids)
}

// loadTables reads the tables that the shard's primary has in the databases that belong on it.
func (v *shardCheck) loadTables(ctx context.Context) error {
	for _, db := range v.databases {
		if !db.BelongsOn(v.shard.GetName()) {
			continue
		}
		list, err := tabledef.Load(ctx, v.primary, db.DBName, v.spec.GetTables())
		if err != nil {
			return err
		}
		v.work.Progress()
		for _, t := range list {
			if strings.HasPrefix(t.Name, reserved.HelperTablePrefix) { // they come and go
				continue
			}
			if name := db.Qualifier(); name != "" {
				t = t.WithID(move.QualifiedID(name, t.Name))
			}
			v.tables = append(v.tables, table{t, db})
		}
	}
	// The checkpoint is a single name, so the units must be processed in name order.
	slices.SortFunc(v.tables, func(a, b table) int { return cmp.Compare(a.ID(), b.ID()) })
	return nil
}

// lastingTables returns the tables whose names should stay the same during a verification. Among
// many databases, some always change.
func (v *shardCheck) lastingTables() (tables []*move.Table) {
	for _, t := range v.tables {
		if t.database.IsPermanent() || len(v.databases) == 1 {
			tables = append(tables, t.Table)
		}
	}
	return tables
}

// checkPlacement checks that the primary's rows belong to this shard, and that its reference tables
// equal the other copies.
func (v *shardCheck) checkPlacement(ctx context.Context, alias string) error {
	keyRange, err := vindex.ParseShardName(v.shard.GetName())
	if err != nil {
		return err
	}
	scope := v.path() + " " + alias
	for _, table := range v.tables {
		t, db := table.Table, v.vschemas.Database(table.database.Name)
		if db == nil || keyRange.IsComplete() && !db.HasCopies {
			continue
		}
		after, todo := v.checkpoint.beginUnit(scope+" "+t.ID(), t.KeyDigest())
		if !todo {
			continue
		}
		var err error
		switch known := db.Resolve(t.Name); {
		// A staging table is placed like its result.
		case known == nil, reserved.IsHelperTable(t.Name):
		case known.Reference:
			err = v.compareCopy(ctx, known, t, after)
		case known.Pinned != nil && !keyRange.Contains(known.Pinned):
			if !v.isChangingHome(db.Name) {
				err = v.checkEmpty(ctx, t)
			}
		case known.Primary() != nil && !keyRange.IsComplete():
			p, unusable := t.Placement(known.Primary().Vindex, known.Primary().Columns)
			if unusable != nil {
				v.checkpoint.skip(scope, unusable)
				continue
			}
			err = v.findMisplaced(ctx, t, p, keyRange, after, alias)
		}
		if err != nil && !table.wasDropped(err) {
			return fmt.Errorf("check %s for misplaced rows: %w", t, err)
		}
	}
	return nil
}

// isChangingHome reports whether a second shard has copies of a database's unsharded tables.
func (v *shardCheck) isChangingHome(database string) bool {
	return slices.ContainsFunc(v.movements, func(m *reshardv1.Movement) bool {
		return move.KindOf(m) == move.KindDatabase && move.UsesDatabase(m, database)
	})
}

// findMisplaced scans a table in chunks for rows whose keyspace IDs are outside the shard's key
// range.
func (v *shardCheck) findMisplaced(
	ctx context.Context, t *move.Table, p *move.Placement, keyRange vindex.KeyRange, after move.Key, alias string,
) error {
	scan := chunk.NewScan(t, after, chunk.NewSizer(chunk.Fixed(placementChunkRows, unseekableChunkRows)))
	for !scan.Done() {
		c, err := scan.Next(ctx, v.primary)
		if err != nil {
			return err
		}
		n, wrong, err := diff.FindMisplaced(ctx, v.primary, t, p, keyRange, c.Range)
		if err != nil {
			return err
		}
		scan.Observe(c, chunk.Result{Rows: int(n)})
		var found []finding
		for _, at := range wrong {
			row := "(" + v.checkpoint.work.Seal(at.Printable()) + ") belongs on another shard"
			found = append(found, finding{v.path() + " " + t.ID(), row, alias})
		}
		if err := v.record(ctx, t, diff.Progress{LastKey: c.Upto, Rows: n}, found); err != nil {
			return err
		}
	}
	return nil
}

// record adds the results for a chunk. After the last chunk it checks that the table's key is
// unchanged, because a new key order could have moved rows behind the cursor. The next attempt
// restarts such a table.
func (v *shardCheck) record(ctx context.Context, t *move.Table, p diff.Progress, wrong []finding) error {
	if p.LastKey == nil && v.checkpoint.cursor.After != nil {
		current, err := tabledef.Load(ctx, v.primary, t.Database, []string{t.Name})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(current, func(n *move.Table) bool {
			return n.Name == t.Name && n.KeyDigest() == t.KeyDigest()
		}) {
			return fmt.Errorf("the key of %s was altered while its rows were compared", t)
		}
	}
	return v.checkpoint.record(ctx, p.LastKey, p.Rows, p.Unverified, wrong)
}

// tablesDigest returns a digest that changes if any name passes to another table.
func tablesDigest(tables []*move.Table, ids storageIDs) string {
	sum := fnv.New64a()
	for _, t := range tables {
		// Builds create and drop these by themselves, and never rename one.
		if !reserved.IsIndexTable(t.Name) {
			fmt.Fprintf(sum, "%q%q", t.Name, ids[outlineOf(t)])
		}
	}
	return fmt.Sprint(sum.Sum64())
}
