// Package repl gives a server its place in replication: replica of another, or primary. Each operation is idempotent, says
// what it waits for and is bounded by its context, and keeps to the order that loses no acknowledged transaction on
// either family.
//
// It does not know the topology and decides nothing about who reigns. It never stops an applier that has received
// transactions left to apply without waiting for it first, and it never answers a client that waits for an
// acknowledgement: clients are cut off before such commits are released.
package repl

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Errors by which callers decide.
var (
	// ErrTimeout says that the server did not get there in time; nothing was undone unless the error says so.
	ErrTimeout = errors.New("timed out")
	// ErrRefused says that the server's state does not allow the operation.
	ErrRefused = errors.New("refused")
	// ErrInvalid says that the request makes no sense to the server.
	ErrInvalid = errors.New("invalid")
)

const (
	// poll is the pause between two looks at a server that is getting there. A look takes under half a millisecond, and applications
	// may be waiting.
	poll = 5 * time.Millisecond
	// applyTime is how long a change of source waits for the applier; what it has not applied by then it fetches again.
	applyTime = 10 * time.Second
	// historyTime is how long a new source may take until it has all that the server has.
	historyTime = 5 * time.Second
	// lookTime is how long a question to another server takes at most, as a rule.
	lookTime = 500 * time.Millisecond
	// lookFirst and lookMost bound the pause between two such questions: commits may wait for the acknowledgement of a replica that
	// is only a moment too early, but a server that cannot join must not burden the primary.
	lookFirst = 10 * time.Millisecond
	lookMost  = 250 * time.Millisecond
	// kickInterval is the least pause between two attempts to start a replication thread that stops with an error.
	kickInterval = 10 * time.Second
	// errAccessDenied is the servers' error for a wrong account or password.
	errAccessDenied = 1045
)

// Source is where a replica replicates from.
type Source struct {
	Host string
	Port uint32
	// Term is that of the reign in which it is followed.
	Term uint64
	// Acks says whether this replica acknowledges commits.
	Acks bool
	// HoldReceiver leaves a stopped receiver stopped.
	HoldReceiver bool
	// Aside says that the source is not the shard's primary, which may be the only other one that has what this replica has acknowledged:
	// nothing is thrown away then that was received.
	Aside bool
}

// Progress is how far a replica is. A nil field is unknown.
type Progress struct {
	Received, Applied *string
	// Owed is the position up to which the server had received and has lost what it had not applied; empty if it has lost nothing. Received is
	// nil then, because more than that may be missing.
	Owed *string
	// Incomplete says that Received is nil because something may be lost.
	Incomplete bool
}

// Repl steers the replication of one server. Operations must not overlap, except WaitPosition.
type Repl struct {
	db *dba.DB
	fl *flavor.Flavor
	// login is the account of receivers, dba that with which a source is asked for its position.
	login, dba credentials.Login
	// apps are the users that are cut off when the server is fenced.
	apps []string
	log  *slog.Logger
	// foreign says that the server was adopted: it may have replicas of its owner's, and semi-sync is not turned off for them.
	foreign bool
	// beforeCut is called between the last look at sessions and their end in a demotion: a seam of tests, nil otherwise.
	beforeCut func()
	settings  Settings
	debts     Debts    // nil: nothing is remembered
	identity  Identity // nil: its id is never changed
	// completeIn is one more than the number of the server's last start since which it is known to lack nothing with its id.
	completeIn atomic.Uint64

	mu          sync.Mutex
	revivePause time.Duration // between two attempts to get a receiver to acknowledge
	reviveAt    time.Time     // when the next is due; zero while it acknowledges
	kicked      time.Time
	hole        gtid.Set  // as the last look found it
	steppedBack time.Time // when the reign of the term handedOver was
	handedOver  uint64
}

// stepBack is how long a server that has handed its reign over leaves the machines to the next primary, and to hand-overs of other shards, before it
// follows: following takes as
// long as opening, and where servers share processors clients would wait for both.
const stepBack = 3 * time.Second

// StepBack says that the reign of a term was handed over, and that the next primary has somebody else to acknowledge its commits.
func (r *Repl) StepBack(term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.steppedBack, r.handedOver = time.Now(), term
}

// StepsBack says whether the server is to follow the primary of a term only later: it has just handed over the reign before that one.
func (r *Repl) StepsBack(term uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return term == r.handedOver+1 && time.Since(r.steppedBack) < stepBack
}

