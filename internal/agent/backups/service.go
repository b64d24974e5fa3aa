// Package backups is the agent's side of backups. It copies the server to backup storage, and
// rebuilds a data directory from a backup and archived binlogs: to verify the backup, to copy
// tables from it, to replace a replica's data, or to fill a new shard. Package clone installs the
// result.
package backups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// abandonTimeout is how long a job lives without being polled.
	abandonTimeout = 2 * time.Minute
	// maxJobs bounds the jobs that are running or have not been collected.
	maxJobs = 16
)

// Config configures a Service.
type Config struct {
	Alias, Keyspace, ShardName string
	// Storage may have a key but no URL, to restore from another cluster's storage.
	Storage storage.Config
	// Archive returns the cluster's own archive.
	Archive func() (backup.Archive, error)
	// Shard returns the shard record, which may be nil, and whether this server is its writable
	// primary.
	Shard func() (rec *topov1.Shard, primary bool)
	// Server, Clones and Donor are nil for an adopted server.
	Server *mysqld.Server
	Clones *clone.Cloner
	Donor  *clone.Donor
	DB     *dba.DB
	// Dial opens a session with the account of DB. It must use TLS if Server encrypts, because
	// MySQL's clone plugin sends the keys of tablespaces over no other connection.
	Dial func(context.Context) (*client.Conn, error)
	// WaitingForAck reports whether a commit on the server waits for a semi-sync ACK.
	WaitingForAck func() bool
	// PollIdle is archiver.Archiver.PollIdle.
	PollIdle func(ctx context.Context, mayIdle bool) *backupv1.Idle
	// Reconcile requests an immediate reconcile pass.
	Reconcile func()
	// CommitRestored is txresolver.Resolver.CommitRestored.
	CommitRestored func(ctx context.Context) (int, error)
	// Primary returns how to reach the primary of a KEYSPACE/SHARD with the account of row streams.
	// The result lacks the password, which a control node supplies.
	Primary func(ctx context.Context, shard string) (client.Config, error)
	Log     *slog.Logger
}

// Service implements tabletv1connect.BackupServiceHandler.
type Service struct {
	cfg Config
	// scratch and staging are held while the scratch server and the staging directory are in use.
	scratch, staging chan struct{}

	mu   sync.Mutex
	jobs map[string]*job
}

// job is a backup, a verification or an extract in the background.
type job struct {
	cancel context.CancelFunc
	// bandwidth limits a copy, in bytes per second. 0 is unlimited.
	bandwidth   uint64
	noLocalCopy bool
	// abandon cancels and forgets the job unless a poll resets it.
	abandon *time.Timer
	done    chan struct{}
	// err is valid once done is closed.
	err                        error
	bytes, total, tables, rows atomic.Uint64
	// copies and extraction belong to an extract. extraction is nil in other jobs.
	copies     atomic.Uint64
	extraction *extraction
}

// New returns a Service. Call Run to clean up.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, jobs: map[string]*job{}, scratch: make(chan struct{}, 1), staging: make(chan struct{}, 1),
	}
}

