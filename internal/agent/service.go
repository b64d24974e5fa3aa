package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/duty"
	"github.com/pelorusdb/pelorus/internal/agent/memory"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/rejoin"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/schema"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// operationTime bounds an operation whose request has no deadline of its own.
	operationTime = 60 * time.Second
	// promoteWait is how long a promotion waits for received transactions unless the request says otherwise.
	promoteWait = 30 * time.Second
	// openWait is how long a promotion waits for the server to open: longer only when redo must be committed first, and that
	// may need the replicas that are repointed after the promotion has answered.
	openWait = 2 * time.Second
	// defaultRows bounds ExecuteSql unless the request sets a limit.
	defaultRows = 1000
)

// service answers the agent's calls. Operations are serialised; calls that only look are not.
type service struct {
	*rejoin.Rejoin // the calls about saved transactions and copies
	agent          *Agent
}

// operate runs one operation on the server. term 0 is for operations that belong to no reign.
func (s *service) operate(ctx context.Context, term *uint64, f func(ctx context.Context, rp *repl.Repl) error) error {
	a := s.agent
	ctx, cancel := context.WithTimeout(ctx, operationTime)
	defer cancel()
	end, err := a.begin(ctx)
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	defer a.look()
	defer end()
	if term != nil {
		if err := s.admit(ctx, *term); err != nil {
			return err
		}
	}
	rp, err := a.currentRepl()
	if err != nil {
		return connect.NewError(connect.CodeUnavailable, err)
	}
	return coded(f(ctx, rp))
}

// admit refuses the calls of a reign that is over or that nobody has heard of, and remembers a new one.
func (s *service) admit(ctx context.Context, term uint64) error {
	newest := s.agent.memory.State().Term
	if term < newest {
		return connect.NewError(connect.CodeFailedPrecondition,
			fmt.Errorf("the call is of term %d, and this tablet has seen term %d: read the shard's record again", term, newest))
	}
	if err := s.agent.believe(ctx, term); err != nil {
		return err
	}
	if err := s.agent.memory.Change(func(st *memory.State) { st.See(term, "") }); err != nil {
		return internal(err)
	}
	if err := ctx.Err(); err != nil { // whose caller has gone while the disk was slow acts no more; by another code it would count as begun
		return connect.NewError(connect.CodeCanceled, err)
	}
	return nil
}

// coded gives an error the code by which callers decide.
func coded(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, repl.ErrTimeout):
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	case errors.Is(err, repl.ErrRefused), errors.Is(err, repl.ErrNoAckers):
		return connect.NewError(connect.CodeFailedPrecondition, err)
	case errors.Is(err, repl.ErrInvalid):
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	var c *connect.Error
	if errors.As(err, &c) {
		return err
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// reply is what a call returns that may have failed.
func reply[T any](answer *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(answer), nil
}

func internal(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, memory.ErrEnded):
		return connect.NewError(connect.CodeAborted, err)
	}
	return connect.NewError(connect.CodeInternal, err)
}

// GetFullStatus reads the status now.
func (s *service) GetFullStatus(ctx context.Context, _ *connect.Request[tabletv1.GetFullStatusRequest]) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: s.agent.told(s.agent.readStatus(ctx))}), nil
}

// WatchStatus sends the last status and then each new one until the caller goes away.
func (s *service) WatchStatus(ctx context.Context, _ *connect.Request[tabletv1.WatchStatusRequest], stream *connect.ServerStream[tabletv1.WatchStatusResponse]) error {
	var seen *tabletv1.FullStatus
	for {
		next, err := s.agent.hub.Wait(ctx, seen)
		if err != nil {
			return connect.NewError(connect.CodeCanceled, err)
		}
		if err := stream.Send(&tabletv1.WatchStatusResponse{Status: s.agent.told(next)}); err != nil {
			return err
		}
		seen = next
	}
}