// New makes a Repl for a server of a flavor.
func New(db *dba.DB, fl *flavor.Flavor, creds credentials.Credentials, log *slog.Logger) *Repl {
	return &Repl{db: db, fl: fl, login: creds.Repl, dba: creds.DBA, apps: []string{creds.App.User}, log: log}
}

// Adopted says whether somebody else has set the server up, and returns r.
func (r *Repl) Adopted(yes bool) *Repl {
	r.foreign = yes
	return r
}

// Flavor is the server's.
func (r *Repl) Flavor() *flavor.Flavor { return r.fl }

// state reads the variables that tell a server's role.
func (r *Repl) state(ctx context.Context) (flavor.State, error) { return ReadState(ctx, r.db, r.fl) }

// ReadState reads the variables that tell a server's role and position.
func ReadState(ctx context.Context, db *dba.DB, fl *flavor.Flavor) (flavor.State, error) {
	res, err := db.Query(ctx, fl.StateQuery())
	if err != nil {
		return flavor.State{}, fmt.Errorf("read the server's state: %w", err)
	}
	if len(res.Rows) != 1 {
		return flavor.State{}, fmt.Errorf("read the server's state: %d rows instead of one", len(res.Rows))
	}
	return fl.ParseState(res.Map(0)), nil
}

// status reads the state of replication; ok is false if no source is configured.
func (r *Repl) status(ctx context.Context) (st flavor.ReplicaStatus, ok bool, err error) {
	res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
	if err != nil {
		return st, false, fmt.Errorf("read the state of replication: %w", err)
	}
	switch len(res.Rows) {
	case 0:
		return st, false, nil
	case 1:
		return r.fl.ParseReplicaStatus(res.Map(0)), true, nil
	}
	return st, false, fmt.Errorf("the server replicates from %d sources, Pelorus knows what to do with one: remove the others: %w", len(res.Rows), ErrRefused)
}

// Follow makes the server a read-only replica of a source. A server that is that already is not touched; changed says
// whether anything was done. A server with transactions that the source lacks is refused with ErrRefused: it stays closed,
// and on MySQL also to readers if it was so before.
func (r *Repl) Follow(ctx context.Context, src Source) (changed bool, err error) {
	st, err := r.state(ctx)
	if err != nil {
		return false, err
	}
	if !closed(st) {
		if err := r.fence(ctx, true); err != nil {
			return false, err
		}
		changed = true
	}
	toggled, err := r.setSides(ctx, false, src.Acks)
	if err != nil {
		return changed, err
	}
	if !toggled && !src.Acks && !src.HoldReceiver { // the change may not have taken effect when it was made
		link, err := r.link(ctx)
		if err != nil {
			return changed, err
		}
		toggled = is(link.acks)
	}
	if err := r.ensureComplete(ctx, src); err != nil {
		return changed, err
	}
	did, err := r.connect(ctx, src, toggled)
	if err != nil {
		return changed, err
	}
	if is(st.OfflineMode) || changed {
		if err := r.db.Exec(ctx, r.fl.AdmitClients()...); err != nil {
			return true, fmt.Errorf("let readers in: %w", err)
		}
	}
	if src.Acks && !src.HoldReceiver && !changed && !toggled && !did {
		return r.reviveAcks(ctx)
	}
	return changed || toggled || did, nil
}

// connect points replication to the source and keeps it running.
func (r *Repl) connect(ctx context.Context, src Source, restartReceiver bool) (changed bool, err error) {
	rs, configured, err := r.status(ctx)
	if err == nil && configured {
		err = r.noticeStart(ctx, rs)
	}
	if err != nil {
		return false, err
	}
	way := flavor.Source{Host: src.Host, Port: int(src.Port), User: r.login.User, Password: r.login.Password}
	lockedOut := text(rs.Receiver) != "Yes" && num(rs.LastIOErrno) == errAccessDenied && r.mayKick() // it may have an old password
	if configured && follows(rs, src) && !lockedOut {
		holed, err := r.holed(rs)
		if err == nil && holed && text(rs.Receiver) == "Yes" && text(rs.Applier) == "Yes" && r.mayKick() {
			return r.fill(ctx, way)
		}
		changed, running := r.keepRunning(ctx, rs, src, restartReceiver)
		return changed, errors.Join(err, running)
	}
	var do []string
	if configured && r.fl.Has(flavor.KeepsReceived) && is(rs.AutoPosition) && text(rs.Applier) == "Yes" {
		if err := r.halt(ctx, rs, src); err != nil {
			return false, err
		}
		do = []string{r.fl.TurnReceiver(way)}
		if !src.HoldReceiver {
			do = append(do, r.fl.StartReceiver())
		}
	} else {
		if err := r.detach(ctx, rs, configured, src); err != nil {
			return false, err
		}
		do = []string{r.fl.ChangeSource(way), r.fl.StartReplication()}
		if src.HoldReceiver {
			do[1] = r.fl.StartApplier()
		}
	}
	if err := r.db.Exec(ctx, do...); err != nil {
		return true, fmt.Errorf("replicate from %s:%d: %w", src.Host, src.Port, err)
	}
	return true, nil
}

