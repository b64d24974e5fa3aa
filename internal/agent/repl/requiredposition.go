package repl

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// A MariaDB replica discards its relay log when one replication thread is started while both are
// stopped, as they are after a restart (see relaylog.go). It may have sent semi-sync ACKs for the
// unapplied transactions and held their only copy. The agent therefore persists the received
// position as the required position until the replica reaches it again. A replica of either flavor
// that starts with an empty data directory has lost all its transactions.

// PositionStore persists the required position across restarts of the agent, the server and the
// host.
type PositionStore interface {
	// RequiredPosition returns the value last passed to SetRequiredPosition, and the highest known
	// term at that time.
	RequiredPosition() (stored string, term uint64)
	SetRequiredPosition(stored string) error
	// DataLost reports whether the required position results from the loss of the whole data
	// directory.
	DataLost() bool
	// ServerStartTime returns the mark of the last server start whose relay log is accounted for,
	// or "" if there is none.
	ServerStartTime() string
	SetServerStartTime(at string) error
}

// unknownMarker flags an inexact required position. The stored value has one of four forms:
//
//   - "": the server has lost nothing and is receiving.
//   - "POS": the receiver is stopped and had received exactly POS.
//   - "?": the received position is unknown.
//   - "?POS": POS covers everything received before the receiver resumed. More may have arrived
//     since.
const unknownMarker = "?"

// RecordDataLoss marks the received position as unknown. Call it before the server gets an empty
// data directory or a clone.
func RecordDataLoss(store PositionStore) error { return store.SetRequiredPosition(unknownMarker) }

// sourcePositionTimeout bounds reading the source's position, which takes four round trips and
// blocks other operations on the server.
const sourcePositionTimeout = 2 * time.Second

// WithPositionStore sets the store for the required position and returns r. Without a store nothing
// is persisted.
func (r *Repl) WithPositionStore(store PositionStore) *Repl {
	r.positions = store
	return r
}

func (r *Repl) requiredPosition() (stored string, term uint64) {
	if r.positions == nil {
		return "", 0
	}
	return r.positions.RequiredPosition()
}

func (r *Repl) dataLost() bool { return r.positions != nil && r.positions.DataLost() }

func (r *Repl) setRequiredPosition(stored string) error {
	if r.positions == nil {
		return nil
	}
	return r.positions.SetRequiredPosition(stored)
}

// UnmetPosition returns the position that a server must still reach, given the stored required
// position. It returns "" if the server is missing no received transactions, and nil if that is
// unknown.
func UnmetPosition(stored string, current Progress) *string {
	bound, resumed := strings.CutPrefix(stored, unknownMarker)
	switch {
	// Without a received position, only an exact stored one bounds what the replica acknowledged.
	case stored == unknownMarker, current.Received == nil && (stored == "" || resumed):
		return nil
	case stored == "", covers(current.Received, bound), covers(current.Applied, bound):
		return new(string)
	}
	return &bound
}

// ReportRequiredPosition adds the server's unmet required position to a status. r may be nil.
func ReportRequiredPosition(store PositionStore, r *Repl, s *tabletv1.FullStatus) {
	stored, _ := store.RequiredPosition()
	s.Replication.DataLost = new(store.DataLost())
	current := Progress{Received: s.Replication.Received, Applied: s.Replication.Applied}
	if current.Received == nil && r != nil {
		current.Received = r.receivedAfterRestart(s.Replication.GetApplier(), current.Applied)
	}
	if s.Replication.Configured != nil && !s.Replication.GetConfigured() {
		current = Progress{Received: s.Server.Executed, Applied: s.Server.Executed}
	}
	s.Replication.RequiredPosition = UnmetPosition(stored, current)
	if s.Replication.RequiredPosition == nil {
		s.Unknowns["replication.required_position"] = "the previously received position is unknown because the " +
			"server was restarted or has a new data directory"
	}
}

// parseBoth parses two positions with whichever flavor fits both.
func parseBoth(a, b string) (x, y gtid.Position, ok bool) {
	for _, flavorKind := range []gtid.Flavor{gtid.MariaDB, gtid.MySQL} {
		x, err := gtid.Parse(flavorKind, a)
		y, cause := gtid.Parse(flavorKind, b)
		if err == nil && cause == nil {
			return x, y, true
		}
	}
	return x, y, false
}

// covers reports whether current is known to contain want.
func covers(current *string, want string) bool {
	if current == nil {
		return false
	}
	mine, theirs, ok := parseBoth(*current, want)
	order := gtid.Compare(mine, theirs)
	return ok && (order == gtid.Equal || order == gtid.Ahead)
}

