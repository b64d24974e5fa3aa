package bus

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// versionTTL limits how long gateways rely on the version of an agent that has died.
	versionTTL = 10 * time.Second
	// VersionDelay is the longest time after DDL in which the agent announces neither the new
	// version nor that it is behind, provided that it keeps its lease.
	VersionDelay = 10 * time.Second
)

// versionPages is the number of keys over which an agent divides its databases. With one key, DDL
// in any of thousands of databases would send all their versions to each gateway. With a key for
// each, every failover would write and delete thousands.
const versionPages = 64

// SchemaVersions is what the agent of a primary knows about its server's schemas. It exists only
// while the agent watches the server. Without one, the schemas are unknown, not unchanged.
type SchemaVersions struct {
	// Databases is keyed by the names on the server. See Of.
	Databases map[string]*SchemaVersion
	// Baseline lets a gateway go on from any of the summaries by itself. It may be older than they.
	Baseline shardschema.Baseline
	// Behind is true while one long read keeps the agent from noticing changes in any database.
	Behind bool
}

// SchemaVersion is the version of one database on one server.
type SchemaVersion struct {
	// Summary is nil until the agent has read the schema.
	Summary *shardschema.Summary
	// Behind is true while the agent needs long to read a change. Summary is then outdated.
	Behind bool
}

// Of returns the version of a database, or nil if that is unknown because v is nil or the agent
// cannot read the database. A database that v lacks is one that the agent has yet to read.
func (v *SchemaVersions) Of(dbName string) *SchemaVersion {
	if v == nil {
		return nil
	}
	if version, listed := v.Databases[dbName]; listed {
		return version
	}
	return &SchemaVersion{Behind: true}
}

// Equal reports whether two versions, which may be nil, say the same.
func (v *SchemaVersion) Equal(other *SchemaVersion) bool {
	if v == nil || other == nil {
		return v == other
	}
	if v.Summary == nil || other.Summary == nil {
		return *v == *other
	}
	return v.Summary.Fingerprint == other.Summary.Fingerprint && v.Behind == other.Behind
}

// VersionPublisher keeps the SchemaVersions of one tablet in etcd. It is not safe for concurrent
// use.
type VersionPublisher struct {
	Topo            *topo.Topo
	Keyspace, Alias string

	lease     topo.LeaseID
	renewedAt time.Time
	// written has the pages that are attached to lease, by key.
	written map[string][]byte
}

// Publish stores v. It writes only the pages that have changed. After an error, the previous
// versions expire.
func (p *VersionPublisher) Publish(ctx context.Context, v *SchemaVersions) error {
	if err := p.publish(ctx, v); err != nil {
		p.lease = 0
		return fmt.Errorf("publish the schema versions: %w", err)
	}
	return nil
}

func (p *VersionPublisher) publish(ctx context.Context, v *SchemaVersions) (err error) {
	ctx, cancel := p.Topo.WithTimeout(ctx, replyTimeout, 2)
	defer cancel()
	if p.lease == 0 {
		p.renewedAt = time.Now()
		p.written = map[string][]byte{}
		if p.lease, err = p.Topo.Grant(ctx, p.Topo.LeaseTTL(versionTTL)); err != nil {
			return err
		}
	}
	own := topo.SchemaVersionsRange + p.Keyspace + "/" + p.Alias
	var ops []topo.Op
	size := 0
	for i, page := range encodePages(v.Databases) {
		key := own + "/" + strconv.Itoa(i)
		value, err := proto.Marshal(page)
		if err != nil {
			return err
		}
		if bytes.Equal(value, p.written[key]) {
			continue
		}
		// That takes about a million tables.
		if size+len(value) > topo.MaxTxnBytes/2 && len(ops) > 0 {
			if _, err := p.Topo.Txn(ctx, nil, ops); err != nil {
				return err
			}
			ops = nil
			size = 0
		}
		p.written[key] = value
		ops = append(ops, topo.Op{Key: key, Value: value, Lease: p.lease})
		size += len(value)
	}
	// The baseline comes last, so that it is never newer than a summary.
	b := v.Baseline
	value, err := proto.Marshal(&busv1.SchemaVersions{Behind: &v.Behind, Baseline: &busv1.SchemaVersions_Baseline{
		Started: &b.Started, Creates: &b.Finished.Creates, Alters: &b.Finished.Alters, Listed: &b.Listed,
	}})
	if err == nil {
		_, err = p.Topo.Txn(ctx, nil, append(ops, topo.Op{Key: own, Value: value, Lease: p.lease}))
	}
	return err
}

// Renew keeps the published version from expiring. It must be called at least once a second, and
// sends a request only now and then. After an error, the caller must publish again.
func (p *VersionPublisher) Renew(ctx context.Context) error {
	if time.Since(p.renewedAt) < versionTTL/3 {
		return nil
	}
	ctx, cancel := p.Topo.WithTimeout(ctx, replyTimeout, 1)
	defer cancel()
	p.renewedAt = time.Now()
	if _, err := p.Topo.KeepAlive(ctx, p.lease); err != nil {
		p.lease = 0
		return fmt.Errorf("renew the schema version: %w", err)
	}
	return nil
}

