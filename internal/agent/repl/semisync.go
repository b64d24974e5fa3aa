package repl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// SemiSyncReader reads the semi-sync settings of a server. The zero value is ready, and safe for
// concurrent use.
type SemiSyncReader struct {
	plugin atomic.Pointer[flavor.SemiSync]
}

// Plugin returns the variable names that Read has found last, or nil.
func (s *SemiSyncReader) Plugin() *flavor.SemiSync { return s.plugin.Load() }

// Read returns the server's semi-sync variable names and their values. plugin is nil if the server
// has no semi-sync. The names are cached, because discovering them costs the server more than all
// of the agent's other queries.
func (s *SemiSyncReader) Read(
	ctx context.Context, db *dba.DB, fl *flavor.Flavor,
) (plugin *flavor.SemiSync, values map[string]string, err error) {
	if plugin = s.plugin.Load(); plugin != nil {
		// On an error the cached names may be outdated, so they are discovered again.
		if res, err := db.Query(ctx, plugin.VariablesQuery()); err == nil && len(res.Rows) == 1 {
			return plugin, res.Map(0), nil
		}
	}
	res, err := db.Query(ctx, fl.SemiSyncVariablesQuery())
	if err != nil {
		return nil, nil, fmt.Errorf("read the semi-sync settings: %w", err)
	}
	values = res.Pairs()
	plugin = fl.DetectSemiSync(values)
	s.plugin.Store(plugin)
	return plugin, values, nil
}

// semiSync reads the source and replica semi-sync settings. plugin is nil if the server has no
// semi-sync.
func (r *Repl) semiSync(ctx context.Context) (plugin *flavor.SemiSync, st flavor.SemiSyncStatus, err error) {
	plugin, values, err := r.settings.Read(ctx, r.db, r.fl)
	if err != nil || plugin == nil {
		return nil, st, err
	}
	return plugin, plugin.ParseSemiSync(values, nil), nil
}

// ErrNoAckers means that semi-sync cannot be enabled because no connected replica sends ACKs.
var ErrNoAckers = errors.New("no semi-sync replica is connected")

// AdjustSemiSync applies the durability policy to a writable primary, and repairs settings that
// would let commits succeed without an ACK. If want is true it enables semi-sync, or returns
// ErrNoAckers if no semi-sync replica is connected. It disables semi-sync only if allowDisable is
// true. Disabling reports success for all waiting commits, which must not happen merely because
// replicas were lost.
func (r *Repl) AdjustSemiSync(ctx context.Context, want, allowDisable bool) (changed bool, err error) {
	plugin, st, err := r.semiSync(ctx)
	switch {
	case err != nil || plugin == nil || st.SourceEnabled == nil:
		return false, err
	case want && *st.SourceEnabled:
		// Settings that are merely unknown are left alone.
		if st.Lossless() != fact.False {
			return false, nil
		}
		return true, wrap("restore lossless semi-sync settings", r.db.Exec(ctx, plugin.EnableSource(1)...))
	case want:
		return r.enableSource(ctx, plugin)
	case *st.SourceEnabled && allowDisable && !r.adopted:
		return true, wrap("turn semi-sync off", r.db.Exec(ctx, plugin.DisableSource()...))
	}
	return false, nil
}

// enableSource enables source-side semi-sync if a semi-sync replica is connected. A replica is
// counted as soon as its own side is enabled, even before the source's side is.
func (r *Repl) enableSource(ctx context.Context, plugin *flavor.SemiSync) (changed bool, err error) {
	// Enabling semi-sync without a replica would block every commit of a serving primary.
	if has, err := r.hasAcker(ctx, plugin); err != nil || !has {
		return false, cmp.Or(err, ErrNoAckers)
	}
	return true, wrap("turn semi-sync on", r.db.Exec(ctx, plugin.EnableSource(1)...))
}

func (r *Repl) hasAcker(ctx context.Context, plugin *flavor.SemiSync) (bool, error) {
	res, err := r.db.Query(ctx, r.fl.SemiSyncStatusQuery())
	if err != nil {
		return false, fmt.Errorf("read the semi-sync status: %w", err)
	}
	return plugin.ParseSemiSync(nil, res.Pairs()).HasAckers(1) == fact.True, nil
}

