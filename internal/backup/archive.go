// Package backup defines the contents of backup storage: base backups, archived binlogs and
// topology snapshots. It computes the restorable times, plans restores and selects what retention
// deletes. Agents and control nodes write and read the objects. See docs/design/backups.md.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// Donor is the donor name with which a clone starts from the newest backup.
const Donor = "backup"

// baseName names the object that describes a shard's stream.
const baseName = "base"

// Archive is the part of a repository that belongs to one cluster. A restored cluster has a new
// ID, so it never writes to the archive that it was restored from. Package storage chooses the key
// of each object by its path, and must know of any new kind of object that agents use.
type Archive struct {
	Repo    *storage.Repository
	Cluster string
}

// RefOf returns the reference of a shard record.
func RefOf(s *topov1.Shard) *backupv1.ShardRef {
	return &backupv1.ShardRef{
		Keyspace: new(s.GetKeyspace()), Name: new(s.GetName()), Id: new(s.GetCreatedAt().AsTime().UnixMicro()),
	}
}

// Path returns KEYSPACE/SHARD.
func Path(s *backupv1.ShardRef) string { return s.GetKeyspace() + "/" + s.GetName() }

func shardDir(s *backupv1.ShardRef) string { return fmt.Sprintf("%s@%d", s.GetName(), s.GetId()) }

// SameShard reports whether two references name the same incarnation of a shard.
func SameShard(a, b *backupv1.ShardRef) bool { return Path(a) == Path(b) && a.GetId() == b.GetId() }

// FormatTime formats a time in RFC 3339 and UTC with milliseconds.
func FormatTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

func (a Archive) backupsDir(keyspace string) string { return a.Cluster + "/backups/" + keyspace }

// BackupDir returns the directory of a backup's objects.
func (a Archive) BackupDir(keyspace, id string) string { return a.backupsDir(keyspace) + "/" + id }

// BaseDir returns the directory of one shard's stream in a backup.
func (a Archive) BaseDir(id string, s *backupv1.ShardRef) string {
	return a.BackupDir(s.GetKeyspace(), id) + "/" + shardDir(s)
}

// PutBase records that a shard's part of a backup is complete.
func (a Archive) PutBase(ctx context.Context, id string, b *backupv1.Base) error {
	return a.Repo.Replace(ctx, a.BaseDir(id, b.GetShard())+"/"+baseName, b)
}

// Base returns the result of PutBase, or nil if there is none.
func (a Archive) Base(ctx context.Context, id string, s *backupv1.ShardRef) (*backupv1.Base, error) {
	b := new(backupv1.Base)
	if err := a.Repo.Get(ctx, a.BaseDir(id, s)+"/"+baseName, b); err != nil {
		return nil, unlessMissing(err)
	}
	// An agent writes this object, and a control node copies it into the manifest.
	if !SameShard(b.GetShard(), s) {
		return nil, errcode.New(errcode.BackupDamaged, a.BaseDir(id, s), "it describes another shard")
	}
	return b, nil
}

