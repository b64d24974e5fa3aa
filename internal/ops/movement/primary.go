package movement

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Dial opens a session on a tablet's server, initialized with move.SessionSQL and ddlnote.Sign.
func Dial(ctx context.Context, t *topov1.Tablet, login credentials.Login) (*client.Conn, error) {
	if source := t.GetSourceOf().GetImport().GetSource(); source != nil {
		return external.Dial(ctx, source, login, client.Config{InitSQL: move.SessionSQL()})
	}
	conn, err := client.DialReserved(ctx, client.Config{
		Addr: topo.ServerAddr(t), User: login.User,
		Password: login.Secret(), InitSQL: move.SessionSQL(),
	})
	if err == nil {
		ddlnote.Sign(conn)
	}
	return conn, err
}

// Primary is the primary of a shard, as read from the topology.
type Primary struct {
	Shard  *topov1.Shard
	Tablet *topov1.Tablet
	// Revision is the revision of the shard record.
	Revision int64
}

// Path returns KEYSPACE/SHARD.
func (p *Primary) Path() string { return p.Shard.GetKeyspace() + "/" + p.Shard.GetName() }

// FindPrimary reads the primary of a shard from the topology. It returns errcode.NoPrimary if there
// is none.
func FindPrimary(ctx context.Context, t *topo.Topo, keyspace, shard string) (*Primary, error) {
	rec, rev, err := t.Shard(ctx, keyspace, shard)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "shard", keyspace+"/"+shard)
	}
	if err != nil {
		return nil, err
	}
	if rec.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, keyspace+"/"+shard)
	}
	tablet, _, err := t.Tablet(ctx, keyspace, shard, rec.GetPrimary())
	if err != nil {
		return nil, fmt.Errorf("read the primary tablet of %s/%s: %w", keyspace, shard, err)
	}
	return &Primary{Shard: rec, Tablet: tablet, Revision: rev}, nil
}

// PrimaryFinder is like FindPrimary. It is safe for concurrent use.
type PrimaryFinder func(ctx context.Context, keyspace, shard string) (*Primary, error)

// maxListAge is how long a PrimaryFinder answers from one list of a keyspace.
const maxListAge = time.Second

// NewPrimaryFinder returns a PrimaryFinder for work on that many shards. For many, it lists their
// keyspace once instead of sending two requests for each. Its results can then be a second old.
func NewPrimaryFinder(t *topo.Topo, shards int) PrimaryFinder {
	if shards <= topo.MaxSingleReads {
		return func(ctx context.Context, keyspace, shard string) (*Primary, error) {
			return FindPrimary(ctx, t, keyspace, shard)
		}
	}
	type list struct {
		shards map[string]*topo.ShardView
		err    error
		at     time.Time
	}
	var mu sync.Mutex
	lists := map[string]list{}
	return func(ctx context.Context, keyspace, shard string) (*Primary, error) {
		if topo.IsSourceKeyspace(keyspace) { // no list has it
			return FindPrimary(ctx, t, keyspace, shard)
		}
		mu.Lock()
		defer mu.Unlock()
		l := lists[keyspace]
		if time.Since(l.at) > maxListAge {
			l.shards, l.err = t.ReadShards(ctx, keyspace)
			l.at = time.Now()
			lists[keyspace] = l
		}
		if l.err != nil {
			return nil, l.err
		}
		return primaryOf(l.shards[shard], keyspace, shard)
	}
}

// primaryOf returns what FindPrimary would for the records of a shard. view is nil if it has none.
func primaryOf(view *topo.ShardView, keyspace, shard string) (*Primary, error) {
	path := shardPath(keyspace, shard)
	if view == nil || view.Shard == nil {
		return nil, errcode.Wrap(errcode.RecordMissing, topo.ErrNotFound, "shard", path)
	}
	if view.Shard.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, path)
	}
	tablet := view.Tablets[view.Shard.GetPrimary()]
	if tablet == nil {
		return nil, fmt.Errorf("read the primary tablet of %s: %w", path, topo.ErrNotFound)
	}
	return &Primary{Shard: view.Shard, Tablet: tablet, Revision: view.ShardRevision}, nil
}

// errReadOnly indicates that a primary is read-only. It may have been demoted, in which case its
// position is stale.
var errReadOnly = errors.New("the primary is read-only")

// ServerState returns the flavor and state of a server.
func ServerState(ctx context.Context, conn *client.Conn) (*flavor.Flavor, flavor.State, error) {
	fl, _, err := flavor.Detect(conn.ServerVersion())
	if err != nil {
		return nil, flavor.State{}, err
	}
	columns, rows, err := conn.QueryAll(ctx, fl.StateQuery())
	if err != nil {
		return fl, flavor.State{}, fmt.Errorf("read a server's state: %w", err)
	}
	state := map[string]string{}
	for i, c := range columns {
		if len(rows) == 1 && !rows[0][i].IsNull() {
			state[c.Name] = rows[0][i].String()
		}
	}
	return fl, fl.ParseState(state), nil
}

// ExecutedPosition returns the executed GTID position of a server. If requireWritable is true, it
// returns errReadOnly for a read-only server.
func ExecutedPosition(ctx context.Context, conn *client.Conn, requireWritable bool) (gtid.Position, error) {
	fl, st, err := ServerState(ctx, conn)
	switch {
	case err != nil:
		return gtid.Position{}, err
	case requireWritable && st.ReadOnly != nil && *st.ReadOnly:
		return gtid.Position{}, errReadOnly
	case st.Executed == nil:
		return gtid.Position{}, errcode.New(errcode.EvidenceMissing, "which GTID position the server has executed")
	}
	return gtid.Parse(fl.Kind(), *st.Executed)
}

// IsExternal reports whether a source or target is the source of an import.
func IsExternal(e *reshardv1.MovementEnd) bool { return topo.IsSourceKeyspace(e.GetKeyspace()) }

// currentPosition returns the position of a source. It fails for a demoted primary, which may lack
// the latest writes. An import may read a replica until its switch, which checks that itself.
func currentPosition(ctx context.Context, conn *client.Conn, source *reshardv1.MovementEnd) (gtid.Position, error) {
	if !IsExternal(source) {
		if _, err := ExecutedPosition(ctx, conn, true); err != nil {
			return gtid.Position{}, err
		}
	}
	return tailer.Position(ctx, conn)
}
