package repl

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// fenceTime bounds the fence of a healthy primary, which takes milliseconds.
	fenceTime = 10 * time.Second
	// applyTurn is how long Prepare waits for the applier.
	applyTurn = 2 * time.Second
)

// Reign is what a primary needs to know of its reign.
type Reign struct {
	Term  uint64
	Alias string
	// Database is the keyspace's; it is made if it is not there.
	Database string
	// SemiSync says whether commits wait for an acknowledgement. Where they need none the server may reign without what it has lost: nobody
	// else may ever have it.
	SemiSync bool
}

// Demoted is what a primary leaves behind.
type Demoted struct {
	// Position is final as long as PreparedXA is zero.
	Position   string
	PreparedXA int
	// IdleSessions are ids of applications' sessions that were seen idle when the server already was read-only: what was sent on one
	// of them, and not answered before it was cut off, has changed nothing. None of a server that was closed before.
	IdleSessions []uint32
}

// Reigns says whether the server already is the open primary of a term. One that has not forgotten its source yet is, if it
// receives nothing.
func (r *Repl) Reigns(ctx context.Context, term uint64) (bool, error) {
	st, err := r.state(ctx)
	if err != nil {
		return false, err
	}
	if st.ReadOnly == nil || *st.ReadOnly || is(st.OfflineMode) {
		return false, nil
	}
	if rs, configured, err := r.status(ctx); err != nil || configured && text(rs.Receiver) != "No" {
		return false, err
	}
	reign, err := r.lastReign(ctx)
	return reign == term, err
}

func (r *Repl) lastReign(ctx context.Context) (uint64, error) {
	res, err := r.db.Query(ctx, "SELECT MAX(term) FROM "+flavor.Sidecar+".reign")
	if err != nil {
		return 0, fmt.Errorf("read the last reign: %w", err)
	}
	v := res.Text(0, 0)
	if v == "" {
		return 0, nil
	}
	term, err := strconv.ParseUint(v, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("read the last reign: %w", err)
	}
	return term, nil
}

// Promote makes the server a primary of the reign that is still closed to applications: it stops the receiver, applies all
// that was received, and writes the reign as its first transaction. From then on commits wait for an acknowledgement if they
// must. What it has done is not done again, so it may be repeated. The source is left for ForgetSource, which nobody waits for.
//
// The reign itself is written before commits wait, because there may be no replica yet that follows; nothing but the reign and an empty
// database can be lost by that.
func (r *Repl) Promote(ctx context.Context, reign Reign) (position string, err error) {
	last, err := r.lastReign(ctx)
	if err != nil {
		return "", err
	}
	if last > reign.Term {
		return "", fmt.Errorf("the server has seen the reign of term %d, so it cannot be promoted for term %d: %w", last, reign.Term, ErrRefused)
	}
	if _, err := r.quiesce(ctx, nil); err != nil {
		return "", err
	}
	if err := r.blank(ctx, reign.Term); err != nil {
		return "", err
	}
	if reign.SemiSync || r.emptied() {
		if err := r.paid(ctx); err != nil {
			return "", err
		}
	}
	now, err := r.sides(ctx)
	if err != nil {
		return "", err
	}
	if last < reign.Term {
		if now, err = r.letReignPass(ctx, now); err != nil {
			return "", err
		}
		if err := r.writeReign(ctx, reign); err != nil {
			return "", err
		}
	}
	if reign.SemiSync && !is(now.SourceEnabled) {
		if err := r.awaitAcker(ctx, now.family); err != nil {
			return "", err
		}
	}
	if _, err := r.turn(ctx, now, reign.SemiSync, false); err != nil {
		return "", err
	}
	st, err := r.state(ctx)
	if err != nil {
		return "", err
	}
	return text(st.Executed), nil
}

// letReignPass turns semi-sync off for the reign's own transaction, but not on a server that is open: that is the primary, whose mark
// of the reign somebody deleted, and its clients are not to be told OK too soon. It returns the sides as they are then.
func (r *Repl) letReignPass(ctx context.Context, now sides) (sides, error) {
	if !is(now.SourceEnabled) {
		return now, nil
	}
	st, err := r.state(ctx)
	if err != nil || !closed(st) {
		return now, err
	}
	if _, err := r.turn(ctx, now, false, false); err != nil {
		return now, err
	}
	return r.sides(ctx)
}

// Quiesce lets a server that is closed, and is to be promoted, receive nothing more and apply all that it has received.
func (r *Repl) Quiesce(ctx context.Context) error { return r.quiesceClosed(ctx, nil) }