// Withdraw deletes the published version, if there is one.
func (p *VersionPublisher) Withdraw(ctx context.Context) {
	if p.lease == 0 {
		return
	}
	ctx, cancel := p.Topo.WithTimeout(ctx, time.Second, 1)
	defer cancel()
	_ = p.Topo.Revoke(ctx, p.lease) // otherwise it expires
	p.lease = 0
}

// WatchSchemaVersions passes the versions of a keyspace to apply, by tablet alias, at first and
// after each change until ctx ends. A database's version that has not changed keeps its pointer.
// apply must not modify its argument. It is not called while etcd is unreachable, when the last
// versions may be outdated.
func WatchSchemaVersions(ctx context.Context, t *topo.Topo, keyspace string, apply func(map[string]*SchemaVersions)) {
	prefix := topo.SchemaVersionsRange + keyspace + "/"
	var before map[string]versionKey
	var previous map[string]*SchemaVersions
	for r := range t.WatchRange(ctx, prefix) {
		keys := make(map[string]versionKey, len(r.Records))
		byAlias := map[string][]versionKey{}
		changed := map[string]bool{}
		for key, value := range r.Records {
			k, isKnown := before[key]
			if !isKnown || !bytes.Equal(value, k.value) {
				k = decodeVersionKey(strings.TrimPrefix(key, prefix), value)
				changed[k.alias] = true
			}
			keys[key] = k
			byAlias[k.alias] = append(byAlias[k.alias], k)
		}
		for key, k := range before {
			if _, remains := keys[key]; !remains {
				changed[k.alias] = true
			}
		}
		next := make(map[string]*SchemaVersions, len(byAlias))
		for alias, own := range byAlias {
			v := previous[alias]
			if changed[alias] {
				v = combine(own, v)
			}
			if v != nil {
				next[alias] = v
			}
		}
		before = keys
		previous = next
		apply(next)
	}
}

// versionKey is one key of an agent.
type versionKey struct {
	alias string
	value []byte
	// message is nil if value cannot be read.
	message *busv1.SchemaVersions
}

// decodeVersionKey takes a key without its prefix and keyspace.
func decodeVersionKey(name string, value []byte) versionKey {
	k := versionKey{value: value, message: new(busv1.SchemaVersions)}
	k.alias, _, _ = strings.Cut(name, "/")
	if proto.Unmarshal(value, k.message) != nil {
		k.message = nil
	}
	return k
}

// combine returns the versions in the keys of one agent, or nil if they are incomplete or in the
// format of a later release. previous may be nil.
func combine(keys []versionKey, previous *SchemaVersions) *SchemaVersions {
	v := &SchemaVersions{Databases: map[string]*SchemaVersion{}}
	hasBaseline := false
	for _, k := range keys {
		if k.message == nil {
			return nil
		}
		if b := k.message.GetBaseline(); b != nil {
			hasBaseline = true
			v.Behind = k.message.GetBehind()
			v.Baseline = shardschema.Baseline{
				Started: b.GetStarted(), Listed: b.GetListed(),
				Finished: shardschema.Counters{Creates: b.GetCreates(), Alters: b.GetAlters()},
			}
		}
		for _, d := range k.message.GetDatabases() {
			version := decodeVersion(d)
			if old := previous.Of(d.GetName()); old.Equal(version) {
				version = old
			}
			v.Databases[d.GetName()] = version
		}
	}
	if !hasBaseline {
		return nil
	}
	return v
}

// encodePages returns all pages, of which an empty one has no bytes.
func encodePages(databases map[string]*SchemaVersion) []*busv1.SchemaVersions {
	pages := make([]*busv1.SchemaVersions, versionPages)
	for i := range pages {
		pages[i] = new(busv1.SchemaVersions)
	}
	for _, name := range slices.Sorted(maps.Keys(databases)) {
		d := &busv1.SchemaVersions_Database{Name: &name}
		if v := databases[name]; v != nil {
			d.Behind = &v.Behind
			if s := v.Summary; s != nil {
				d.Summary = &busv1.SchemaVersions_Summary{
					Fingerprint: &s.Fingerprint, Database: &s.Database, Routines: &s.Routines, Buckets: s.Buckets,
				}
			}
		}
		page := pages[crc32.ChecksumIEEE([]byte(name))%versionPages]
		page.Databases = append(page.Databases, d)
	}
	return pages
}

// decodeVersion returns nil for an unknown version.
func decodeVersion(d *busv1.SchemaVersions_Database) *SchemaVersion {
	s := d.GetSummary()
	switch {
	case len(s.GetBuckets()) > 0:
		return &SchemaVersion{Behind: d.GetBehind(), Summary: &shardschema.Summary{
			Fingerprint: s.GetFingerprint(), Database: s.GetDatabase(), Routines: s.GetRoutines(),
			Buckets: s.GetBuckets(),
		}}
	case d.GetBehind():
		return &SchemaVersion{Behind: true}
	}
	return nil
}
