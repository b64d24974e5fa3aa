package repl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// A replica silently skips transactions that carry its own server_id. A former primary may lack
// some of its own transactions: its disk was replaced, it was cloned from a lagging replica, or
// MariaDB truncated its last commits after a crash. It would replicate without them and appear
// healthy. Such a server therefore gets a new server_id before its receiver starts.

// Identity manages the server_id of a server that Pelorus starts.
type Identity interface {
	// Starts returns the number of server starts. Data can be lost or rewound only across a
	// restart.
	Starts() uint64
	// Renumber persists and returns a random server_id. The range is so large that no other server
	// in the shard is likely ever to have used it.
	Renumber() (uint32, error)
}

// WithIdentity allows r to change the server_id, and returns r. Without an Identity, the server_id
// is left to the operator.
func (r *Repl) WithIdentity(id Identity) *Repl {
	r.identity = id
	return r
}

// serverIDVerified reports whether the server is known to lack no transaction with its own
// server_id. It is always true without an Identity.
func (r *Repl) serverIDVerified() bool {
	return r.identity == nil || r.idVerifiedStart.Load() > r.identity.Starts()
}

// markServerIDVerified makes serverIDVerified true until the next server start.
func (r *Repl) markServerIDVerified() {
	if r.identity != nil {
		r.idVerifiedStart.Store(r.identity.Starts() + 1)
	}
}

// ensureSafeServerID changes the server_id unless the server is known to have every transaction
// with its current one. The check runs once per server start, before the receiver starts.
func (r *Repl) ensureSafeServerID(ctx context.Context, src Source) error {
	if r.serverIDVerified() {
		return nil
	}
	rs, configured, err := r.status(ctx)
	last, cause := r.lastTermMarker(ctx)
	if err := errors.Join(err, cause); err != nil {
		return err
	}
	// MariaDB has a received position only if the receiver has run since the server started.
	receiverHasRun := text(rs.Receiver) != "No" || r.fl.IsMariaDB() && rs.Received != nil
	switch {
	case configured && receiverHasRun:
		// A previous agent already started the receiver.
	case last >= src.Term: // it has all earlier terms, including its own
	// The receiver will not start, so nothing can be skipped yet. The check stays pending.
	case src.KeepReceiverStopped:
		return nil
	default:
		if err := r.renumberIfNeeded(ctx, src, rs, configured); err != nil {
			return err
		}
	}
	r.markServerIDVerified()
	return nil
}

// renumberIfNeeded queries the source and changes the server_id if necessary.
func (r *Repl) renumberIfNeeded(ctx context.Context, src Source, rs flavor.ReplicaStatus, configured bool) error {
	local, err := r.state(ctx)
	if err != nil {
		return err
	}
	lacks, begun, err := r.mayLackOwnTransactions(ctx, src, local)
	sameSource := configured && hasSource(rs, src)
	switch {
	// Without an answer, only a replica that keeps its source proceeds, and only if a new ID cannot
	// hide an errant transaction.
	case err != nil && (!sameSource || lastGTIDIsLocal(local)):
		return fmt.Errorf("check the source for transactions with this server's server_id: %w", err)
	case err != nil: // start the receiver anyway; failure detection relies on its status
		err = r.renumber(ctx, configured,
			"the source could not be checked for missing transactions with the former server_id")
	case lacks:
		err = r.renumber(ctx, configured,
			"the server lacks transactions that may carry its former server_id and would skip them")
	case !begun && (src.Temporary || !lastGTIDIsLocal(local)): // waiting could block the promotion
		err = r.renumber(ctx, configured,
			"the source has not begun its term and may be replaced by one that has transactions with the "+
				"former server_id")
	case !begun:
		return cmp.Or(r.checkExecuted(ctx, src),
			fmt.Errorf("the source has not begun term %d; no action is needed, replication starts once it has: %w",
				src.Term, ErrRefused))
	// Crash recovery may have truncated transactions that only an absent replica has. This server
	// would hide them as in RenumberClone. The check comes first, because a new ID could also hide
	// an errant transaction of its own.
	case r.fl.IsMariaDB() && lastGTIDIsLocal(local):
		if err = r.checkExecuted(ctx, src); err == nil {
			err = r.renumber(ctx, configured,
				"a former primary has restarted, and another server may have transactions that it has lost")
		}
	}
	if err != nil || !r.fl.IsMariaDB() {
		return err
	}
	// Always reset the sessions, because an interrupted earlier attempt may have changed the ID.
	return r.resetSessions(ctx)
}

// RenumberClone gives a new server_id to a MariaDB server that has just started on a clone, and
// has no source yet. It requires an Identity.
//
// The replaced data may have had transactions that a failover lost, and that another server still
// has. They are recognized as errant only while the primary's gtid_binlog_state has no later GTID
// with their server_id. With its old ID, this server would hide them once it is the primary again,
// and could even reuse their GTIDs.
func (r *Repl) RenumberClone(ctx context.Context) error {
	const reason = "a clone has replaced the data, which may have had lost transactions with the former server_id"
	if err := r.renumber(ctx, false, reason); err != nil {
		return err
	}
	return r.resetSessions(ctx)
}