func unlessMissing(err error) error {
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

func (a Archive) manifestKey(keyspace, id string) string {
	return a.BackupDir(keyspace, id) + "/manifest"
}

// Publish makes a backup exist. All its other objects must be stored.
func (a Archive) Publish(ctx context.Context, m *backupv1.Manifest) error {
	return a.Repo.Create(ctx, a.manifestKey(m.GetKeyspace(), m.GetId()), m)
}

// Manifest reads a backup's manifest. The error for a missing one wraps storage.ErrNotFound.
func (a Archive) Manifest(ctx context.Context, keyspace, id string) (*backupv1.Manifest, error) {
	m := new(backupv1.Manifest)
	if err := a.Repo.Get(ctx, a.manifestKey(keyspace, id), m); err != nil {
		return nil, err
	}
	if !describes(m, keyspace, id) {
		return nil, errcode.New(errcode.BackupDamaged, a.manifestKey(keyspace, id), "it describes another backup")
	}
	return m, nil
}

// describes reports whether m, which may be nil, can be the manifest of a backup. Every agent can
// write manifests and their summaries. An ID with a slash would put the streams of all shards into
// the directory of one, whose agent could then supply them.
func describes(m *backupv1.Manifest, keyspace, id string) bool {
	hasForeignShard := slices.ContainsFunc(m.GetBases(), func(b *backupv1.Base) bool {
		return b.GetShard().GetKeyspace() != keyspace
	})
	isSameBackup := m.GetId() == id && m.GetKeyspace() == keyspace
	return isSameBackup && !hasForeignShard && !strings.Contains(id, "/")
}

// PutVerification records the result of a backup's latest verification.
func (a Archive) PutVerification(ctx context.Context, keyspace, id string, v *backupv1.Verification) error {
	if err := a.forgetBackup(ctx, keyspace, id); err != nil {
		return err
	}
	return a.Repo.Replace(ctx, a.BackupDir(keyspace, id)+"/verification", v)
}

// Backup is a published backup.
type Backup struct {
	// Manifest has only the ID and the keyspace if it is damaged.
	*backupv1.Manifest
	// Verification is nil if the backup was never verified. It also reports a damaged manifest.
	Verification *backupv1.Verification
}

// Usable reports whether the backup is not known to be damaged.
func (b Backup) Usable() bool { return !b.Verification.GetDamaged() }

// BaseOf returns the part of a backup that holds a shard, or nil.
func BaseOf(m *backupv1.Manifest, s *backupv1.ShardRef) *backupv1.Base {
	for _, b := range m.GetBases() {
		if SameShard(b.GetShard(), s) {
			return b
		}
	}
	return nil
}

// DiskBytes estimates the size of an unpacked base. b may be nil.
func DiskBytes(b *backupv1.Base) uint64 {
	size := b.GetStream().GetBytes()
	return size - min(b.GetRewrittenBytes(), size)
}

// Backups returns a keyspace's backups, oldest first, and the IDs of unfinished ones.
func (a Archive) Backups(ctx context.Context, keyspace string) (list []Backup, unfinished []string, _ error) {
	ids, err := a.Repo.List(ctx, a.backupsDir(keyspace), false) // an ID ends with its start time
	if err != nil {
		return nil, nil, err
	}
	summary, err := a.readSummary(ctx, a.backupsSummaryKey(keyspace), len(ids))
	if err != nil {
		return nil, nil, err
	}
	list, err = a.readBackups(ctx, keyspace, ids, summary)
	for i, b := range list {
		if b.Manifest == nil {
			unfinished = append(unfinished, ids[i])
		}
	}
	return slices.DeleteFunc(list, func(b Backup) bool { return b.Manifest == nil }), unfinished, err
}

// readBackups returns an entry for each ID, without a manifest if the backup is unfinished.
func (a Archive) readBackups(
	ctx context.Context, keyspace string, ids []string, summary *backupv1.Summary,
) ([]Backup, error) {
	list := make([]Backup, len(ids))
	return list, fanout.UntilError(ctx, storage.Parallelism, ids,
		func(ctx context.Context, i int, _ string) (err error) {
			list[i] = Backup{summary.GetManifests()[ids[i]], summary.GetVerifications()[ids[i]]}
			if !describes(list[i].Manifest, keyspace, ids[i]) {
				list[i], err = a.ReadBackup(ctx, keyspace, ids[i])
			}
			return err
		})
}

// ReadBackup reads the manifest and the verification of one backup.
func (a Archive) ReadBackup(ctx context.Context, keyspace, id string) (Backup, error) {
	m, err := a.Manifest(ctx, keyspace, id)
	switch {
	case storage.IsUnavailable(err), errors.Is(err, storage.ErrNotFound):
		return Backup{}, unlessMissing(err)
	case err != nil:
		return Backup{
			&backupv1.Manifest{Id: &id, Keyspace: &keyspace},
			&backupv1.Verification{Error: new(err.Error()), Damaged: new(true)},
		}, nil
	}
	v := new(backupv1.Verification)
	if err = a.Repo.Get(ctx, a.BackupDir(keyspace, id)+"/verification", v); storage.IsUnavailable(err) {
		return Backup{}, err
	} else if err != nil {
		v = nil
	}
	return Backup{m, v}, nil
}

// horizon returns the time before which a keyspace's logs may have been deleted, or 0.
func (a Archive) horizon(ctx context.Context, keyspace string) (int64, error) {
	t := new(timestamppb.Timestamp)
	err := a.Repo.Get(ctx, a.horizonKey(keyspace), t)
	return t.AsTime().UnixMicro(), unlessMissing(err)
}

func (a Archive) horizonKey(keyspace string) string { return a.Cluster + "/horizons/" + keyspace }

// Keyspaces lists the keyspaces that have archived logs, including deleted ones.
func (a Archive) Keyspaces(ctx context.Context) ([]string, error) {
	return a.Repo.List(ctx, a.Cluster+"/logs", false)
}

// Shards lists the shards of a keyspace that have archived logs, including deleted ones.
func (a Archive) Shards(ctx context.Context, keyspace string) ([]*backupv1.ShardRef, error) {
	dirs, err := a.Repo.List(ctx, a.Cluster+"/logs/"+keyspace, false)
	var out []*backupv1.ShardRef
	for _, dir := range dirs {
		name, text, _ := strings.Cut(dir, "@")
		if id, err := strconv.ParseInt(text, 10, 64); err == nil {
			out = append(out, &backupv1.ShardRef{Keyspace: &keyspace, Name: &name, Id: &id})
		}
	}
	slices.SortStableFunc(out, func(x, y *backupv1.ShardRef) int { return cmp.Compare(x.GetId(), y.GetId()) })
	return out, err
}

// KeysForRestore returns the value of storage.Config.LentKeys for an agent that rebuilds a shard at
// a cut. It has the keys of all archived shards, because any of them can have decided a transaction
// that the agent finds unfinished. It is nil without encryption.
func (a Archive) KeysForRestore(ctx context.Context) ([]byte, error) {
	if !a.Repo.Encrypted() {
		return nil, nil
	}
	keyspaces, err := a.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, keyspace := range keyspaces {
		shards, err := a.Shards(ctx, keyspace)
		if err != nil {
			return nil, err
		}
		for _, s := range shards {
			paths = append(paths, Path(s))
		}
	}
	return a.Repo.KeysOfShards(paths...)
}
