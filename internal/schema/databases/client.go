package databases

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

const (
	// homeTimeout is how long Create waits for a shard before it tries another as the home.
	homeTimeout = 3 * time.Second
	// maxHomes limits the shards that it tries.
	maxHomes = 3
	// fenceTimeout limits the wait for gateways that are cut off from etcd.
	fenceTimeout = 30 * time.Second
	// maxGrantPattern is the width of the column mysql.db.Db, in characters.
	maxGrantPattern = 64
)

// Client creates and drops databases. It checks no privileges.
type Client struct {
	Topo *topo.Topo
	// Fence is gatewayfence.Fence.Require. Only Create uses it.
	Fence func(context.Context, ...gatewayfence.Change) error
	// VSchemas returns recent vschemas of the cluster. If it is nil, all are read from etcd.
	VSchemas func() *vschema.Cluster
	// IsUp tests whether a shard accepts writes. It may be nil.
	IsUp func(ctx context.Context, keyspace, shard string) bool
}

// Definition describes a new database.
type Definition struct {
	Name string
	// Keyspace is empty for the cluster's default keyspace, or if Name is that of a keyspace.
	Keyspace string
	Sharding topov1.Sharding
	Options  []*topov1.DatabaseOption
	// Predecessor is the record of a database that the caller has just dropped, or nil. If it had
	// the same name and keyspace, the new one gets its home. The views and foreign keys of that
	// shard's other databases then work again, as they do on a server after a dump is loaded.
	Predecessor *topov1.Database
	// CreatedAt is stored in the record, and defaults to the present. A workflow sets it to
	// recognize its own database after a crash.
	CreatedAt *timestamppb.Timestamp
	// ChargedTo is the field of that name in the record, or "".
	ChargedTo string
}

// Result is the result of a change of a database.
type Result struct {
	// Tables counts the tables and views that were dropped.
	Tables uint64
	// Warnings are those of a server, which have an errno, and those about gateways that may not
	// know the change yet.
	Warnings []error
	// Keyspace and Revision identify the write that has completed the change.
	Keyspace string
	Revision int64
}

// Create creates a database. When it returns, the database is usable through every registered
// gateway. The errors include errcode.DatabaseExists, errcode.UnmanagedDatabase, and a server's
// about the options. Only errcode.DatabasePending leaves open whether the database is created.
func (c Client) Create(ctx context.Context, def Definition) (Result, error) {
	if err := checkName(def.Name); err != nil {
		return Result{}, err
	}
	var r *request
	var silent []string // shards that have not answered
	isSpread := def.Sharding == topov1.Sharding_SHARDING_AUTO
	err := withTurn(ctx, c.Topo, def.Name, func(d *topo.Database) (err error) {
		switch {
		case d != nil && !d.IsDropped():
			return errcode.New(errcode.DatabaseExists, def.Name)
		case d != nil:
			isSpread = true // or it may have been; its tables were on all shards
			r, err = c.createFirst(ctx, d, def)
			return err
		}
		keyspace, homes, err := c.chooseHomes(ctx, def.Keyspace, silent)
		if err != nil {
			return err
		}
		r = newRequest(c.Topo, keyspace, def.Name, dbstate.ActionCreate)
		r.op.Options = def.Options
		// A spread database needs every shard, wherever its home is.
		hasAlternative := len(homes) > 1 && len(silent) < maxHomes-1 && !isSpread
		if hasAlternative {
			r.checkTimeout = homeTimeout
		}
		shard := homes[0]
		home, err := RandomHome(shard)
		if err != nil {
			return err
		}
		isSuccessor := def.Predecessor.GetName() == def.Name && def.Predecessor.GetKeyspace() == keyspace
		previous := &topo.Database{Record: def.Predecessor}
		if at := slices.IndexFunc(homes, previous.IsHome); isSuccessor && at >= 0 && len(silent) == 0 {
			shard = homes[at]
			home = previous.Home()
		}
		err = c.register(ctx, r, home, def)
		if hasAlternative && errors.Is(err, errStalled) && !r.mayBeDecided {
			silent = append(silent, shard)
			return errOvertaken
		}
		return err
	})
	if err != nil {
		return Result{}, err
	}
	result := c.announce(ctx, r)
	// A gateway that is cut off from etcd may know an earlier database of this name. It would put
	// rows on the wrong shard. A compact database has only one shard, and the others refuse them.
	if isSpread {
		fencing, cancel := c.Topo.WithTimeout(ctx, fenceTimeout, etcdRequests)
		defer cancel()
		if err := c.Fence(fencing, gatewayfence.Change{Database: def.Name}); err != nil {
			result.Warnings = append(result.Warnings, err)
		}
	}
	return result, nil
}