// Prepare is Quiesce for who asks again and again: it fails with ErrTimeout if the applier needs more than two seconds. That may be held up
// for hours, and meanwhile other operations must get their turn, such as the demotion that lets another server reign.
func (r *Repl) Prepare(ctx context.Context) error { return r.quiesceClosed(ctx, time.After(applyTurn)) }

func (r *Repl) quiesceClosed(ctx context.Context, enough <-chan time.Time) error {
	st, err := r.state(ctx)
	if err != nil || !closed(st) {
		return err
	}
	_, err = r.quiesce(ctx, enough)
	return err
}

func (r *Repl) quiesce(ctx context.Context, enough <-chan time.Time) (configured bool, err error) {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return configured, err
	}
	if had, _ := r.owed(); had != "" && r.discards(rs) {
		return true, fmt.Errorf("the applier has stopped, and MariaDB throws away what was received and not applied when it is started alone: received %s, applied %s. "+
			"Let a tablet reign that has it (pelorus reparent emergency), or lose it (pelorus tablet start --lose-received): %w", text(rs.Received), text(rs.Applied), ErrRefused)
	}
	if err := r.resume(ctx, rs); err != nil { // before the receiver stops: see there
		return true, err
	}
	if text(rs.Receiver) != "No" {
		if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
			return true, fmt.Errorf("stop the receiver: %w", err)
		}
	}
	if err := r.waitApplied(ctx, enough); err != nil {
		return true, fmt.Errorf("apply what was received before the promotion: %w", err)
	}
	return true, nil
}

// resume starts an applier that has stopped for no reason that lasts. One of MariaDB loses what was received if the receiver does not run.
func (r *Repl) resume(ctx context.Context, rs flavor.ReplicaStatus) error {
	failure := flavor.ApplierFailure(num(rs.LastSQLErrno))
	if text(rs.Applier) != "No" || failure != flavor.NoFailure && failure != flavor.Passing {
		return nil
	}
	return wrap("start the applier", r.db.Exec(ctx, r.fl.StartApplier()))
}

// ForgetSource makes a promoted server one without a source. It takes longer than the rest of a promotion, so it is done when the
// server is open.
func (r *Repl) ForgetSource(ctx context.Context) error {
	configured, err := r.quiesce(ctx, nil)
	if err == nil {
		err = r.owe("") // who reigns lacks nothing that counts
	}
	if err != nil || !configured {
		return err
	}
	if err = r.stopApplied(ctx); err == nil {
		err = r.db.Exec(ctx, r.fl.ForgetSource())
	}
	return wrap("forget the source", err)
}

// writeReign writes as the administrator, to whom a read-only server is open once MySQL's stricter lock is off.
func (r *Repl) writeReign(ctx context.Context, reign Reign) error {
	there, err := r.db.Query(ctx, "SELECT 1 FROM information_schema.schemata WHERE schema_name = "+value.String(reign.Database))
	if err != nil {
		return fmt.Errorf("look for the keyspace's database: %w", err)
	}
	var do []string
	if r.fl.Has(flavor.SuperReadOnly) {
		do = append(do, "SET GLOBAL super_read_only=OFF")
	}
	do = append(do, fmt.Sprintf("REPLACE INTO %s.reign (term, alias, started_at) VALUES (%d, %s, UTC_TIMESTAMP(6))",
		flavor.Sidecar, reign.Term, value.String(reign.Alias)))
	if err := r.db.Exec(ctx, do...); err != nil {
		return fmt.Errorf("write the reign: %w", err)
	}
	if len(there.Rows) > 0 {
		return nil
	}
	if err := r.db.Exec(ctx, "CREATE DATABASE "+value.Ident(reign.Database)+" DEFAULT CHARACTER SET utf8mb4"); err != nil {
		return fmt.Errorf("make the keyspace's database: %w", err)
	}
	return nil
}

// Open lets applications in to a server that was promoted.
func (r *Repl) Open(ctx context.Context) error {
	if err := r.db.Exec(ctx, r.fl.Open()...); err != nil {
		return fmt.Errorf("open the server: %w", err)
	}
	r.noteComplete()
	return nil
}

// CutClients ends the sessions of applications. On MySQL they cannot come back before Open or Follow.
func (r *Repl) CutClients(ctx context.Context) error {
	if err := r.db.Exec(ctx, r.fl.CutClients(r.apps)...); err != nil {
		return fmt.Errorf("cut off clients: %w", err)
	}
	return nil
}

