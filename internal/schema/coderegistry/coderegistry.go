// Package coderegistry records in etcd which views and stored code users have defined.
//
// Gateways read stored code from the servers, and run some of it with its definer's privileges.
// Workflows copy it to other shards. An attacker can make a server report any code with any
// definer, so code reaches other shards than those that define it only if this registry has its
// digest. Gateways and control nodes write the registry, and agents cannot. See
// docs/design/tablet-hosts.md.
package coderegistry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxVersions limits the versions that a record keeps of one name.
	maxVersions = 32
	// maxSharedVersions applies to a name beyond ASCII. Many of those have the same key.
	maxSharedVersions = 2000
	// maxRecordBytes limits a record, because the version of a view can be large.
	maxRecordBytes = 512 << 10
)

// A record has the recent versions of one name as JSON, oldest first. It cannot have only the
// latest, because it is written before a statement that may fail.
func decode(value []byte) (versions []version) {
	_ = json.Unmarshal(value, &versions) // a damaged record vouches for nothing
	return versions
}

// withVersions returns a record with further versions at its end.
func withVersions(key string, record []byte, added []version) []byte {
	limit := maxVersions
	if strings.Contains(path.Base(key), url.PathEscape("?")) {
		limit = maxSharedVersions
	}
	out := decode(record)
	for _, v := range added {
		// A repeated CREATE EVENT IF NOT EXISTS must not push out the real version.
		isSame := func(old version) bool {
			old.Since = v.Since
			return old == v
		}
		out = append(slices.DeleteFunc(out, isSame), v)
	}
	for out = out[max(len(out)-limit, 0):]; ; out = out[len(out)/8+1:] {
		value, _ := json.Marshal(out) // these types always encode
		if len(value) <= maxRecordBytes {
			return value
		}
	}
}

func databaseRange(database string) string { return topo.CodeRange + url.PathEscape(database) + "/" }

// keyOf has only the ASCII of the name, because a statement can be in any character set.
func keyOf(database, kind, name string) string {
	return databaseRange(database) + kind + "/" + url.PathEscape(strings.ToLower(asciiOf(name)))
}

func read(ctx context.Context, t *topo.Topo, key string) (topo.KV, error) {
	kv, err := t.Get(ctx, key)
	if errors.Is(err, topo.ErrNotFound) {
		return topo.KV{Key: key}, nil
	}
	if err != nil {
		return kv, fmt.Errorf("read %s from the topology: %w", key, err)
	}
	return kv, nil
}

// Records has records by their keys in the topology. It may have other keys too.
type Records map[string][]byte

// Read returns the present records of a database.
func Read(ctx context.Context, t *topo.Topo, database string) (Records, error) {
	kvs, _, err := t.List(ctx, databaseRange(database))
	if err != nil {
		return nil, fmt.Errorf("read the records of the stored code of database %s: %w", database, err)
	}
	records := make(Records, len(kvs))
	for _, kv := range kvs {
		records[kv.Key] = kv.Value
	}
	return records, nil
}

// of yields the versions of a database's objects by their keys.
func (r Records) of(database string) iter.Seq2[string, []version] {
	return func(yield func(string, []version) bool) {
		prefix := databaseRange(database)
		for key, value := range r {
			if strings.HasPrefix(key, prefix) && key != refusalKey(database) && !yield(key, decode(value)) {
				return
			}
		}
	}
}

// additions has further versions by the keys of their records.
type additions map[string][]version

// store appends the versions to the records of a database. It also writes a record that has them
// already, because the new revision keeps a Pruner from deleting it.
func (a additions) store(ctx context.Context, t *topo.Topo, database string) error {
	maps.DeleteFunc(a, func(_ string, versions []version) bool { return len(versions) == 0 })
	for len(a) > 0 {
		current, err := a.read(ctx, t, database)
		if err != nil {
			return err
		}
		var conditions []topo.Cmp
		var writes []topo.Op
		size := 0
		for key, added := range a {
			value := withVersions(key, current[key].Value, added)
			conditions = append(conditions, topo.Cmp{Key: key, Revision: current[key].ModRevision})
			writes = append(writes, topo.Op{Key: key, Value: value})
			size += 2*len(key) + len(value)
			if size > maxRecordBytes || len(writes) == topo.MaxTxnOps {
				break
			}
		}
		_, err = t.Txn(ctx, conditions, writes)
		if errors.Is(err, topo.ErrConflict) {
			continue
		}
		if err != nil {
			return fmt.Errorf("write the records of the stored code of database %s: %w", database, err)
		}
		for _, write := range writes {
			delete(a, write.Key)
		}
	}
	return nil
}