// acquire takes a semaphore of one.
func acquire(ctx context.Context, sem chan struct{}) (release func(), _ error) {
	select {
	case sem <- struct{}{}:
		return func() { <-sem }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Run removes what a killed agent left behind, and cancels all jobs when ctx is done.
func (s *Service) Run(ctx context.Context) {
	for sem, clean := range map[chan struct{}]func(context.Context) error{
		s.scratch: s.removeScratch, s.staging: s.removeStaging,
	} {
		if release, err := acquire(ctx, sem); err == nil {
			if s.cfg.Server != nil {
				if err := clean(ctx); err != nil {
					s.cfg.Log.Warn("failed to remove the files of an interrupted backup or restore", "error", err)
				}
			}
			release()
		}
	}
	<-ctx.Done()
	s.mu.Lock()
	jobs := s.jobs
	s.jobs = nil
	s.mu.Unlock()
	for _, j := range jobs {
		j.abandon.Stop()
		j.cancel()
		<-j.done
	}
}

func refused(err error) error { return connect.NewError(connect.CodeFailedPrecondition, err) }

func (s *Service) checkManaged() error {
	if s.cfg.Server == nil {
		return refused(errcode.New(errcode.BackupRefused,
			"the server of "+s.cfg.Alias+" was adopted, so Pelorus cannot copy or replace its files"))
	}
	return nil
}

// PollIdle implements the API.
func (s *Service) PollIdle(
	ctx context.Context, req *connect.Request[tabletv1.PollIdleRequest],
) (*connect.Response[tabletv1.PollIdleResponse], error) {
	return connect.NewResponse(&tabletv1.PollIdleResponse{Idle: s.cfg.PollIdle(ctx, req.Msg.GetMayIdle())}), nil
}

// RunJob implements the API.
func (s *Service) RunJob(
	ctx context.Context, req *connect.Request[tabletv1.RunJobRequest],
) (*connect.Response[tabletv1.RunJobResponse], error) {
	if err := s.checkManaged(); err != nil {
		return nil, err
	}
	// A restarted agent is polled at once. A failure would move its upload to another tablet.
	if rec, _ := s.cfg.Shard(); rec == nil && req.Msg.Verify == nil && req.Msg.Extract == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the agent has not read its shard's record"))
	}
	archive, err := s.cfg.Archive()
	if err != nil {
		return nil, refused(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.jobs[req.Msg.GetId()]
	if j == nil {
		// Another job would write the same rows again.
		if extract := req.Msg.GetExtract(); extract != nil && extract.Source == nil {
			return nil, connect.NewError(connect.CodeNotFound,
				errors.New("the agent has restarted, or has given up the job because it was not polled"))
		}
		if s.jobs == nil || len(s.jobs) >= maxJobs {
			return nil, connect.NewError(connect.CodeUnavailable, errors.New("the agent is stopping or too busy"))
		}
		j = s.start(context.WithoutCancel(ctx), archive, req.Msg)
	}
	j.abandon.Reset(abandonTimeout)
	res := &tabletv1.RunJobResponse{Done: new(false)}
	select {
	case <-j.done:
		res.Done = new(true)
		if j.err != nil {
			res.Error = apierr.ToProto(j.err)
			// The backup's own objects are in its directory, and those of the log are elsewhere.
			damaged := errcode.Arg(j.err, errcode.BackupDamaged, "object")
			dir := archive.BackupDir(req.Msg.GetVerify().GetKeyspace(), req.Msg.GetBackup())
			res.BackupDamaged = new(strings.HasPrefix(damaged, dir))
			j.abandon.Stop()
			delete(s.jobs, req.Msg.GetId())
		}
	default:
	}
	res.Bytes, res.TotalBytes = new(j.bytes.Load()), new(j.total.Load())
	res.Tables, res.Rows = new(j.tables.Load()), new(j.rows.Load())
	if j.extraction != nil {
		res.Copies = new(j.copies.Load())
		res.Extract = j.extraction.poll(req.Msg)
	}
	return connect.NewResponse(res), nil
}

// start registers and starts a job. The caller must hold mu.
func (s *Service) start(ctx context.Context, archive backup.Archive, req *tabletv1.RunJobRequest) *job {
	ctx, cancel := context.WithCancel(ctx)
	j := &job{
		cancel: cancel, bandwidth: req.GetBytesPerSecond(), noLocalCopy: req.GetNoLocalCopy(),
		done: make(chan struct{}),
	}
	j.abandon = time.AfterFunc(abandonTimeout, func() { s.forget(req.GetId()) })
	if req.Extract != nil {
		j.extraction = newExtraction()
	}
	s.jobs[req.GetId()] = j
	go func() {
		defer close(j.done)
		defer cancel()
		began := time.Now()
		switch {
		case req.Extract != nil:
			j.err = s.extract(ctx, j, req.GetExtract().GetSource(), req.GetBackupKeys())
		case req.Verify != nil:
			if archive.Repo, j.err = s.openRepository(ctx, "", req.GetBackupKeys()); j.err == nil {
				j.err = s.verify(ctx, j, archive, req.GetBackup(), req.GetVerify())
			}
		default:
			j.err = s.copyServer(ctx, j, archive, req.GetBackup())
		}
		s.cfg.Log.Info("backup_job_ended", "id", req.GetId(), "took", time.Since(began).Round(time.Millisecond),
			"error", j.err)
	}()
	return j
}

// forget cancels and removes a job. It returns nil if there is none.
func (s *Service) forget(id string) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.jobs[id]
	if j != nil {
		j.abandon.Stop()
		j.cancel()
		delete(s.jobs, id)
	}
	return j
}

// CancelJob implements the API.
func (s *Service) CancelJob(
	ctx context.Context, req *connect.Request[tabletv1.CancelJobRequest],
) (*connect.Response[tabletv1.CancelJobResponse], error) {
	if j := s.forget(req.Msg.GetId()); j != nil {
		select {
		case <-j.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return connect.NewResponse(&tabletv1.CancelJobResponse{}), nil
}

// position returns the server's GTID position and, on MariaDB, its binlog state.
func (s *Service) position(ctx context.Context) (_ gtid.Position, state string, _ error) {
	fl := s.cfg.Server.Binary().Flavor
	st, err := repl.ReadState(ctx, s.cfg.DB, fl)
	if err == nil && st.Executed == nil {
		err = errors.New("the server does not report it")
	}
	if err != nil {
		return gtid.Position{}, "", fmt.Errorf("read the server's GTID position: %w", err)
	}
	if st.BinlogState != nil {
		state = *st.BinlogState
	}
	p, err := gtid.Parse(fl.Kind(), *st.Executed)
	return p, state, err
}

// checkEmpty fails unless the server's data can be replaced without losing anything.
func (s *Service) checkEmpty(ctx context.Context) error {
	if err := s.checkManaged(); err != nil {
		return err
	}
	if rec, _ := s.cfg.Shard(); rec.GetTerm() > 0 {
		return refused(errcode.New(errcode.BackupRefused,
			"the shard of "+s.cfg.Alias+" has had a primary, and a restore never overwrites data"))
	}
	position, _, err := s.position(ctx)
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	if !position.Empty() && !(s.cfg.Clones.Joining() && s.cfg.Clones.NewShard()) {
		return refused(errcode.New(errcode.BackupRefused, fmt.Sprintf("tablet %s has data (GTID position %s), and a "+
			"restore never overwrites data; start it with an empty --dir", s.cfg.Alias, position)))
	}
	return nil
}

// StageRestore implements the API.
func (s *Service) StageRestore(
	ctx context.Context, req *connect.Request[tabletv1.StageRestoreRequest],
) (*connect.Response[tabletv1.StageRestoreResponse], error) {
	m := req.Msg
	if err := s.checkEmpty(ctx); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(m.GetPlan().GetCuts(), func(c *backupv1.Cut) bool {
		return c.GetRestored() && backup.Path(c.GetShard()) == m.GetKeyspace()+"/"+s.cfg.ShardName
	})
	if i < 0 {
		return nil, refused(fmt.Errorf("the plan does not restore shard %s/%s", m.GetKeyspace(), s.cfg.ShardName))
	}
	r, err := s.openRecipe(ctx, m.GetUrl(), m.GetBackupKeys(), m.GetPlan(), m.GetPlan().GetCuts()[i])
	if err == nil {
		source := s.source(r, func(ctx context.Context, db *dba.DB) error {
			return s.detach(ctx, db, r.archive, m.GetPlan(), m.GetKeyspace())
		})
		source.NewShard = true
		err = s.cfg.Clones.Begin(ctx, m.GetId(), source)
	}
	if err != nil {
		return nil, refused(err)
	}
	return connect.NewResponse(&tabletv1.StageRestoreResponse{}), nil
}

// openRepository opens a storage with the keys that a control node has lent for one job. url
// defaults to the agent's own storage.
func (s *Service) openRepository(ctx context.Context, url string, lentKeys []byte) (*storage.Repository, error) {
	cfg := s.cfg.Storage
	cfg.LentKeys = lentKeys
	if url != "" {
		cfg.URL = url
	}
	if cfg.URL == "" {
		return nil, errcode.New(errcode.BackupsOff, "tablet "+s.cfg.Alias)
	}
	repo, err := storage.Open(cfg)
	if err != nil {
		return nil, err
	}
	return repo, repo.Check(ctx)
}

// openRecipe returns the recipe for one cut of a plan. url and lentKeys are as for openRepository.
func (s *Service) openRecipe(
	ctx context.Context, url string, lentKeys []byte, plan *backupv1.Plan, c *backupv1.Cut,
) (*recipe, error) {
	repo, err := s.openRepository(ctx, url, lentKeys)
	if err != nil {
		return nil, err
	}
	return recipeForCut(ctx, backup.Archive{Repo: repo, Cluster: plan.GetCluster()}, c)
}

// FromBackup returns the source of a clone that has all of the shard's archived transactions.
func (s *Service) FromBackup(ctx context.Context) (clone.Source, error) {
	archive, err := s.cfg.Archive()
	if err != nil {
		return clone.Source{}, err
	}
	rec, _ := s.cfg.Shard()
	start, err := archive.Current(ctx, backup.RefOf(rec))
	if err != nil {
		return clone.Source{}, err
	}
	r := &recipe{archive: archive, shard: backup.RefOf(rec), start: *start}
	return s.source(r, func(context.Context, *dba.DB) error { return nil }), nil
}

// InstallRestore implements the API.
func (s *Service) InstallRestore(
	ctx context.Context, req *connect.Request[tabletv1.InstallRestoreRequest],
) (*connect.Response[tabletv1.InstallRestoreResponse], error) {
	if err := s.checkManaged(); err != nil {
		return nil, err
	}
	if s.cfg.Clones.Status().GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_READY {
		if err := s.checkEmpty(ctx); err != nil {
			return nil, err
		}
	}
	if !s.cfg.Clones.NewShard() {
		return nil, refused(clone.ErrNotReady)
	}
	if err := s.cfg.Clones.Install(req.Msg.GetId(), true); err != nil {
		return nil, refused(err)
	}
	s.cfg.Reconcile()
	return connect.NewResponse(&tabletv1.InstallRestoreResponse{}), nil
}

// FinishRestore implements the API.
func (s *Service) FinishRestore(
	ctx context.Context, _ *connect.Request[tabletv1.FinishRestoreRequest],
) (*connect.Response[tabletv1.FinishRestoreResponse], error) {
	if rec, primary := s.cfg.Shard(); !primary || rec.GetServing() {
		return nil, refused(fmt.Errorf("%s is not the writable primary of a non-serving shard", s.cfg.Alias))
	}
	n, err := s.cfg.CommitRestored(ctx)
	if err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	return connect.NewResponse(&tabletv1.FinishRestoreResponse{Committed: new(uint32(n))}), nil
}
