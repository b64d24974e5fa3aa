package topo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// Tablets returns the tablets of a shard, sorted by alias. An empty shard selects the whole
// keyspace, and an empty keyspace the whole cluster.
func (t *Topo) Tablets(ctx context.Context, keyspace, shard string) ([]*topov1.Tablet, error) {
	prefix := keyspacesPrefix
	switch {
	case keyspace != "" && shard != "":
		prefix = shardPrefix(keyspace, shard) + "tablets/"
	case keyspace != "":
		prefix = shardsPrefix(keyspace)
	}
	kvs, _, err := t.List(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("list tablets: %w", err)
	}
	tablets, err := decodeAll[topov1.Tablet](kvs, func(key string) bool {
		kind, _, _, _ := parseKeyspaceKey(key)
		return kind == ClassTablet
	})
	if err != nil {
		return nil, fmt.Errorf("list tablets: %w", err)
	}
	return tablets, nil
}

// Tablet returns a tablet's record and its revision.
func (t *Topo) Tablet(ctx context.Context, keyspace, shard, alias string) (*topov1.Tablet, int64, error) {
	if IsSourceKeyspace(keyspace) {
		return t.sourceTablet(ctx, keyspace)
	}
	rec := new(topov1.Tablet)
	rev, err := t.read(ctx, "tablet "+alias, tabletKey(keyspace, shard, alias), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// TabletByAlias returns a tablet's record and revision, looking up its shard by alias.
func (t *Topo) TabletByAlias(ctx context.Context, alias string) (*topov1.Tablet, int64, error) {
	if _, _, err := ParseAlias(alias); err != nil {
		return nil, 0, err
	}
	loc := new(topov1.TabletLocator)
	if _, err := t.read(ctx, "tablet "+alias, locatorKey(alias), loc); err != nil {
		return nil, 0, err
	}
	return t.Tablet(ctx, loc.GetKeyspace(), loc.GetShard(), alias)
}

// CreateTablet creates a tablet record and its locator. It returns ErrExists if the alias is in
// use.
func (t *Topo) CreateTablet(ctx context.Context, rec *topov1.Tablet) error {
	if err := validateTablet(rec); err != nil {
		return err
	}
	key := tabletKey(rec.GetKeyspace(), rec.GetShard(), rec.GetAlias())
	ops, err := tabletOps(rec)
	if err != nil {
		return err
	}
	if _, err := t.Txn(ctx, []Cmp{{Key: key}, {Key: locatorKey(rec.GetAlias())}}, ops); err != nil {
		return fmt.Errorf("create tablet %s: %w", rec.GetAlias(), existsOr(err))
	}
	return nil
}

// PutTablet writes a tablet record if it is still at revision rev and conds, such as Lock.Cmp,
// hold. The keyspace, shard and alias must be unchanged.
func (t *Topo) PutTablet(ctx context.Context, rec *topov1.Tablet, rev int64, conds ...Cmp) (int64, error) {
	if err := validateTablet(rec); err != nil {
		return 0, err
	}
	if rev == 0 {
		return 0, fmt.Errorf("update tablet %s: a nonzero revision is required: %w", rec.GetAlias(), ErrInvalid)
	}
	ops, err := tabletOps(rec)
	if err != nil {
		return 0, err
	}
	key := tabletKey(rec.GetKeyspace(), rec.GetShard(), rec.GetAlias())
	newRev, err := t.Txn(ctx, append([]Cmp{{Key: key, Revision: rev}}, conds...), ops)
	if err != nil {
		return 0, fmt.Errorf("write tablet %s: %w", rec.GetAlias(), err)
	}
	return newRev, nil
}

// UpdateTablet applies fn to a tablet record and writes it, retrying on conflict. An error from fn
// aborts the update.
func (t *Topo) UpdateTablet(ctx context.Context, alias string, fn func(*topov1.Tablet) error) error {
	return retryOnConflict(ctx, "tablet "+alias, func() error {
		rec, rev, err := t.TabletByAlias(ctx, alias)
		if err != nil {
			return err
		}
		if err := fn(rec); err != nil {
			return err
		}
		_, err = t.PutTablet(ctx, rec, rev)
		return err
	})
}

// RegisterTablet creates or updates a tablet record at agent startup and returns the stored record.
// It preserves an existing tablet type, which the control nodes own, and fields from newer
// releases. A tablet that has changed shards is removed from the old one.
//
// stopped is true if the server was stopped on purpose. If neither the tablet nor its shard has a
// record in that case, both have been deleted, and RegisterTablet returns ErrNotFound instead of
// recreating the tablet.
func (t *Topo) RegisterTablet(ctx context.Context, rec *topov1.Tablet, stopped bool) (*topov1.Tablet, error) {
	if err := validateTablet(rec); err != nil {
		return nil, err
	}
	var stored *topov1.Tablet
	err := retryOnConflict(ctx, "tablet "+rec.GetAlias(), func() error {
		old, rev, err := t.TabletByAlias(ctx, rec.GetAlias())
		if errors.Is(err, ErrNotFound) {
			if stopped {
				if _, _, err := t.Shard(ctx, rec.GetKeyspace(), rec.GetShard()); err != nil {
					return fmt.Errorf("a stopped tablet is not registered until its shard exists: %w", err)
				}
			}
			stored = proto.Clone(rec).(*topov1.Tablet)
			return t.CreateTablet(ctx, stored)
		}
		if err != nil {
			return err
		}
		oldKey := tabletKey(old.GetKeyspace(), old.GetShard(), old.GetAlias())
		oldType := old.Type
		// Merging into the stored record keeps the fields that this release does not know.
		stored = old
		proto.Merge(stored, rec)
		if oldType != nil {
			stored.Type = oldType
		}
		ops, err := tabletOps(stored)
		if err != nil {
			return err
		}
		if ops[0].Key != oldKey {
			ops = append(ops, Op{Key: oldKey, Delete: true})
		}
		_, err = t.Txn(ctx, []Cmp{{Key: oldKey, Revision: rev}}, ops)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("register tablet %s: %w", rec.GetAlias(), err)
	}
	return stored, nil
}

// DeleteTablet unconditionally deletes a tablet's record and locator.
func (t *Topo) DeleteTablet(ctx context.Context, alias string) error {
	return retryOnConflict(ctx, "tablet "+alias, func() error {
		rec, rev, err := t.TabletByAlias(ctx, alias)
		if err != nil {
			return err
		}
		key := tabletKey(rec.GetKeyspace(), rec.GetShard(), alias)
		_, err = t.Txn(ctx, []Cmp{{Key: key, Revision: rev}}, []Op{
			{Key: key, Delete: true},
			{Key: locatorKey(alias), Delete: true},
		})
		return err
	})
}

// tabletOps returns the operations that write a tablet's record and locator, which must always
// exist together.
func tabletOps(rec *topov1.Tablet) ([]Op, error) {
	record, err := encode(tabletKey(rec.GetKeyspace(), rec.GetShard(), rec.GetAlias()), rec)
	if err != nil {
		return nil, err
	}
	locator, err := encode(locatorKey(rec.GetAlias()), &topov1.TabletLocator{Keyspace: rec.Keyspace, Shard: rec.Shard})
	if err != nil {
		return nil, err
	}
	return []Op{record, locator}, nil
}

func validateTablet(rec *topov1.Tablet) error {
	cell, uid, err := ParseAlias(rec.GetAlias())
	if err != nil {
		return err
	}
	if rec.GetCell() != cell || rec.GetUid() != uid {
		return fmt.Errorf("tablet %s: cell %q and number %d do not match the alias: %w",
			rec.GetAlias(), rec.GetCell(), rec.GetUid(), ErrInvalid)
	}
	if err := ValidateKeyspaceName(rec.GetKeyspace()); err != nil {
		return fmt.Errorf("tablet %s: %w", rec.GetAlias(), err)
	}
	if err := ValidateShardName(rec.GetShard()); err != nil {
		return fmt.Errorf("tablet %s: %w", rec.GetAlias(), err)
	}
	return nil
}

// ServerAddr returns the HOST:PORT of a tablet's server.
func ServerAddr(t *topov1.Tablet) string {
	return net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(t.GetMysqlPort()), 10))
}

// AgentAddr returns the HOST:PORT of the agent that answers for a tablet.
func AgentAddr(t *topov1.Tablet) string {
	host := t.GetHost()
	if t.SourceOf != nil {
		host = t.GetSourceOf().GetAgentHost()
	}
	return net.JoinHostPort(host, strconv.FormatUint(uint64(t.GetAgentPort()), 10))
}