// awaitAcker waits up to ackerWaitTimeout for a semi-sync replica to connect. If the source side
// were enabled first, the first ACK would be delayed by a second, which is how long the ACK
// receiver thread polls the replicas it already knows. No commit can complete without a replica
// anyway.
func (r *Repl) awaitAcker(ctx context.Context, plugin *flavor.SemiSync) error {
	if plugin == nil {
		return nil
	}
	for end := time.Now().Add(ackerWaitTimeout); ; {
		has, err := r.hasAcker(ctx, plugin)
		// A timeout is not an error: the promotion proceeds, and commits wait for the replica.
		if err != nil || has || time.Now().After(end) {
			return err
		}
		if err := sleepOrTimeout(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// ackerWaitTimeout is how long a new primary stays fenced, even for reads, while it waits for a
// semi-sync replica.
const ackerWaitTimeout = 250 * time.Millisecond

// semiSyncState holds the server's semi-sync settings. plugin is nil if the server has no
// semi-sync.
type semiSyncState struct {
	plugin *flavor.SemiSync
	flavor.SemiSyncStatus
}

func (r *Repl) readSemiSyncState(ctx context.Context) (semiSyncState, error) {
	plugin, st, err := r.semiSync(ctx)
	return semiSyncState{plugin, st}, err
}

// setSemiSync enables or disables source-side and replica-side semi-sync. toggled reports whether
// the replica side changed, which takes effect when the receiver restarts.
func (r *Repl) setSemiSync(ctx context.Context, source, replica bool) (toggled bool, err error) {
	current, err := r.readSemiSyncState(ctx)
	if err != nil {
		return false, err
	}
	return r.applySemiSync(ctx, current, source, replica)
}

// applySemiSync is like setSemiSync for a caller that has already read the current settings.
func (r *Repl) applySemiSync(
	ctx context.Context, current semiSyncState, source, replica bool,
) (toggled bool, err error) {
	if current.plugin == nil {
		if source || replica {
			return false, fmt.Errorf("semi-sync is required but not installed on the server: %w", ErrRefused)
		}
		return false, nil
	}
	var statements []string
	switch {
	// The settings are applied even if semi-sync is on, because its wait point or timeout may be
	// unsafe.
	case source:
		statements = current.plugin.EnableSource(1)
	// An adopted server may have replicas outside the shard.
	case isTrue(current.SourceEnabled) && !r.adopted:
		statements = current.plugin.DisableSource()
	}
	if current.ReplicaEnabled == nil || *current.ReplicaEnabled != replica {
		statements = append(statements, current.plugin.SetReplica(replica)...)
		toggled = true
	}
	if err := r.db.Exec(ctx, statements...); err != nil {
		return false, fmt.Errorf("set semi-sync: %w", err)
	}
	return toggled, nil
}

// SetAcks sets whether the replica sends semi-sync ACKs. It restarts a running or connecting
// receiver if the change requires that. If the restart could lose unapplied transactions, it
// returns ErrRefused and the caller should retry. A stopped receiver stays stopped.
func (r *Repl) SetAcks(ctx context.Context, acks bool) (changed bool, err error) {
	toggled, err := r.setSemiSync(ctx, false, acks)
	if err != nil {
		return false, err
	}
	state, err := r.readReceiverState(ctx)
	if err != nil {
		return toggled, err
	}
	// The receiver reads the setting only when it connects.
	outdated := state.running && state.acks != nil && *state.acks != acks
	active := state.running || state.connecting
	needsRestart := active && (toggled || outdated)
	if !needsRestart {
		return toggled, nil
	}
	if !state.safeToReconnect {
		return toggled,
			fmt.Errorf("cannot restart the receiver for the semi-sync change until the relay log is applied: %w",
				ErrRefused)
	}
	return true, r.reconnect(ctx)
}

// restoreAcks restarts a receiver that should send ACKs but does not. A receiver that connected
// before its source had semi-sync stays asynchronous until it reconnects. Attempts back off,
// because semi-sync may be disabled on the source on purpose.
func (r *Repl) restoreAcks(ctx context.Context) (changed bool, err error) {
	state, err := r.readReceiverState(ctx)
	if err != nil {
		return false, err
	}
	canRestart := state.running && state.safeToReconnect
	if !canRestart || state.acks == nil || !r.ackRetryDue(*state.acks) {
		return false, nil
	}
	return true, r.reconnect(ctx)
}

// receiverState describes a replica's connection to its source.
type receiverState struct {
	running bool
	// connecting is true if the receiver is connecting, or was stopped by the last semi-sync
	// change.
	connecting bool
	// acks is true if the receiver sends ACKs. It is nil if that is unknown.
	acks *bool
	// safeToReconnect is true if a reconnect loses no received transactions.
	safeToReconnect bool
}

func (r *Repl) readReceiverState(ctx context.Context) (receiverState, error) {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return receiverState{}, err
	}
	res, err := r.db.Query(ctx, r.fl.SemiSyncStatusQuery())
	if err != nil {
		return receiverState{}, fmt.Errorf("read the semi-sync status: %w", err)
	}
	receiver := text(rs.Receiver)
	l := receiverState{
		running: receiver == "Yes", connecting: receiver != "Yes" && receiver != "No",
		safeToReconnect: r.canReconnect(rs),
	}
	if receiver == "No" {
		l.connecting = flavor.ReceiverFailure(num(rs.LastIOErrno), text(rs.LastIOError)) == flavor.Transient
	}
	plugin, _, err := r.semiSync(ctx)
	if err == nil && plugin != nil {
		l.acks = plugin.ParseSemiSync(nil, res.Pairs()).ReplicaActive
	}
	return l, err
}

// canReconnect reports whether the receiver can be restarted without losing received transactions.
func (r *Repl) canReconnect(rs flavor.ReplicaStatus) bool {
	// On MariaDB, restarting the receiver can discard the unapplied part of the relay log.
	return r.fl.Has(flavor.KeepsRelayLog) || rs.Received != nil && text(rs.Received) == text(rs.Applied)
}

func (r *Repl) reconnect(ctx context.Context) error {
	return wrap("restart the receiver", r.db.Exec(ctx, r.fl.StopReceiver(), r.fl.StartReceiver()))
}

// Backoff limits of restoreAcks.
const (
	minAckRetryDelay = 2 * time.Second
	maxAckRetryDelay = time.Minute
)

func (r *Repl) ackRetryDue(active bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	backoff := retry.Backoff{Min: minAckRetryDelay, Max: maxAckRetryDelay}
	switch {
	case active:
		r.ackRetries, r.ackRetryAt = 0, time.Time{}
		return false
	case r.ackRetryAt.IsZero(): // seen for the first time: it may be connecting
		r.ackRetryAt = now.Add(backoff.Delay(r.ackRetries + 1))
		return false
	case now.Before(r.ackRetryAt):
		return false
	}
	r.ackRetries++
	r.ackRetryAt = now.Add(backoff.Delay(r.ackRetries + 1))
	return true
}