// CutForStop ends the sessions of applications before the server is stopped. One of MariaDB lets them in again, and may tell OK for a commit that
// nobody has acknowledged when it is told to end: so it is made read-only too.
func (r *Repl) CutForStop(ctx context.Context) error {
	if !r.fl.IsMariaDB() {
		return r.CutClients(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTime/2)
	defer cancel()
	return r.Fence(ctx)
}

// Fence makes an open server read-only, whatever it takes: applications are cut off first, and if commits that nobody
// acknowledges are in the way, they are let go after that. No client is told OK for them, but their rows are then
// visible here and may be nowhere else.
func (r *Repl) Fence(ctx context.Context) error {
	st, err := r.state(ctx)
	if err != nil || closed(st) {
		return err
	}
	return r.fence(ctx, true)
}

// Cut ends a reign that can't be proven any more: applications are cut off, and the server is read-only if nothing holds that
// up until ctx ends. Commits that nobody acknowledges stay in the way, and their clients are never told OK: as long as the
// reign may be proven again, an acknowledgement may still come. It works beside any other operation, and on connections of
// its own, which db makes.
func (r *Repl) Cut(ctx context.Context, db *dba.DB) error {
	own := &Repl{db: db, fl: r.fl, apps: r.apps, log: r.log}
	st, err := own.state(ctx)
	if err == nil && closed(st) && (r.fl.IsMariaDB() || is(st.OfflineMode)) {
		return nil
	}
	return own.fence(ctx, false)
}

// Demote ends a reign: applications that have a transaction open get the drain time to finish it, then all are cut off and
// the server is read-only. If commits wait for an acknowledgement that does not come, it fails with ErrTimeout, and
// the server is left without clients, but not read-only.
//
// The position has with it what the server was to apply before it opened, whether it still has that or has lost it: it may be the only one
// that has acknowledged it.
func (r *Repl) Demote(ctx context.Context, drain time.Duration) (Demoted, error) {
	var out Demoted
	st, err := r.state(ctx)
	if err != nil {
		return out, err
	}
	open := !closed(st)
	if open {
		wait := gentleTime
		if drain > 0 {
			wait = patientTime
			if err := r.drain(ctx, drain); err != nil {
				return out, err
			}
		}
		bounded, cancel := context.WithTimeout(ctx, fenceTime)
		defer cancel()
		if out.IdleSessions, err = r.fenceGently(bounded, wait); err != nil {
			return out, err
		}
	} else if err := r.CutClients(ctx); err != nil { // whoever closed it may have died before
		return out, err
	}
	xa, err := r.db.Query(ctx, r.fl.PreparedXAQuery())
	if err != nil {
		return out, fmt.Errorf("look for prepared transactions: %w", err)
	}
	if st, err = r.state(ctx); err != nil {
		return out, err
	}
	if st.Executed == nil {
		return out, errors.New("the server does not say its position")
	}
	out.Position, out.PreparedXA = r.owing(*st.Executed), len(xa.Rows)
	if !open { // one that has opened had applied all, and writes are being held
		out.Position, err = r.withReceived(ctx, out.Position)
	}
	return out, err
}

// withReceived adds to a position what the server has received as a replica.
func (r *Repl) withReceived(ctx context.Context, position string) (string, error) {
	has, err := r.progress(ctx)
	if errors.Is(err, ErrRefused) { // it has several sources, so it was not chosen for what it has received
		return position, nil
	}
	if err != nil {
		return "", err
	}
	if has.Received == nil {
		if r.fl.Has(flavor.KeepsReceived) {
			return "", errors.New("the server does not say what it has received")
		}
		return position, nil // it was restarted: what it had is owed
	}
	own, err := gtid.Parse(r.fl.Family(), position)
	received, cause := gtid.Parse(r.fl.Family(), *has.Received)
	if err = errors.Join(err, cause); err == nil {
		own, err = own.Union(received)
	}
	if err != nil {
		return "", fmt.Errorf("add what was received to the position: %w", err)
	}
	return own.String(), nil
}

// drain waits until the transactions of applications that are open now have ended, or the time is over: then they are cut off all the
// same. It does not wait for those that begin meanwhile, of which a busy server always has some.
func (r *Repl) drain(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	query := "SELECT trx_mysql_thread_id, trx_started, trx_id FROM information_schema.innodb_trx WHERE trx_mysql_thread_id IN (" + r.fl.SessionsQuery(r.apps) + ")"
	var open map[string]openTrx
	for {
		res, err := r.db.Query(ctx, query)
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("look for open transactions: %w", err)
		}
		if err != nil {
			return nil
		}
		still := make(map[string]openTrx, len(res.Rows))
		for i := range res.Rows {
			session, now := res.Text(i, 0), openTrx{started: res.Text(i, 1), id: res.Text(i, 2)}
			if before, known := open[session]; open == nil || known && before.same(now) {
				still[session] = now
			}
		}
		if open = still; len(open) == 0 || sleep(ctx, listTime) != nil {
			return nil
		}
	}
}

