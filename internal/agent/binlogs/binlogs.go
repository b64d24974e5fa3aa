// Package binlogs keeps a server's binlog files small, and keeps them from filling its disk.
//
// A source finds the GTID position of a replica or a stream by reading one binlog file from its
// start. A new primary acknowledges no commit until it has done so for a replica, so the size of a
// file is part of every failover. Crash recovery and a rewind read the last file too. The number of
// files does not matter to any of them, because they begin with the newest.
package binlogs

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const (
	// DefaultFileBytes is the default limit of max_binlog_size. MariaDB 10.11 searches about 125 MB
	// of one-row transactions per second, so a full file takes it an eighth of a second.
	DefaultFileBytes = 16 << 20
	// MinFileBytes is the lowest max_binlog_size that servers accept.
	MinFileBytes = 4096

	// passInterval is the time between two looks at the tablet's status, which cost no statement.
	passInterval = time.Second
	// sizeCheckInterval is how long a raised max_binlog_size can go unnoticed.
	sizeCheckInterval = 10 * time.Second
	// purgeInterval is the shortest time between two attempts to free space.
	purgeInterval = 3 * time.Second
	// passTimeout bounds the statements of one pass.
	passTimeout = time.Minute
	// setTimeout bounds the time for which a change of the setting can delay a failover.
	setTimeout = 2 * time.Second
)

// Config configures a Manager.
type Config struct {
	DB *dba.DB
	// FileBytes returns the highest allowed max_binlog_size, or 0 to leave the setting alone.
	FileBytes func() int64
	// Status returns the tablet's latest status, or nil.
	Status func() *tabletv1.FullStatus
	// Copies returns the position of each other holder of the shard's transactions, by a name for
	// messages. A position may be unknown.
	Copies func(ctx context.Context) (map[string]gtid.Position, error)
	// Lock keeps the agent from starting or stopping replication until unlock is called. It may be
	// nil if nothing else uses the server.
	Lock func(ctx context.Context) (unlock func(), err error)
	Log  *slog.Logger
}

// Manager looks after the binlogs of one server.
type Manager struct{ cfg Config }

// New returns a Manager. It does nothing until Run is called.
func New(cfg Config) *Manager { return &Manager{cfg: cfg} }

// Run limits the size of binlog files, and purges files while the disk is about to fill up, until
// ctx is done.
func (m *Manager) Run(ctx context.Context) {
	size := task{event: "binlog_size_not_limited", interval: sizeCheckInterval}
	space := task{event: "binlogs_not_purged", interval: purgeInterval}
	for retry.Tick(ctx, passInterval) == nil {
		server := m.cfg.Status().GetServer()
		if !server.GetResponding() {
			continue
		}
		// Setting max_binlog_size waits for the lock on the binlog while it holds the lock on all
		// global variables. Commits that wait for an ACK can hold the former indefinitely.
		commitsFlow := server.StuckCommits != nil && server.GetStuckCommits() == 0
		if limit := m.cfg.FileBytes(); limit > 0 && commitsFlow {
			size.runIfDue(ctx, m.cfg.Log, func(ctx context.Context) error { return m.LimitFileSize(ctx, limit) })
		}
		if missing := missingSpace(server); missing > 0 {
			space.runIfDue(ctx, m.cfg.Log, func(ctx context.Context) error { return m.FreeSpace(ctx, missing) })
		}
	}
}

// task is periodic work whose failure is logged once.
type task struct {
	event    string
	interval time.Duration
	ranAt    time.Time
	logged   string
}

func (t *task) runIfDue(ctx context.Context, log *slog.Logger, run func(context.Context) error) {
	if time.Since(t.ranAt) < t.interval {
		return
	}
	bounded, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	err := run(bounded)
	t.ranAt = time.Now()
	switch {
	case err == nil:
		t.logged = ""
	case ctx.Err() == nil && err.Error() != t.logged:
		t.logged = err.Error()
		log.Warn(t.event, "error", err)
	}
}

// LimitFileSize lowers max_binlog_size to limit bytes if it is higher. That is the case on an
// adopted server, on one that an older agent started, and after an operator has set it.
//
// No FLUSH is needed. The server closes a file that exceeds the setting after its next commit, and
// the primary's heartbeat is one. For the same reason a huge transaction always ends its file, so a
// replica that has it starts in the next one.
func (m *Manager) LimitFileSize(ctx context.Context, limit int64) error {
	res, err := m.cfg.DB.Query(ctx, "SELECT @@GLOBAL.max_binlog_size")
	if err != nil {
		return fmt.Errorf("read max_binlog_size: %w", err)
	}
	current, err := strconv.ParseInt(res.Text(0, 0), 10, 64)
	if err != nil {
		return fmt.Errorf("parse max_binlog_size: %w", err)
	}
	if current <= limit {
		return nil
	}
	if err := m.setFileSize(ctx, limit); err != nil {
		return fmt.Errorf("lower max_binlog_size from %d to %d; set it in the server's configuration, or a failover "+
			"to this server takes longer: %w", current, limit, err)
	}
	m.cfg.Log.Warn("binlog_size_limited", "was", current, "now", limit,
		"hint", "large binlog files prolong a failover; --max-binlog-bytes changes the limit")
	return nil
}

// setFileSize must not overlap with START REPLICA, or MySQL can deadlock and accept no more logins.
// The SET holds the lock on the global variables while it waits for that on the replication
// channels, and START REPLICA holds the latter while its new threads copy those variables.
func (m *Manager) setFileSize(ctx context.Context, bytes int64) error {
	if m.cfg.Lock != nil {
		unlock, err := m.cfg.Lock(ctx)
		if err != nil {
			return err
		}
		defer unlock()
	}
	ctx, cancel := context.WithTimeout(ctx, setTimeout)
	defer cancel()
	return m.cfg.DB.Exec(ctx, fmt.Sprintf("SET GLOBAL max_binlog_size = %d", bytes))
}
