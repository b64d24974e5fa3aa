package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// The source of an import appears to movements as the only shard of a keyspace of its own. Shard
// and Tablet derive its records from the Import. They are not stored, so nothing that lists
// keyspaces or tablets can take the server for one to repair, back up or upgrade.

const (
	// sourcePrefix has a character that no keyspace's name may have.
	sourcePrefix = "source:"
	// SourceShard is the name of the shard that stands for the source of an import.
	SourceShard = "-"

	directWritesPrefix = "direct_writes/"
)

// SourceKeyspace returns the name of the keyspace that stands for the source of an import.
func SourceKeyspace(workflow string) string { return sourcePrefix + workflow }

// IsSourceKeyspace reports whether a name is a result of SourceKeyspace.
func IsSourceKeyspace(keyspace string) bool { return strings.HasPrefix(keyspace, sourcePrefix) }

// FindImport returns the keyspace's import with a workflow ID, or nil.
func FindImport(ks *topov1.Keyspace, workflow string) *topov1.Import {
	for _, rec := range ks.GetImports().GetList() {
		if rec.GetWorkflow() == workflow {
			return rec
		}
	}
	return nil
}

// ImportOf returns the keyspace's import that has a database, or nil.
func ImportOf(ks *topov1.Keyspace, database string) *topov1.Import {
	for _, rec := range ks.GetImports().GetList() {
		if slices.Contains(rec.GetDatabases().GetList(), database) {
			return rec
		}
	}
	return nil
}

