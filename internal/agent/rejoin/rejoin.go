// Package rejoin is the agent's side of recovering a server whose history has diverged from its
// primary's. It saves the server's errant transactions, replaces its data with a clone of another
// tablet, and acts as a clone donor. It connects packages errant and clone to the agent, which
// calls it at each server start and in each reconcile pass.
//
// Only two actions are automatic: saving the transactions that MariaDB truncates during crash
// recovery, and finishing a clone install. Data is not replaced while it holds errant transactions
// that are not saved to a file. The final check runs after the server has stopped. A primary's data
// is never replaced.
package rejoin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/damage"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/errant"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// queryTimeout bounds the queries to the primary's server.
const queryTimeout = 5 * time.Second

// Primary identifies the primary that a tablet must replicate from.
type Primary struct {
	Alias, Host string
	Port        uint32
	Term        uint64
}

// Tablet is the part of the agent that Rejoin uses.
type Tablet interface {
	// CheckTerm rejects a request whose term is stale or does not exist.
	CheckTerm(ctx context.Context, term uint64) error
	// ReplicationSource returns the primary that the tablet must replicate from. It fails if the
	// tablet is the primary or the primary is unknown.
	ReplicationSource() (Primary, error)
	// Peer returns the record of another tablet in the shard. PeerClient returns an RPC client for
	// its agent.
	Peer(alias string) (*topov1.Tablet, error)
	PeerClient(t *topov1.Tablet) tabletv1connect.TabletServiceClient
	// TriggerReconcile requests an immediate reconcile pass.
	TriggerReconcile()
}

// Config configures a Rejoin.
type Config struct {
	// Dir is the tablet's directory, Alias its name.
	Dir, Alias string
	// Server is nil for an adopted server, for which clone and save requests are rejected.
	Server *mysqld.Server
	DB     *dba.DB
	DBA    credentials.Login
	Tablet Tablet
	// DonorTLS is passed to clone.Config.
	DonorTLS func(ctx context.Context, addr string) (encrypt bool, verify *tls.Config, err error)
	// FromBackup returns the source of a clone whose donor is backup.Donor.
	FromBackup func(ctx context.Context) (clone.Source, error)
	// Damage follows the server's failures. It is nil for an adopted server.
	Damage *damage.Detector
	// Provision gives a new server the accounts and plugins of a tablet's server.
	Provision func(ctx context.Context, db *dba.DB) (*flavor.Flavor, error)
	// BeforeSwap and Renumber are passed to clone.Config.
	BeforeSwap func() error
	Renumber   func(ctx context.Context, fl *flavor.Flavor) error
	// OnTruncated is called with the GTIDs that MariaDB truncated and the primary lacks. It may be
	// nil.
	OnTruncated func(gtids string)
	Log         *slog.Logger
}

// Rejoin serves the RPCs for errant transactions and clones. The agent calls PreserveBinlogs,
// AdvanceClone, StartFailed, Started, OnReplica, BeforePromote and OnPrimary directly, serialized
// with other operations on the server.
type Rejoin struct {
	cfg     Config
	store   *errant.Store
	clones  *clone.Cloner
	donor   *clone.Donor
	binlogs errant.Binlogs
	// saveMu serializes writes of errant transaction files.
	saveMu sync.Mutex
	// tasks passes work to Run. Senders do not wait, because the disk may be stalled.
	tasks chan task

	mu sync.Mutex
	// preserved lists the directories of binlog copies that await comparison.
	preserved []string
	// lastErr is the error of the last task, and retryAt is when that task may be retried.
	lastErr error
	retryAt time.Time
}

// New creates a Rejoin and loads the state left by a previous agent.
func New(cfg Config) (*Rejoin, error) {
	r := &Rejoin{cfg: cfg, store: errant.Open(cfg.Dir), tasks: make(chan task)}
	if cfg.Server == nil {
		return r, nil
	}
	var err error
	r.clones, err = clone.Open(clone.Config{
		Dir: cfg.Dir, Server: cfg.Server, DB: cfg.DB, Login: cfg.DBA,
		Release: r.release, BeforeSwap: cfg.BeforeSwap, Renumber: cfg.Renumber, DonorTLS: cfg.DonorTLS, Log: cfg.Log,
	})
	if err != nil {
		return nil, err
	}
	r.donor = clone.NewDonor(cfg.Server, cfg.DBA, cfg.Dir)
	r.binlogs.Dir = cfg.Server.DataDir()
	if err := r.loadPending(); err != nil { // not fatal: the server can still run
		cfg.Log.Error("preserved_binlogs_unknown", "error", err,
			"effect", "truncated transactions will not be saved until the server or the agent restarts")
	}
	return r, nil
}