// StartServer lets the agent start the server; it answers once the server greets.
func (s *service) StartServer(ctx context.Context, req *connect.Request[tabletv1.StartServerRequest]) (*connect.Response[tabletv1.StartServerResponse], error) {
	a := s.agent
	if a.srv == nil && !req.Msg.GetLoseReceived() {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New("this server was adopted: start it where it was started"))
	}
	err := a.stopped(false, false)
	if req.Msg.GetLoseReceived() {
		err = errors.Join(err, a.memory.Owe(""))
	}
	if err != nil {
		return nil, internal(err)
	}
	a.look()
	for {
		last, next := a.hub.Last()
		if last.GetServer().GetResponding() {
			return connect.NewResponse(&tabletv1.StartServerResponse{}), nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return nil, connect.NewError(connect.CodeDeadlineExceeded, fmt.Errorf("wait for the server to start: %w", ctx.Err()))
		}
	}
}

// StopServer ends the server and keeps it down until StartServer, over restarts of the agent if so asked. Other operations do not wait for its end, and it
// is not killed because whoever asked for it has gone.
func (s *service) StopServer(ctx context.Context, req *connect.Request[tabletv1.StopServerRequest]) (*connect.Response[tabletv1.StopServerResponse], error) {
	a := s.agent
	if a.srv == nil {
		return nil, connect.NewError(connect.CodeFailedPrecondition, errors.New("this server was adopted: stop it where it was started"))
	}
	defer a.look()
	killed, unnoted, err := a.terminate(ctx, req.Msg.GetKeepDown())
	if err != nil {
		return nil, err
	}
	limit := stopTime
	if req.Msg.GetFast() {
		limit = fastStopTime
	} else if a.isPrimary() {
		limit = reignStopTime
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	late, err := a.srv.Stop(ctx)
	a.db.Forget()
	if killed = killed || late; killed {
		a.log.Warn("server_killed", "reason", "it did not end in time, or its clients could not be cut off before")
	}
	return reply(&tabletv1.StopServerResponse{Killed: &killed}, internal(errors.Join(unnoted, err)))
}

// isPrimary says whether the tablet is its shard's primary by its own account, open or not.
func (a *Agent) isPrimary() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.own == topov1.TabletType_TABLET_TYPE_PRIMARY
}

// terminate asks the server to end and to stay down; unnoted is why the next agent would start it again. Applications are cut off first, because a server that
// shuts down may answer OK to commits that nobody has acknowledged. A primary whose clients cannot be cut off is killed.
func (a *Agent) terminate(ctx context.Context, keepDown bool) (killed bool, unnoted, err error) {
	end, err := a.begin(ctx)
	if err != nil {
		return false, nil, connect.NewError(connect.CodeUnavailable, err)
	}
	defer end()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fastStopTime)
	defer cancel()
	if rp, err := a.currentRepl(); !a.srv.Ending() && !a.serverDown() {
		if err == nil {
			err = rp.CutForStop(ctx)
		}
		if err != nil {
			a.log.Warn("clients could not be cut off before the server is stopped", "error", err)
			killed = a.isPrimary()
		}
	}
	if killed {
		err = a.srv.Kill()
	} else {
		_, err = a.srv.Terminate()
	}
	if err != nil && !errors.Is(err, mysqld.ErrNotRunning) {
		return killed, nil, internal(err)
	}
	// Not before: an agent looks after no server that is to be down, and this one may die, or its disk be full, while the server is still open.
	if err := a.stopped(true, keepDown); err != nil {
		unnoted = fmt.Errorf("the server shuts down, but the next agent would start it again: %w", err)
	}
	return killed, unnoted, nil
}

// Promote makes the server the primary of a term.
func (s *service) Promote(ctx context.Context, req *connect.Request[tabletv1.PromoteRequest]) (*connect.Response[tabletv1.PromoteResponse], error) {
	a := s.agent
	d := duty.Duty{Task: duty.Reign, Term: req.Msg.GetTerm(), Primary: a.cfg.Alias, SemiSync: req.Msg.GetSemiSync()}
	if d.Term == 0 {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("a promotion needs a term"))
	}
	wait := promoteWait
	if req.Msg.Wait != nil {
		wait = req.Msg.GetWait().AsDuration()
	}
	var answer *tabletv1.PromoteResponse
	err := s.operate(ctx, &d.Term, func(ctx context.Context, rp *repl.Repl) (err error) {
		d.Closed = a.shut(d.Term)
		answer, err = a.promoted(ctx, rp, d, wait)
		return err
	})
	return reply(answer, err)
}

