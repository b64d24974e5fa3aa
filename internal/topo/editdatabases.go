package topo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// CreateDatabase stores a new database with its vschema, which is JSON and may be empty. It creates
// nothing on the servers. rec needs a name, a keyspace and a state. A missing ID or home is chosen
// at random, and rec is not modified.
//
// The errors include errcode.BadDatabaseName, ErrNotFound if the keyspace does not exist or has no
// shard, and ErrExists if a database or keyspace has the name. After an unknown outcome, a caller
// that has chosen the ID can recognize its own record.
func (t *Topo) CreateDatabase(ctx context.Context, rec *topov1.Database, vschemaJSON string) (*Database, error) {
	name, keyspace := rec.GetName(), rec.GetKeyspace()
	dbName := cmp.Or(rec.GetDbName(), name)
	if err := cmp.Or(ValidateDatabaseName(name), ValidateDatabaseName(dbName)); err != nil {
		return nil, err
	}
	if rec.GetState() == topov1.DatabaseState_DATABASE_STATE_UNSPECIFIED {
		return nil, fmt.Errorf("create database %s: the record has no state: %w", name, ErrInvalid)
	}
	ops, err := newDatabaseOps(rec, vschemaJSON)
	if err != nil {
		return nil, err
	}

	var revision int64
	err = retryOnConflict(ctx, "database "+name, func() error {
		conditions, err := t.checkNewDatabase(ctx, keyspace, name, dbName)
		if err != nil {
			return err
		}
		revision, err = t.Txn(ctx, conditions, ops)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create database %s: %w", name, err)
	}
	var written []KV
	for _, op := range ops {
		written = append(written, KV{Key: op.Key, Value: op.Value, ModRevision: revision})
	}
	databases, err := decodeDatabases(keyspace, byKey(written))
	return databases[name], err
}

// newDatabaseOps returns the writes that store a new database, with defaults as in CreateDatabase.
func newDatabaseOps(rec *topov1.Database, vschemaJSON string) ([]Op, error) {
	name, keyspace := rec.GetName(), rec.GetKeyspace()
	rec = proto.CloneOf(rec)
	if rec.GetId() == 0 {
		rec.Id = new(binary.BigEndian.Uint64(randomID()))
	}
	if len(rec.GetHome()) == 0 {
		rec.Home = randomID()
	}
	if rec.CreatedAt == nil {
		rec.CreatedAt = timestamppb.Now()
	}
	recordOp, err := encode(databaseKey(keyspace, name), rec)
	if err != nil {
		return nil, err
	}
	// The vschema is stored even if it is empty, so that the database has a generation.
	vschemaOp, err := encode(vschemaKey(keyspace, name), nextVSchema(vschemaJSON, nil))
	if err != nil {
		return nil, err
	}
	return append(databaseIndexOps(rec), recordOp, vschemaOp), nil
}

// checkNewDatabase checks that a database can be created, and returns the conditions under which
// that stays true.
func (t *Topo) checkNewDatabase(ctx context.Context, keyspace, name, dbName string) (conditions []Cmp, _ error) {
	for _, key := range []string{databaseNameKey(name), serverNameKey(keyspace, dbName)} {
		if _, err := t.Get(ctx, key); !errors.Is(err, ErrNotFound) {
			return nil, cmp.Or(err, ErrExists)
		}
		conditions = append(conditions, Cmp{Key: key})
	}
	// A keyspace with a shard cannot be deleted. Comparing a shard's record thus excludes
	// DeleteKeyspace, and concurrent creations do not conflict with each other.
	kvs, _, err := t.List(ctx, shardsPrefix(keyspace))
	if err != nil {
		return nil, err
	}
	for _, kv := range kvs {
		if Classify(kv.Key) == ClassShard {
			return append(conditions, Cmp{Key: kv.Key, Revision: kv.ModRevision}), nil
		}
	}
	return nil, fmt.Errorf("a shard of keyspace %s: %w", keyspace, ErrNotFound)
}

// randomID returns 8 random bytes, which is the length of a hashed keyspace ID.
func randomID() []byte {
	id := make([]byte, 8)
	rand.Read(id)
	return id
}

// databaseIndexOps returns the writes that reserve the names of a database.
func databaseIndexOps(rec *topov1.Database) []Op {
	name, keyspace := rec.GetName(), rec.GetKeyspace()
	return []Op{
		{Key: databaseNameKey(name), Value: []byte(keyspace)},
		{Key: serverNameKey(keyspace, cmp.Or(rec.GetDbName(), name)), Value: []byte(name)},
	}
}

// nextVSchema returns the record that follows previous, which may be nil. It keeps the
// redefinitions and the barriers.
func nextVSchema(text string, previous *topov1.VSchema) *topov1.VSchema {
	now := time.Now()
	// A counter alone would repeat values after a database is dropped and created again, or an
	// older export is imported.
	generation := max(previous.GetGeneration()+1, uint64(now.UnixMicro()))
	return &topov1.VSchema{
		Json: &text, UpdatedAt: timestamppb.New(now), Generation: &generation,
		Redefinitions: previous.GetRedefinitions(), Barriers: previous.GetBarriers(),
	}
}

// DatabaseEdit is a change of a database. A nil field keeps its value.
type DatabaseEdit struct {
	// Record is a modified clone of Database.Record.
	Record *topov1.Database
	// VSchema is the new vschema as JSON.
	VSchema *string
	// Barriers replaces the barriers. A new one holds only after a fence; see gatewayfence.Raised.
	Barriers *vschema.Barriers
}

// Change returns the Change that applies an edit if neither the record nor the vschema has changed
// since d was read, and the generation that the database then has. An empty edit gives only those
// conditions. Use Commit or Combine to change several databases at once.
func (d *Database) Change(edit DatabaseEdit) (_ Change, generation uint64, _ error) {
	change := Change{If: d.unchanged()}
	text := edit.VSchema
	if rec := edit.Record; rec != nil {
		hasState := rec.GetState() != topov1.DatabaseState_DATABASE_STATE_UNSPECIFIED
		if !SameDatabase(d.Record, rec) || len(rec.GetHome()) == 0 || !hasState {
			return Change{}, 0, fmt.Errorf("update database %s: the record needs a home, a state, and the same "+
				"names and ID as before: %w", d.Name, ErrInvalid)
		}
		op, err := encode(databaseKey(d.Keyspace, d.Name), rec)
		if err != nil {
			return Change{}, 0, err
		}
		change.Do = append(change.Do, op)
		// A gateway with the old home misplaces rows, just like one with an old vschema.
		if !bytes.Equal(rec.GetHome(), d.Home()) {
			text = cmp.Or(text, &d.VSchema)
		}
	}
	barriers := d.Barriers
	if edit.Barriers != nil {
		barriers = *edit.Barriers
		text = cmp.Or(text, &d.VSchema)
	}
	if text == nil {
		return change, d.Generation, nil
	}
	next := nextVSchema(*text, &topov1.VSchema{
		Generation: &d.Generation, Redefinitions: d.Redefinitions, Barriers: encodeBarriers(barriers),
	})
	op, err := encode(vschemaKey(d.Keyspace, d.Name), next)
	if err != nil {
		return Change{}, 0, err
	}
	change.Do = append(change.Do, op)
	return change, next.GetGeneration(), nil
}

func (d *Database) unchanged() []Cmp {
	return []Cmp{
		{Key: databaseKey(d.Keyspace, d.Name), Revision: d.Revision},
		{Key: vschemaKey(d.Keyspace, d.Name), Revision: d.VSchemaRevision},
	}
}

// SameDatabase reports whether two records agree in the fields that never change.
func SameDatabase(a, b *topov1.Database) bool {
	sameNames := a.GetName() == b.GetName() && a.GetDbName() == b.GetDbName()
	return sameNames && a.GetKeyspace() == b.GetKeyspace() && a.GetId() == b.GetId()
}

// UpdateDatabase applies fn to a copy of a database's record and writes it, retrying on conflict.
// An error from fn aborts the update. The name may meanwhile belong to a new database, so fn should
// check the ID.
func (t *Topo) UpdateDatabase(ctx context.Context, name string, fn func(*topov1.Database) error) error {
	return retryOnConflict(ctx, "database "+name, func() error {
		d, err := t.Database(ctx, name)
		if err != nil {
			return err
		}
		rec := proto.CloneOf(d.Record)
		if err := fn(rec); err != nil {
			return err
		}
		change, _, err := d.Change(DatabaseEdit{Record: rec})
		if err != nil {
			return err
		}
		if err := t.Commit(ctx, change); err != nil {
			return fmt.Errorf("write database %s: %w", name, err)
		}
		return nil
	})
}

// DeleteDatabase deletes a database's record and vschema if they have not changed since d was read
// and conds hold. It deletes nothing on the servers, and refuses a database that IsVisible.
func (t *Topo) DeleteDatabase(ctx context.Context, d *Database, conds ...Cmp) error {
	if d.IsVisible() {
		return fmt.Errorf("delete database %s: it is serving, or is the first of its keyspace: %w", d.Name, ErrInvalid)
	}
	if _, err := t.Txn(ctx, append(d.unchanged(), conds...), d.deletions()); err != nil {
		return fmt.Errorf("delete database %s: %w", d.Name, err)
	}
	return nil
}

func (d *Database) deletions() []Op {
	ops := []Op{
		{Key: databaseKey(d.Keyspace, d.Name), Delete: true},
		{Key: vschemaKey(d.Keyspace, d.Name), Delete: true},
	}
	for _, index := range databaseIndexOps(d.Record) {
		ops = append(ops, Op{Key: index.Key, Delete: true})
	}
	return ops
}

// RestoreDatabase returns the Change that gives a database of a keyspace that does not serve yet
// a record and a vschema. It writes nothing that is already stored. stored is the present database,
// or nil if there is none.
func RestoreDatabase(stored *Database, rec *topov1.Database, vschemaJSON string) (Change, error) {
	name, keyspace := rec.GetName(), rec.GetKeyspace()
	var change Change
	if stored == nil {
		stored = &Database{Name: name, Keyspace: keyspace}
		change.If = []Cmp{{Key: databaseNameKey(name)}}
		change.Do = databaseIndexOps(rec)
	}
	change.If = append(change.If, stored.unchanged()...)
	changesRecord := !proto.Equal(rec, stored.Record)
	if changesRecord {
		op, err := encode(databaseKey(keyspace, name), rec)
		if err != nil {
			return Change{}, err
		}
		change.Do = append(change.Do, op)
	}
	// The new generation exceeds every one that the restored servers have recorded.
	if changesRecord || vschemaJSON != stored.VSchema {
		// It has no barriers, because their workflows are not restored.
		next := nextVSchema(vschemaJSON, &topov1.VSchema{Generation: &stored.Generation})
		op, err := encode(vschemaKey(keyspace, name), next)
		if err != nil {
			return Change{}, err
		}
		change.Do = append(change.Do, op)
	}
	return change, nil
}

// ForgetDatabase returns the Change that deletes the record of a database in any state, for one
// that the restored servers turn out not to have.
func ForgetDatabase(d *Database) Change { return Change{If: d.unchanged(), Do: d.deletions()} }

// deleteWithDatabases deletes a keyspace and its databases, for as long as conds hold. Thousands of
// databases need several transactions.
func (t *Topo) deleteWithDatabases(ctx context.Context, keyspace string, conds []Cmp) error {
	kvs, _, err := t.List(ctx, databasesPrefix(keyspace))
	if err != nil {
		return err
	}
	databases, err := decodeDatabases(keyspace, byKey(kvs))
	if err != nil {
		return err
	}
	var deletions []Change
	// An interrupted deletion must not leave the keyspace without its first database.
	last := Change{Do: []Op{
		{Key: keyspaceKey(keyspace), Delete: true}, {Key: nameKey(keyspace), Delete: true},
		{Key: lossKey(keyspace), Delete: true},
	}}
	for _, d := range databases {
		if d.IsFirst() {
			last.Do = append(last.Do, d.deletions()...)
		} else {
			deletions = append(deletions, Change{Do: d.deletions()})
		}
	}
	const databasesPerTxn = 128
	for batch := range slices.Chunk(append(deletions, last), databasesPerTxn) {
		if _, err := t.Txn(ctx, conds, Combine(batch...).Do); err != nil {
			return err
		}
	}
	return nil
}

// VSchema returns a database's vschema and its revision.
func (t *Topo) VSchema(ctx context.Context, database string) (*topov1.VSchema, int64, error) {
	keyspace, err := t.keyspaceOf(ctx, database)
	if err != nil {
		return nil, 0, err
	}
	rec := new(topov1.VSchema)
	rev, err := t.read(ctx, "vschema of "+database, vschemaKey(keyspace, database), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// PutVSchema writes a database's vschema with a new generation if it is still at revision rev, and
// returns the new revision. A rev of 0 stands for any revision of the empty document with which a
// database starts. The error is ErrNotFound if the database does not exist.
func (t *Topo) PutVSchema(ctx context.Context, database string, rec *topov1.VSchema, rev int64) (int64, error) {
	keyspace, err := t.keyspaceOf(ctx, database)
	if err != nil {
		return 0, err
	}
	key := vschemaKey(keyspace, database)
	stored, err := t.Get(ctx, key)
	if err != nil {
		return 0, fmt.Errorf("write vschema of %s: %w", database, err)
	}
	previous := new(topov1.VSchema)
	isDamaged := Unmarshal(stored.Value, previous) != nil // it must be replaceable
	if rev == 0 && !isDamaged && previous.GetJson() == "" {
		rev = stored.ModRevision
	}
	if stored.ModRevision != rev {
		return 0, fmt.Errorf("write vschema of %s: %w", database, ErrConflict)
	}
	next := nextVSchema(rec.GetJson(), previous)
	next.UpdatedAt = cmp.Or(rec.GetUpdatedAt(), next.UpdatedAt)
	return t.write(ctx, "vschema of "+database, key, next, rev)
}