// follows says whether a replica is set up for a source.
func follows(rs flavor.ReplicaStatus, src Source) bool {
	return text(rs.SourceHost) == src.Host && num(rs.SourcePort) == src.Port && is(rs.AutoPosition)
}

// greet asks a source aside whether it is there, before a present one is left from which something is received.
func (r *Repl) greet(ctx context.Context, rs flavor.ReplicaStatus, src Source) error {
	if !src.Aside || text(rs.Receiver) != "Yes" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*lookTime)
	defer cancel()
	source, addr := r.open(src)
	defer source.Close()
	if _, err := ReadState(ctx, source, r.fl); err != nil {
		return fmt.Errorf("the new source %s does not answer: %w", addr, err)
	}
	return nil
}

// open is a way to another server as the administrator.
func (r *Repl) open(src Source) (db *dba.DB, addr string) {
	addr = net.JoinHostPort(src.Host, strconv.FormatUint(uint64(src.Port), 10))
	return dba.Open(dba.Config{Network: "tcp", Addr: addr, User: r.dba.User, Password: r.dba.Password}), addr
}

// halt stops the receiver of a replica that goes on applying what it has received, and compares that with the history of the
// source that it is to have next. Commits may wait for this replica's acknowledgement.
func (r *Repl) halt(ctx context.Context, rs flavor.ReplicaStatus, src Source) error {
	if err := r.greet(ctx, rs, src); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		return fmt.Errorf("stop the receiver: %w", err)
	}
	has, err := r.progress(ctx)
	if err != nil {
		return err
	}
	if has.Received == nil {
		return errors.New("the server does not say what it has received")
	}
	return r.checkHistory(ctx, *has.Received, src)
}

// keepRunning starts the threads that do not run; one that stopped with an error at most every kickInterval, and not an applier that would
// leave something out.
func (r *Repl) keepRunning(ctx context.Context, rs flavor.ReplicaStatus, src Source, restartReceiver bool) (changed bool, err error) {
	receiver, applier := text(rs.Receiver) == "No", text(rs.Applier) == "No"
	keeps := r.fl.Has(flavor.KeepsReceived) || !applier || text(rs.Receiver) != "No"
	if src.HoldReceiver {
		receiver, restartReceiver = false, false
	}
	halt := false
	if applier && !r.fl.Has(flavor.KeepsReceived) {
		// What is not applied would be lost: reviveAcks does it later. Whoever is not to acknowledge any more stops now, and starts at the next look if its source has that.
		halt, restartReceiver = restartReceiver && !receiver && !src.Acks, false
	}
	var do []string
	if halt || restartReceiver && !receiver {
		do = append(do, r.fl.StopReceiver())
	}
	if restartReceiver && !receiver {
		do = append(do, r.fl.StartReceiver())
	}
	start := applier && !halt && !flavor.SkipsOnRestart(num(rs.LastSQLErrno)) && !(src.HoldReceiver && r.discards(rs))
	failing := receiver && num(rs.LastIOErrno) != 0 || applier && num(rs.LastSQLErrno) != 0
	if (receiver && !r.stranded(rs) || start) && (!failing || r.mayKick()) {
		if receiver {
			do = append(do, r.fl.StartReceiver())
		}
		if start {
			do = append(do, r.fl.StartApplier())
		}
	}
	if len(do) > 0 {
		if r.discards(rs) {
			if err := r.checkReceived(ctx, src); err != nil {
				return false, fmt.Errorf("replication stays stopped, because its start throws away what was received and not applied: %w", err)
			}
		}
		if err := r.forfeit(rs, keeps, src.HoldReceiver); err != nil {
			return false, err
		}
	}
	if err := r.db.Exec(ctx, do...); err != nil {
		return true, fmt.Errorf("start replication: %w", err)
	}
	switch {
	case applier && num(rs.LastSQLErrno) != 0:
		return len(do) > 0, fmt.Errorf("the applier stopped with error %d: %s", num(rs.LastSQLErrno), text(rs.LastSQLError))
	case receiver && num(rs.LastIOErrno) != 0:
		return len(do) > 0, fmt.Errorf("the receiver stopped with error %d: %s", num(rs.LastIOErrno), text(rs.LastIOError))
	}
	return len(do) > 0, nil
}

