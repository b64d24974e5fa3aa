package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/archiver"
	"github.com/pelorusdb/pelorus/internal/agent/backups"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// archiveFlushTimeout bounds the upload of the last commits before a primary is stopped.
const archiveFlushTimeout = 5 * time.Second

// archives reports whether the agent archives its server's binlog.
func (c *Config) archives() bool { return c.Backup.URL != "" && c.Adopt == "" }

// backupOptions returns the server options that archiving needs. They override the operator's.
func (c *Config) backupOptions() []string {
	if !c.archives() {
		return nil
	}
	return []string{mysqld.KeepBinlogs}
}

// setUpBackups creates the backup service, and the archiver if the agent has a storage.
func (a *Agent) setUpBackups() (err error) {
	var repo *storage.Repository
	if a.cfg.archives() {
		if repo, err = storage.Open(a.cfg.Backup); err != nil {
			return err
		}
	}
	archive := func() (backup.Archive, error) {
		cluster := cmp.Or(a.guard.Checkpoint().Cluster, a.guard.Header().Cluster)
		switch {
		case repo == nil:
			return backup.Archive{}, errcode.New(errcode.BackupsOff, "tablet "+a.cfg.Alias)
		case cluster == "":
			return backup.Archive{}, errors.New("the cluster has no ID until a control node has run")
		}
		return backup.Archive{Repo: repo, Cluster: cluster}, nil
	}
	shard := func() (*topov1.Shard, bool) {
		view, _ := a.shardView()
		if view == nil {
			return nil, false
		}
		return view.Shard, view.Shard.GetPrimary() == a.cfg.Alias && a.isWritablePrimary()
	}
	dial := func(ctx context.Context) (*client.Conn, error) { return a.dialLocal(a.creds.DBA)(ctx, nil) }
	clones, donor := a.rejoin.Clones()
	a.backups = backups.New(backups.Config{
		Alias: a.cfg.Alias, Keyspace: a.cfg.Keyspace, ShardName: a.cfg.Shard, Storage: a.cfg.Backup, Archive: archive,
		Shard: shard, Server: a.srv, Clones: clones, Donor: donor, DB: a.db, Reconcile: a.triggerReconcile, Log: a.log,
		Dial:           a.dialForClone,
		CommitRestored: func(ctx context.Context) (int, error) { return a.redo.CommitRestored(ctx, a.db) },
		Primary: func(ctx context.Context, shard string) (client.Config, error) {
			addr, err := txresolver.Primaries{Topo: a.topo}.Primary(ctx, shard)
			return client.Config{Addr: addr, User: a.creds.Stream.User, TLSPolicy: a.node.ServerPolicy}, err
		},
		PollIdle: func(ctx context.Context, mayIdle bool) *backupv1.Idle {
			if a.archiver == nil {
				return nil
			}
			return a.archiver.PollIdle(ctx, mayIdle)
		},
		WaitingForAck: func() bool {
			last, _ := a.hub.Last()
			return last.GetSemiSync().GetWaitingForAck()
		},
	})
	if repo == nil {
		return nil
	}
	a.archiver = archiver.New(archiver.Config{
		Archive: archive, Shard: shard, DB: a.db, Acks: a.acks, Log: a.log,
		Retention: mysqld.BinlogRetention(a.cfg.ServerOptions),
		Dial:      dial,
	})
	a.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pelorus_tablet_archive_lag_seconds", Help: "Age of the newest archived commit; 0 on a replica.",
	}, func() float64 {
		if lag, primary := a.archiver.Lag(); primary {
			return lag.Seconds()
		}
		return 0
	}))
	return nil
}

// dialForClone implements backups.Config.Dial.
func (a *Agent) dialForClone(ctx context.Context) (*client.Conn, error) {
	c := a.db.As(a.creds.DBA.User, a.creds.DBA.Secret())
	cfg := client.Config{Network: c.Network, Addr: c.Addr, User: c.User, Password: c.Password}
	if a.srv.Encrypts() {
		// The path of the socket identifies the server.
		cfg.TLS = &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
	}
	return client.DialReserved(ctx, cfg)
}

// reportArchive adds the state of binlog archiving to the status.
func (a *Agent) reportArchive(s *tabletv1.FullStatus) {
	s.Archive = &tabletv1.ArchiveStatus{Url: new(""), Error: new("")}
	if a.archiver != nil {
		s.Archive.Url = &a.cfg.Backup.URL
		a.archiver.Report(s.Archive)
	}
	if s.Archive.Lag == nil {
		s.Unknowns["archive.lag"] = "the agent is not archiving"
	}
	if s.Archive.Chain == nil {
		s.Unknowns["archive.chain"] = "the agent has not archived anything in this term"
	}
}

// flushArchive uploads a primary's last commits, which a stopped server could not provide.
func (a *Agent) flushArchive(ctx context.Context) {
	if a.archiver == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, archiveFlushTimeout)
	defer cancel()
	if err := a.archiver.Flush(ctx); err != nil {
		a.log.Warn("the last commits are not archived until the shard has a primary again", "error", err)
	}
}
