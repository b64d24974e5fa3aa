package rehearse

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// The gateways are synced every idleInterval, or every busyInterval while they wait for the
	// other side to catch up.
	idleInterval = 500 * time.Millisecond
	busyInterval = 100 * time.Millisecond
	callTimeout  = 3 * time.Second
	// stepTimeout limits one pass of a driver, and catchUpTimeout one wait for the other side.
	stepTimeout    = 30 * time.Second
	catchUpTimeout = 10 * time.Minute
	// drainTime is how long a stopped rehearsal waits for the last mismatches to be rechecked.
	drainTime = time.Minute
	// Reports are stored often at first, when someone is watching, and then less often.
	minStoreInterval = time.Second
	maxStoreInterval = 30 * time.Second
	// keepTime is how long a finished rehearsal is kept.
	keepTime = 7 * 24 * time.Hour
	// scanInterval is how soon a node notices that it has taken over a rehearsal.
	scanInterval     = 2 * time.Second
	maxParallelCalls = 64
)

// Run drives the rehearsals for whose keys owns returns true, until ctx is done.
func (s *Service) Run(ctx context.Context, owns func(key string) bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var driven sync.Map // by rehearsal ID
	var records map[string][]byte
	changes := s.Topo.WatchRange(ctx, rehearsal.RecordsRange)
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
		for key, data := range records {
			rec := new(rehearsalv1.Rehearsal)
			if topo.Unmarshal(data, rec) != nil || !owns(key) {
				continue
			}
			if isFinished(rec) && !isExpired(rec) {
				continue
			}
			if _, isDriven := driven.LoadOrStore(rec.GetId(), true); isDriven {
				continue
			}
			wg.Go(func() {
				defer driven.Delete(rec.GetId())
				d := &driver{Service: s, name: rec.GetName(), id: rec.GetId()}
				d.run(ctx, func() bool { return owns(key) })
			})
		}
	}
}

func isExpired(rec *rehearsalv1.Rehearsal) bool {
	return time.Since(rec.GetEndsAt().AsTime()) > keepTime
}

// driver drives one rehearsal. It has no state that another node would miss.
type driver struct {
	*Service
	name, id string

	storedAt time.Time
	// stored has the totals of each run's stored report.
	stored map[string]*rehearsalv1.Counts

	// reached has the marks of the last wait for the other side that succeeded.
	reached map[string]uint64
	// waiting is nil unless a wait is in progress. It then delivers the marks, or nil after a
	// failure.
	waiting chan map[string]uint64
	waits   sync.WaitGroup
}

func (d *driver) run(ctx context.Context, isOwner func() bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer d.waits.Wait()
	defer cancel()
	d.stored = map[string]*rehearsalv1.Counts{}
	for isOwner() {
		done, err := d.step(ctx)
		if done && err == nil {
			return
		}
		interval := idleInterval
		if d.waiting != nil {
			interval = busyInterval
		}
		if err != nil && !errors.Is(err, topo.ErrConflict) && ctx.Err() == nil {
			d.Log.Warn("rehearsal_not_synced", "rehearsal", d.name, "error", err)
			interval = scanInterval
		}
		if retry.Sleep(ctx, interval) != nil {
			return
		}
	}
}

// step syncs the gateways once, and moves the rehearsal to its next state if that is due.
func (d *driver) step(lifetime context.Context) (done bool, _ error) {
	ctx, cancel := context.WithTimeout(lifetime, stepTimeout)
	defer cancel()
	rec, rev, err := rehearsal.Read(ctx, d.Topo, d.name)
	switch {
	case errors.Is(err, topo.ErrNotFound), err == nil && rec.GetId() != d.id:
		return true, nil
	case err != nil:
		return false, err
	case isFinished(rec) && isExpired(rec):
		return true, rehearsal.Delete(ctx, d.Topo, rec, rev)
	case isFinished(rec):
		return true, nil
	}
	_, err = d.movementOf(ctx, rec)
	isGone := errors.Is(err, errSideGone)
	if err != nil && !isGone {
		return false, err
	}
	sinceEnd := time.Since(rec.GetEndsAt().AsTime())
	if rec.GetState() == rehearsal.Running && (isGone || sinceEnd > 0) {
		return false, d.stop(ctx, rec, rev)
	}

	gateways, unreachable, err := d.Gateways.Gateways(ctx)
	if err != nil {
		return false, err
	}
	d.collectWait()
	age := time.Since(rec.GetStartedAt().AsTime())
	isStopping := rec.GetState() == rehearsal.Stopping
	stores := isStopping || time.Since(d.storedAt) > min(max(age/30, minStoreInterval), maxStoreInterval)
	answers, missing := syncAll(ctx, gateways,
		&rehearsalv1.SyncRehearsalRequest{Rehearsal: rec, Reached: d.reached, WithDigests: &stores})
	for _, g := range unreachable {
		missing = append(missing, g.GetName())
	}

	marks := map[string]uint64{}
	isBusy := len(missing) > 0
	for _, answer := range answers {
		totals := answer.GetReport().GetTotals()
		if totals.GetUnconfirmed() > 0 {
			marks[answer.GetRun()] = answer.GetMark()
		}
		isBusy = isBusy || answer.GetBusy() || totals.GetUnconfirmed() > 0
		// A gateway that crashes must not take its first finding with it.
		if rehearsal.Failures(totals) > 0 && rehearsal.Failures(d.stored[answer.GetRun()]) == 0 {
			d.storedAt = time.Time{}
		}
	}
	if len(marks) > 0 && d.waiting == nil {
		d.beginWait(lifetime, rec, marks)
	}
	if stores {
		if err := d.storeReports(ctx, answers); err != nil {
			return false, err
		}
	}
	mayWait := !isGone && sinceEnd < drainTime
	if !isStopping || isBusy && mayWait {
		return false, nil
	}
	rec.MissingGateways = missing
	if err := d.finish(ctx, rec, rev, answers); err != nil {
		return false, err
	}
	syncAll(ctx, gateways, &rehearsalv1.SyncRehearsalRequest{Rehearsal: rec}) // the others time out
	return true, nil
}

