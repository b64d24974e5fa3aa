package topo

import (
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// MetaPrefix holds the keys that describe the store itself; see package lineage. It sorts before
// all records, so a client that deletes the keys in order removes these first.
const MetaPrefix = "_meta/"

// BusPrefix holds the keys of package bus.
const BusPrefix = "bus/"

// SchemaVersionsRange holds the keys of the bus that agents write. KEYSPACE/ALIAS follows it,
// and then /PAGE in all but one key of an agent.
const SchemaVersionsRange = BusPrefix + "schemas/"

// DigestHistoryRange holds the history of query digests, which only control nodes write. Nothing
// watches or copies it.
const DigestHistoryRange = "digest_history/"

// DigestBacklogsRange holds the digests that stopped gateways have left for the history. It is part
// of the bus, where gateways may write keys that expire.
const DigestBacklogsRange = BusPrefix + "digests/"

// StrikesRange holds the statements that were running when servers crashed; see package blame. It
// is part of the bus for the same reason.
const StrikesRange = BusPrefix + "crashes/"

// LagHistoryRange holds the replication lag of each minute of the last hour; see package
// laghistory. Its keys expire too.
const LagHistoryRange = BusPrefix + "lags/"

// RehearsalsRange holds the records and reports of package rehearsal. They describe copies that a
// restored cluster would not have, so nothing copies them.
const RehearsalsRange = "rehearsals/"

// BinlogsRange lists the merged binlogs whose objects this cluster must delete once no keyspace has
// them. Nothing copies it, so a restored cluster never deletes a log of the original.
const BinlogsRange = "merged_binlogs/"

// CodeRange holds the digests of views and stored code; see package coderegistry.
const CodeRange = "code/"

// EventRunsRange counts the executions of events; see package coderegistry. It is apart from
// CodeRange, because all gateways watch that, and backups copy it.
const EventRunsRange = "event_runs/"

// DatabaseNamesRange is the index that gives the keyspace of each database.
const DatabaseNamesRange = databaseIndex + "names/"

// ClusterVersionKey holds the cluster version; see package clusterversion.
const ClusterVersionKey = "cluster_version"

// Class is the type of record stored at a key. It serves code that copies records in encoded form.
type Class uint8

// The record classes.
const (
	// ClassOther is any other durable record, including those of later releases.
	ClassOther Class = iota
	// ClassTransient is valid only in the store that it was written to, such as a lease or a lock.
	ClassTransient
	// ClassIndex is derived from another record; see IndexOps.
	ClassIndex
	ClassKeyspace
	ClassVSchema
	ClassShard
	ClassTablet
	ClassUser
	ClassRoutingRules
	ClassPolicy
	ClassMovement
	ClassOpenWorkflow
	ClassFinishedWorkflow
	ClassSchemaChange
	ClassDatabase
)

var classPrefixes = []struct {
	prefix string
	class  Class
}{
	{MetaPrefix, ClassTransient}, {locksPrefix, ClassTransient}, {leasesPrefix, ClassTransient},
	{leaseBlocksPrefix, ClassTransient}, {nodesPrefix, ClassTransient},
	{BusPrefix, ClassTransient}, {ProvidersRange, ClassTransient}, {DigestHistoryRange, ClassTransient},
	{directWritesPrefix, ClassTransient}, {RehearsalsRange, ClassTransient}, {BinlogsRange, ClassTransient},
	{EventRunsRange, ClassTransient},
	{namesPrefix, ClassIndex}, {tabletsPrefix, ClassIndex}, {databaseIndex, ClassIndex},
	{reservationsPrefix, ClassIndex}, {claimsPrefix, ClassIndex},
	{usersPrefix, ClassUser}, {routingRulesKey, ClassRoutingRules}, {policyKey, ClassPolicy},
	{movementsPrefix, ClassMovement}, {openPrefix, ClassOpenWorkflow}, {finishedPrefix, ClassFinishedWorkflow},
	{SchemaChangesRange, ClassSchemaChange},
}

// Classify returns the class of the record at key.
func Classify(key string) Class {
	if strings.HasPrefix(key, keyspacesPrefix) {
		class, _, _, _ := parseKeyspaceKey(key)
		return class
	}
	for _, p := range classPrefixes {
		if strings.HasPrefix(key, p.prefix) {
			return p.class
		}
	}
	return ClassOther
}

// Prefixes of the key ranges that are copied, cleared or authorized as a whole.
const (
	NamesRange        = namesPrefix
	KeyspacesRange    = keyspacesPrefix
	UsersRange        = usersPrefix
	RoutingRulesRange = routingRulesKey
	QueryRulesRange   = queryRulesKey
	PolicyRange       = policyKey
	MovementsRange    = movementsPrefix
	LeasesRange       = leasesPrefix
	LocatorsRange     = tabletsPrefix
	LocksRange        = locksPrefix
)

// KeyspaceRange returns the prefix of a keyspace's record, databases, shards and tablets.
func KeyspaceRange(keyspace string) string { return keyspacePrefix(keyspace) }

// ShardRange returns the prefix of a shard's record and tablets.
func ShardRange(keyspace, shard string) string { return shardPrefix(keyspace, shard) }

// KeyspaceKey returns the key of a keyspace record.
func KeyspaceKey(keyspace string) string { return keyspaceKey(keyspace) }

// DatabaseKey returns the key of a database record.
func DatabaseKey(keyspace, database string) string { return databaseKey(keyspace, database) }

// VSchemaKey returns the key of a database's vschema.
func VSchemaKey(keyspace, database string) string { return vschemaKey(keyspace, database) }

// ShardKey returns the key of a shard record.
func ShardKey(keyspace, shard string) string { return shardKey(keyspace, shard) }

// TabletKey returns the key of a tablet record.
func TabletKey(keyspace, shard, alias string) string { return tabletKey(keyspace, shard, alias) }

// OpenWorkflowKey returns the key of an unfinished workflow.
func OpenWorkflowKey(id string) string { return openKey(id) }

// FinishedWorkflowKey returns the key that a workflow has once it is finished.
func FinishedWorkflowKey(w *workflowv1.Workflow) string {
	return finishedKey(w.GetId(), w.GetCreatedAt().AsTime())
}

// IndexOps returns the writes of the index entries that must exist together with a record: a
// keyspace's or database's name, a tablet's locator or an open workflow's reservations.
func IndexOps(key string, value []byte) ([]Op, error) {
	_, keyspace, shard, alias := parseKeyspaceKey(key)
	switch Classify(key) {
	case ClassKeyspace:
		return []Op{{Key: nameKey(keyspace), Value: []byte{}}}, nil
	case ClassDatabase:
		rec := new(topov1.Database)
		if err := Unmarshal(value, rec); err != nil {
			return nil, fmt.Errorf("the record at %s cannot be decoded: %w", key, err)
		}
		return databaseIndexOps(rec), nil
	case ClassTablet:
		op, err := encode(locatorKey(alias), &topov1.TabletLocator{Keyspace: &keyspace, Shard: &shard})
		return []Op{op}, err
	case ClassOpenWorkflow:
		w := new(workflowv1.Workflow)
		if err := Unmarshal(value, w); err != nil {
			return nil, fmt.Errorf("the record at %s cannot be decoded: %w", key, err)
		}
		ops, err := ClaimOps(nil, w)
		for _, reservation := range w.GetReservations() {
			ops = append(ops, Op{Key: reservationKey(reservation), Value: []byte(w.GetId())})
		}
		return ops, err
	default:
		return nil, nil
	}
}

// Position is a point in the history of a cluster's topology. Revisions can repeat after etcd has
// lost data, so they are comparable only within an epoch.
type Position struct {
	Epoch    int64 `json:"epoch"`
	Revision int64 `json:"revision"`
}

// After reports whether p is later than q.
func (p Position) After(q Position) bool {
	return p.Epoch > q.Epoch || p.Epoch == q.Epoch && p.Revision > q.Revision
}

// Epoch returns the time of the last rebuild of the topology in Unix microseconds. It is 0 if there
// was none or the Store does not track rebuilds. Epoch plus revision increases across rebuilds,
// because etcd commits less than once per microsecond.
func (t *Topo) Epoch() int64 {
	if s, ok := t.Store.(interface{ Epoch() int64 }); ok {
		return s.Epoch()
	}
	return 0
}

// Range holds the encoded records with a common key prefix, as of one position.
type Range struct {
	At      Position          `json:"at"`
	Records map[string][]byte `json:"records"`
}

// WatchRange sends the records with a prefix initially and after each change until ctx ends. The
// receiver owns the map but must not modify the values.
func (t *Topo) WatchRange(ctx context.Context, prefix string) <-chan Range {
	return views(ctx, t.watchPrefix(ctx, prefix), func(s snapshot) (Range, bool) {
		r := Range{At: Position{Epoch: s.epoch, Revision: s.revision}, Records: make(map[string][]byte, len(s.kvs))}
		for key, kv := range s.kvs {
			r.Records[key] = kv.Value
		}
		return r, true
	})
}
