package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/agent/lease/keeper"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// proofWait is how long an operation waits for the lease, which takes milliseconds. When it comes later, the agent is woken.
	proofWait = 500 * time.Millisecond
	// cutTime bounds one attempt to fence the own server: what holds it up longer is found again by the next look.
	cutTime = time.Second
	// writeTime is what the agent's disk gets to note the end of a reign. It takes milliseconds.
	writeTime = time.Second
	// endedFor is how long the end of a reign is kept up at least, before it is found out whether anybody is at work ending it.
	endedFor = 8 * time.Second
	// workTime bounds finding that out: other operations on the server wait for it.
	workTime = 500 * time.Millisecond
	// checkTime bounds finding out whether there is a term; it is half of what the other tablets give their peers to confirm a reign.
	checkTime = 500 * time.Millisecond
	// outsideTime bounds fencing the server of another tablet.
	outsideTime = 3 * time.Second
	// tellTime is how long before its caller stops to wait that is given up, so that the caller hears whether the server was open.
	tellTime = 200 * time.Millisecond
)

// errUnproven says that the tablet is to reign and cannot prove that it may.
var errUnproven = errors.New("the reign cannot be proven")

// newKeeper makes the keeper of this tablet's lease.
func (a *Agent) newKeeper(t *topo.Topo) *keeper.Keeper {
	return keeper.New(keeper.Config{
		Alias: a.cfg.Alias, Keyspace: a.cfg.Keyspace, Shard: a.cfg.Shard, Lease: a.cfg.Lease,
		Topo: t, Ask: a.askPeer, Fence: a.lapse, Changed: a.look, Log: a.log,
	})
}

// others are a shard's tablets but one, by alias.
func others(alias string, view *topo.ShardView) map[string]*topov1.Tablet {
	out := maps.Clone(view.Tablets)
	delete(out, alias)
	return out
}

// proven waits a moment for the proof that this tablet may reign. Without one the server is closed. If there was one it is closed at once,
// as what was tried when the reign lapsed may have failed.
func (a *Agent) proven(ctx context.Context, rp *repl.Repl, d duty.Duty) error {
	if a.lease.Holds(d.Term) {
		return nil
	}
	if a.lease.Lapsed(d.Term) {
		if err := a.cut(ctx, rp); err != nil {
			a.log.Error("server_not_fenced", "term", d.Term, "error", err, "next", "it is tried again until it is closed or reigns again")
		}
	}
	waiting, cancel := context.WithTimeout(ctx, proofWait)
	defer cancel()
	err := a.lease.Await(waiting, d.Term)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%w in term %d, neither by the lease nor by a quorum of the shard's tablets: %w", errUnproven, d.Term, err)
	a.setFence(err.Error())
	a.setOwn(topov1.TabletType_TABLET_TYPE_PRIMARY)
	err = errors.Join(err, a.cut(ctx, rp))
	a.redo.Stop()
	return err
}

// cut closes the server beside any other operation, in a bounded time.
func (a *Agent) cut(ctx context.Context, rp *repl.Repl) error {
	ctx, cancel := context.WithTimeout(ctx, cutTime)
	defer cancel()
	return rp.Cut(ctx, a.aside)
}

// lapse closes the server, because its reign cannot be proven any more. It waits for no other operation.
func (a *Agent) lapse(ctx context.Context, term uint64, why string) {
	a.setFence(why)
	a.setReady(false)
	defer a.look()
	rp, err := a.currentRepl()
	if err != nil {
		return // this agent never opened a server
	}
	begin := time.Now()
	if err := a.cut(ctx, rp); err != nil {
		a.log.Error("server_not_fenced", "term", term, "error", err, "next", "it is tried again until it is closed or reigns again")
		return
	}
	a.log.Warn("server_fenced", "term", term, "took", time.Since(begin).Round(time.Millisecond), "reason", why)
}

// peer returns the record of another tablet of the shard.
func (a *Agent) peer(alias string) (*topov1.Tablet, error) {
	view, _ := a.shardView()
	if view == nil || view.Tablets[alias] == nil || alias == a.cfg.Alias {
		return nil, fmt.Errorf("the topology has no other tablet %s in this shard", alias)
	}
	return view.Tablets[alias], nil
}

func (a *Agent) askPeer(ctx context.Context, alias string, term uint64) (answer *tabletv1.ConfirmReignResponse, seen bool, err error) {
	t, err := a.peer(alias)
	if err != nil {
		return nil, false, err
	}
	view, _ := a.shardView()
	return a.peers.Confirm(ctx, t, a.cfg.Alias, view.Tablets[a.cfg.Alias], term)
}