// beginWait waits in the background for the other side to reach some marks. That can take long, and
// the gateways must be synced meanwhile.
func (d *driver) beginWait(ctx context.Context, rec *rehearsalv1.Rehearsal, marks map[string]uint64) {
	result := make(chan map[string]uint64, 1)
	d.waiting = result
	rec = proto.CloneOf(rec)
	d.waits.Go(func() {
		wait, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		if err := d.catchUp(wait, rec); err != nil {
			if ctx.Err() == nil {
				d.Log.Warn("rehearsal_not_caught_up", "rehearsal", d.name, "error", err)
			}
			marks = nil
			_ = retry.Sleep(ctx, scanInterval) // it only delays the next attempt
		}
		result <- marks
	})
}

func (d *driver) collectWait() {
	select {
	case d.reached = <-d.waiting:
		d.waiting = nil
	default:
	}
}

func (d *driver) storeReports(ctx context.Context, answers []*rehearsalv1.SyncRehearsalResponse) error {
	for _, answer := range answers {
		run, report := answer.GetRun(), answer.GetReport()
		if proto.Equal(d.stored[run], report.GetTotals()) {
			continue
		}
		if err := rehearsal.StoreReport(ctx, d.Topo, d.Sealer, d.id, run, report); err != nil {
			return err
		}
		d.stored[run] = report.GetTotals()
	}
	d.storedAt = time.Now()
	return nil
}

// finish writes the totals into the record. answers are the last ones of the live gateways.
func (d *driver) finish(
	ctx context.Context, rec *rehearsalv1.Rehearsal, rev int64, answers []*rehearsalv1.SyncRehearsalResponse,
) error {
	reports, err := rehearsal.StoredReports(ctx, d.Topo, d.Sealer, d.id)
	if err != nil {
		return err
	}
	for run, report := range reports {
		isLive := slices.ContainsFunc(answers, func(a *rehearsalv1.SyncRehearsalResponse) bool {
			return a.GetRun() == run
		})
		if isLive || report.GetTotals().GetUnconfirmed() == 0 {
			continue
		}
		// Under writes some mismatches are always waiting. Those of a gateway that has restarted
		// say no more than the statements that were not sampled.
		skipUnconfirmed(report.GetTotals())
		for _, digest := range report.GetDigests() {
			skipUnconfirmed(digest.GetCounts())
		}
		if err := rehearsal.StoreReport(ctx, d.Topo, d.Sealer, d.id, run, report); err != nil {
			return err
		}
	}
	rec.State = rehearsal.Finished.Enum()
	rec.Totals = rehearsal.Merge(slices.Collect(maps.Values(reports))...).GetTotals()
	return rehearsal.Write(ctx, d.Topo, rec, rev)
}

func skipUnconfirmed(c *rehearsalv1.Counts) {
	c.Skipped = new(c.GetSkipped() + c.GetUnconfirmed())
	c.Unconfirmed = nil
}

// syncAll calls the gateways. It returns the answers of those that have a run, and the names of
// those that failed.
func syncAll(
	ctx context.Context, gateways []insight.Gateway, req *rehearsalv1.SyncRehearsalRequest,
) (answers []*rehearsalv1.SyncRehearsalResponse, missing []string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var mu sync.Mutex
	fanout.Do(maxParallelCalls, gateways, func(_ int, g insight.Gateway) {
		res, err := g.Rehearsal.SyncRehearsal(ctx, connect.NewRequest(req))
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			missing = append(missing, g.Name)
		} else if res.Msg.GetRun() != "" {
			answers = append(answers, res.Msg)
		}
	})
	return answers, missing
}