// finalizeProgress combines the progress of a stopped receiver with the required position, and
// updates the store. It clears Received if the replica may be missing received transactions.
func (r *Repl) finalizeProgress(p Progress) (Progress, error) {
	stored, _ := r.requiredPosition()
	keepsRelayLog := r.fl.Has(flavor.KeepsRelayLog)
	// MySQL keeps its relay log across restarts, so there is nothing to persist.
	if keepsRelayLog && stored == "" {
		return p, nil
	}
	p.Required = UnmetPosition(stored, p)
	switch {
	case text(p.Required) != "" || p.Required == nil:
		p.Received, p.Incomplete = nil, true
		return p, nil
	case keepsRelayLog:
		return p, r.setRequiredPosition("")
	case p.Received == nil: // restarted after applying everything
		p.Received = p.Applied
	}
	// The receiver is now stopped, and the failover relies on this position. MariaDB would forget
	// it in a restart, so it is persisted before it is reported.
	return p, r.setRequiredPosition(text(p.Received))
}

// startDiscardsRelayLog reports whether starting a replication thread would discard transactions
// that are known to be received but not applied.
func (r *Repl) startDiscardsRelayLog(rs flavor.ReplicaStatus) bool {
	bothStopped := text(rs.Receiver) == "No" && text(rs.Applier) == "No"
	if r.fl.Has(flavor.KeepsRelayLog) || !bothStopped {
		return false
	}
	return rs.Received != nil && !covers(rs.Applied, *rs.Received)
}

// persistReceived updates the required position before the receiver resumes or the relay log is
// discarded. keepsRelayLog is true if the relay log survives. A resumed receiver advances beyond
// the stored position, so that position is flagged as inexact. If staysStopped is true the receiver
// does not resume, and an already stored position remains valid.
func (r *Repl) persistReceived(rs flavor.ReplicaStatus, keepsRelayLog, staysStopped bool) error {
	stored, _ := r.requiredPosition()
	nothingAtRisk := stored == "" && keepsRelayLog
	stillValid := stored != "" && staysStopped
	if r.fl.Has(flavor.KeepsRelayLog) || nothingAtRisk || stillValid {
		return nil
	}
	rs.Received = cmp.Or(rs.Received, r.receivedAfterRestart(text(rs.Applier), rs.Applied))
	bound, resumed := strings.CutPrefix(stored, unknownMarker)
	switch {
	case stored == unknownMarker, rs.Received == nil && (stored == "" || resumed): // it was restarted
		return r.setRequiredPosition(unknownMarker)
	case rs.Received != nil && (stored == "" || covers(rs.Received, bound)):
		bound = *rs.Received
	}
	// After a loss of data, receiving is not enough: a restart could lose nearly everything again.
	safelyReceived := keepsRelayLog && !r.dataLost() && covers(rs.Received, bound)
	if safelyReceived || covers(rs.Applied, bound) {
		return r.setRequiredPosition("")
	}
	return r.setRequiredPosition(unknownMarker + bound)
}

// detectRestart records a possible relay log loss if an adopted server has restarted since the last
// check. Such a server may resume replication by itself, and its status does not show that it is
// refetching discarded transactions. MySQL loses them only if its host has crashed or if it starts
// with relay_log_recovery, but the agent may be on another host and cannot rule that out.
func (r *Repl) detectRestart(ctx context.Context, rs flavor.ReplicaStatus) error {
	if !r.adopted || r.positions == nil {
		return nil
	}
	res, err := r.db.Query(ctx, r.fl.StartTimeQuery())
	if err != nil {
		return fmt.Errorf("query the server's start time: %w", err)
	}
	at := res.Text(0, 0)
	if at == r.positions.ServerStartTime() {
		return nil
	}
	if r.fl.Has(flavor.KeepsRelayLog) {
		err = RecordRelayLogLoss(r.positions, r.fl, "")
	} else {
		rs.Received = nil // it covers only the time since the restart
		err = r.persistReceived(rs, false, false)
	}
	if err != nil {
		return err
	}
	// The start time is stored last, so that a crash in between detects the restart again.
	return r.positions.SetServerStartTime(at)
}

