package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/hostv1/hostv1connect"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
	"github.com/pelorusdb/pelorus/internal/support"
)

const (
	syncTimeout  = 2 * hosts.SyncWait
	syncInterval = 250 * time.Millisecond
)

// daemon is the provider of one host.
type daemon struct {
	Host
	log      *slog.Logger
	settings *reload.Value[Settings]
	// config is what the files have.
	config atomic.Pointer[hostv1.Config]
	// logs is for support bundles.
	logs      support.Outbox
	restarter supervisor.Restarter

	mu sync.Mutex
	// These two are keyed by the names of instances.
	records map[string]*record
	claimed map[string]bool
	// installed has the releases, the most recently installed first.
	installed []string
	servers   []process.Server
}

func openDaemon(ctx context.Context, h Host, log *slog.Logger) (*daemon, error) {
	config, err := h.Config()
	if err != nil {
		return nil, err
	}
	d := &daemon{Host: h, log: log, claimed: map[string]bool{}}
	d.restarter.OnExit = d.reportExit
	d.config.Store(config)
	d.settings, err = reload.New(log, func(files [][]byte) (Settings, error) { return parseSettings(files[0]) },
		h.SettingsFile)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", h.SettingsFile, err)
	}
	if d.records, err = h.readRecords(); err != nil {
		return nil, err
	}
	if err := d.scan(ctx); err != nil {
		log.WarnContext(ctx, "cannot offer all installed software", obs.Err(err))
	}
	// A process that started without its list of peers would accept every certificate of the CA.
	return d, h.apply(config)
}

// Run runs the daemon until ctx is done, and leaves the host's processes running. If the host is
// removed from its cluster, Run stops them and returns ErrRemoved.
func (h Host) Run(ctx context.Context, log *slog.Logger) error {
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	d, err := openDaemon(ctx, h, log)
	if err == nil {
		err = d.run(ctx)
	}
	if errors.Is(err, ErrRemoved) {
		return errors.Join(err, writeFile(h.path(removedFile), nil, 0o600, nil), h.stopAll(ctx))
	}
	return err
}

func (d *daemon) run(ctx context.Context) error {
	client, err := d.client(certs.Host, d.config.Load, d.log)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	repeat := func(interval time.Duration, failure string, task func(context.Context) error) {
		warn := &rate.Sometimes{Interval: time.Minute}
		wg.Go(func() {
			for retry.Sleep(ctx, interval) == nil {
				if err := task(ctx); errors.Is(err, ErrRemoved) {
					cancel(err)
				} else if err != nil && ctx.Err() == nil {
					warn.Do(func() { d.log.WarnContext(ctx, failure, obs.Err(err)) })
				}
			}
		})
	}
	service := hostv1connect.NewHostServiceClient(client, anyControl)
	repeat(syncInterval, "cannot update the host's secrets", func(ctx context.Context) error {
		return d.sync(ctx, service)
	})
	repeat(supervisor.CheckInterval, "cannot start a process", d.supervise)
	repeat(scanInterval, "cannot offer all installed software", func(ctx context.Context) error {
		d.rotateLogs()
		return d.scan(ctx)
	})
	repeat(support.UploadInterval, "cannot send the host's logs", func(ctx context.Context) error {
		return d.logs.Send(ctx, client, anyControl, d.log)
	})
	// A host that has just joined can run nothing until it has its secrets.
	hasSecrets := func() (bool, error) { return d.config.Load().GetGeneration() > 0, nil }
	if retry.Poll(ctx, syncInterval, hasSecrets) == nil {
		provider.Run(ctx, d, controlv1connect.NewSpecServiceClient(client, anyControl), d.log)
	}
	wg.Wait()
	if errors.Is(context.Cause(ctx), ErrRemoved) {
		return ErrRemoved
	}
	return nil
}

// sync waits for a new configuration, and applies it.
func (d *daemon) sync(ctx context.Context, service hostv1connect.HostServiceClient) error {
	current := d.config.Load()
	callCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	res, err := service.SyncHost(callCtx, connect.NewRequest(&hostv1.SyncHostRequest{
		Generation: current.Generation, Certificates: current.GetCertificates(),
	}))
	if err == nil {
		return d.adopt(res.Msg.GetConfig())
	}

	// A refusal alone proves nothing: that control node may not have this host's key yet.
	callCtx, cancel = context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	trust, trustErr := service.GetTrust(callCtx,
		connect.NewRequest(&hostv1.GetTrustRequest{Fingerprint: new(hosts.Fingerprint(current.GetHost()))}))
	if trustErr == nil && trust.Msg.GetRemoved() {
		return ErrRemoved
	}
	return errors.Join(err, d.renewLocally(), retry.Sleep(ctx, time.Second))
}

// renewLocally configures the host from its own copy of the registry, if it has one. After a long
// stop of the whole cluster, no control node could otherwise start to renew its own certificate.
func (d *daemon) renewLocally() error {
	if !d.has(registryFile) {
		return nil
	}
	current := d.config.Load()
	r, err := d.readRegistry()
	self := hosts.Find(r, current.GetHost().GetName())
	if err != nil || self == nil {
		return err
	}
	next, err := hosts.Configure(r, self, current.GetCertificates(), time.Now())
	if err != nil {
		return err
	}
	return d.adopt(next)
}

// adopt applies a configuration, unless it is nil or older than the current one.
func (d *daemon) adopt(next *hostv1.Config) error {
	if next == nil || next.GetGeneration() < d.config.Load().GetGeneration() {
		return nil
	}
	if err := d.apply(next); err != nil {
		return err
	}
	d.config.Store(next)
	return nil
}
