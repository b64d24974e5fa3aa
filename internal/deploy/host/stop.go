package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/supervisor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// Stop hands over the host's primaries and stops all its processes. The daemon must not run. The
// next one starts them again.
func (h Host) Stop(ctx context.Context) error {
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	return h.stopAll(ctx)
}

func (h Host) stopAll(ctx context.Context) error {
	// A switchover may need this host's control node and etcd member.
	return errors.Join(
		h.stopRoles(ctx, certs.Tablet, certs.Gateway), h.stopRoles(ctx, certs.Control), h.stopRoles(ctx, certs.Topo))
}

func (h Host) stopRoles(ctx context.Context, roles ...certs.Role) error {
	records, err := h.readRecords()
	if err != nil {
		return err
	}
	var stops errgroup.Group
	for _, r := range records {
		if slices.Contains(roles, r.role()) {
			stops.Go(func() error { return supervisor.Stop(ctx, h.group(r.role()), r.Instance) })
		}
	}
	return stops.Wait()
}

// Reset stops the host's processes, and deletes its data and keys. The daemon must not run.
func (h Host) Reset(ctx context.Context) error {
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	if err := h.stopAll(ctx); err != nil {
		return err
	}
	// The marker keeps a daemon from starting on what an interrupted call has left.
	if err := writeFile(h.path(removedFile), nil, 0o600, nil); err != nil {
		return err
	}
	for _, dir := range []string{process.TabletsDir, topoDir, homeDir, secretsDir, releasesDir, privateDir} {
		if err := os.RemoveAll(h.path(dir)); err != nil {
			return err
		}
	}
	return nil
}

// Recover has the next daemon start an empty etcd with this host as its only member, and removes
// the lost hosts. Tablets and gateways keep running. The daemon must not run.
func (h Host) Recover(ctx context.Context, lost []string) error {
	lock, err := h.lock()
	if err != nil {
		return err
	}
	defer lock.Unlock()
	c, err := h.Config()
	if err != nil {
		return err
	}
	self := c.GetHost()
	r, err := h.readRegistry()
	switch {
	case err != nil:
		return fmt.Errorf("only a host with a control node can recover the cluster: %w", err)
	case r.GetGeneration() < c.GetGeneration():
		return errors.New("this host's copy of the registry is out of date, because its control node did not run")
	case isHealthy(ctx, "http://"+hosts.Addr(self, hosts.EtcdClientPort)+"/health"):
		return errors.New("etcd has a quorum; remove a lost host with `pelorus host remove`")
	}
	now := time.Now()
	if err := hosts.Recover(r, self.GetName(), lost, now); err != nil {
		return err
	}
	if err := h.stopRoles(ctx, certs.Control, certs.Topo); err != nil {
		return err
	}
	err = os.Rename(h.path(topoDir), h.path(fmt.Sprintf("%s.%d", topoDir, now.Unix())))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.RemoveAll(h.path(seatedFile)); err != nil { // so that a control node runs in any case
		return err
	}
	return h.installRegistry(r, self.GetName())
}