// UpdateRequiredPosition clears the required position once the replica has reached it. If a restart
// left that position unknown, it uses the primary's current position as an upper bound.
func (r *Repl) UpdateRequiredPosition(ctx context.Context, src Source) error {
	stored, term := r.requiredPosition()
	if _, recovered := r.relayRecoveryState(); stored == "" || src.KeepReceiverStopped || !recovered {
		return nil
	}
	// The marker of a later term follows all surviving transactions of earlier terms.
	if last, err := r.lastTermMarker(ctx); err != nil {
		return err
	} else if last > term {
		return r.setRequiredPosition("")
	}
	bound, prefix := strings.TrimPrefix(stored, unknownMarker), unknownMarker
	if bound == "" {
		// If the receiver is not connected, the source may be down and querying it would block
		// other operations. A later pass retries.
		rs, _, err := r.status(ctx)
		sourceResponds := text(rs.Receiver) == "Yes" || sourcePurged(rs)
		// A temporary source may lack transactions of the primary, so its position is no bound.
		if err != nil || src.Temporary || !sourceResponds {
			return err
		}
		if text(rs.Receiver) == "No" { // the receiver cannot advance
			prefix = ""
		}
		queryCtx, cancel := context.WithTimeout(ctx, sourcePositionTimeout)
		defer cancel()
		source, _ := r.dialSource(src)
		defer source.Close()
		st, err := ReadState(queryCtx, source, r.fl)
		at := st.Executed
		if r.fl.IsMariaDB() { // unlogged transactions, such as those from before adoption, never replicate
			at = st.BinlogPos
		}
		if err != nil || at == nil {
			return nil // a later pass retries
		}
		if *at == "" && src.Term > 1 { // an empty source has lost its data too
			return nil
		}
		bound = *at
	}
	current, err := r.progress(ctx)
	if err != nil {
		return err
	}
	switch {
	case covers(current.Received, bound) && (!r.dataLost() || covers(current.Applied, bound)):
		// Until it is applied, a MariaDB restart could lose nearly everything again.
		return r.setRequiredPosition("")
	case stored == unknownMarker:
		return r.setRequiredPosition(prefix + bound)
	}
	return nil
}

// blockedByPurge reports whether the receiver must not be restarted because it needs binlogs that
// the source has purged. Each attempt would make the required position unknown for a while.
func (r *Repl) blockedByPurge(rs flavor.ReplicaStatus) bool {
	stored, _ := r.requiredPosition()
	exact := stored != "" && !strings.HasPrefix(stored, unknownMarker)
	return exact && rs.Received == nil && sourcePurged(rs)
}

func sourcePurged(rs flavor.ReplicaStatus) bool {
	return flavor.ReceiverFailure(num(rs.LastIOErrno), text(rs.LastIOError)) == flavor.Purged
}

// checkHasData rejects the promotion of a server that lost its data and has executed nothing since,
// because it may have been elected for the data it had. The shard's first term is exempt.
func (r *Repl) checkHasData(ctx context.Context, term uint64) error {
	if stored, _ := r.requiredPosition(); stored == "" || term <= 1 {
		return nil
	}
	if st, err := r.state(ctx); err != nil || text(st.Executed) != "" {
		return err
	}
	return fmt.Errorf("cannot promote this tablet: its data was lost; promote another with \"pelorus reparent "+
		"emergency\", or accept the data loss with \"pelorus tablet start --accept-data-loss\": %w", ErrRefused)
}

// checkRequiredPosition rejects the promotion of a server that has not applied its required
// position. The missing transactions may exist on no other server.
func (r *Repl) checkRequiredPosition(ctx context.Context) error {
	stored, _ := r.requiredPosition()
	bound := strings.TrimPrefix(stored, unknownMarker)
	if bound == "" {
		return nil
	}
	st, err := r.state(ctx)
	if err != nil || covers(st.Executed, bound) {
		return err
	}
	return fmt.Errorf("cannot promote this tablet: the server lost its data or restarted before it had applied its "+
		"relay log (executed %s, received %s), and the missing transactions may exist nowhere else; promote a tablet "+
		"that has them, such as the former primary, with \"pelorus reparent emergency\", or accept the data loss "+
		"with \"pelorus tablet start --accept-data-loss\": %w", text(st.Executed), bound, ErrRefused)
}

// withRequiredPosition returns the union of position and the required position. A term that ends on
// this server must account for acknowledged transactions in both.
func (r *Repl) withRequiredPosition(position string) string {
	stored, _ := r.requiredPosition()
	bound := strings.TrimPrefix(stored, unknownMarker)
	if bound == "" {
		return position
	}
	current, required, ok := parseBoth(position, bound)
	if !ok {
		return position
	}
	all, err := current.Union(required)
	if err != nil {
		return position
	}
	return all.String()
}
