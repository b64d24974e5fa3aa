package backup

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// The entry of a global index is committed before its row, but on another shard, whose cut may be
// earlier. This file finds and reads the part of each log whose rows may therefore lack entries.

// completeUntil returns a time such that the cut has all commits that the shard had acknowledged by
// then. Unlike point, it does not rely on the next transaction, before which a failover may have
// lost others.
func (w *window) completeUntil() int64 {
	switch w.End {
	case 0:
		return 0
	case len(w.Txns):
		return w.point()
	}
	return w.Txns[w.End-1].NotBefore
}

// indexRepairSeq returns Cut.IndexRepairSeq for the restored shard of w.
func (p *planner) indexRepairSeq(
	ctx context.Context, windows map[string]*window, w *window, plan *backupv1.Plan,
) (*uint64, error) {
	// Whatever precedes this time on any shard's clock is in the cuts of all.
	since := int64(math.MaxInt64)
	for _, other := range windows {
		if other.start != nil && other.shard.GetKeyspace() == w.shard.GetKeyspace() {
			since = min(since, other.completeUntil()-cut.MaxSkew.Microseconds())
		}
	}
	// An entry that was released after that time must not have been deleted yet.
	if plan.GetTarget().AsTime().Sub(time.UnixMicro(since)) > globalindex.Grace/2 {
		return nil, nil
	}
	// A failover can lose the entries of any rows. The shard's record says so until the indexes
	// have been dropped, so the record of this term must have been without that flag before all
	// cuts.
	if term := w.cutPoint().Ref.Run.Term; term > 1 {
		period, _ := p.periodAt(since)
		snapshot := p.periods[period].snapshotAt(since)
		t, err := p.topology(ctx, snapshot, false)
		if err != nil {
			return nil, err
		}
		isIntact := func(s *topov1.Shard) bool {
			return SameShard(RefOf(s), w.shard) && s.GetTerm() == term && !s.GetCommitsLost()
		}
		if snapshot.Time > since || !slices.ContainsFunc(t.Serving[w.shard.GetKeyspace()], isIntact) {
			return nil, nil
		}
	}
	for i, first := range slices.Backward(w.firsts) {
		if first < w.End && (w.Txns[first].Time < since || w.segments[i].startsAtOrigin()) {
			return new(w.segments[i].Seq), nil
		}
	}
	return nil, nil
}

// EventsForIndexRepair visits the binlog events from segment at.IndexRepairSeq up to the cut. An
// event is valid only during the call.
func (a Archive) EventsForIndexRepair(ctx context.Context, at *backupv1.Cut, visit func(*event.Event) error) error {
	log, end := a.Log(at.GetShard()), at.GetEnd()
	chains, err := log.Chains(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(chains, func(c Chain) bool { return c.Has(end) })
	var segments Chain
	if i >= 0 {
		segments = chains[i].From(at.GetIndexRepairSeq())
	}
	if len(segments) == 0 || !segments.Has(end) {
		return errcode.New(errcode.BackupDamaged, "log of "+Path(at.GetShard()), "a segment before the cut is missing")
	}
	if segments, err = log.Through(ctx, segments, end.GetSeq()); err != nil {
		return err
	}
	return log.Each(ctx, segments, func(ref SegmentRef, s *backupv1.Segment) error {
		w := &eventWriter{decoder: event.NewDecoder(), visit: visit, left: uint64(len(s.GetFormat()))}
		for i, t := range s.GetTransactions() {
			if ref.Seq < end.GetSeq() || i < int(end.GetIndex()) {
				w.left += t.GetSize()
			}
		}
		if _, err := w.Write(s.GetFormat()); err != nil {
			return err
		}
		if err := log.CopyEvents(ctx, w, ref, s); err != nil {
			return err
		}
		if w.left > 0 || len(w.pending) > 0 {
			return log.Damaged(ref, io.ErrUnexpectedEOF)
		}
		return nil
	})
}

// eventWriter decodes the next left bytes as binlog events, and discards the rest.
type eventWriter struct {
	decoder *event.Decoder
	visit   func(*event.Event) error
	left    uint64
	// pending is the beginning of an event.
	pending []byte
}

func (w *eventWriter) Write(p []byte) (int, error) {
	n := min(w.left, uint64(len(p)))
	w.left -= n
	w.pending = append(w.pending, p[:n]...)
	for len(w.pending) >= event.HeaderSize {
		size := int(event.ParseHeader(w.pending).Size)
		if size < event.HeaderSize {
			return 0, errors.New("an archived binlog event is shorter than its header")
		}
		if size > len(w.pending) {
			break
		}
		if err := w.decode(w.pending[:size]); err != nil {
			return 0, err
		}
		w.pending = w.pending[size:]
	}
	return len(p), nil
}

// decode visits one event, or all those of a compressed transaction.
func (w *eventWriter) decode(raw []byte) error {
	w.decoder.Feed(raw)
	for {
		e, err := w.decoder.Next()
		if e == nil || err != nil {
			return err
		}
		if err := w.visit(e); err != nil {
			return err
		}
	}
}
