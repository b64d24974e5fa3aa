package topo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

var (
	// ErrNotEmpty is returned when deleting a record that other records depend on.
	ErrNotEmpty = errors.New("not empty")
	// ErrExists is returned when creating a record that already exists.
	ErrExists = errors.New("already exists")
)

// existsOr adds ErrExists to an ErrConflict from a transaction whose only conditions were that keys
// do not exist.
func existsOr(err error) error {
	if errors.Is(err, ErrConflict) {
		return fmt.Errorf("%w (%w)", ErrExists, err)
	}
	return err
}

// Keyspaces returns the names of all keyspaces in order.
func (t *Topo) Keyspaces(ctx context.Context) ([]string, error) {
	kvs, _, err := t.List(ctx, namesPrefix)
	if err != nil {
		return nil, fmt.Errorf("list keyspaces: %w", err)
	}
	names := make([]string, 0, len(kvs))
	for _, kv := range kvs {
		names = append(names, strings.TrimPrefix(kv.Key, namesPrefix))
	}
	return names, nil
}

// Keyspace returns a keyspace's record and its revision.
func (t *Topo) Keyspace(ctx context.Context, name string) (*topov1.Keyspace, int64, error) {
	rec := new(topov1.Keyspace)
	rev, err := t.read(ctx, "keyspace "+name, keyspaceKey(name), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// ShardsPerTxn is the number of shards that one transaction creates.
const ShardsPerTxn = 64

// CreateKeyspace creates a keyspace together with its first database and up to ShardsPerTxn shards.
// It returns ErrExists if a keyspace or a database has the name.
func (t *Topo) CreateKeyspace(ctx context.Context, rec *topov1.Keyspace, shards ...*topov1.Shard) error {
	name := rec.GetName()
	if err := ValidateKeyspaceName(name); err != nil {
		return err
	}
	op, err := encode(keyspaceKey(name), rec)
	if err != nil {
		return err
	}
	change, err := newShardsChange(shards)
	if err != nil {
		return err
	}
	// The database serves at once, because each agent creates it when it sets up its server.
	database, err := newDatabaseOps(&topov1.Database{
		Name: &name, Keyspace: &name, DbName: rec.DbName, Home: vschema.DefaultHome(),
		State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum(),
	}, "")
	if err != nil {
		return err
	}
	change.Do = append(change.Do, database...)
	cmps := append(change.If, Cmp{Key: keyspaceKey(name)}, Cmp{Key: nameKey(name)}, Cmp{Key: databaseNameKey(name)})
	if _, err := t.Txn(ctx, cmps, append(change.Do, op, Op{Key: nameKey(name), Value: []byte{}})); err != nil {
		return fmt.Errorf("create keyspace %s: %w", name, existsOr(err))
	}
	return nil
}

// PutKeyspace writes a keyspace record if it is still at revision rev.
func (t *Topo) PutKeyspace(ctx context.Context, rec *topov1.Keyspace, rev int64, conds ...Cmp) (int64, error) {
	if rev == 0 {
		return 0, fmt.Errorf("update keyspace %s: a nonzero revision is required: %w", rec.GetName(), ErrInvalid)
	}
	return t.write(ctx, "keyspace "+rec.GetName(), keyspaceKey(rec.GetName()), rec, rev, conds...)
}

// UpdateKeyspace applies fn to a keyspace record and writes it, retrying on conflict. An error from
// fn aborts the update. It fails with ErrConflict unless conds hold.
func (t *Topo) UpdateKeyspace(ctx context.Context, name string, fn func(*topov1.Keyspace) error, conds ...Cmp) error {
	return retryOnConflict(ctx, "keyspace "+name, func() error {
		rec, rev, err := t.Keyspace(ctx, name)
		if err != nil {
			return err
		}
		if err := fn(rec); err != nil {
			return err
		}
		_, err = t.PutKeyspace(ctx, rec, rev, conds...)
		return err
	})
}

// DeleteKeyspace deletes a keyspace and the records of its databases. It returns ErrNotEmpty if
// the keyspace has shards or tablets.
//
// CreateShard rewrites the keyspace's name key, so no shard can be created between the check and
// the deletion. Nor can a database, because CreateDatabase needs a shard.
func (t *Topo) DeleteKeyspace(ctx context.Context, name string) error {
	return retryOnConflict(ctx, "keyspace "+name, func() error {
		nameKV, err := t.Get(ctx, nameKey(name))
		if err != nil {
			return fmt.Errorf("delete keyspace %s: %w", name, err)
		}
		kvs, _, err := t.List(ctx, shardsPrefix(name))
		if err != nil {
			return fmt.Errorf("delete keyspace %s: %w", name, err)
		}
		if len(kvs) > 0 {
			return fmt.Errorf("delete keyspace %s: it still has shards or tablets: %w", name, ErrNotEmpty)
		}
		unchanged := []Cmp{{Key: nameKey(name), Revision: nameKV.ModRevision}}
		if err := t.deleteWithDatabases(ctx, name, unchanged); err != nil {
			return fmt.Errorf("delete keyspace %s: %w", name, err)
		}
		return nil
	})
}

// Shards returns the shards of a keyspace in the order of their ranges.
func (t *Topo) Shards(ctx context.Context, keyspace string) ([]*topov1.Shard, error) {
	kvs, _, err := t.List(ctx, shardsPrefix(keyspace))
	if err != nil {
		return nil, fmt.Errorf("list shards of %s: %w", keyspace, err)
	}
	shards, err := decodeAll[topov1.Shard](kvs, func(key string) bool {
		kind, _, _, _ := parseKeyspaceKey(key)
		return kind == ClassShard
	})
	if err != nil {
		return nil, fmt.Errorf("list shards of %s: %w", keyspace, err)
	}
	slices.SortFunc(shards, func(a, b *topov1.Shard) int { return CompareShards(a.GetName(), b.GetName()) })
	return shards, nil
}

// ReadShards returns the views of all shards of a keyspace at one revision, by name.
func (t *Topo) ReadShards(ctx context.Context, keyspace string) (map[string]*ShardView, error) {
	kvs, revision, err := t.List(ctx, shardsPrefix(keyspace))
	if err != nil {
		return nil, fmt.Errorf("list shards of %s: %w", keyspace, err)
	}
	views := map[string]*ShardView{}
	for _, kv := range kvs {
		class, _, shard, alias := parseKeyspaceKey(kv.Key)
		if class != ClassShard && class != ClassTablet {
			continue
		}
		view := views[shard]
		if view == nil {
			view = &ShardView{Revision: revision, Tablets: map[string]*topov1.Tablet{}}
			views[shard] = view
		}
		if class == ClassShard {
			view.Shard = new(topov1.Shard)
			view.ShardRevision = kv.ModRevision
			err = Unmarshal(kv.Value, view.Shard)
		} else {
			view.Tablets[alias] = new(topov1.Tablet)
			err = Unmarshal(kv.Value, view.Tablets[alias])
		}
		if err != nil {
			return nil, fmt.Errorf("list shards of %s: the record at %s cannot be decoded: %w", keyspace, kv.Key, err)
		}
	}
	return views, nil
}

// CompareShards orders shard names by their ranges: by start, then by end, then by name.
func CompareShards(a, b string) int {
	as, ae, _ := ShardBounds(a) // an invalid name sorts as the full range
	bs, be, _ := ShardBounds(b)
	if c := bytes.Compare(as, bs); c != 0 {
		return c
	}
	switch c := bytes.Compare(ae, be); {
	case c == 0:
		return strings.Compare(a, b)
	// An empty end is unbounded, although it compares lowest as bytes.
	case len(ae) == 0:
		return 1
	case len(be) == 0:
		return -1
	default:
		return c
	}
}

// Shard returns a shard's record and its revision.
func (t *Topo) Shard(ctx context.Context, keyspace, shard string) (*topov1.Shard, int64, error) {
	if IsSourceKeyspace(keyspace) {
		return t.sourceShard(ctx, keyspace)
	}
	rec := new(topov1.Shard)
	rev, err := t.read(ctx, "shard "+keyspace+"/"+shard, shardKey(keyspace, shard), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// CreateShard creates a shard. It returns ErrExists if the shard exists, or ErrNotFound if the
// keyspace does not.
func (t *Topo) CreateShard(ctx context.Context, rec *topov1.Shard) error {
	ks, shard := rec.GetKeyspace(), rec.GetName()
	if err := ValidateShardName(shard); err != nil {
		return err
	}
	op, err := encode(shardKey(ks, shard), rec)
	if err != nil {
		return err
	}
	return retryOnConflict(ctx, "shard "+ks+"/"+shard, func() error {
		nameKV, err := t.Get(ctx, nameKey(ks))
		if err != nil {
			return fmt.Errorf("create shard %s/%s: read keyspace: %w", ks, shard, err)
		}
		// An existing shard would fail the transaction with ErrConflict, which would be retried in
		// vain.
		if _, err := t.Get(ctx, shardKey(ks, shard)); !errors.Is(err, ErrNotFound) {
			if err == nil {
				err = ErrExists
			}
			return fmt.Errorf("create shard %s/%s: %w", ks, shard, err)
		}
		cmps := []Cmp{{Key: shardKey(ks, shard)}, {Key: nameKey(ks), Revision: nameKV.ModRevision}}
		// Rewriting the name key makes a concurrent DeleteKeyspace fail.
		_, err = t.Txn(ctx, cmps, []Op{op, {Key: nameKey(ks), Value: []byte{}}})
		return err
	})
}

// CreateShards creates the shards that plan returns for the keyspace's existing ones, up to
// ShardsPerTxn, in one transaction. It calls plan again if a shard is created meanwhile.
func (t *Topo) CreateShards(
	ctx context.Context, keyspace string, plan func(existing []*topov1.Shard) ([]*topov1.Shard, error),
) error {
	return retryOnConflict(ctx, "keyspace "+keyspace, func() error {
		// Every creation of a shard rewrites the name key, so it is read before the shards.
		nameKV, err := t.Get(ctx, nameKey(keyspace))
		if err != nil {
			return fmt.Errorf("create shards of %s: read keyspace: %w", keyspace, err)
		}
		existing, err := t.Shards(ctx, keyspace)
		if err != nil {
			return err
		}
		shards, err := plan(existing)
		if err != nil || len(shards) == 0 {
			return err
		}
		change, err := newShardsChange(shards)
		if err != nil {
			return err
		}
		_, err = t.Txn(ctx, append(change.If, Cmp{Key: nameKey(keyspace), Revision: nameKV.ModRevision}),
			append(change.Do, Op{Key: nameKey(keyspace), Value: []byte{}}))
		return err
	})
}

// newShardsChange returns the Change that creates shard records.
func newShardsChange(shards []*topov1.Shard) (c Change, _ error) {
	for _, rec := range shards {
		if err := ValidateShardName(rec.GetName()); err != nil {
			return c, err
		}
		op, err := encode(shardKey(rec.GetKeyspace(), rec.GetName()), rec)
		if err != nil {
			return c, err
		}
		c.If = append(c.If, Cmp{Key: op.Key})
		c.Do = append(c.Do, op)
	}
	return c, nil
}

// Change is a set of conditions and operations to include in a transaction.
type Change struct {
	If []Cmp
	Do []Op
}

// Combine returns the Change that makes all of the changes, which must write different keys.
func Combine(changes ...Change) (all Change) {
	for _, c := range changes {
		all.If = append(all.If, c.If...)
		all.Do = append(all.Do, c.Do...)
	}
	return all
}

// Commit makes all of the changes in one transaction, or none and returns ErrConflict. After any
// other error the outcome is unknown.
func (t *Topo) Commit(ctx context.Context, changes ...Change) error {
	all := Combine(changes...)
	_, err := t.Txn(ctx, all.If, all.Do)
	return err
}

// ShardChange returns a Change that writes a shard record if it is still at revision rev.
// A caller that replaces the primary must use LossChange, unless it has proven that the new one
// has all acknowledged commits.
func ShardChange(rec *topov1.Shard, rev int64) (Change, error) {
	if rev == 0 {
		return Change{}, fmt.Errorf("update shard %s/%s: a nonzero revision is required: %w",
			rec.GetKeyspace(), rec.GetName(), ErrInvalid)
	}
	key := shardKey(rec.GetKeyspace(), rec.GetName())
	op, err := encode(key, rec)
	if err != nil {
		return Change{}, err
	}
	return Change{If: []Cmp{{Key: key, Revision: rev}}, Do: []Op{op}}, nil
}

// PutShard writes a shard record if it is still at revision rev and conds, such as Lock.Cmp, hold.
// If the record ends a term, the same transaction makes a LossChange.
func (t *Topo) PutShard(ctx context.Context, rec *topov1.Shard, rev int64, conds ...Cmp) (int64, error) {
	change, err := ShardChange(rec, rev)
	if err != nil {
		return 0, err
	}
	old, _, err := t.Shard(ctx, rec.GetKeyspace(), rec.GetName())
	if err != nil && !errors.Is(err, ErrNotFound) { // the transaction reports a deletion as a conflict
		return 0, err
	}
	keepsTerm := old.GetTerm() == rec.GetTerm() && old.GetPrimary() == rec.GetPrimary()
	if old.GetTerm() > 0 && !keepsTerm {
		if change, err = LossChange(rec, rev, "a change of the primary of shard "+rec.GetName()); err != nil {
			return 0, err
		}
	}
	newRev, err := t.Txn(ctx, append(change.If, conds...), change.Do)
	if err != nil {
		return 0, fmt.Errorf("write shard %s/%s: %w", rec.GetKeyspace(), rec.GetName(), err)
	}
	return newRev, nil
}

// UpdateShard applies fn to a shard record and writes it, retrying on conflict. An error from fn
// aborts the update.
func (t *Topo) UpdateShard(ctx context.Context, keyspace, shard string, fn func(*topov1.Shard) error) error {
	return retryOnConflict(ctx, "shard "+keyspace+"/"+shard, func() error {
		rec, rev, err := t.Shard(ctx, keyspace, shard)
		if err != nil {
			return err
		}
		if err := fn(rec); err != nil {
			return err
		}
		_, err = t.PutShard(ctx, rec, rev)
		return err
	})
}

// DeleteShard deletes a shard record if it is still at revision rev. It returns ErrNotEmpty if the
// shard has tablets. The same transaction advances Keyspace.deleted_shards_served_until.
func (t *Topo) DeleteShard(ctx context.Context, keyspace, shard string, rev int64) error {
	kvs, _, err := t.List(ctx, shardPrefix(keyspace, shard)+"tablets/")
	if err != nil {
		return fmt.Errorf("delete shard %s/%s: %w", keyspace, shard, err)
	}
	if len(kvs) > 0 {
		return fmt.Errorf("delete shard %s/%s: %s %s registered in it: %w",
			keyspace, shard, prose.Count(len(kvs), "tablet"), prose.Pick(len(kvs), "is", "are"), ErrNotEmpty)
	}
	key := shardKey(keyspace, shard)
	deletion := Change{If: []Cmp{{Key: key, Revision: rev}}, Do: []Op{{Key: key, Delete: true}}}
	return retryOnConflict(ctx, "shard "+keyspace+"/"+shard, func() error {
		served, err := t.servedUntilChange(ctx, keyspace, shard)
		if err == nil {
			err = t.Commit(ctx, deletion, served)
		}
		if err != nil {
			return fmt.Errorf("delete shard %s/%s: %w", keyspace, shard, err)
		}
		return nil
	})
}

// servedUntilChange returns the Change, possibly empty, that makes
// Keyspace.deleted_shards_served_until cover a shard.
func (t *Topo) servedUntilChange(ctx context.Context, keyspace, shard string) (Change, error) {
	deleted, _, err := t.Shard(ctx, keyspace, shard)
	if errors.Is(err, ErrNotFound) { // the deletion reports the conflict
		return Change{}, nil
	}
	if err != nil {
		return Change{}, err
	}
	until := deleted.GetServedUntil()
	if takesWrites := deleted.GetServing() && deleted.GetTerm() > 0; takesWrites {
		until = timestamppb.Now()
	}
	if until == nil {
		return Change{}, nil
	}
	rec, rev, err := t.Keyspace(ctx, keyspace)
	if err != nil || rec.GetDeletedShardsServedUntil().AsTime().After(until.AsTime()) {
		return Change{}, err
	}
	// The shards of one cutover have slightly different times, and are deleted in parallel.
	// Rounding lets one write cover them all, so that they do not keep conflicting.
	rec.DeletedShardsServedUntil = timestamppb.New(until.AsTime().Truncate(time.Second).Add(time.Second))
	op, err := encode(keyspaceKey(keyspace), rec)
	return Change{If: []Cmp{{Key: op.Key, Revision: rev}}, Do: []Op{op}}, err
}

// RoutingRules returns the routing rules and their revision. If none are set, it returns an empty
// record and 0.
func (t *Topo) RoutingRules(ctx context.Context) (*topov1.RoutingRules, int64, error) {
	rec := new(topov1.RoutingRules)
	rev, err := t.read(ctx, "routing rules", routingRulesKey, rec)
	if errors.Is(err, ErrNotFound) {
		return rec, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// PutRoutingRules writes the routing rules if they are still at revision rev. A rev of 0 creates
// them.
func (t *Topo) PutRoutingRules(ctx context.Context, rec *topov1.RoutingRules, rev int64) (int64, error) {
	return t.write(ctx, "routing rules", routingRulesKey, rec, rev)
}

// RoutingRulesChange returns a Change that writes the routing rules if they are still at revision
// rev. A rev of 0 creates them.
func RoutingRulesChange(rec *topov1.RoutingRules, rev int64) (Change, error) {
	op, err := encode(routingRulesKey, rec)
	return Change{If: []Cmp{{Key: routingRulesKey, Revision: rev}}, Do: []Op{op}}, err
}

// Users returns all users, sorted by name.
func (t *Topo) Users(ctx context.Context) ([]*topov1.User, error) {
	return listRecords[topov1.User](ctx, t, "users", usersPrefix)
}

// User returns a user and its revision.
func (t *Topo) User(ctx context.Context, name string) (*topov1.User, int64, error) {
	rec := new(topov1.User)
	rev, err := t.read(ctx, "user "+name, userKey(name), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// PutUser writes a user if it is still at revision rev. A rev of 0 creates it.
func (t *Topo) PutUser(ctx context.Context, rec *topov1.User, rev int64) (int64, error) {
	if err := ValidateUserName(rec.GetName()); err != nil {
		return 0, err
	}
	return t.write(ctx, "user "+rec.GetName(), userKey(rec.GetName()), rec, rev)
}

// DeleteUser deletes a user if it is still at revision rev.
func (t *Topo) DeleteUser(ctx context.Context, name string, rev int64) error {
	return t.remove(ctx, "user "+name, userKey(name), rev)
}

func listRecords[M any, P interface {
	*M
	proto.Message
}](ctx context.Context, t *Topo, what, prefix string) ([]*M, error) {
	kvs, _, err := t.List(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", what, err)
	}
	recs, err := decodeAll[M, P](kvs, nil)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", what, err)
	}
	return recs, nil
}