// promoted makes the server the primary of a term, unless the agent has done so by itself meanwhile.
func (a *Agent) promoted(ctx context.Context, rp *repl.Repl, d duty.Duty, wait time.Duration) (*tabletv1.PromoteResponse, error) {
	if a.demoted(d.Term) {
		return nil, fmt.Errorf("the reign of term %d was ended by a demotion: %w", d.Term, repl.ErrRefused)
	}
	if err := a.memory.Change(func(st *memory.State) { st.Release(d.Term) }); err != nil {
		return nil, err
	}
	a.lease.Seek(d.Term, false) // the lease comes while the server is prepared
	open, err := rp.Reigns(ctx, d.Term)
	if err != nil {
		return nil, err
	}
	if open = open && a.lease.Holds(d.Term); open {
		return &tabletv1.PromoteResponse{Open: &open}, nil
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	position, err := a.promote(waiting, rp, d)
	if err != nil {
		return nil, err
	}
	opening, cancel := context.WithTimeout(ctx, openWait)
	defer cancel()
	if err := a.open(opening, rp, d); err != nil {
		a.log.Warn("the new primary is not open yet; the agent goes on", "term", d.Term, "error", err)
		return &tabletv1.PromoteResponse{Position: &position}, nil
	}
	a.setFence("")
	a.setOwn(topov1.TabletType_TABLET_TYPE_PRIMARY)
	a.resolve(d)
	return &tabletv1.PromoteResponse{Position: &position, Open: proto.Bool(true)}, nil
}

// Demote ends a reign: the server accepts no write after it returns. The agent remembers it first, whatever its server does:
// one that is dead, or starts just now, does not open again.
func (s *service) Demote(ctx context.Context, req *connect.Request[tabletv1.DemoteRequest]) (*connect.Response[tabletv1.DemoteResponse], error) {
	a, term := s.agent, req.Msg.GetTerm()
	if err := s.admit(ctx, term); err != nil {
		return nil, err
	}
	a.demoting.Add(1)
	defer func() { a.demoting.Add(-1); a.look() }()
	if err := a.resign(ctx, term); err != nil {
		return nil, internal(err)
	}
	if a.serverDown() { // whoever replaces it need not wait for its start
		a.resigned(term)
		return nil, connect.NewError(connect.CodeUnavailable, fmt.Errorf("the server is down, and will not be opened in term %d again", term))
	}
	var out repl.Demoted
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		a.resigned(term)
		a.redo.Stop()
		if out, err = rp.Demote(ctx, req.Msg.GetDrain().AsDuration()); err != nil {
			return err
		}
		if req.Msg.GetFollowLater() {
			rp.StepBack(term)
		}
		if waited, err := a.reader.EndBeat(ctx, a.lastBeat()); err != nil || !waited {
			return err
		}
		last, err := rp.Demote(ctx, 0) // the position with it
		out.Position, out.PreparedXA = last.Position, last.PreparedXA
		return err
	})
	return reply(&tabletv1.DemoteResponse{
		Position: &out.Position, PreparedXa: proto.Uint32(uint32(out.PreparedXA)), IdleSessions: &topov1.IdleSessions{Ids: out.IdleSessions},
	}, err)
}

// UndoDemote takes a demotion back, if no newer term is known. A server that is dead will open when it comes back.
func (s *service) UndoDemote(ctx context.Context, req *connect.Request[tabletv1.UndoDemoteRequest]) (*connect.Response[tabletv1.UndoDemoteResponse], error) {
	a, term := s.agent, req.Msg.GetTerm()
	ended, _ := a.memory.Endings()
	if err := s.admit(ctx, term); err != nil {
		return nil, err
	}
	view, keyspace := a.shardView()
	if view != nil && (view.Shard.GetTerm() != term || view.Shard.GetPrimary() != a.cfg.Alias) {
		return nil, coded(fmt.Errorf("the shard's record says that %s reigns in term %d: %w", view.Shard.GetPrimary(), view.Shard.GetTerm(), repl.ErrRefused))
	}
	if err := a.memory.TakeBack(ended, func(st *memory.State) { st.DemotedTerm = 0 }); err != nil {
		return nil, internal(err)
	}
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) error {
		d := duty.Decide(a.cfg.Alias, view, keyspace, memory.State{})
		if d.Task != duty.Reign {
			return fmt.Errorf("this tablet is not the shard's primary: %s: %w", d.Why, repl.ErrRefused)
		}
		err := a.reign(ctx, rp, d)
		if errors.Is(err, errUnproven) {
			a.log.Warn("the demotion is taken back, and the server is not open yet; the agent goes on", "term", term, "error", err)
			return nil
		}
		return err
	})
	return reply(&tabletv1.UndoDemoteResponse{}, err)
}

