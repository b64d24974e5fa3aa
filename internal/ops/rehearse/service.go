// Package rehearse is the control nodes' part of a rehearsal. It implements RehearsalService, tells
// the gateways what to mirror and when the other side has caught up, and stores their reports. See
// docs/design/rehearsal.md.
package rehearse

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Defaults and limits of a request.
const (
	DefaultShare    = 0.1
	DefaultDuration = time.Minute
	MaxDuration     = 7 * 24 * time.Hour
	// maxRunning limits the rehearsals at one time, each of which has workers on every gateway.
	maxRunning = 8
)

// Service implements RehearsalService. One control node must also be in Run.
type Service struct {
	movement.Deps
	Migrations onlineddl.Deps
	Gateways   *insight.Cluster
	Sealer     rowdata.Sealer
	Log        *slog.Logger
}

// StartRehearsal implements the API. When it returns, the gateways that answer are mirroring.
func (s *Service) StartRehearsal(
	ctx context.Context, req *connect.Request[rehearsalv1.StartRehearsalRequest],
) (*connect.Response[rehearsalv1.StartRehearsalResponse], error) {
	share, duration := DefaultShare, DefaultDuration
	if req.Msg.Share != nil {
		share = req.Msg.GetShare()
	}
	if req.Msg.Duration != nil {
		duration = req.Msg.GetDuration().AsDuration()
	}
	if isFraction := share >= 0 && share <= 1; !isFraction {
		return nil, fmt.Errorf("the share must be between 0 and 100%%: %w", topo.ErrInvalid)
	}
	if duration <= 0 || duration > MaxDuration {
		return nil, fmt.Errorf("the duration must be positive and at most %s: %w", MaxDuration, topo.ErrInvalid)
	}
	rec, err := s.plan(ctx, req.Msg)
	if err != nil {
		return nil, err
	}
	rec.Id = new(rand.Text())
	rec.State = rehearsal.Running.Enum()
	rec.StartedBy = req.Msg.By
	rec.StartedAt = timestamppb.Now()
	rec.EndsAt = timestamppb.New(time.Now().Add(duration))
	rec.Share = &share
	if !req.Msg.GetDryRun() {
		if rec, err = s.store(ctx, rec); err != nil {
			return nil, err
		}
		// The driver reaches the gateways that this misses.
		if gateways, _, err := s.Gateways.Gateways(ctx); err == nil {
			syncAll(ctx, gateways, &rehearsalv1.SyncRehearsalRequest{Rehearsal: rec})
		}
	}
	return connect.NewResponse(&rehearsalv1.StartRehearsalResponse{Rehearsal: rec}), nil
}

// store replaces the last rehearsal of a name with rec, or extends it. It returns what it has
// stored.
func (s *Service) store(ctx context.Context, rec *rehearsalv1.Rehearsal) (*rehearsalv1.Rehearsal, error) {
	last, rev, err := rehearsal.Read(ctx, s.Topo, rec.GetName())
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	if last.GetState() == rehearsal.Running && isSameSide(last, rec) {
		last.Share = rec.Share
		last.EndsAt = rec.EndsAt
		return last, rehearsal.Write(ctx, s.Topo, last, rev)
	}
	if last != nil && last.GetState() != rehearsal.Finished {
		return nil, errcode.Refused("the last rehearsal of %s has not finished; stop it with --stop", rec.GetName())
	}
	all, err := rehearsal.List(ctx, s.Topo)
	if err != nil {
		return nil, err
	}
	if running := slices.DeleteFunc(all, isFinished); len(running) >= maxRunning {
		return nil, errcode.Refused("%d rehearsals are running already; stop one", len(running))
	}
	if last != nil {
		if err := rehearsal.Delete(ctx, s.Topo, last, rev); err != nil {
			return nil, err
		}
	}
	return rec, rehearsal.Write(ctx, s.Topo, rec, 0)
}

func isFinished(rec *rehearsalv1.Rehearsal) bool { return rec.GetState() == rehearsal.Finished }

