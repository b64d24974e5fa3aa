package upgrade

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/fact"
)

// Feature is a format, protocol or behavior that the previous release cannot handle.
type Feature struct {
	// Name is the subject of the sentence "... needs cluster version 0.4".
	Name string
	// Since is the version of the release that introduces the feature.
	Since Version
}

// FeedRole is the role of change feed consumers. Release 0.3 rejects a whole access file that has
// such a token, which would lock every API user out after a rollback.
var FeedRole = Feature{Name: "the role feed", Since: Version{0, 4}}

// RequestIDs lets a client repeat a call whose response was lost. A control node of release 0.3
// ignores the ID, and would start the work a second time.
var RequestIDs = Feature{Name: "repeating an unanswered request", Since: Version{0, 4}}

// GuardedLookups withdraws the privileges on lookup tables from the users' server accounts. A 0.3
// gateway needs them, and derives the accounts' passwords from them.
var GuardedLookups = Feature{Name: "the protection of lookup tables", Since: Version{0, 4}}

// ShardPrivilege makes selecting a shard depend on a privilege. A 0.3 gateway would not enforce it,
// and would drop it from an account that it changes.
var ShardPrivilege = Feature{Name: "the privilege SHARD_ADMIN", Since: Version{0, 4}}

// SealedCheckpoints encrypts the key at which a verification or a backfill resumes. A 0.3 control
// node could not resume from it.
var SealedCheckpoints = Feature{Name: "the encryption of checkpoints", Since: Version{0, 4}}

// LargeClusters allows compressed topology records, workflows on more than 80 shards with their
// compact lists of tables, and more than 512 gateways. Release 0.3 cannot read such records, and
// would give out the connection IDs of such gateways again.
var LargeClusters = Feature{Name: "support for large clusters", Since: Version{0, 4}}

// CachedCounters moves each AUTO_INCREMENT counter to a shard of its own, where it needs no commit
// for each value. A 0.3 gateway knows only the counters on the first shard.
var CachedCounters = Feature{Name: "caching AUTO_INCREMENT counters", Since: Version{0, 4}}

// GlobalIndexes allows index tables and the declaration GLOBAL. A 0.3 gateway would write rows
// without their entries, and a 0.3 control node could not reshard the tables.
var GlobalIndexes = Feature{Name: "a global index", Since: Version{0, 4}}

// KeyspaceSnapshots lets a consistent snapshot pause only the keyspaces that it reads. A 0.3
// gateway commits across keyspaces without the markers that tell a snapshot which others it must
// include.
var KeyspaceSnapshots = Feature{Name: "a snapshot of a single keyspace", Since: Version{0, 4}}

// SchemaVersions lets agents announce the schema of their servers. The embedded etcd of release 0.3
// would refuse each attempt, and audit it. Until then, a gateway that is in use polls the servers.
var SchemaVersions = Feature{Name: "the announcement of schema versions", Since: Version{0, 4}}

// ExtendedMigrations lets an online schema change move triggers and the foreign keys of children,
// add and drop foreign keys, number rows on several shards, and copy while writes are blocked. A
// 0.3 agent that finished such a cutover would leave the triggers and keys with the old table.
var ExtendedMigrations = Feature{Name: "this kind of online schema change", Since: Version{0, 4}}

// Databases allows database records: more than one database in a keyspace, and a home other than
// the default. Release 0.3 would neither serve such a database nor move it in a reshard.
var Databases = Feature{Name: "managing databases", Since: Version{0, 4}}

// Placement allows tables without a vschema entry in a sharded database, SHARD BY, journaled DDL
// and foreign keys across shards. A 0.3 gateway would refuse such tables and ignore such keys, and
// a 0.3 control node could not finish the DDL.
var Placement = Feature{Name: "placing tables with DDL", Since: Version{0, 4}}

// RedoParts allows redo records that consist of several rows, for large transactions and for row
// images. A 0.3 agent could not replay one, and would take each part for a record.
var RedoParts = Feature{Name: "a redo record in several parts", Since: Version{0, 4}}

// Trash keeps the tables that DROP and TRUNCATE remove. A 0.3 agent would never release their
// space, and its archive would place the statement after the loss of the rows.
var Trash = Feature{Name: "the trash", Since: Version{0, 4}}

// DeclaredClusters allows a spec, providers' reports and joined hosts. A 0.3 control node would not
// reconcile the spec, and a 0.3 process would accept the key of a removed host.
var DeclaredClusters = Feature{Name: "declaring a cluster", Since: Version{0, 4}}

// CompactArchive allows packs, idle shards and summaries in the backup storage. Release 0.3 would
// take packed segments for missing ones, and would not keep the summaries current.
var CompactArchive = Feature{Name: "compacting the backup archive", Since: Version{0, 4}}

// BackupLimits allows a bandwidth limit for backups, which a 0.3 agent would ignore.
var BackupLimits = Feature{Name: "limiting a backup", Since: Version{0, 4}}

// Undo labels writes in the binlog, and records the rows that foreign keys change. A 0.3 agent has
// no table for those, and a 0.3 gateway could not reverse a transaction.
var Undo = Feature{Name: "undoing a transaction", Since: Version{0, 4}}

// DigestHistory allows the history of query digests in etcd. Release 0.3 would copy it into every
// export and backup of the topology, and would never remove it.
var DigestHistory = Feature{Name: "the history of query digests", Since: Version{0, 4}}

// PartialRestore allows restoring a table or a database. A 0.3 agent would take its job for a
// backup.
var PartialRestore = Feature{Name: "restoring a table or a database", Since: Version{0, 4}}

// Import allows imports from an external server. A 0.3 gateway would serve the incomplete copy.
var Import = Feature{Name: "an import", Since: Version{0, 4}}

// Rehearsal allows mirroring reads. A 0.3 gateway would mirror none, and so make a report look
// clean.
var Rehearsal = Feature{Name: "a rehearsal", Since: Version{0, 4}}

// MergedBinlog allows a keyspace's merged binlog. A 0.3 gateway would not stamp its transactions,
// and a 0.3 agent could not send them.
var MergedBinlog = Feature{Name: "a merged binlog", Since: Version{0, 4}}

// Features lists the features that some cluster may lack. Declare each as a variable in this file,
// and delete it, with its checks, once Own().Oldest() has reached its version.
func Features() []Feature {
	return []Feature{
		FeedRole, RequestIDs, GuardedLookups, ShardPrivilege, SealedCheckpoints, LargeClusters,
		CachedCounters, GlobalIndexes, KeyspaceSnapshots, SchemaVersions, ExtendedMigrations, Databases,
		Placement, RedoParts, Trash, DeclaredClusters, CompactArchive, BackupLimits, Undo, DigestHistory,
		PartialRestore, Import, Rehearsal, MergedBinlog,
	}
}

// Active reports whether a cluster may use the feature. It may not while its version is unknown.
func (f Feature) Active(cluster fact.Fact[Version]) bool {
	v, known := cluster.Get()
	return known && !v.Before(f.Since)
}

// Require returns errcode.NotFinalized unless the feature is active.
func (f Feature) Require(cluster fact.Fact[Version]) error {
	if f.Active(cluster) {
		return nil
	}
	return errcode.New(errcode.NotFinalized, f.Name, f.Since, Describe(cluster))
}

// Describe returns a version as text, or "unknown".
func Describe(v fact.Fact[Version]) string { return fact.Map(v, Version.String).OrElse("unknown") }
