package binlogs

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Defaults and limits of a log's settings.
const (
	defaultRetention = 3 * 24 * time.Hour
	minRetention     = time.Second
	defaultMaxBytes  = 20 << 30
	// The upper limit keeps the list of files, which each file repeats, at a few megabytes.
	minMaxBytes, maxMaxBytes = 1 << 20, 4 << 40
)

const (
	// startTimeout limits the wait for a log's first segment. It allows for a gateway that has
	// crashed and is still registered.
	startTimeout = time.Minute
	// deleteTimeout is how long DisableBinlog waits for the objects to be deleted.
	deleteTimeout = 20 * time.Second
	pollInterval  = 100 * time.Millisecond
)

func (s *Service) readKeyspace(ctx context.Context, name string) (*topov1.Keyspace, int64, error) {
	if err := topo.ValidateKeyspaceName(name); err != nil {
		return nil, 0, err
	}
	ctx, cancel := s.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	keyspace, revision, err := s.topo.Keyspace(ctx, name)
	switch {
	case errors.Is(err, topo.ErrNotFound):
		err = errcode.Wrap(errcode.RecordMissing, err, "keyspace", name)
	case errors.Is(err, context.DeadlineExceeded):
		err = errcode.Wrap(errcode.TopoUnreachable, err)
	}
	return keyspace, revision, err
}

// GetBinlog implements BinlogService.
func (s *Service) GetBinlog(
	ctx context.Context, req *connect.Request[controlv1.GetBinlogRequest],
) (*connect.Response[controlv1.GetBinlogResponse], error) {
	name := req.Msg.GetKeyspace()
	keyspace, _, err := s.readKeyspace(ctx, name)
	// The log goes on while etcd is down, and that is when an operator asks about it.
	if view := s.cfg.Keyspaces()[name]; errcode.Has(err, errcode.TopoUnreachable) && recordOf(view) != nil {
		keyspace = view.Record
	} else if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.GetBinlogResponse{Status: s.Statuses(ctx, keyspace)[name]}), nil
}

// EnableBinlog implements BinlogService. It only writes the record. The keyspace's owner does the
// rest, so a log also starts if this call is interrupted.
func (s *Service) EnableBinlog(
	ctx context.Context, req *connect.Request[controlv1.EnableBinlogRequest],
) (*connect.Response[controlv1.EnableBinlogResponse], error) {
	name := req.Msg.GetKeyspace()
	keyspace, _, err := s.readKeyspace(ctx, name)
	if err != nil {
		return nil, err
	}
	previous := keyspace.GetBinlog()
	record, err := applySettings(cmp.Or(previous, newRecord(keyspace, s.cfg.Storage.URL)), previous == nil, req.Msg)
	if err != nil {
		return nil, err
	}
	var claims []*claim.Claim
	if previous == nil {
		// A running operation may have found that there is no log, and change rows without events.
		claims = append(claims, claim.StartsLog.On(claim.Path{Keyspace: name}))
		if err := s.checkPrimaries(ctx, name); err != nil {
			return nil, err
		}
		if err := s.checkStorage(ctx, record, req.Msg.GetDryRun()); err != nil {
			return nil, err
		}
	}
	res := &controlv1.EnableBinlogResponse{
		Status: &controlv1.BinlogStatus{Keyspace: &name, Settings: record}, WasEnabled: new(previous != nil),
	}
	if req.Msg.GetDryRun() {
		return connect.NewResponse(res), run.CheckClaims(ctx, s.topo, "", claims...)
	}

	enable := func(current *topov1.Keyspace) (err error) {
		keyspace = current
		switch {
		case current.Binlog != nil: // possibly by another attempt of this call
			current.Binlog, err = applySettings(current.Binlog, false, req.Msg)
		case previous == nil:
			current.Binlog = record
		default:
			err = errcode.Refused("the merged binlog of keyspace %s has just been disabled", name)
		}
		return err
	}
	err = run.IfUnclaimed(ctx, s.topo, claims, func(unchanged []topo.Cmp) error {
		return s.topo.UpdateKeyspace(ctx, name, enable, unchanged...)
	})
	if err != nil {
		return nil, err
	}
	if res.Status, err = s.awaitStart(ctx, keyspace); err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}

