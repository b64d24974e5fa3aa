package bus

import (
	"bytes"
	"context"
	"fmt"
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

// SchemaVersion is what the agent of a primary knows about its server's schema. It exists only
// while the agent watches the server. Without one, the schema is unknown, not unchanged.
type SchemaVersion struct {
	// Summary is nil until the agent has read the schema.
	Summary *shardschema.Summary
	// Baseline lets a gateway go on from this version by itself. It is zero if Summary is nil.
	Baseline shardschema.Baseline
	// Behind is true while the agent needs long to read a change. Summary is then outdated.
	Behind bool
}

// VersionPublisher keeps the SchemaVersion of one tablet in etcd. It is not safe for concurrent
// use.
type VersionPublisher struct {
	Topo            *topo.Topo
	Keyspace, Alias string

	lease     topo.LeaseID
	renewedAt time.Time
}

// Publish stores v. After an error, the previous version expires.
func (p *VersionPublisher) Publish(ctx context.Context, v SchemaVersion) (err error) {
	ctx, cancel := p.Topo.WithTimeout(ctx, replyTimeout, 2)
	defer cancel()
	value, err := encodeVersion(v)
	if err == nil && p.lease == 0 {
		p.renewedAt = time.Now()
		p.lease, err = p.Topo.Grant(ctx, p.Topo.LeaseTTL(versionTTL))
	}
	if err == nil {
		key := topo.SchemaVersionsRange + p.Keyspace + "/" + p.Alias
		_, err = p.Topo.Txn(ctx, nil, []topo.Op{{Key: key, Value: value, Lease: p.lease}})
	}
	if err != nil {
		p.lease = 0
		return fmt.Errorf("publish the schema version: %w", err)
	}
	return nil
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
// after each change until ctx ends. A version that has not changed keeps its pointer. apply owns
// the map. It is not called while etcd is unreachable, when the last versions may be outdated.
func WatchSchemaVersions(ctx context.Context, t *topo.Topo, keyspace string, apply func(map[string]*SchemaVersion)) {
	prefix := topo.SchemaVersionsRange + keyspace + "/"
	var values map[string][]byte
	var decoded map[string]*SchemaVersion
	for r := range t.WatchRange(ctx, prefix) {
		byKey := make(map[string]*SchemaVersion, len(r.Records))
		byAlias := make(map[string]*SchemaVersion, len(r.Records))
		for key, value := range r.Records {
			v := decoded[key]
			if v == nil || !bytes.Equal(value, values[key]) {
				v = decodeVersion(value)
			}
			byKey[key] = v
			byAlias[strings.TrimPrefix(key, prefix)] = v
		}
		values = r.Records
		decoded = byKey
		apply(byAlias)
	}
}

func encodeVersion(v SchemaVersion) ([]byte, error) {
	m := &busv1.SchemaVersion{Behind: &v.Behind}
	if s, b := v.Summary, v.Baseline; s != nil {
		m.Summary = &busv1.SchemaVersion_Summary{
			Fingerprint: &s.Fingerprint, Database: &s.Database, Routines: &s.Routines, Buckets: s.Buckets,
		}
		m.Baseline = &busv1.SchemaVersion_Baseline{
			Started: &b.Started, Creates: &b.Finished.Creates, Alters: &b.Finished.Alters, Listed: &b.Listed,
		}
	}
	return proto.Marshal(m)
}

// decodeVersion returns nil, which is an unknown version, for a value that it cannot read.
func decodeVersion(value []byte) *SchemaVersion {
	m := new(busv1.SchemaVersion)
	if proto.Unmarshal(value, m) != nil {
		return nil
	}
	s, b := m.GetSummary(), m.GetBaseline()
	if len(s.GetBuckets()) == 0 {
		// Unless its agent is still reading, the version is in the format of a later release.
		if m.GetBehind() {
			return &SchemaVersion{Behind: true}
		}
		return nil
	}
	return &SchemaVersion{
		Summary: &shardschema.Summary{
			Fingerprint: s.GetFingerprint(), Database: s.GetDatabase(), Routines: s.GetRoutines(),
			Buckets: s.GetBuckets(),
		},
		Baseline: shardschema.Baseline{
			Started: b.GetStarted(), Listed: b.GetListed(),
			Finished: shardschema.Counters{Creates: b.GetCreates(), Alters: b.GetAlters()},
		},
		Behind: m.GetBehind(),
	}
}