func isSameSide(a, b *rehearsalv1.Rehearsal) bool {
	sameWorkflow := proto.Equal(a.GetWorkflowCreatedAt(), b.GetWorkflowCreatedAt()) &&
		a.GetGeneration() == b.GetGeneration()
	return sameWorkflow && maps.Equal(a.GetTablets(), b.GetTablets()) && proto.Equal(a.GetPlacement(), b.GetPlacement())
}

// StopRehearsal implements the API.
func (s *Service) StopRehearsal(
	ctx context.Context, req *connect.Request[rehearsalv1.StopRehearsalRequest],
) (*connect.Response[rehearsalv1.StopRehearsalResponse], error) {
	rec, rev, err := rehearsal.Read(ctx, s.Topo, req.Msg.GetName())
	if err == nil && rec.GetState() == rehearsal.Running {
		err = s.stop(ctx, rec, rev)
	}
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&rehearsalv1.StopRehearsalResponse{Rehearsal: rec}), nil
}

func (s *Service) stop(ctx context.Context, rec *rehearsalv1.Rehearsal, rev int64) error {
	rec.State = rehearsal.Stopping.Enum()
	rec.EndsAt = timestamppb.Now()
	return rehearsal.Write(ctx, s.Topo, rec, rev)
}

// GetRehearsal implements the API. The report of a running rehearsal is a few seconds old.
func (s *Service) GetRehearsal(
	ctx context.Context, req *connect.Request[rehearsalv1.GetRehearsalRequest],
) (*connect.Response[rehearsalv1.GetRehearsalResponse], error) {
	rec, _, err := rehearsal.Read(ctx, s.Topo, req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	reports, err := rehearsal.StoredReports(ctx, s.Topo, s.Sealer, rec.GetId())
	if err != nil {
		return nil, err
	}
	report := rehearsal.Merge(slices.Collect(maps.Values(reports))...)
	res := &rehearsalv1.GetRehearsalResponse{Rehearsal: rec, Report: report, Clean: new(true)}
	if obstacle := rehearsal.Obstacle(rec); obstacle != "" {
		res.Clean = new(false)
		res.Obstacle = &obstacle
	}
	var listed *rehearsalv1.Counts
	for _, d := range report.GetDigests() {
		listed = rehearsal.Add(listed, d.GetCounts())
		if !access.MayReadRows(ctx) {
			d.Example = nil
		}
	}
	totals := report.GetTotals()
	if listed.GetEqual() < totals.GetEqual() || rehearsal.Failures(listed) < rehearsal.Failures(totals) {
		res.Warnings = append(res.Warnings, "the totals include digests that the report does not list")
	}
	return connect.NewResponse(res), nil
}

// ListRehearsals implements the API.
func (s *Service) ListRehearsals(
	ctx context.Context, _ *connect.Request[rehearsalv1.ListRehearsalsRequest],
) (*connect.Response[rehearsalv1.ListRehearsalsResponse], error) {
	all, err := rehearsal.List(ctx, s.Topo)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b *rehearsalv1.Rehearsal) int {
		return b.GetStartedAt().AsTime().Compare(a.GetStartedAt().AsTime())
	})
	return connect.NewResponse(&rehearsalv1.ListRehearsalsResponse{Rehearsals: all}), nil
}

// RehearseStatements implements the API.
func (s *Service) RehearseStatements(
	ctx context.Context, req *connect.Request[rehearsalv1.RehearseStatementsRequest],
) (*connect.Response[rehearsalv1.RehearseStatementsResponse], error) {
	rec, _, err := rehearsal.Read(ctx, s.Topo, req.Msg.GetName())
	if err != nil {
		return nil, err
	}
	if rec.GetState() != rehearsal.Running {
		return nil, errcode.Refused("the rehearsal of %s has ended", rec.GetName())
	}
	gateways, _, err := s.Gateways.Gateways(ctx)
	if err != nil {
		return nil, err
	}
	err = errcode.Refused("no gateway is running")
	for _, g := range gateways {
		_, err = g.Rehearsal.MirrorStatements(ctx, connect.NewRequest(&rehearsalv1.MirrorStatementsRequest{
			Rehearsal: rec, Statements: req.Msg.GetStatements(),
		}))
		if err == nil {
			return connect.NewResponse(new(rehearsalv1.RehearseStatementsResponse)), nil
		}
	}
	return nil, err
}