// newRecord returns a log with a new identity and the default settings.
func newRecord(keyspace *topov1.Keyspace, storageURL string) *topov1.MergedBinlog {
	// All logs of a keyspace share their domain and the start of their UUIDs. By that a gateway
	// knows the consumer of an earlier one, which would otherwise miss the changes in between.
	origin := sha256.Sum256(fmt.Append(nil, keyspace.GetName(), " ", keyspace.GetCreatedAt().AsTime().UnixNano()))
	var id [16]byte
	_, _ = rand.Read(id[:]) // it never fails
	copy(id[:mergedlog.SharedUUIDBytes], origin[:])
	id[6] = id[6]&0x0f | 0x40 // version 4 of RFC 9562
	id[8] = id[8]&0x3f | 0x80
	// These IDs are far from those that people choose, and fit the signed integers of some
	// consumers. A consumer of two logs needs a domain for each.
	const lowest = 1 << 30
	return &topov1.MergedBinlog{
		Uuid:       new(fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])),
		ServerId:   new(lowest + mathrand.Uint32N(lowest)),
		DomainId:   new(lowest + binary.BigEndian.Uint32(origin[:])%lowest),
		StorageUrl: &storageURL, Retention: durationpb.New(defaultRetention), MaxBytes: new(uint64(defaultMaxBytes)),
	}
}

// applySettings returns a copy of a record with the settings of a request.
func applySettings(
	record *topov1.MergedBinlog, isNew bool, req *controlv1.EnableBinlogRequest,
) (*topov1.MergedBinlog, error) {
	if !isNew && req.StorageUrl != nil && req.GetStorageUrl() != record.GetStorageUrl() {
		return nil, errcode.Refused("the merged binlog of keyspace %s is stored in %s and cannot move; disable it "+
			"first, which invalidates the positions of its consumers", req.GetKeyspace(), record.GetStorageUrl())
	}
	record = proto.CloneOf(record)
	record.StorageUrl = cmp.Or(req.StorageUrl, record.StorageUrl)
	record.Retention = cmp.Or(req.Retention, record.Retention)
	record.MaxBytes = cmp.Or(req.MaxBytes, record.MaxBytes)
	switch {
	case record.GetRetention().AsDuration() < minRetention:
		return nil, fmt.Errorf("the retention must be at least %s: %w", minRetention, topo.ErrInvalid)
	case record.GetMaxBytes() < minMaxBytes, record.GetMaxBytes() > maxMaxBytes:
		return nil, fmt.Errorf("the size limit must be between 1 MiB and 4 TiB: %w", topo.ErrInvalid)
	case record.GetStorageUrl() == "":
		return nil, errcode.Refused("the merged binlog needs a storage that all control nodes share; give " +
			"--storage-url file:///DIRECTORY or s3://BUCKET/PREFIX, or start the control nodes with --backup-url")
	}
	if _, err := storage.OpenStore(record.GetStorageUrl()); err != nil {
		return nil, fmt.Errorf("%w: %w", err, topo.ErrInvalid)
	}
	return record, nil
}

func (s *Service) checkStorage(ctx context.Context, record *topov1.MergedBinlog, isDryRun bool) error {
	repo, err := s.openRepository(record)
	if err != nil {
		return err
	}
	if isDryRun && storage.IsUnavailable(repo.Check(ctx)) {
		return nil // the probe would create the repository
	}
	return store.Probe(ctx, repo)
}

