package copier

import (
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// pacePollInterval is how often a copy that is ahead checks on another.
	pacePollInterval = 50 * time.Millisecond
	// maxPeerSilence is how long a copy waits for one that does not advance.
	maxPeerSilence = 30 * time.Second
)

// pacer keeps the copies from several sources near each other in a target's primary key. Their rows
// alternate there, so a source that falls behind by more than the buffer pool would read and write
// every page again.
//
// A copy sets a mark after every Config.MaxLeadBytes, and waits until the others have passed its
// previous mark. The copy that is furthest behind never waits, so there is no deadlock.
type pacer struct {
	*copier
	// mark is the progress at the last mark.
	mark Progress
	// peers has the other streams by ID.
	peers map[string]peerProgress
}

// peerProgress says since when another stream has had a value of Progress.Batches.
type peerProgress struct {
	batches int
	since   time.Time
}

// wait is called between two chunk batches. reading is the next one, from the given table. The
// caller must discard it if the call takes longer than maxBatchAge.
func (p *pacer) wait(ctx context.Context, table int, reading *chunkBatch) error {
	t := p.Tables[table]
	hasPeers := slices.ContainsFunc(p.Targets, func(to Target) bool { return len(to.OtherStreams) > 0 })
	isInterleaved := hasPeers && t.Owner != nil && t.Seekable()
	if !isInterleaved || p.MaxLeadBytes == 0 {
		return nil
	}
	if p.mark.Table != t.ID() || p.mark.LastKey == nil {
		p.mark = p.progress
	}
	if p.progress.Bytes-p.mark.Bytes < p.MaxLeadBytes {
		return nil
	}
	source, err := p.Dial(ctx)
	if err != nil {
		return err
	}
	defer source.Close()
	began := time.Now()
	idle := func() error {
		if time.Since(began) > maxBatchAge {
			<-reading.done
			if err := p.tailer.CatchUp(ctx, p.replicate); err != nil {
				return err
			}
		}
		return retry.Sleep(ctx, pacePollInterval)
	}
	checked := map[string]bool{}
	for _, to := range p.Targets {
		// A stream has nearly the same progress on all its targets.
		to.OtherStreams = slices.DeleteFunc(slices.Clone(to.OtherStreams), func(id string) bool { return checked[id] })
		if err := p.waitOn(ctx, source, to, table, idle); err != nil {
			return err
		}
		for _, id := range to.OtherStreams {
			checked[id] = true
		}
	}
	p.mark = p.progress
	return nil
}

// waitOn calls idle while one of the other streams into a target is on its way to the mark.
func (p *pacer) waitOn(ctx context.Context, source *client.Conn, to Target, table int, idle func() error) error {
	if len(to.OtherStreams) == 0 {
		return nil
	}
	conn, err := to.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	if p.OnWait != nil {
		defer p.OnWait("")
	}
	for others := to.OtherStreams; len(others) > 0; {
		peer, err := ReadProgress(ctx, conn, others[0])
		if err != nil {
			return err
		}
		if !p.isAdvancing(others[0], peer) || !p.isBehind(ctx, source, table, peer) {
			others = others[1:]
			continue
		}
		if p.OnWait != nil {
			p.OnWait("the copy of stream " + others[0] + ", which is behind")
		}
		if err := idle(); err != nil {
			return err
		}
	}
	return nil
}

// isAdvancing reports whether another stream is copying rows.
func (p *pacer) isAdvancing(id string, peer Progress) bool {
	if last, isKnown := p.peers[id]; !isKnown || last.batches != peer.Batches {
		p.peers[id] = peerProgress{peer.Batches, time.Now()}
	}
	return !peer.Copied && time.Since(p.peers[id].since) < maxPeerSilence
}

// isBehind reports whether another stream is known to have yet to write among the rows before the
// mark.
func (p *pacer) isBehind(ctx context.Context, source *client.Conn, table int, peer Progress) bool {
	t := p.Tables[table]
	switch {
	case peer.Table != t.ID():
		isAtEarlierTable := slices.ContainsFunc(p.Tables[:table], func(o Table) bool { return o.ID() == peer.Table })
		return peer.Table == "" || isAtEarlierTable
	case peer.LastKey == nil:
		return true
	case len(peer.LastKey) != len(p.mark.LastKey), peer.Descending != p.mark.Descending:
		return false
	}
	// Only a server can order keys. If the table has been altered, the next read finds out.
	hasRows := func(r move.Range) bool {
		_, rows, err := source.QueryAll(ctx, t.NthKeySQL(r, 1))
		return err == nil && len(rows) > 0
	}
	// A source whose keys all precede those of this one writes other pages. That is so if the
	// primary key has the order of the keyspace IDs.
	return hasRows(move.Range{After: peer.LastKey, Upto: p.mark.LastKey}) && hasRows(move.Range{Upto: peer.LastKey})
}