// checkName is topo.ValidateDatabaseName for a database that needs grants.
func checkName(name string) error {
	if err := topo.ValidateDatabaseName(name); err != nil {
		return err
	}
	// Without the escapes, a grant would also open the databases with similar names.
	if utf8.RuneCountInString(flavor.GrantPattern(name)) > maxGrantPattern {
		return errcode.New(errcode.BadDatabaseName, name,
			fmt.Sprintf("it can have %d characters, of which each _ %% and \\ counts twice", maxGrantPattern))
	}
	return nil
}

// createFirst brings back a first database that was dropped.
func (c Client) createFirst(ctx context.Context, d *topo.Database, def Definition) (*request, error) {
	if def.Keyspace != "" && def.Keyspace != d.Keyspace {
		return nil, errcode.New(errcode.BadDatabaseName, d.Name, "it is the name of another keyspace")
	}
	r := newRequest(c.Topo, d.Keyspace, d.Name, dbstate.ActionCreate)
	r.op.Options = def.Options
	return r, r.runOn(ctx, d, func(rec *topov1.Database) {
		rec.Sharding = &def.Sharding
		rec.CreatedAt = cmp.Or(def.CreatedAt, timestamppb.Now())
	})
}

// register runs r on a new record.
func (c Client) register(ctx context.Context, r *request, home []byte, def Definition) error {
	rec := &topov1.Database{
		Name: &r.name, Keyspace: &r.keyspace, Home: home, Sharding: &def.Sharding, State: dbstate.Creating.Enum(),
		Operation: r.op, CreatedAt: def.CreatedAt,
	}
	if def.ChargedTo != "" {
		rec.ChargedTo = &def.ChargedTo
	}
	return r.run(ctx, func(ctx context.Context) error {
		_, err := c.Topo.CreateDatabase(ctx, rec, dbstate.EmptyVSchema(def.Sharding == topov1.Sharding_SHARDING_AUTO))
		if !errors.Is(err, topo.ErrExists) {
			return err
		}
		// Either another request came first, or the name is the one that another database has on
		// the servers.
		owner, err := c.Topo.DatabaseOnServers(ctx, r.keyspace, r.name)
		if err == nil && owner != "" && owner != r.name {
			return errcode.New(errcode.BadDatabaseName, r.name, "database "+owner+" has that name on the servers")
		}
		return cmp.Or(err, errOvertaken)
	})
}

// announce waits until the gateways know the outcome of a request that has succeeded.
func (c Client) announce(ctx context.Context, r *request) Result {
	report := r.last.GetReport()
	result := Result{Tables: report.GetTables(), Keyspace: r.keyspace, Revision: r.revision}
	for _, reported := range report.GetWarnings() {
		// The drop of CREATE OR REPLACE checks the options too, but the creation reports on them.
		warning := apierr.FromProto(reported)
		if r.op.GetAction() == dbstate.ActionCreate || errcode.Has(warning, errcode.NotKept) {
			result.Warnings = append(result.Warnings, warning)
		}
	}
	reload := &busv1.ReloadKeyspace{Keyspace: &r.keyspace, Revision: &r.revision}
	result.Warnings = append(result.Warnings, bus.Notify(ctx, c.Topo, reload)...)
	return result
}