func (r *Repl) mayKick() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.kicked) < kickInterval {
		return false
	}
	r.kicked = time.Now()
	return true
}

// detach prepares a server for another source. A replica applies what it has received first, because MariaDB would throw
// it away; a former primary takes its own writes as its position. Then the histories are compared.
func (r *Repl) detach(ctx context.Context, rs flavor.ReplicaStatus, configured bool, src Source) error {
	if !configured {
		if err := r.checkExecuted(ctx, src); err != nil {
			return err
		}
		if err := r.db.Exec(ctx, r.fl.BecomeReplica()...); err != nil {
			return fmt.Errorf("take the server's own writes as its position: %w", err)
		}
		return nil
	}
	applies, check := text(rs.Applier) == "Yes", r.checkExecuted
	if src.Aside && !applies {
		return fmt.Errorf("the applier does not run, and what was received would be lost with another source: %w", ErrRefused)
	}
	if err := errors.Join(r.unblocked(ctx), r.greet(ctx, rs, src)); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		return fmt.Errorf("stop the receiver: %w", err)
	}
	if applies {
		waiting, cancel := context.WithTimeout(ctx, applyTime)
		defer cancel()
		if err := r.waitApplied(waiting, nil); err != nil && (src.Aside || ctx.Err() != nil) {
			return err
		} else if err != nil {
			check = r.checkReceived // the rest is thrown away, so the source must have it
		}
	}
	if err := check(ctx, src); err != nil {
		return err
	}
	rs, _, err := r.status(ctx)
	if err == nil {
		err = r.forfeit(rs, false, src.HoldReceiver)
	}
	if err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StopReplication()); err != nil {
		return fmt.Errorf("stop replication: %w", err)
	}
	return nil
}

// unblocked fails while an applier waits for a lock such as a backup's. It could neither finish nor be stopped, and whoever waited for that
// would keep an emergency from stopping the receiver.
func (r *Repl) unblocked(ctx context.Context) error {
	res, err := r.db.Query(ctx, "SELECT USER, STATE FROM information_schema.PROCESSLIST WHERE USER = 'system user'")
	if err != nil {
		return fmt.Errorf("look what the appliers do: %w", err)
	}
	for i := range res.Rows {
		if state := res.Text(i, 1); r.fl.IsBlockedApplier(res.Text(i, 0), state) {
			return fmt.Errorf("the applier is blocked (%s), and the source is changed when that lock is gone: see SHOW PROCESSLIST: %w", state, ErrRefused)
		}
	}
	return nil
}

// checkExecuted is checkHistory for what the server has executed.
func (r *Repl) checkExecuted(ctx context.Context, src Source) error {
	st, err := r.state(ctx)
	if err != nil {
		return err
	}
	return r.checkHistory(ctx, text(st.Executed), src)
}

// checkReceived is checkHistory for all that the server has received, if it knows that.
func (r *Repl) checkReceived(ctx context.Context, src Source) error {
	has, err := r.progress(ctx)
	if err != nil || has.Received == nil {
		return errors.Join(err, r.checkExecuted(ctx, src))
	}
	return r.checkHistory(ctx, *has.Received, src)
}

// checkHistory refuses to join a server that has transactions which the source does not have. A new primary may still be applying
// what it has received, so it is given a moment.
func (r *Repl) checkHistory(ctx context.Context, has string, src Source) error {
	own, err := gtid.Parse(r.fl.Family(), has)
	if err != nil {
		return fmt.Errorf("read the server's position: %w", err)
	}
	if own.Empty() {
		return nil
	}
	source, addr := r.open(src)
	defer source.Close()
	ctx, cancel := context.WithTimeout(ctx, historyTime)
	defer cancel()
	for pause := lookFirst; ; pause = min(2*pause, lookMost) {
		extra, err := r.extra(ctx, own, source)
		if err != nil {
			return fmt.Errorf("compare the server's history with that of its new source: %w", err)
		}
		if extra == "" {
			return nil
		}
		// The last look is not cut short by the deadline, so that the error says what is in the way.
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 2*lookTime || sleep(ctx, pause) != nil {
			return r.lacking(ctx, source, addr, own, extra)
		}
	}
}