// listTime is the pause between two looks at InnoDB's transactions: both families make a new list only when nobody has asked for
// one for 100 ms, so who asks more often never sees a transaction end.
const listTime = 110 * time.Millisecond

// openTrx is the transaction that a session has open.
type openTrx struct{ started, id string }

// same says whether a session still has the same transaction open. One that has not written yet has no number of its own: 0, or one
// that is made of an address.
func (t openTrx) same(now openTrx) bool {
	const shortest = 15 // digits of an address; transactions are counted from 1
	return t.started == now.started && (t.id == now.id || t.id == "0" || len(t.id) >= shortest)
}

// fence closes the server. With release, commits that wait for an acknowledgement are let go if they are in the way.
func (r *Repl) fence(ctx context.Context, release bool) error {
	server := fence.Server{Flavor: r.fl, Apps: r.apps, Session: r.session}
	if release {
		server.Release = r.release
	}
	err := server.Fence(ctx)
	if errors.Is(err, fence.ErrBlocked) {
		return fmt.Errorf("%w: %w", ErrTimeout, err)
	}
	return err
}

// session runs f on a session of its own.
func (r *Repl) session(ctx context.Context, f func(fence.Conn) error) error {
	return r.db.Session(ctx, func(c *dba.Conn) error { return f(administrator{c}) })
}

// administrator is a session as package fence wants it.
type administrator struct{ *dba.Conn }

// mostSessions bounds a list of sessions.
const mostSessions = 100_000

func (a administrator) States(ctx context.Context, query string) (map[string]string, error) {
	res, err := a.Query(ctx, query, mostSessions)
	if err != nil {
		return nil, err
	}
	out := make(map[string]string, len(res.Rows))
	for i := range res.Rows {
		out[res.Text(i, 0)] = res.Text(i, 1)
	}
	return out, nil
}

// release lets commits go that wait for an acknowledgement, whose clients were cut off.
func (r *Repl) release(ctx context.Context, c fence.Conn) error {
	family, st, err := r.semiSync(ctx)
	if err != nil || family == nil || !is(st.SourceEnabled) {
		return nil // something else is in the way, or cannot be found out: the fence goes on waiting
	}
	r.log.Warn("commits_released", "reason", "the server must be read-only and nobody acknowledges them; their clients were cut off")
	return c.Exec(ctx, family.DisableSource()...)
}

func wrap(doing string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}

// WaitPosition waits until the server has applied a position. It returns where the server is.
func (r *Repl) WaitPosition(ctx context.Context, position string, timeout time.Duration) (reached bool, at string, err error) {
	want, err := gtid.Parse(r.fl.Family(), position)
	if err != nil {
		return false, "", fmt.Errorf("wait for a position: %w: %w", ErrInvalid, err)
	}
	ctx, cancel := context.WithTimeout(ctx, max(timeout, poll)+time.Second)
	defer cancel()
	waits := !r.fl.IsMariaDB()
	if !waits {
		if _, waits, err = r.status(ctx); err != nil {
			return false, "", err
		}
	}
	if waits {
		res, err := r.db.Query(ctx, r.fl.WaitPosition(position, timeout))
		if err == nil {
			_, err = r.fl.Waited(res.Text(0, 0))
		}
		if err != nil {
			return false, "", fmt.Errorf("wait for position %s: %w", position, err)
		}
	}
	// The server's own answer is no proof on MariaDB, which looks at numbers only; so the position is compared in full.
	st, err := r.state(ctx)
	if err != nil {
		return false, "", err
	}
	have, err := gtid.Parse(r.fl.Family(), text(st.Executed))
	if err != nil {
		return false, "", fmt.Errorf("read the server's position: %w", err)
	}
	switch gtid.Compare(have, want) {
	case gtid.Equal, gtid.Ahead:
		return true, text(st.Executed), nil
	case gtid.Diverged:
		if !r.fl.IsMariaDB() {
			return false, text(st.Executed), nil
		}
		return false, text(st.Executed), fmt.Errorf("the server at %s has another history than %s: %w", text(st.Executed), position, ErrRefused)
	}
	return false, text(st.Executed), nil
}