// checkPrimaries returns an error unless all serving shards log what the merge needs.
func (s *Service) checkPrimaries(ctx context.Context, keyspace string) error {
	if s.cfg.App.Secret() == "" {
		return errcode.Refused("this control node has no --credentials, with which it would read the shards")
	}
	records, err := s.topo.Shards(ctx, keyspace)
	if err != nil {
		return err
	}
	var serving []string
	for _, shard := range records {
		if shard.GetServing() {
			serving = append(serving, shard.GetName())
		}
	}
	if len(serving) == 0 {
		return errcode.Refused("keyspace %s has no serving shard", keyspace)
	}
	failures := fanout.Errors(fanout.Shards, serving, func(i int, _ string) error {
		primary, err := shards.FindPrimary(ctx, s.topo, keyspace, serving[i])
		if err != nil {
			return err
		}
		conn, err := shards.Dial(ctx, primary.Tablet, s.cfg.Feed.Movement.Login)
		if err != nil {
			return fmt.Errorf("connect to the primary of %s: %w", primary.Path(), err)
		}
		defer conn.Close()
		settings, err := preflight.ReadSettings(ctx, conn)
		if err != nil {
			return fmt.Errorf("check the primary of %s: %w", primary.Path(), err)
		}
		return checkSettings("the primary of "+primary.Path(), settings)
	})
	return cmp.Or(failures...) // the shards usually have the same settings
}

// checkSettings returns an obstacle for each variable with which a server cannot feed the log. A
// variable that it lacks is one of the other flavor.
func checkSettings(server string, settings preflight.Settings) error {
	var obstacles []error
	for _, s := range flavor.RequiredSettings() {
		has, exists := settings.Variables[s.Name]
		if exists && s.NeededBy&flavor.MergedBinlog != 0 && !s.IsMetBy(has) {
			problem := fmt.Sprintf("its %s is %s, but a merged binlog requires %s", s.Name, has,
				cmp.Or(s.Value, "an empty value"))
			obstacles = append(obstacles, preflight.Obstacle(server, problem,
				"change it in the configuration of all the keyspace's servers, and restart them"))
		}
	}
	return errors.Join(obstacles...)
}

// awaitStart waits until the log of a keyspace has its first segment.
func (s *Service) awaitStart(ctx context.Context, keyspace *topov1.Keyspace) (*controlv1.BinlogStatus, error) {
	var status *controlv1.BinlogStatus
	deadline := time.Now().Add(startTimeout)
	err := retry.Poll(ctx, pollInterval, func() (bool, error) {
		status = s.Statuses(ctx, keyspace)[keyspace.GetName()]
		if status.Stored == nil && time.Now().After(deadline) {
			return true, errcode.Refused("the merged binlog of keyspace %s is enabled, but has not started: %s. "+
				"Follow it with `pelorus changes binlog status %[1]s`, or disable it", keyspace.GetName(),
				cmp.Or(status.GetProblem(), "the storage, a gateway or a shard is slow"))
		}
		return status.Stored != nil, nil
	})
	return status, err
}

// DisableBinlog implements BinlogService.
func (s *Service) DisableBinlog(
	ctx context.Context, req *connect.Request[controlv1.DisableBinlogRequest],
) (*connect.Response[controlv1.DisableBinlogResponse], error) {
	name := req.Msg.GetKeyspace()
	keyspace, _, err := s.readKeyspace(ctx, name)
	if err != nil {
		return nil, err
	}
	record := keyspace.GetBinlog()
	res := &controlv1.DisableBinlogResponse{Status: s.Statuses(ctx, keyspace)[name]}
	if record == nil || req.Msg.GetDryRun() {
		return connect.NewResponse(res), nil
	}
	// A rebuilt topology has no registrations until a writer opens the log again.
	if err := s.register(ctx, name, record); err != nil {
		return nil, err
	}
	err = s.topo.UpdateKeyspace(ctx, name, func(current *topov1.Keyspace) error {
		if current.GetBinlog().GetUuid() == record.GetUuid() {
			current.Binlog = nil
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	_, revision, err := s.readKeyspace(ctx, name)
	if err != nil {
		return nil, err
	}
	for _, silent := range s.notifyGateways(ctx, name, revision) {
		res.Warnings = append(res.Warnings, silent.Error())
	}

	waiting, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	err = retry.Poll(waiting, pollInterval, func() (bool, error) {
		_, err := s.topo.Get(waiting, registrationKey(record.GetUuid()))
		return errors.Is(err, topo.ErrNotFound), nil
	})
	if err != nil {
		res.Warnings = append(res.Warnings, "the log is not yet deleted from "+record.GetStorageUrl()+
			"; a control node goes on with that, and logs any error")
	}
	return connect.NewResponse(res), nil
}