// read returns at least the existing records that a changes, with one request.
func (a additions) read(ctx context.Context, t *topo.Topo, database string) (map[string]topo.KV, error) {
	if keys := slices.Collect(maps.Keys(a)); len(keys) == 1 {
		kv, err := read(ctx, t, keys[0])
		return map[string]topo.KV{keys[0]: kv}, err
	}
	kvs, _, err := t.List(ctx, databaseRange(database))
	if err != nil {
		return nil, fmt.Errorf("read the records of the stored code of database %s: %w", database, err)
	}
	current := map[string]topo.KV{}
	for _, kv := range kvs {
		current[kv.Key] = kv
	}
	return current, nil
}

// Registry answers from a copy of the records, so that stored code runs while etcd is down.
type Registry struct {
	topo    *topo.Topo
	records atomic.Pointer[map[string][]byte]
	// withEvents has the databaseRange of each database that has the record of an event.
	withEvents atomic.Pointer[map[string]bool]

	mu sync.Mutex
	// runs has the executions that this process has started, by the keys of their events.
	runs map[string]runs
}

// New returns a registry that reads etcd for each question until Watch is called.
func New(t *topo.Topo) *Registry {
	r := &Registry{topo: t, runs: map[string]runs{}}
	r.records.Store(new(map[string][]byte))
	r.withEvents.Store(new(map[string]bool))
	return r
}

// Watch keeps the copy up to date until ctx is done.
func (r *Registry) Watch(ctx context.Context) {
	for current := range r.topo.WatchRange(ctx, topo.CodeRange) {
		r.records.Store(&current.Records)
		withEvents := map[string]bool{}
		for key := range current.Records {
			withoutName := key[:strings.LastIndexByte(key, '/')]
			if database, isEvent := strings.CutSuffix(withoutName, "/"+stored.Event); isEvent {
				withEvents[database+"/"] = true
			}
		}
		r.withEvents.Store(&withEvents)
		r.mu.Lock()
		maps.DeleteFunc(r.runs, func(key string, _ runs) bool { return current.Records[key] == nil })
		r.mu.Unlock()
	}
}

// Bytes returns the size of a database's records in the copy.
func (r *Registry) Bytes(database string) (n int) {
	prefix := databaseRange(database)
	for key, value := range *r.records.Load() {
		if strings.HasPrefix(key, prefix) && key != refusalKey(database) {
			n += len(key) + len(value)
		}
	}
	return n
}

// HasEvents reports whether the copy has the record of any event of a database.
func (r *Registry) HasEvents(database string) bool {
	return (*r.withEvents.Load())[databaseRange(database)]
}

// Copy returns the copy of the records, which the caller must not change.
func (r *Registry) Copy() Records { return *r.records.Load() }

// Check returns errcode.UnregisteredCode unless a user has defined the procedure or event that a
// server reports. The body must be in UTF-8, as in a catalog. timeZone is that of an event. Any
// other error is from etcd.
func (r *Registry) Check(
	ctx context.Context, database string, code *catalog.Routine, timeZone string, isMariaDB bool,
) error {
	return r.check(ctx, database, code.Kind, code.Name, reportOfRoutine(code, timeZone, isMariaDB))
}

// CheckOnSource is Check for a procedure that the source of an import reports.
func (r *Registry) CheckOnSource(ctx context.Context, database string, code *catalog.Routine, isMariaDB bool) error {
	reported := reportOfRoutine(code, "", isMariaDB)
	reported.OnSource = true
	return r.check(ctx, database, code.Kind, code.Name, reported)
}

// CheckTrigger is Check for a trigger of a table, with its original body.
func (r *Registry) CheckTrigger(
	ctx context.Context, database, table string, trigger *catalog.Trigger, isMariaDB bool,
) error {
	return r.check(ctx, database, stored.Trigger, trigger.Name, reportOfTrigger(table, trigger, isMariaDB))
}

func (r *Registry) check(ctx context.Context, database, kind, name string, reported report) error {
	key := keyOf(database, kind, name)
	if reported.isIn(r.Copy()[key]) {
		return nil
	}
	// The copy may lack a record that another process has just written.
	kv, err := read(ctx, r.topo, key)
	if err != nil || reported.isIn(kv.Value) {
		return err
	}
	return errcode.New(errcode.UnregisteredCode, strings.ToLower(kind)+" "+database+"."+name)
}