// lacking is the refusal of a source that has not executed extra. To throw this server's data away is advised only if the source is known not
// to have received that either.
func (r *Repl) lacking(ctx context.Context, source *dba.DB, addr string, own gtid.Position, extra string) error {
	comes := fact.Unknown
	if has, err := (&Repl{db: source, fl: r.fl}).progress(ctx); err == nil && has.Received != nil {
		if received, err := gtid.Parse(r.fl.Family(), *has.Received); err == nil {
			comes = received.Contains(own)
		}
	}
	switch comes {
	case fact.True:
		return fmt.Errorf("%s has received and not yet applied %s; nothing is to be done here, this server follows when it has: %w", addr, extra, ErrRefused)
	case fact.False:
		return fmt.Errorf("the server has transactions that %s lacks: %s; save them if they matter, then make the server anew from a copy: %w", addr, extra, ErrRefused)
	}
	return fmt.Errorf("%s has not executed %s, and does not say whether it had received that; keep this server's data until that one reigns, they may be needed: %w", addr, extra, ErrRefused)
}

// extra is what the own position has and the source lacks.
func (r *Repl) extra(ctx context.Context, own gtid.Position, source *dba.DB) (string, error) {
	st, err := ReadState(ctx, source, r.fl)
	if err != nil {
		return "", err
	}
	theirs, err := gtid.Parse(r.fl.Family(), text(st.Executed))
	if err != nil {
		return "", fmt.Errorf("read the position of the source: %w", err)
	}
	diff, err := own.Subtract(theirs)
	if err == nil && !diff.Empty() && !r.fl.IsMariaDB() {
		waiting, cause := r.owned(ctx, source)
		if cause == nil {
			theirs, cause = theirs.Union(waiting)
		}
		if cause != nil {
			return "", cause
		}
		diff, err = own.Subtract(theirs)
	}
	if err != nil || diff.Empty() {
		return "", err
	}
	return diff.String(), nil
}

// waitApplied waits until all that was received is applied; the receiver must have been stopped. It gives up when enough, which may be nil,
// delivers: unlike the end of ctx that cuts no statement short.
func (r *Repl) waitApplied(ctx context.Context, enough <-chan time.Time) error {
	for {
		rs, configured, err := r.status(ctx)
		if err != nil || !configured {
			return err
		}
		done, err := r.allApplied(rs)
		if text(rs.Applier) != "Yes" && !(done && r.fl.Has(flavor.KeepsReceived)) { // as dropPartial leaves it
			return fmt.Errorf("the applier does not run, so received transactions cannot be applied (error %d: %s): %w",
				num(rs.LastSQLErrno), text(rs.LastSQLError), ErrRefused)
		}
		if done || err != nil {
			return err
		}
		select {
		case <-enough:
			return fmt.Errorf("the applier is not through yet: received %s, applied %s: %w", text(rs.Received), text(rs.Applied), ErrTimeout)
		default:
		}
		if err := sleep(ctx, poll); err != nil {
			return fmt.Errorf("received %s, applied %s: %w", text(rs.Received), text(rs.Applied), err)
		}
	}
}

// allApplied compares received and applied. After a restart MariaDB knows nothing of what it had received, and has
// nothing of it: it starts from what was applied.
func (r *Repl) allApplied(rs flavor.ReplicaStatus) (bool, error) {
	if rs.Received == nil && r.fl.IsMariaDB() {
		return true, nil
	}
	if rs.Received == nil || rs.Applied == nil {
		return false, errors.New("the server does not say what it has received and applied")
	}
	received, err := gtid.Parse(r.fl.Family(), *rs.Received)
	if err != nil {
		return false, fmt.Errorf("read what was received: %w", err)
	}
	applied, err := gtid.Parse(r.fl.Family(), *rs.Applied)
	if err != nil {
		return false, fmt.Errorf("read what was applied: %w", err)
	}
	missing, err := received.Subtract(applied)
	if err != nil {
		return false, fmt.Errorf("compare received and applied: %w", err)
	}
	return missing.Empty(), nil
}