// ConfirmReign promises for a while that this tablet does nothing to end a reign, unless it knows better.
func (s *service) ConfirmReign(ctx context.Context, req *connect.Request[tabletv1.ConfirmReignRequest]) (*connect.Response[tabletv1.ConfirmReignResponse], error) {
	a, term, alias := s.agent, req.Msg.GetTerm(), req.Msg.GetAlias()
	if term == 0 || alias == "" || alias == a.cfg.Alias {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("a reign to confirm has a term and belongs to another tablet"))
	}
	// What is confirmed is remembered as seen, so that no older reign is confirmed after it.
	if view, _ := a.shardView(); view != nil && view.Shard.GetTerm() == term && view.Shard.GetPrimary() != alias {
		refusal := fmt.Sprintf("%s reigns in term %d", view.Shard.GetPrimary(), term)
		return connect.NewResponse(&tabletv1.ConfirmReignResponse{Refusal: &refusal}), nil
	}
	if err := a.believe(ctx, term); err != nil {
		return connect.NewResponse(&tabletv1.ConfirmReignResponse{Refusal: proto.String(err.Error())}), nil
	}
	if err := a.memory.Change(func(st *memory.State) { st.See(term, "") }); err != nil {
		return nil, internal(err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	answer := &tabletv1.ConfirmReignResponse{}
	st := a.memory.State()
	promise, refusal := a.witness.Confirm(keeper.Boottime(), term, lease.Knowledge{Seen: st.Term, Revoked: st.RevokedTerm})
	if refusal == "" {
		answer.ConfirmedFor = durationpb.New(promise)
	} else {
		answer.Refusal = &refusal
	}
	if st.Term > term {
		answer.NewerTerm = &st.Term
	}
	return connect.NewResponse(answer), nil
}

// resign ends this tablet's own reign. If the disk does not take that down, the agent could forget it: then it cuts off the clients and
// gives the lease back instead, so that whoever wants to replace the primary is not held up by an agent that lives beside a dead
// disk. Should it begin anew it has to take the lease before it opens.
func (a *Agent) resign(ctx context.Context, term uint64) error {
	written := make(chan error, 1)
	go func() { written <- a.memory.End(func(st *memory.State) { st.DemotedTerm = max(term, st.DemotedTerm) }) }()
	timer := time.NewTimer(writeTime)
	defer timer.Stop()
	why := fmt.Sprintf("the reign of term %d was ended by a demotion, and the agent's disk has not taken that down", term)
	select {
	case err := <-written:
		if err == nil {
			return nil
		}
		why += ": " + err.Error() // such as a full one
	case <-timer.C:
		why += " within " + writeTime.String()
	case <-ctx.Done():
		return ctx.Err()
	}
	a.setFence(why)
	a.setReady(false)
	rp, err := a.currentRepl()
	if a.serverDown() { // as a rule it has died of the same disk
		err = nil
	} else if err == nil {
		err = a.cut(ctx, rp)
	}
	if errors.Is(err, repl.ErrTimeout) && rp.Flavor().IsMariaDB() && a.srv != nil { // it commits nothing, and would let readers in again
		go func() { _ = a.srv.Kill() }()
	} else if err != nil && !errors.Is(err, repl.ErrTimeout) {
		return fmt.Errorf("%s; its clients could not be cut off: %w", why, err)
	}
	a.lease.Retire()
	a.log.Error("reign_given_up", "term", term, "reason", why, "next", "look at the disk of this host")
	return errors.New(why)
}

// viewTerm is the term of a shard's record; 0 before it is known.
func viewTerm(view *topo.ShardView) uint64 {
	if view == nil {
		return 0
	}
	return view.Shard.GetTerm()
}

// believe refuses a term that its caller may have made up: what an agent has seen it never forgets, and until the shard's record gets there its
// server has no role. A term is that of the shard's record from its first moment on, so the record is asked. While the topology is out of reach
// the next term is taken on trust, because the reign that asks for this tablet's word may just have begun.
func (a *Agent) believe(ctx context.Context, term uint64) error {
	a.mu.Lock()
	known := max(a.memory.State().Term, viewTerm(a.view))
	a.mu.Unlock()
	if term <= known {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	record, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard)
	switch {
	case err == nil && term <= record.GetTerm():
		a.mu.Lock()
		defer a.mu.Unlock()
		a.newest = record
		return nil
	case err == nil:
		return connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("the call is of term %d, and the shard's record of term %d: nobody reigns in that term", term, record.GetTerm()))
	case errors.Is(err, topo.ErrNotFound):
		return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf("the call is of term %d, and the topology has no such shard: %w", term, err))
	case term == known+1:
		return nil
	}
	return connect.NewError(connect.CodeAborted,
		fmt.Errorf("the call is of term %d, this tablet has seen term %d, and the shard's record cannot be read to tell which is right: try again when it can: %w", term, known, err))
}