// detourTime is more than a reparent may take by default.
const detourTime = time.Minute

// SetSource makes the server a replica. A source other than the shard's primary is followed until the next call that says otherwise, or
// the end of the reign, or for detourTime; if it cannot be followed, the primary is again, unless the receiver was held.
func (s *service) SetSource(ctx context.Context, req *connect.Request[tabletv1.SetSourceRequest]) (*connect.Response[tabletv1.SetSourceResponse], error) {
	a, term := s.agent, req.Msg.GetTerm()
	source := repl.Source{Host: req.Msg.GetHost(), Port: req.Msg.GetPort(), Term: term, Acks: req.Msg.GetAcks()}
	ended, _ := a.memory.Endings()
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) error {
		if view, _ := a.shardView(); view != nil && view.Shard.GetTerm() == term {
			if view.Shard.GetPrimary() == a.cfg.Alias && !a.demoted(term) {
				return fmt.Errorf("this tablet reigns in term %d: demote it first: %w", term, repl.ErrRefused)
			}
			source.Aside = view.Shard.GetPrimary() != req.Msg.GetSourceAlias()
		}
		held := a.memory.State().Held(term)
		if err := a.memory.TakeBack(ended, func(st *memory.State) { st.Release(term) }); err != nil {
			return internal(err)
		}
		a.setDetour(&duty.Detour{Until: time.Now().Add(detourTime), Term: term, Source: req.Msg.GetSourceAlias(), Host: source.Host, Port: source.Port, Acks: source.Acks})
		a.setFollower(req.Msg.GetSourceAlias())
		if rp.StepsBack(term) { // the agent does it by itself, a little later
			return nil
		}
		_, err := rp.Follow(ctx, source)
		if err != nil && source.Aside && !held { // it goes on with the primary, which reigns
			a.setDetour(nil)
		}
		return err
	})
	return reply(&tabletv1.SetSourceResponse{}, err)
}

// StopReceiver stops the receiver, and keeps it stopped in this term.
func (s *service) StopReceiver(ctx context.Context, req *connect.Request[tabletv1.StopReceiverRequest]) (*connect.Response[tabletv1.StopReceiverResponse], error) {
	a, term := s.agent, req.Msg.GetTerm()
	if err := s.admit(ctx, term); err != nil {
		return nil, err
	}
	// First of all the reign loses this tablet's word, whatever its server does.
	if err := a.memory.End(func(st *memory.State) {
		st.RevokedTerm, st.HeldPlus1 = max(st.RevokedTerm, term), max(st.HeldPlus1, term+1)
	}); err != nil {
		return nil, internal(err)
	}
	var out repl.Progress
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		out, err = rp.StopReceiver(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&tabletv1.StopReceiverResponse{
		Received: out.Received, Applied: out.Applied, Owed: out.Owed, Incomplete: &out.Incomplete, ConfirmedFor: durationpb.New(a.bound()),
	}), nil
}

// StartReceiver lets the receiver run again, and follow the shard's primary, whomever it was told to follow meanwhile. The agent
// remembers it first, whatever its server does.
func (s *service) StartReceiver(ctx context.Context, req *connect.Request[tabletv1.StartReceiverRequest]) (*connect.Response[tabletv1.StartReceiverResponse], error) {
	a, term := s.agent, req.Msg.GetTerm()
	ended, _ := a.memory.Endings()
	if err := s.admit(ctx, term); err != nil {
		return nil, err
	}
	a.setDetour(nil)
	if err := a.memory.TakeBack(ended, func(st *memory.State) { st.HeldPlus1 = 0 }); err != nil {
		return nil, internal(err)
	}
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) error { return rp.StartReceiver(ctx) })
	return reply(&tabletv1.StartReceiverResponse{}, err)
}

