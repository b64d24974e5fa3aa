package archiver

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/retry"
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
	_, files, err := conn.QueryAll(ctx, "SHOW BINARY LOGS")
	if err != nil {
		return err
	}
	var archived gtid.Position
	keep := ""
	for i := 1; i < len(files); i++ {
		info, err := os.Stat(filepath.Join(a.cfg.DataDir, files[i-1][0].String()))
		if err != nil || time.Since(info.ModTime()) < a.cfg.Retention {
			break
		}
		if !archived.Known() {
			if archived, err = a.archivedPosition(ctx, shard); err != nil {
				return err
			}
		}
		// A file ends at the position with which the next one begins.
		end, err := startOf(filepath.Join(a.cfg.DataDir, files[i][0].String()), conn.IsMariaDB())
		if err != nil {
			return err
		}
		if !backup.Covers(archived, end) {
			break
		}
		keep = files[i][0].String()
	}
	if keep != "" {
		_, err = conn.Exec(ctx, "PURGE BINARY LOGS TO "+value.String(keep))
	}
	return err
}

// archivedPosition reads the end of the shard's archive. It is unknown if the archive is empty.
func (a *Archiver) archivedPosition(ctx context.Context, shard *topov1.Shard) (gtid.Position, error) {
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

// startOf returns the GTID position before a binlog file.
func startOf(path string, mariaDB bool) (gtid.Position, error) {
	f, err := os.Open(path)
	if err != nil {
		return gtid.Position{}, err
	}
	defer f.Close()
	head, err := binlog.ReadHead(f)
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read %s: %w", path, err)
	}
	if !mariaDB {
		return gtid.FromSet(head.Before), nil
	}
	var domains gtid.Domains
	for _, t := range head.State { // the newest of each domain is last
		domains = domains.Add(t)
	}
	return gtid.FromDomains(domains), nil
}