// Clones returns the recipient and donor sides of cloning. Both are nil for an adopted server.
func (r *Rejoin) Clones() (*clone.Cloner, *clone.Donor) { return r.clones, r.donor }

// Close cancels an incoming clone.
func (r *Rejoin) Close() {
	if r.clones != nil {
		r.clones.Close()
	}
}

// Report adds the clone and errant transaction fields to a status. It does no disk I/O.
func (r *Rejoin) Report(s *tabletv1.FullStatus) {
	saved, err := r.store.Summary()
	if err != nil {
		s.Unknowns["errant"] = err.Error()
	} else {
		s.Errant = &tabletv1.ErrantStatus{Files: new(uint32(saved.Files))}
		if saved.Files > 0 {
			s.Errant.Newest = &saved.Newest
		} else {
			s.Unknowns["errant.newest"] = "no errant transactions have been saved on this tablet"
		}
	}
	if r.clones == nil {
		s.Unknowns["clone"] = "the server was adopted"
		return
	}
	if s.Clone = r.clones.Status(); s.Clone == nil {
		s.Unknowns["clone"] = "this tablet has never received a clone"
		return
	}
	if s.Clone.Bytes == nil {
		s.Unknowns["clone.bytes"] = "the clone has not been measured since the agent started"
	}
	if s.Clone.Error == nil {
		s.Unknowns["clone.error"] = "the clone has not failed"
	}
}

// PreserveBinlogs copies the binlogs that MariaDB may truncate during crash recovery. Call it
// before starting the server as a replica.
func (r *Rejoin) PreserveBinlogs() error {
	if r.clones == nil || !r.cfg.Server.Binary().Flavor.Has(flavor.TruncateOnStart) {
		return nil
	}
	if err := r.store.PreserveBinlogs(r.binlogs); err != nil {
		return err
	}
	return r.loadPending()
}

// AdvanceClone continues a pending clone install, which stops the server. Call it before starting
// the server. changed reports whether the data was replaced. A tablet that has since become primary
// keeps its data.
func (r *Rejoin) AdvanceClone(ctx context.Context, isPrimary bool) (changed bool, err error) {
	if r.clones == nil || !r.clones.Pending() {
		return false, nil
	}
	if isPrimary {
		return false, r.clones.Withdraw()
	}
	if r.clones.Replacing() && !r.clones.NewShard() {
		// The errant transaction check needs the primary, so do not stop the server until the
		// primary is reachable.
		p, err := r.cfg.Tablet.ReplicationSource()
		if err != nil {
			return false, err
		}
		if _, err := r.primaryHistory(ctx, p); err != nil {
			return false, err
		}
	}
	return r.clones.Advance(ctx)
}

