package binlogs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A log is registered in etcd before it has objects. So whatever removes it from its keyspace, or
// deletes the keyspace, need not live to see the objects deleted.

// deleteRetryInterval is the pause after a failure to delete a log.
const deleteRetryInterval = 10 * time.Second

func registrationKey(uuid string) string { return topo.BinlogsRange + uuid }

func (s *Service) register(ctx context.Context, keyspace string, record *topov1.MergedBinlog) error {
	ctx, cancel := s.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	value, err := proto.Marshal(&binlogv1.Registration{Keyspace: &keyspace, Log: record})
	if err == nil {
		_, err = s.topo.Txn(ctx, nil, []topo.Op{{Key: registrationKey(record.GetUuid()), Value: value}})
	}
	if err != nil {
		return fmt.Errorf("register the merged binlog of keyspace %s: %w", keyspace, err)
	}
	return nil
}

// deleteDisabled deletes the registered logs that their keyspaces no longer have, until ctx is
// done.
func (s *Service) deleteDisabled(ctx context.Context, owns func(key string) bool) {
	var records map[string][]byte
	var failed time.Time
	changes := s.topo.WatchRange(ctx, topo.BinlogsRange)
	scan := time.NewTicker(scanInterval)
	defer scan.Stop()
	for {
		select {
		case r, ok := <-changes:
			if !ok {
				return
			}
			records = r.Records
		case <-scan.C:
		}
		if time.Since(failed) < deleteRetryInterval {
			continue
		}
		for _, value := range records {
			r := new(binlogv1.Registration)
			if topo.Unmarshal(value, r) != nil || !owns(ownerKey(r.GetKeyspace())) {
				continue
			}
			uuid := r.GetLog().GetUuid()
			isEnabled := recordOf(s.cfg.Keyspaces()[r.GetKeyspace()]).GetUuid() == uuid
			if isEnabled || s.writerOf(r.GetKeyspace(), uuid) != nil {
				continue
			}
			if err := s.deleteLog(ctx, r); err != nil && ctx.Err() == nil {
				s.cfg.Log.Warn("failed to delete a disabled merged binlog", "keyspace", r.GetKeyspace(), "uuid", uuid,
					obs.Err(err))
				failed = time.Now()
			}
		}
	}
}

// deleteLog deletes the objects and the registration of a log, unless its keyspace has it.
func (s *Service) deleteLog(ctx context.Context, r *binlogv1.Registration) error {
	uuid := r.GetLog().GetUuid()
	reading, cancel := s.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	registration, err := s.topo.Get(reading, registrationKey(uuid))
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	// A view can be missing or outdated, so only etcd may say that the log is gone.
	keyspace, _, err := s.topo.Keyspace(reading, r.GetKeyspace())
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return err
	}
	if keyspace.GetBinlog().GetUuid() == uuid {
		return nil
	}

	repo, err := s.openRepository(r.GetLog())
	if err == nil {
		err = store.Delete(ctx, repo, uuid)
	}
	if err != nil {
		return err
	}
	writing, cancel := s.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	_, err = s.topo.Txn(writing, []topo.Cmp{{Key: registration.Key, Revision: registration.ModRevision}},
		[]topo.Op{{Key: registration.Key, Delete: true}})
	if errors.Is(err, topo.ErrConflict) { // a writer has stopped meanwhile, and asks for another pass
		return nil
	}
	if err == nil {
		obs.Event(ctx, s.cfg.Log, eventDeleted, slog.String("keyspace", r.GetKeyspace()), slog.String("uuid", uuid))
	}
	return err
}