// Replicates says whether the server has a source and both threads run.
func (r *Repl) Replicates(ctx context.Context) (bool, error) {
	rs, configured, err := r.status(ctx)
	return err == nil && configured && text(rs.Receiver) == "Yes" && text(rs.Applier) == "Yes", err
}

// StopReceiver stops the receiver, leaves the applier running, and says how far the replica is.
func (r *Repl) StopReceiver(ctx context.Context) (Progress, error) {
	rs, configured, err := r.status(ctx)
	if err != nil {
		return Progress{}, err
	}
	if configured {
		if err := r.noticeStart(ctx, rs); err != nil {
			return Progress{}, err
		}
		if !r.fl.Has(flavor.KeepsReceived) && text(rs.Receiver) != "No" { // later it could not be started without loss
			if err := r.resume(ctx, rs); err != nil {
				r.log.Warn("the applier stays stopped", "error", err)
			}
		}
		if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
			return Progress{}, fmt.Errorf("stop the receiver: %w", err)
		}
	}
	p, err := r.progress(ctx)
	if err != nil {
		return p, err
	}
	return r.account(p)
}

func (r *Repl) progress(ctx context.Context) (Progress, error) {
	rs, configured, err := r.status(ctx)
	if err != nil {
		return Progress{}, err
	}
	st, err := r.state(ctx)
	if err != nil {
		return Progress{}, err
	}
	if !configured {
		return Progress{Received: st.Executed, Applied: st.Executed}, nil
	}
	return Progress{Received: Received(r.fl, rs, st), Applied: st.Executed}, nil
}

// Received is all that a replica has: what its receiver got, and what it executed before that. It is nil if the server
// does not know.
func Received(fl *flavor.Flavor, rs flavor.ReplicaStatus, st flavor.State) *string {
	if fl.IsMariaDB() || rs.Received == nil || st.Executed == nil {
		return rs.Received
	}
	received, err := gtid.Parse(fl.Family(), *rs.Received)
	if err != nil {
		return nil
	}
	executed, err := gtid.Parse(fl.Family(), *st.Executed)
	if err != nil {
		return nil
	}
	all, err := received.Union(executed)
	if err != nil {
		return nil
	}
	s := all.String()
	return &s
}

// StartReceiver starts the receiver, if there is a source.
func (r *Repl) StartReceiver(ctx context.Context) error {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured || text(rs.Receiver) != "No" || r.discards(rs) || !r.complete() { // Follow starts it, when it has asked the source
		return err
	}
	if err := r.forfeit(rs, text(rs.Applier) != "No", false); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StartReceiver()); err != nil {
		return fmt.Errorf("start the receiver: %w", err)
	}
	return nil
}

// closed says whether the server is surely read-only to applications.
func closed(st flavor.State) bool {
	return is(st.ReadOnly) && (st.SuperReadOnly == nil || *st.SuperReadOnly)
}

func is(p *bool) bool { return p != nil && *p }

func text(p *string) string {
	if p == nil {
		return ""
	}
	return *p
}

func num(p *uint32) uint32 {
	if p == nil {
		return 0
	}
	return *p
}

// sleep waits for a moment, or fails with ErrTimeout when ctx ends.
func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrTimeout, ctx.Err())
	}
}

// Unlocked runs f while MySQL's stricter lock is off, which keeps even administrators from writing; applications stay
// locked out, since read_only itself stays on.
func Unlocked(ctx context.Context, c *dba.Conn, fl *flavor.Flavor, f func() error) error {
	if !fl.Has(flavor.SuperReadOnly) {
		return f()
	}
	r, err := c.Query(ctx, "SELECT @@GLOBAL.super_read_only", 1)
	if err != nil {
		return fmt.Errorf("ask whether the server is read-only: %w", err)
	}
	if r.Text(0, 0) != "1" {
		return f()
	}
	if err := c.Exec(ctx, "SET GLOBAL super_read_only=OFF"); err != nil {
		return fmt.Errorf("unlock the server for the administrator: %w", err)
	}
	err = f()
	back := c.Exec(context.WithoutCancel(ctx), "SET GLOBAL super_read_only=ON")
	if back != nil {
		back = fmt.Errorf("lock the server again: %w", back)
	}
	return errors.Join(err, back)
}