// shut says whether applications are to be kept out of the server that is promoted for a term: as the newest record says that this agent has seen.
func (a *Agent) shut(term uint64) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.newest.GetTerm() >= term && viewTerm(a.view) < term {
		return duty.Idle(a.newest)
	}
	return a.view != nil && duty.Idle(a.view.Shard)
}

// goOn takes up the reign again that was to end, or confirms it again, if nobody is at work ending it any more: who was may have died,
// may not have reached this tablet when everything was taken back, or was not sure that the end had not come. The shard's record is of
// the same term, so nobody else reigns; and whoever ends the reign from now on has to ask this tablet anew.
func (a *Agent) goOn(ctx context.Context) {
	a.mu.Lock()
	term := viewTerm(a.view)
	a.mu.Unlock()
	seen, last := a.memory.Endings()
	st := a.memory.State()
	ended := st.Held(term) || st.Demoted(term) || st.RevokedTerm == term
	if term == 0 || !ended || time.Since(last) < endedFor {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, workTime)
	defer cancel()
	if busy, err := a.topo.BeingChanged(ctx, a.cfg.Keyspace, a.cfg.Shard); busy || err != nil {
		return
	}
	// Read last: whoever was at work before has changed it by now, or never will.
	if record, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard); err != nil || record.GetTerm() != term {
		return
	}
	if err := a.memory.Resume(seen); err == nil { // else somebody has begun meanwhile
		a.setDetour(nil)
		a.log.Warn("reign_goes_on", "term", term, "reason", "it was to end, and nobody is ending it any more")
	}
}

// bound is for how long earlier promises may still count.
func (a *Agent) bound() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.witness.Bound(keeper.Boottime())
}

// reportWitness adds to the status what this tablet has promised and revoked. The caller holds the lock.
func (a *Agent) reportWitness(s *tabletv1.LeaseStatus) {
	if term, left, ok := a.witness.Promise(keeper.Boottime()); ok {
		s.PromisedTerm, s.PromisedLeft = &term, durationpb.New(left)
	}
	if term := a.memory.State().RevokedTerm; term > 0 {
		s.RevokedTerm = &term
	}
}

// FenceServer fences the server of another tablet of the shard, whose agent does not.
func (s *service) FenceServer(ctx context.Context, req *connect.Request[tabletv1.FenceServerRequest]) (*connect.Response[tabletv1.FenceServerResponse], error) {
	a, term, alias := s.agent, req.Msg.GetTerm(), req.Msg.GetAlias()
	if err := s.admit(ctx, term); err != nil {
		return nil, err
	}
	t, err := a.peer(alias)
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if view, _ := a.shardView(); view.Shard.GetTerm() > term {
		return nil, coded(fmt.Errorf("the shard's record is of term %d already, and %s reigns: %w", view.Shard.GetTerm(), view.Shard.GetPrimary(), repl.ErrRefused))
	}
	limit := time.Now().Add(outsideTime)
	if end, ok := ctx.Deadline(); ok && end.Add(-tellTime).Before(limit) {
		limit = end.Add(-tellTime)
	}
	ctx, cancel := context.WithDeadline(ctx, limit)
	defer cancel()
	addr := net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(t.GetMysqlPort()), 10))
	open, err := fence.Remote(ctx, addr, fence.Account{User: a.creds.DBA.User, Password: a.creds.DBA.Password}, []string{a.creds.App.User}, req.Msg.GetPatience().AsDuration())
	if err != nil && !errors.Is(err, fence.ErrBlocked) {
		return nil, fenceFailed(err, open)
	}
	a.log.Warn("server_fenced_from_outside", "server_of", alias, "term", term, "read_only", err == nil)
	return connect.NewResponse(&tabletv1.FenceServerResponse{ReadOnly: proto.Bool(err == nil), WasOpen: &open}), nil
}

// fenceFailed is the error of a fence that has failed in the middle. If the server was open it says so in its details, because then
// whoever wanted it closed may have to see to it that it opens again.
func fenceFailed(err error, open bool) error {
	failed := (*connect.Error)(nil)
	if !errors.As(coded(err), &failed) {
		return err
	}
	detail, cause := connect.NewErrorDetail(&tabletv1.FenceServerResponse{ReadOnly: proto.Bool(false), WasOpen: &open})
	if cause != nil {
		return errors.Join(failed, cause)
	}
	failed.AddDetail(detail)
	return failed
}
