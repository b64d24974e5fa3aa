package archiver

import (
	"context"
	"io/fs"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/binlogs"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// purgeInterval is the longest time between two purges.
	purgeInterval = time.Minute
	purgeTimeout  = time.Minute
)

// purgeLoop replaces the server's own binlog expiry. Replicas take part, because any of them may
// have to continue the archive.
func (a *Archiver) purgeLoop(ctx context.Context) {
	interval := purgeInterval
	if a.cfg.Retention > 0 {
		interval = min(interval, max(a.cfg.Retention, time.Second))
	}
	for logged, delay := "", time.Second; retry.Sleep(ctx, delay) == nil; delay = interval {
		if err := a.purge(ctx); err != nil && err.Error() != logged && ctx.Err() == nil {
			logged = err.Error()
			a.cfg.Log.Warn("binlogs_not_purged", "error", err)
		}
	}
}

// purge deletes the binlogs that are both expired and archived.
func (a *Archiver) purge(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	shard, _ := a.cfg.Shard()
	conn, err := a.cfg.Dial(ctx)
	if err != nil {
		return nil // the status reports a server that is down
	}
	defer conn.Close()
	// The server may have been started before archiving was turned on.
	if _, err := conn.Exec(ctx, "SET GLOBAL binlog_expire_logs_seconds = 0"); err != nil ||
		a.cfg.Retention == 0 || shard == nil {
		return err
	}
	files, err := binlogs.List(ctx, a.cfg.DB)
	if err != nil {
		return err
	}
	var archived gtid.Position
	_, err = files.Purge(ctx, a.cfg.DB, func(file fs.FileInfo, end gtid.Position) (_ bool, err error) {
		if time.Since(file.ModTime()) < a.cfg.Retention {
			return false, nil
		}
		if !archived.Known() {
			archived, err = a.ArchivedPosition(ctx, shard)
		}
		return backup.Covers(archived, end), err
	})
	return err
}

// ArchivedPosition reads the end of the shard's archive. It is unknown if the archive is empty.
func (a *Archiver) ArchivedPosition(ctx context.Context, shard *topov1.Shard) (gtid.Position, error) {
	archive, err := a.cfg.Archive()
	if err != nil {
		return gtid.Position{}, err
	}
	log := archive.Log(backup.RefOf(shard))
	head, ok, err := log.Head(ctx)
	if err != nil || !ok {
		return gtid.Position{}, err
	}
	s, err := log.Read(ctx, head)
	if err != nil {
		return gtid.Position{}, err
	}
	return backup.ParsePosition(s.GetFlavor(), s.GetTo())
}
