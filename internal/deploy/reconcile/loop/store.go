package loop

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxConflicts limits the attempts of an update that competes with the reconciler's passes.
	maxConflicts = 20
	// reportRefresh is how often an unchanged report is stored again.
	reportRefresh = reconcile.ReportMaxAge / 3
)

// Store keeps the record and the providers' reports in the topology.
type Store struct{ Topo *topo.Topo }

// Record returns the record and its revision. Without one, it returns an empty record and 0.
func (s Store) Record(ctx context.Context) (*reconcilev1.Record, int64, error) {
	rec := new(reconcilev1.Record)
	revision, err := s.read(ctx, topo.SpecKey, rec)
	return rec, revision, err
}

func (s Store) read(ctx context.Context, key string, rec proto.Message) (revision int64, err error) {
	kv, err := s.Topo.Get(ctx, key)
	if err == nil {
		err = topo.Unmarshal(kv.Value, rec)
	}
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return 0, fmt.Errorf("read the record at %s: %w", key, err)
	}
	return kv.ModRevision, nil
}

func (s Store) write(ctx context.Context, key string, rec proto.Message, revision int64) error {
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(rec)
	if err == nil {
		_, err = s.Topo.Txn(ctx, []topo.Cmp{{Key: key, Revision: revision}}, []topo.Op{{Key: key, Value: value}})
	}
	if err != nil {
		return fmt.Errorf("write the record at %s: %w", key, err)
	}
	return nil
}

// Update changes the record by compare-and-swap. It may call edit several times.
func (s Store) Update(ctx context.Context, edit func(*reconcilev1.Record) error) error {
	for attempt := 1; ; attempt++ {
		rec, revision, err := s.Record(ctx)
		if err != nil {
			return err
		}
		before := proto.CloneOf(rec)
		if err := edit(rec); err != nil || proto.Equal(rec, before) {
			return err
		}
		err = s.write(ctx, topo.SpecKey, rec, revision)
		if !errors.Is(err, topo.ErrConflict) || attempt == maxConflicts {
			return err
		}
	}
}

// Reports returns the providers' last reports in the order of their names.
func (s Store) Reports(ctx context.Context) ([]*specv1.Report, error) {
	kvs, _, err := s.Topo.List(ctx, topo.ProvidersRange)
	if err != nil {
		return nil, fmt.Errorf("list the providers: %w", err)
	}
	reports := make([]*specv1.Report, len(kvs))
	for i, kv := range kvs {
		reports[i] = new(specv1.Report)
		if err := topo.Unmarshal(kv.Value, reports[i]); err != nil {
			return nil, fmt.Errorf("read the record at %s: %w", kv.Key, err)
		}
	}
	return reports, nil
}

// PutReport stamps and stores a report, unless an equal one was stored recently.
func (s Store) PutReport(ctx context.Context, report *specv1.Report) error {
	key := topo.ProvidersRange + report.GetProvider()
	stored := new(specv1.Report)
	revision, err := s.read(ctx, key, stored)
	if err != nil {
		return err
	}
	report.ReceivedAt = stored.GetReceivedAt()
	if proto.Equal(report, stored) && time.Since(stored.GetReceivedAt().AsTime()).Abs() < reportRefresh {
		return nil
	}
	report.ReceivedAt = timestamppb.Now()
	return s.write(ctx, key, report, revision)
}

// DeleteReport forgets a provider's report.
func (s Store) DeleteReport(ctx context.Context, provider string) error {
	_, err := s.Topo.Txn(ctx, nil, []topo.Op{{Key: topo.ProvidersRange + provider, Delete: true}})
	return err
}