// SetSemiSync sets the sides of semi-sync that the caller names.
func (s *service) SetSemiSync(ctx context.Context, req *connect.Request[tabletv1.SetSemiSyncRequest]) (*connect.Response[tabletv1.SetSemiSyncResponse], error) {
	a, term, changed := s.agent, req.Msg.GetTerm(), false
	err := s.operate(ctx, &term, func(ctx context.Context, rp *repl.Repl) (err error) {
		view, _ := a.shardView()
		reigns := view != nil && view.Shard.GetTerm() == term && view.Shard.GetPrimary() == a.cfg.Alias && !a.demoted(term)
		switch {
		case req.Msg.Source != nil && (!reigns || req.Msg.Replica != nil):
			return fmt.Errorf("only the primary of term %d lets commits wait, and it acknowledges none: %w", term, repl.ErrRefused)
		case req.Msg.Source != nil:
			changed, err = rp.AdjustSemiSync(ctx, req.Msg.GetSource(), true)
		case req.Msg.Replica != nil && reigns:
			return fmt.Errorf("this tablet reigns in term %d, so it does not acknowledge: %w", term, repl.ErrRefused)
		case req.Msg.Replica != nil:
			changed, err = rp.SetAcks(ctx, req.Msg.GetReplica())
		}
		return err
	})
	return reply(&tabletv1.SetSemiSyncResponse{Changed: &changed}, err)
}

// WaitPosition waits beside other operations, since it changes nothing.
func (s *service) WaitPosition(ctx context.Context, req *connect.Request[tabletv1.WaitPositionRequest]) (*connect.Response[tabletv1.WaitPositionResponse], error) {
	rp, err := s.agent.currentRepl()
	if err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	reached, position, err := rp.WaitPosition(ctx, req.Msg.GetPosition(), min(req.Msg.GetTimeout().AsDuration(), operationTime))
	if err != nil {
		return nil, coded(err)
	}
	return connect.NewResponse(&tabletv1.WaitPositionResponse{Reached: &reached, Position: &position}), nil
}

// ExecuteSql runs one statement as the administrator.
func (s *service) ExecuteSql(ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest]) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	limit := int(req.Msg.GetMaxRows())
	if limit == 0 {
		limit = defaultRows
	}
	var r *dba.Result
	err := s.agent.db.Session(ctx, func(c *dba.Conn) (err error) {
		var before []string
		if db := req.Msg.GetDatabase(); db != "" {
			before = append(before, "USE "+value.Ident(db))
		}
		if req.Msg.GetNoBinlog() {
			before = append(before, "SET SESSION sql_log_bin = 0")
		}
		if end, ok := ctx.Deadline(); ok { // the server would wait for a table's lock long after the caller is gone, and keep others from the table
			before = append(before, fmt.Sprintf("SET SESSION lock_wait_timeout = %d", max(1, int(time.Until(end).Seconds()))))
		}
		if err := c.Exec(ctx, before...); err != nil {
			return err
		}
		r, err = c.Query(ctx, req.Msg.GetSql(), min(limit, dba.MaxRows))
		return err
	})
	if err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(r.Message()), nil
}

// executeError tells statements that the server refused from a server that could not be asked.
func executeError(err error) error {
	if dba.Errno(err) != 0 {
		return connect.NewError(connect.CodeInvalidArgument, err)
	}
	return coded(err)
}

// GetSchema describes the base tables and views of the keyspace's database.
func (s *service) GetSchema(ctx context.Context, req *connect.Request[tabletv1.GetSchemaRequest]) (*connect.Response[tabletv1.GetSchemaResponse], error) {
	database := s.agent.database()
	out := &tabletv1.GetSchemaResponse{Database: &database}
	err := s.agent.db.Session(ctx, func(c *dba.Conn) (err error) {
		out.Tables, err = schema.Describe(ctx, c, database, req.Msg.GetTables())
		return err
	})
	if err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(out), nil
}