// resetSessions ends the sessions of the agent and of applications, because a MariaDB session keeps
// the server_id that it started with.
func (r *Repl) resetSessions(ctx context.Context) error {
	defer r.db.Reset()
	return r.DisconnectClients(ctx)
}

// lastGTIDIsLocal reports whether a MariaDB server's last transaction carries its own server_id.
// That transaction may be errant, which a failover detects by the server_id.
func lastGTIDIsLocal(st flavor.State) bool {
	lastGTIDs, err := gtid.ParseTriples(text(st.BinlogPos))
	return err != nil || slices.ContainsFunc(lastGTIDs, func(t gtid.Triple) bool {
		return t.Server == num(st.ServerID)
	})
}

// mayLackOwnTransactions queries the source. lacks reports whether it has executed or received
// transactions that this server lacks and that may carry this server's ID. begun reports whether it
// has the term marker, or this is the first term. It waits briefly for the marker, because replicas
// are repointed while the source is being promoted.
func (r *Repl) mayLackOwnTransactions(
	ctx context.Context, src Source, local flavor.State,
) (lacks, begun bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, sourcePositionTimeout+remoteQueryBudget)
	defer cancel()
	db, _ := r.dialSource(src)
	defer db.Close()
	source := &Repl{db: db, fl: r.fl}
	for end := time.Now().Add(remoteQueryBudget); ; {
		last, err := source.lastTermMarker(ctx)
		if err != nil {
			return false, false, err
		}
		if begun = last >= src.Term || src.Term == 1; begun || time.Now().After(end) ||
			retry.Sleep(ctx, minSourcePollDelay) != nil {
			break
		}
	}
	rs, _, err := source.status(ctx)
	if err != nil && !errors.Is(err, ErrRefused) {
		return false, begun, err
	}
	remote, err := source.state(ctx)
	if err != nil {
		return false, begun, err
	}
	if r.fl.IsMariaDB() {
		lacks, err = lacksOwnMariaDB(local, text(remote.BinlogState), text(rs.Received))
	} else {
		lacks, err = mayLackOwnMySQL(local, text(remote.ServerUUID), text(remote.Executed), text(rs.Received))
	}
	return lacks, begun, err
}

// LacksOwnTransactions reports whether another server's position has a transaction that originated
// on this server, and that this server no longer has.
func (r *Repl) LacksOwnTransactions(ctx context.Context, position string) (bool, error) {
	local, err := r.state(ctx)
	if err != nil {
		return false, err
	}
	if r.fl.IsMariaDB() {
		return lacksOwnMariaDB(local, position)
	}
	executed, err := gtid.ParseSet(text(local.Executed))
	other, cause := gtid.ParseSet(position)
	if err := errors.Join(err, cause); err != nil {
		return false, err
	}
	isOwn := func(id gtid.SID) bool { return id.HasUUID(text(local.ServerUUID)) }
	return slices.ContainsFunc(other.Subtract(executed).SIDs(), isOwn), nil
}

// lacksOwnMariaDB reports whether the GTID lists contain a transaction with the local server_id
// beyond the local position.
func lacksOwnMariaDB(local flavor.State, lists ...string) (bool, error) {
	executed, err := gtid.ParseDomains(text(local.Executed))
	if err != nil {
		return false, err
	}
	for _, list := range lists {
		lastGTIDs, err := gtid.ParseTriples(list)
		if err != nil {
			return false, err
		}
		for _, t := range lastGTIDs {
			reached := slices.ContainsFunc(executed, func(h gtid.Triple) bool {
				return h.Domain == t.Domain && h.Seq >= t.Seq
			})
			if t.Server == num(local.ServerID) && !reached {
				return true, nil
			}
		}
	}
	return false, nil
}

// mayLackOwnMySQL reports whether the GTID sets contain a transaction that the local server lacks
// and that did not originate on sourceUUID. Any such transaction may carry the local server_id,
// because GTID sets hold only UUIDs and a rebuilt server gets a new UUID.
func mayLackOwnMySQL(local flavor.State, sourceUUID string, sets ...string) (bool, error) {
	executed, err := gtid.ParseSet(text(local.Executed))
	if err != nil {
		return false, err
	}
	for _, set := range sets {
		remote, err := gtid.ParseSet(set)
		if err != nil {
			return false, err
		}
		for _, id := range remote.Subtract(executed).SIDs() {
			if !id.HasUUID(sourceUUID) {
				return true, nil
			}
		}
	}
	return false, nil
}

// renumber permanently changes the server_id of a server that has received nothing since it
// started. MariaDB's gtid_current_pos includes local writes only while they carry the current
// server_id, so they are added to the replication position first.
func (r *Repl) renumber(ctx context.Context, configured bool, reason string) error {
	statements := r.fl.BecomeReplica()
	if configured && len(statements) > 0 {
		statements = append([]string{r.fl.StopReplication()}, statements...)
	}
	if err := r.db.Exec(ctx, statements...); err != nil {
		return fmt.Errorf("add the server's own writes to its replication position: %w", err)
	}
	id, err := r.identity.Renumber()
	if err != nil {
		return err
	}
	r.log.Info("server_id_changed", "server_id", id, "reason", reason)
	return wrap("change server_id", r.db.Exec(ctx, fmt.Sprintf("SET GLOBAL server_id = %d", id)))
}