// release implements clone.Config.Release. It returns nil once all errant transactions in the
// stopped server's binlogs are saved.
func (r *Rejoin) release(ctx context.Context) error {
	p, err := r.cfg.Tablet.ReplicationSource()
	if err != nil {
		return err
	}
	history, err := r.primaryHistory(ctx, p)
	if err != nil {
		return err
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	err = r.saveStopped(ctx, p, history)
	if r.cfg.Damage.Failing() && !errors.Is(ctx.Err(), context.Canceled) {
		return r.releaseFailing(p, err)
	}
	return releaseError(ctx, err)
}

// releaseError converts a failure of the final errant transaction check into clone.ErrMustKeepData,
// which aborts the clone. Cancellation is not converted, so that the next agent repeats the check.
// A timeout is, because a retry would time out again.
func releaseError(ctx context.Context, err error) error {
	if err == nil || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	return fmt.Errorf("%w: %w", clone.ErrMustKeepData, err)
}

// saveStopped saves the errant transactions in a stopped server's binlogs, and any truncated
// transactions that still await comparison.
func (r *Rejoin) saveStopped(ctx context.Context, p Primary, history errant.Primary) error {
	logs, err := r.decoder()
	if err != nil {
		return err
	}
	if err := r.saveTruncated(ctx, r.pending(), p, logs, history); err != nil {
		return err
	}
	found, _, err := r.findStopped(ctx, logs, history)
	if err != nil {
		return err
	}
	if found.Unsaved != "" {
		return purgedError(found.Unsaved)
	}
	if found.Saveable() == "" {
		return nil
	}
	f, err := r.store.Save(ctx, logs, found, errant.Cause{Term: p.Term, Reason: errantReason(p)})
	if err == nil {
		r.logSaved(f)
	}
	return err
}

// findStopped finds the errant transactions in a stopped server's binlogs. It also returns the file
// in which a failed rewind saved some of them, which would otherwise count as purged.
func (r *Rejoin) findStopped(
	ctx context.Context, logs errant.Binlogs, history errant.Primary,
) (errant.Found, *tabletv1.ErrantFile, error) {
	found, err := logs.FindStopped(ctx, history.With(r.clones.Inherited()))
	if err != nil {
		return found, nil, err
	}
	return r.store.ResolveTrimmed(found)
}

// SaveTrimmed saves transactions that a rewind is about to remove from the binlog.
func (r *Rejoin) SaveTrimmed(ctx context.Context, found errant.Found, term uint64) error {
	logs, err := r.decoder()
	if err != nil {
		return err
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	f, err := r.store.Save(ctx, logs, found, errant.Cause{Term: term, Reason: errant.TrimmedReason})
	if err == nil {
		r.logSaved(f)
	}
	return err
}

// PrimaryExecuted returns gtid_executed of a MySQL primary. It fails until the primary has applied
// its relay log and begun its term.
func (r *Rejoin) PrimaryExecuted(ctx context.Context, p Primary) (gtid.Set, error) {
	history, err := r.primaryHistory(ctx, p)
	set, _ := history.Executed.Set()
	return set, err
}

// errantReason returns the reason recorded for transactions that primary p lacks.
func errantReason(p Primary) string {
	return fmt.Sprintf("primary %s does not have these transactions", p.Alias)
}

var errPurged = errors.New("the server has errant transactions that have been purged from its binlogs")

// purgedError returns the error for errant transactions that can no longer be saved.
func purgedError(gtids string) error { return fmt.Errorf("%w: %s", errPurged, gtids) }

// StartFailed records a failed server start, which counts toward rolling back a newly installed
// clone.
func (r *Rejoin) StartFailed(cause error) error {
	if r.clones == nil {
		return cause
	}
	return errors.Join(cause, r.clones.StartFailed(cause))
}

// Started sets the GTID position of a server that runs on a new clone, and installs the clone
// plugin on MySQL. Call it before assigning a role to a newly detected server.
func (r *Rejoin) Started(ctx context.Context, fl *flavor.Flavor) error {
	if r.clones == nil {
		return nil
	}
	if err := r.clones.Adopt(ctx, fl); err != nil {
		return err
	}
	if !fl.Has(flavor.CloneInstance) {
		return nil
	}
	// A server without the clone plugin is otherwise fully usable.
	if err := ensureClonePlugin(ctx, r.cfg.DB, fl); err != nil {
		r.cfg.Log.Warn("clone_unavailable", "error", err, "effect", "this server cannot be a clone donor or recipient")
	}
	return nil
}

// ensureClonePlugin installs MySQL's clone plugin if it is missing.
func ensureClonePlugin(ctx context.Context, db *dba.DB, fl *flavor.Flavor) error {
	res, err := db.Query(ctx, "SELECT COUNT(*) FROM information_schema.plugins WHERE plugin_name = 'clone'")
	if err != nil || res.Text(0, 0) != "0" {
		return err
	}
	install, done := fl.ClonePlugin()
	return db.Session(ctx, func(c *dba.Conn) error {
		// INSTALL PLUGIN writes to mysql.plugin, which super_read_only forbids.
		return dba.WithoutSuperReadOnly(ctx, c, fl, func() error {
			if err := c.Exec(ctx, install); err != nil && errno.Of(err) != done {
				return fmt.Errorf("install the clone plugin: %w", err)
			}
			return nil
		})
	})
}

// logSaved logs that errant transactions were saved.
func (r *Rejoin) logSaved(f *tabletv1.ErrantFile) {
	r.cfg.Log.Warn("transactions_saved", "gtids", f.GetGtids(), "transactions", f.GetTransactions(),
		"path", f.GetPath(), "reason", f.GetReason())
}

// decoder returns the server's binlogs together with the tool that decodes them.
func (r *Rejoin) decoder() (errant.Binlogs, error) {
	names := []string{"mysqlbinlog"}
	if r.cfg.Server.Binary().Flavor.IsMariaDB() {
		names = []string{"mariadb-binlog", "mysqlbinlog"}
	}
	tool, err := r.cfg.Server.Binary().Tool(names...)
	return errant.Binlogs{Dir: r.binlogs.Dir, Tool: tool}, err
}

// primaryHistory returns the primary's GTID state. The primary must have written its term marker,
// because only then has it applied everything it will get from earlier terms.
func (r *Rejoin) primaryHistory(ctx context.Context, p Primary) (out errant.Primary, err error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	fl := r.cfg.Server.Binary().Flavor
	addr := net.JoinHostPort(p.Host, strconv.FormatUint(uint64(p.Port), 10))
	db := dba.Open(dba.Config{Network: "tcp", Addr: addr, User: r.cfg.DBA.User, Password: r.cfg.DBA.Secret()})
	defer db.Close()
	res, err := db.Query(ctx, "SELECT MAX(term) FROM "+flavor.Sidecar+".term_marker")
	if err != nil {
		return out, fmt.Errorf("read the term marker of %s: %w", p.Alias, err)
	}
	if res.Text(0, 0) != strconv.FormatUint(p.Term, 10) {
		return out, fmt.Errorf("%s has not begun term %d yet: its last recorded term is %q",
			p.Alias, p.Term, res.Text(0, 0))
	}
	st, err := repl.ReadState(ctx, db, fl)
	if err != nil {
		return out, fmt.Errorf("read the position of %s: %w", p.Alias, err)
	}
	return historyOf(fl, p.Alias, st)
}

// historyOf extracts the GTID history from a server's state.
func historyOf(fl *flavor.Flavor, alias string, st flavor.State) (out errant.Primary, err error) {
	if out.Executed, err = parse(fl, st.Executed); err != nil || !fl.IsMariaDB() {
		return out, err
	}
	if st.BinlogState == nil {
		return out, fmt.Errorf("%s does not report gtid_binlog_state", alias)
	}
	out.State, err = gtid.ParseTriples(*st.BinlogState)
	return out, err
}

// localHistory returns the GTID state of the local server.
func (r *Rejoin) localHistory(ctx context.Context) (out errant.Server, err error) {
	fl := r.cfg.Server.Binary().Flavor
	st, err := repl.ReadState(ctx, r.cfg.DB, fl)
	if err != nil {
		return out, err
	}
	if out.Executed, err = parse(fl, st.Executed); err != nil || fl.IsMariaDB() {
		return out, err
	}
	out.Purged, err = parse(fl, st.Purged)
	return out, err
}

func parse(fl *flavor.Flavor, text *string) (gtid.Position, error) {
	if text == nil {
		return gtid.Position{}, errors.New("the server does not report its GTID position")
	}
	return gtid.Parse(fl.Kind(), *text)
}

// comparison is the result of checking the local server for errant transactions.
type comparison struct {
	local   errant.Server
	primary errant.Primary
	found   errant.Found
	logs    errant.Binlogs
	// trimmed is the file in which a failed rewind saved errant transactions, or nil.
	trimmed *tabletv1.ErrantFile
}

// compare finds the local server's errant transactions. It reads the local position and binlog end
// before the primary's position, so that concurrent writes on the primary do not appear errant.
func (r *Rejoin) compare(ctx context.Context, p Primary) (c comparison, err error) {
	if c.logs, err = r.decoder(); err != nil {
		return c, err
	}
	if c.local, err = r.localHistory(ctx); err != nil {
		return c, fmt.Errorf("read the server's GTID position: %w", err)
	}
	if c.logs.End, err = r.binlogEnd(ctx); err != nil {
		return c, fmt.Errorf("read the server's binlog position: %w", err)
	}
	if c.primary, err = r.primaryHistory(ctx, p); err != nil {
		return c, err
	}
	if c.found, err = c.logs.Find(c.local, c.primary.With(r.clones.Inherited())); err != nil {
		return c, err
	}
	c.found, c.trimmed, err = r.store.ResolveTrimmed(c.found)
	return c, err
}

// binlogEnd returns the server's current binlog position, which is a transaction boundary.
func (r *Rejoin) binlogEnd(ctx context.Context) (errant.EndPosition, error) {
	res, err := r.cfg.DB.Query(ctx, r.cfg.Server.Binary().Flavor.BinlogStatusQuery())
	if err != nil {
		return errant.EndPosition{}, err
	}
	if len(res.Rows) != 1 {
		return errant.EndPosition{}, fmt.Errorf("binlog status has %d rows, expected one", len(res.Rows))
	}
	row := res.Map(0)
	size, err := strconv.ParseInt(row["Position"], 10, 64)
	if err != nil {
		return errant.EndPosition{}, fmt.Errorf("invalid binlog offset %q", row["Position"])
	}
	return errant.EndPosition{File: filepath.Base(row["File"]), Size: size}, nil
}