// Import returns the record of an import, or ErrNotFound.
func (t *Topo) Import(ctx context.Context, workflow string) (*topov1.Import, error) {
	keyspace, _, _ := strings.Cut(workflow, ".")
	ks, _, err := t.Keyspace(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	rec := FindImport(ks, workflow)
	if rec == nil {
		return nil, fmt.Errorf("import %s: %w", workflow, ErrNotFound)
	}
	return rec, nil
}

// Imports returns the imports of all keyspaces.
func (t *Topo) Imports(ctx context.Context) ([]*topov1.Import, error) {
	names, err := t.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	var all []*topov1.Import
	for _, name := range names {
		ks, _, err := t.Keyspace(ctx, name)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		all = append(all, ks.GetImports().GetList()...)
	}
	return all, nil
}

// KeyspaceChange returns a Change that writes a keyspace record if it is still at revision rev.
func KeyspaceChange(rec *topov1.Keyspace, rev int64) (Change, error) {
	op, err := encode(keyspaceKey(rec.GetName()), rec)
	return Change{If: []Cmp{{Key: op.Key, Revision: rev}}, Do: []Op{op}}, err
}

// ImportChange returns a Change that applies edit to an import. The errors include ErrNotFound and
// that of edit.
func (t *Topo) ImportChange(ctx context.Context, workflow string, edit func(*topov1.Import) error) (Change, error) {
	keyspace, _, _ := strings.Cut(workflow, ".")
	ks, rev, err := t.Keyspace(ctx, keyspace)
	if err != nil {
		return Change{}, err
	}
	rec := FindImport(ks, workflow)
	if rec == nil {
		return Change{}, fmt.Errorf("import %s: %w", workflow, ErrNotFound)
	}
	if err := edit(rec); err != nil {
		return Change{}, err
	}
	return KeyspaceChange(ks, rev)
}

// UpdateImport commits an ImportChange if conds hold, retrying on conflict.
func (t *Topo) UpdateImport(ctx context.Context, workflow string, edit func(*topov1.Import) error, conds ...Cmp) error {
	return retryOnConflict(ctx, "import "+workflow, func() error {
		change, err := t.ImportChange(ctx, workflow, edit)
		if err != nil {
			return err
		}
		return t.Commit(ctx, change, Change{If: conds})
	})
}

// DeleteImport deletes the records of an import if conds hold. It succeeds if there are none.
func (t *Topo) DeleteImport(ctx context.Context, workflow string, conds ...Cmp) error {
	keyspace, _, _ := strings.Cut(workflow, ".")
	return retryOnConflict(ctx, "import "+workflow, func() error {
		ks, rev, err := t.Keyspace(ctx, keyspace)
		if err != nil {
			return err
		}
		isDeleted := func(rec *topov1.Import) bool { return rec.GetWorkflow() == workflow }
		others := slices.DeleteFunc(ks.GetImports().GetList(), isDeleted)
		ks.Imports = nil
		if len(others) > 0 {
			ks.Imports = &topov1.Imports{List: others}
		}
		change, err := KeyspaceChange(ks, rev)
		if err != nil {
			return err
		}
		return t.Commit(ctx, change, Change{If: conds, Do: []Op{DirectWritesDeletion(workflow)}})
	})
}

// sourceShard is Shard for a result of SourceKeyspace. The primary's alias is the server's address.
func (t *Topo) sourceShard(ctx context.Context, keyspace string) (*topov1.Shard, int64, error) {
	rec, err := t.Import(ctx, strings.TrimPrefix(keyspace, sourcePrefix))
	if err != nil {
		return nil, 0, err
	}
	return SourceShardRecord(rec), 0, nil
}

// SourceShardRecord returns the record of the shard that stands for the source of an import.
func SourceShardRecord(rec *topov1.Import) *topov1.Shard {
	return &topov1.Shard{
		Keyspace: new(SourceKeyspace(rec.GetWorkflow())), Name: new(SourceShard), Term: new(uint64(1)),
		Primary: SourceTabletRecord(rec).Alias, Serving: new(true),
	}
}

// SourceTabletRecord returns the record of the tablet that stands for the source of an import,
// without the address of an agent.
func SourceTabletRecord(rec *topov1.Import) *topov1.Tablet {
	source := rec.GetSource()
	tablet := &topov1.Tablet{
		Keyspace: new(SourceKeyspace(rec.GetWorkflow())), Shard: new(SourceShard),
		Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new(source.GetHost()),
		MysqlPort: new(source.GetPort()), Flavor: new(source.GetFlavor()),
		ServerVersion: new(source.GetServerVersion()), SourceOf: &topov1.SourceOf{Import: rec},
	}
	tablet.Alias = new(ServerAddr(tablet))
	return tablet
}

// sourceTablet is Tablet for a result of SourceKeyspace.
func (t *Topo) sourceTablet(ctx context.Context, keyspace string) (*topov1.Tablet, int64, error) {
	rec, err := t.Import(ctx, strings.TrimPrefix(keyspace, sourcePrefix))
	if err != nil {
		return nil, 0, err
	}
	tablet, err := t.SourceTablet(ctx, rec)
	return tablet, 0, err
}

// SourceTablet is SourceTabletRecord with the address of the agent that reads the source. The
// import need not be stored.
func (t *Topo) SourceTablet(ctx context.Context, rec *topov1.Import) (*topov1.Tablet, error) {
	keyspace, _, _ := strings.Cut(rec.GetWorkflow(), ".")
	shard, _, err := t.Shard(ctx, keyspace, rec.GetHostShard())
	if err != nil {
		return nil, err
	}
	if shard.GetPrimary() == "" {
		return nil, fmt.Errorf("the primary of %s/%s: %w", keyspace, shard.GetName(), ErrNotFound)
	}
	host, _, err := t.Tablet(ctx, keyspace, shard.GetName(), shard.GetPrimary())
	if err != nil {
		return nil, err
	}
	tablet := SourceTabletRecord(rec)
	tablet.SourceOf.AgentHost = host.Host
	tablet.AgentPort = host.AgentPort
	return tablet, nil
}

// DirectWrites returns what is known of the direct writes to an import's source, and the revision
// of that record. Before the first write they are nil and 0.
func (t *Topo) DirectWrites(ctx context.Context, workflow string) (*reshardv1.DirectWrites, int64, error) {
	rec := new(reshardv1.DirectWrites)
	rev, err := t.read(ctx, "direct writes of "+workflow, directWritesPrefix+workflow, rec)
	if errors.Is(err, ErrNotFound) {
		return nil, 0, nil
	}
	return rec, rev, err
}

// PutDirectWrites writes the record that DirectWrites returns, if it is still at revision rev. It
// returns ErrNotFound instead of creating the record of an import that has ended.
func (t *Topo) PutDirectWrites(
	ctx context.Context, workflow string, rec *reshardv1.DirectWrites, rev int64,
) (int64, error) {
	if rev != 0 {
		return t.write(ctx, "direct writes of "+workflow, directWritesPrefix+workflow, rec, rev)
	}
	exists, err := t.ImportChange(ctx, workflow, func(*topov1.Import) error { return nil })
	if err != nil {
		return 0, err
	}
	op, err := encode(directWritesPrefix+workflow, rec)
	if err != nil {
		return 0, err
	}
	return t.Txn(ctx, append(exists.If, Cmp{Key: op.Key}), []Op{op})
}

// DirectWritesDeletion returns the operation that deletes the record that DirectWrites returns.
func DirectWritesDeletion(workflow string) Op {
	return Op{Key: directWritesPrefix + workflow, Delete: true}
}