// Adopt registers a database that the servers of a shard already have, as a compact database with
// its home there. shard may be empty if the keyspace has only one serving shard.
func (c Client) Adopt(ctx context.Context, name, keyspace, shard string) (Result, error) {
	if err := checkName(name); err != nil {
		return Result{}, err
	}
	var r *request
	err := withTurn(ctx, c.Topo, name, func(d *topo.Database) error {
		if d != nil {
			return errcode.New(errcode.DatabaseExists, name)
		}
		keyspace, homes, err := c.chooseHomes(ctx, keyspace, nil)
		switch {
		case err != nil:
			return err
		case shard == "" && len(homes) > 1:
			return errcode.Refused("keyspace %s has several shards; name the one that has database %s", keyspace, name)
		case shard != "" && !slices.Contains(homes, shard):
			return errcode.New(errcode.NoSuchShard, keyspace, shard)
		}
		home, err := RandomHome(cmp.Or(shard, homes[0]))
		if err != nil {
			return err
		}
		r = newRequest(c.Topo, keyspace, name, dbstate.ActionAdopt)
		return c.register(ctx, r, home, Definition{Sharding: topov1.Sharding_SHARDING_MANUAL})
	})
	if err != nil {
		return Result{}, err
	}
	return c.announce(ctx, r), nil
}

// DropOptions are the options of Client.Drop.
type DropOptions struct {
	// SkipForeignKeyChecks is foreign_key_checks = 0.
	SkipForeignKeyChecks bool
	// User names the requester in the trash.
	User string
	// Workflow is the ID of the workflow that drops the database, if any. Its claims do not count.
	Workflow string
	// Replacement has the options of a database that is to be created next. A mistake in them fails
	// the drop, as on a server.
	Replacement []*topov1.DatabaseOption
}

// Drop drops a database with all its objects. It waits for the transactions that use them. The
// errors include errcode.DatabaseMissing, errcode.DatabaseInUse and errcode.DatabaseReferenced.
// Only errcode.DatabasePending leaves open whether the database is dropped.
func (c Client) Drop(ctx context.Context, name string, o DropOptions) (Result, error) {
	var r *request
	err := withTurn(ctx, c.Topo, name, func(d *topo.Database) error {
		if d == nil || d.IsDropped() {
			return errcode.New(errcode.DatabaseMissing, name)
		}
		if err := c.checkUnused(ctx, d, o); err != nil {
			return err
		}
		r = newRequest(c.Topo, d.Keyspace, name, dbstate.ActionDrop)
		r.claim = dropClaim(d)
		r.workflow = o.Workflow
		r.op.Options = o.Replacement
		r.op.User = &o.User
		r.op.SkipForeignKeyChecks = &o.SkipForeignKeyChecks
		return r.runOn(ctx, d, nil)
	})
	if err != nil {
		return Result{}, err
	}
	result := c.announce(ctx, r)
	// Gateways keep the catalog of a first database. They would also notice by themselves.
	if name == r.keyspace {
		_ = bus.Announce(ctx, c.Topo, bus.SchemaChange{Database: name})
	}
	return result, nil
}

// SetSharding changes how a database places the tables that are created without SHARD BY.
func (c Client) SetSharding(ctx context.Context, name string, sharding topov1.Sharding) (Result, error) {
	var d *topo.Database
	err := step(ctx, c.Topo, func(ctx context.Context) (err error) {
		err = c.Topo.UpdateDatabase(ctx, name, func(rec *topov1.Database) error {
			if rec.GetState() != dbstate.Serving {
				return topo.ErrNotFound
			}
			rec.Sharding = &sharding
			return nil
		})
		if err == nil {
			d, err = c.Topo.Database(ctx, name)
		}
		return err
	})
	if errors.Is(err, topo.ErrNotFound) {
		return Result{}, errcode.New(errcode.NoSuchDatabase, name)
	}
	if err != nil {
		return Result{}, err
	}
	return c.announce(ctx, &request{keyspace: d.Keyspace, revision: d.Revision}), nil
}

// NewHome returns the home that a new database of a keyspace would get.
func (c Client) NewHome(ctx context.Context, keyspace string) ([]byte, error) {
	_, shards, err := c.chooseHomes(ctx, keyspace, nil)
	if err != nil {
		return nil, err
	}
	return RandomHome(shards[0])
}

func (c Client) vschemas(ctx context.Context) (cluster *vschema.Cluster, err error) {
	if c.VSchemas != nil {
		return c.VSchemas(), nil
	}
	err = step(ctx, c.Topo, func(ctx context.Context) (err error) {
		cluster, err = c.Topo.CompileVSchemas(ctx)
		return err
	})
	return cluster, err
}
