// Package coderegistry records in etcd which procedures and events users have defined.
//
// Gateways read stored code from the servers, and run some of it with its definer's privileges.
// An attacker can make a server report any code with any definer. A gateway therefore lets code
// use other shards than those that define it only if this registry has its digest. Gateways
// and control nodes write the registry, and agents cannot. See docs/design/tablet-hosts.md.
package coderegistry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxVersions limits the versions that a record keeps of one name.
	maxVersions = 32
	// maxSharedVersions applies to a name beyond ASCII. Many of those have the same key.
	maxSharedVersions = 2000
)

// version is one definition of a procedure or an event.
type version struct {
	// Code is a digest of the parameters' names and the body.
	Code string `json:"code"`
	// Account is the server account of the definer, without its host.
	Account string `json:"account"`
	Invoker bool   `json:"invoker,omitempty"`
}

// A record has the recent versions of one name as JSON, oldest first. It cannot have only the
// latest, because it is written before a statement that may fail.
func decode(value []byte) (versions []version) {
	_ = json.Unmarshal(value, &versions) // a damaged record vouches for nothing
	return versions
}

// withVersions returns a record with further versions at its end.
func withVersions(key string, versions, added []version) []version {
	limit := maxVersions
	if strings.Contains(path.Base(key), url.PathEscape("?")) {
		limit = maxSharedVersions
	}
	out := slices.Clone(versions)
	for _, v := range added {
		out = append(slices.DeleteFunc(out, func(old version) bool { return old == v }), v)
	}
	return out[max(len(out)-limit, 0):]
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

// add appends versions to the record at key. It also writes a record that has them already, because
// the new revision keeps a Pruner from deleting it.
func add(ctx context.Context, t *topo.Topo, key string, added []version) error {
	if len(added) == 0 {
		return nil
	}
	for {
		kv, err := read(ctx, t, key)
		if err != nil {
			return err
		}
		value, _ := json.Marshal(withVersions(key, decode(kv.Value), added)) // these types always encode
		_, err = t.Txn(ctx, []topo.Cmp{{Key: key, Revision: kv.ModRevision}}, []topo.Op{{Key: key, Value: value}})
		if err == nil {
			return nil
		}
		if !errors.Is(err, topo.ErrConflict) {
			return fmt.Errorf("write %s to the topology: %w", key, err)
		}
	}
}

// Registry answers from a copy of the records, so that stored code runs while etcd is down.
type Registry struct {
	topo    *topo.Topo
	records atomic.Pointer[map[string][]byte]
}

// New returns a registry that reads etcd for each question until Watch is called.
func New(t *topo.Topo) *Registry {
	r := &Registry{topo: t}
	r.records.Store(new(map[string][]byte))
	return r
}

// Watch keeps the copy up to date until ctx is done.
func (r *Registry) Watch(ctx context.Context) {
	for current := range r.topo.WatchRange(ctx, topo.CodeRange) {
		r.records.Store(&current.Records)
	}
}

// Bytes returns the size of a database's records in the copy.
func (r *Registry) Bytes(database string) (n int) {
	prefix := databaseRange(database)
	for key, value := range *r.records.Load() {
		if strings.HasPrefix(key, prefix) {
			n += len(key) + len(value)
		}
	}
	return n
}

// Check returns errcode.UnregisteredCode unless a user has defined the code that a server reports.
// The body must be in UTF-8, as in a catalog. Any other error is from etcd.
func (r *Registry) Check(ctx context.Context, database string, code *catalog.Routine, isMariaDB bool) error {
	return r.check(ctx, database, code.Kind, code.Name, versionsOfReported(code, isMariaDB))
}

// check succeeds if the record of a name has one of the versions.
func (r *Registry) check(ctx context.Context, database, kind, name string, versions []version) error {
	key := keyOf(database, kind, name)
	isWanted := func(v version) bool { return slices.Contains(versions, v) }
	if slices.ContainsFunc(decode((*r.records.Load())[key]), isWanted) {
		return nil
	}
	// The copy may lack a record that another process has just written.
	kv, err := read(ctx, r.topo, key)
	if err != nil || slices.ContainsFunc(decode(kv.Value), isWanted) {
		return err
	}
	return errcode.New(errcode.UnregisteredCode, strings.ToLower(kind)+" "+database+"."+name)
}
