package reparent

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/survey"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/reign"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	// revokeTime is how long may pass until the old reign is certainly over: a lease that is not renewed any more lives for 3 s and
	// etcd takes up to one more to notice; a promise counts for 2 s. The rest is for machines that are busy.
	revokeTime = 12 * time.Second
	// stopTime is what a replica gets to stop its receiver: one that is logging in at a silent source takes up to 6 s, and half as much is to spare.
	stopTime = 9 * time.Second
	// forceTime is how long force waits for the end of the reign.
	forceTime = 2 * reign.Lease
	// askTime is what agents get to say how their servers are.
	askTime = 700 * time.Millisecond
	// gentleTime is what a primary that lives gets to end its reign in order, and its replicas to receive the rest.
	gentleTime = 3 * time.Second
	// closeTime is what writes under way get to end in a server that has lost its agent, before its clients are cut off.
	closeTime = time.Second
	// knockTime is how long a connection to the old primary's agent may take before the agent counts as silent.
	knockTime = 300 * time.Millisecond
	// applyTime is what the new primary gets to apply what it has received before it is named. With revokeTime it stays under the
	// limit of a reparent.
	applyTime = 15 * time.Second
	// fenceTime bounds one attempt to fence.
	fenceTime = 2 * time.Second
	// barTime is for how long a lease that was taken away is not given again if nobody is left to say so: a reparent is over by then.
	barTime = DefaultLimit
)

// revocation is the ending of a reign under way. What is found out is put into it by one goroutine alone: see news.
type revocation struct {
	*job
	w    *run.Work
	seen *survey.Shard
	old  string
	// primary is the record of the old one, nil if it is registered no longer; alone says that its commits need no acknowledgement.
	primary *topov1.Tablet
	alone   bool
	// replicas are all but the old primary, in order.
	replicas []string
	// news are findings to be put in.
	news chan func()
	// known is what the rules go by: seen, with the statuses that came late.
	known recovery.Shard

	ev     recovery.Evidence
	ending recovery.Ending
	// leaseRevision is that of the lease's record when nobody listened any more at the old primary; 0 if there was none.
	leaseRevision int64
	// tried says that the old primary's agent has been asked once.
	tried bool
}

func newRevocation(j *job, w *run.Work, seen *survey.Shard) *revocation {
	r := &revocation{
		job: j, w: w, seen: seen, old: seen.Record.GetPrimary(), news: make(chan func()),
		primary: seen.Tablets[seen.Record.GetPrimary()].Record, alone: !durability.SemiSync(seen.Keyspace, records(seen), seen.Record.GetPrimary()),
		ev: recovery.Evidence{Stopped: make(map[string]recovery.Received, len(seen.Tablets))},
	}
	all := slices.Sorted(maps.Keys(seen.Tablets))
	r.ending.Ending = reign.Ending{Primary: r.old, Tablets: all, Revocations: make(map[string]reign.Revocation, len(all))}
	r.replicas = slices.DeleteFunc(slices.Clone(all), func(alias string) bool { return alias == r.old })
	return r
}

// decide asks the rules who follows by what is known now.
func (r *revocation) decide() (recovery.Plan, error) {
	return recovery.Emergency(r.known, r.ev, r.spec.GetNewPrimary(), r.spec.GetForce())
}

const (
	stopDetail  = "stop the receiver: nothing of the old primary comes in from here on"
	fenceDetail = "fence, if it lives"
)

// dry lists what would be done, and decides by what was last reported.
func (r *revocation) dry(ctx context.Context) error {
	if t, ok := r.seen.Tablets[r.old]; ok && t.Status != nil {
		_ = r.w.Act(ctx, r.old, fenceDetail, nil)
	}
	for _, alias := range r.replicas {
		t := r.seen.Tablets[alias]
		rep := t.Status.GetReplication()
		if t.Status == nil || rep == nil {
			r.ev.Stopped[alias] = recovery.Received{Err: "it does not report how it replicates; " + t.Unreachable}
			continue
		}
		_ = r.w.Act(ctx, alias, stopDetail, nil)
		r.ev.Stopped[alias] = recovery.Received{Received: rep.Received, Applied: rep.Applied}
		if _, unsure := t.Status.GetUnknowns()["replication.owed"]; unsure || rep.GetOwed() != "" {
			r.ev.Stopped[alias] = recovery.Received{Applied: rep.Applied, Owed: rep.Owed, Incomplete: true}
		}
	}
	plan, err := r.decide()
	if err != nil {
		return err
	}
	return chosen(r.w, plan)
}

// perform ends the reign: all replicas at once are told to stop their receivers, while the old primary is fenced, or its death or
// the end of its lease is made sure of. It returns as soon as enough is known by the rules; whoever is slow holds up nobody.
func (r *revocation) perform(ctx context.Context) (recovery.Plan, recovery.Proof, error) {
	limit := revokeTime
	if r.spec.GetForce() {
		limit = forceTime
	}
	bounded, cancel := context.WithTimeout(ctx, limit)
	// Whoever has removed the record of a primary, which takes force, has answered for it.
	r.ending.Leases = r.primary == nil || r.leases(r.old)
	switch {
	case r.seen.Tablets[r.old].Responding() == fact.True:
		r.gently(bounded)
	case r.spec.GetCause() == string(analysis.PrimaryAgentDead):
		r.closeServer(bounded)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	demoted := r.ev.Demoted
	for _, alias := range r.replicas {
		wg.Go(func() { r.stopReceiver(bounded, alias, demoted) })
	}
	if !r.ending.Fenced {
		wg.Go(func() { r.fence(bounded) })
		wg.Go(func() { r.watchLease(bounded) })
		if r.alone && r.primary != nil && !r.ending.Greets {
			wg.Go(func() { r.watchGreeting(bounded) })
		}
		if r.foundDead() {
			wg.Go(func() {
				_, found := r.knock(bounded)
				r.tell(bounded, found)
			})
		}
	}
	plan, proof, err := r.gather(bounded, func() { wg.Go(func() { r.takeLeaseAway(bounded) }) })
	if ctx.Err() != nil { // force is no reason to go on without the locks
		return plan, proof, context.Cause(ctx)
	}
	return plan, proof, err
}

// unheard are the replicas that have not said what they have received.
func (r *revocation) unheard() []string {
	return slices.DeleteFunc(slices.Clone(r.replicas), r.ev.Heard)
}

// tell puts something in that was found out.
func (r *revocation) tell(ctx context.Context, found func()) {
	select {
	case r.news <- found:
	case <-ctx.Done():
	}
}

// gather takes the news in until enough is known. It has the lease taken away if that alone is in the way for long.
func (r *revocation) gather(ctx context.Context, takeLeaseAway func()) (recovery.Plan, recovery.Proof, error) {
	var hearing recovery.Hearing
	for {
		plan, refused := r.decide()
		proof, at, why := r.ending.Over()
		next, until := hearing.Next(recovery.Known{
			Refused: refused != nil, Proof: proof, At: at, Clings: r.ending.Clings(), Heard: len(r.ev.Stopped) == len(r.replicas), Tried: r.tried,
		}, time.Now())
		switch next {
		case recovery.Wait:
		case recovery.TakeLeaseAway:
			takeLeaseAway()
		default:
			return plan, proof, refused
		}
		var due <-chan time.Time
		if !until.IsZero() {
			due = time.After(time.Until(until))
		}
		select {
		case found := <-r.news:
			found()
		case <-due:
		case <-ctx.Done():
			return r.late(plan, refused, why)
		}
	}
}

// late is the outcome when the time is over.
func (r *revocation) late(plan recovery.Plan, refused error, why string) (recovery.Plan, recovery.Proof, error) {
	if why == "" {
		why = "what proves it has not run out yet"
	}
	switch {
	case refused != nil:
		return plan, recovery.Unproven, refused
	case r.spec.GetForce():
		plan.Notes = append(plan.Notes, "forced although the old reign may not be over: "+why)
		return plan, recovery.Unproven, nil
	}
	return plan, recovery.Unproven, errcode.New(errcode.EvidenceMissing, "whether the reign of term "+
		strconv.FormatUint(r.spec.GetTerm(), 10)+" is over: "+why)
}

// gently ends the reign of a primary that lives in order: it is fenced first, so that the commits under way are acknowledged, and its
// replicas receive what they lack.
func (r *revocation) gently(ctx context.Context) {
	var position string
	err := r.w.Act(ctx, r.old, fenceDetail, func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, gentleTime)
		defer cancel()
		position, _, err = r.fenceByAgent(ctx, r.seen, 0)
		return err
	})
	r.tried = true
	if err != nil {
		return
	}
	r.ending.Fenced, r.ev.Demoted = true, &position
}

// closeServer closes a server that takes writes and has no agent, while its commits are still acknowledged, so that no client is left in doubt.
func (r *revocation) closeServer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, gentleTime)
	defer cancel()
	for i := 0; i < len(r.replicas) && r.primary != nil && !r.ending.Closed && ctx.Err() == nil; i++ {
		r.ending.Closed = r.fenceFromOutside(ctx, r.primary, i, closeTime)
	}
}

// stopReceiver stops one replica's receiver.
func (r *revocation) stopReceiver(ctx context.Context, alias string, demoted *string) {
	var got recovery.Received
	// The longest that a promise can bind. Agents of an older release confirm nobody's reign, but its primary goes on for as long after it has
	// seen that they replicate from it.
	bound := reign.Promise
	err := r.w.Act(ctx, alias, stopDetail, func(ctx context.Context) error {
		if demoted != nil {
			waiting, cancel := context.WithTimeout(ctx, gentleTime)
			_ = reach(waiting, r.seen, alias, *demoted) // what it has in the end is what counts
			cancel()
		}
		ctx, cancel := context.WithTimeout(ctx, stopTime)
		defer cancel()
		resp, err := r.seen.Agent(alias).StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: r.spec.Term}))
		if err != nil {
			return err
		}
		got = recovery.Received{Received: resp.Msg.Received, Applied: resp.Msg.Applied, Owed: resp.Msg.Owed, Incomplete: resp.Msg.GetIncomplete()}
		if resp.Msg.ConfirmedFor != nil {
			bound = resp.Msg.GetConfirmedFor().AsDuration()
		}
		return nil
	})
	if err != nil {
		got.Err = err.Error()
	}
	revoked := reign.Revocation{At: time.Now(), BoundFor: &bound}
	known := r.seen.Tablets[alias]
	if err == nil && known.Status.GetServer().GetVersion() == "" { // it was busy or just starting when all were asked, and without its word nobody may reign
		asking, cancel := context.WithTimeout(ctx, askTime)
		if resp, err := r.seen.Agent(alias).GetFullStatus(asking, connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err == nil {
			known.Status, known.Unreachable = resp.Msg.GetStatus(), ""
		}
		cancel()
	}
	r.tell(ctx, func() {
		r.known.Tablets[alias] = known
		r.ev.Stopped[alias] = got
		if err == nil || answered(err) && r.leases(alias) {
			r.ending.Revocations[alias] = revoked
		}
	})
}

// leases says whether a tablet's agent is known to be of a release with leases: as a primary's it closes its server when it has none. As a
// replica's it is asked by the primary for its word, and never gives it again once it was told to stop its receiver, whatever its server does. Of
// an older one the primary counts on what it sees: that its server goes on receiving.
func (r *revocation) leases(alias string) bool {
	t := r.seen.Tablets[alias]
	return evidence.HoldsLeases(evidence.Observation{Record: t.Record, Status: t.Status})
}

// answered says whether an agent has answered that it could not do something to its server. It has written down before what was
// wanted of it, and goes by that: that the reign is not to be opened again, or not to be confirmed. That holds for all releases.
func answered(err error) bool {
	code := connect.CodeOf(err)
	return connect.IsWireError(err) && (code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded)
}

// watchLease notes whether somebody holds the lease of the reign.
func (r *revocation) watchLease(ctx context.Context) {
	for rec := range r.Topo.WatchLease(ctx, r.spec.GetKeyspace(), r.spec.GetShard()) {
		var gone, binds time.Time
		if rec == nil {
			gone = time.Now()
			binds = gone.Add(r.leaseBinds(ctx))
		}
		r.tell(ctx, func() { r.ending.LeaseGone, r.ending.LeaseBinds = gone, binds })
	}
}

// leaseBinds asks whether the lease was taken away, by this node or one that did this before, until that is known.
func (r *revocation) leaseBinds(ctx context.Context) time.Duration {
	for {
		boundFor, err := r.Topo.LeaseBinds(ctx, r.spec.GetKeyspace(), r.spec.GetShard(), r.spec.GetTerm())
		if err == nil || !sleep(ctx, pause) {
			return boundFor
		}
	}
}

// takeLeaseAway ends the lease of a primary that renews it, and that nobody reaches. Its agent closes the server when it finds that out, or at the latest
// when the lease that it counts on would have ended.
func (r *revocation) takeLeaseAway(ctx context.Context) {
	_ = r.w.Act(ctx, r.old, "take its lease away: it renews that, and nobody reaches it", func(ctx context.Context) error {
		bar, err := r.Topo.Grant(ctx, barTime)
		if err != nil {
			return err
		}
		return r.Topo.TakeLeaseAway(ctx, r.spec.GetKeyspace(), r.spec.GetShard(), r.spec.GetTerm(), bar, r.w.Fence()...)
	})
}

// ask asks all agents how their servers are, but not that of the old primary if its host does not even answer a knock: nobody is to
// be waited for then, because an agent that is silent and holds no lease has closed its server.
func (r *revocation) ask(ctx context.Context) {
	primary, registered := r.seen.Tablets[r.old]
	silent, found := r.foundDead(), func() {}
	var wg sync.WaitGroup
	if registered && !silent {
		wg.Go(func() { silent, found = r.knock(ctx) })
	}
	r.seen.AskReplicas(ctx, askTime)
	wg.Wait()
	found()
	switch {
	case !registered:
	case silent:
		primary.Unreachable = "its host does not answer"
		r.seen.Tablets[r.old] = primary
	default:
		r.seen.AskOne(ctx, askTime, r.old)
	}
	r.known = r.seen.Shard
	r.known.Tablets = maps.Clone(r.seen.Tablets)
}

// foundDead says that whoever began this has just heard nothing of the old primary's host, so that nobody need wait for a knock; who goes on with
// it later has not. If it is back by now fence ends its reign. Where commits need no acknowledgement its replicas should receive the rest first.
func (r *revocation) foundDead() bool {
	return r.primary != nil && !r.alone && r.w.Attempt() == 1 && r.spec.GetCause() == string(analysis.PrimaryHostDead)
}

// knock finds out whether somebody listens at the agent of the old primary, and says whether not even its host answers. Where commits need no
// acknowledgement it looks at the server too: if that greets, it is the agent alone that is silent and may stand still, so fence
// has to close the server. What it has found is to be put in.
func (r *revocation) knock(ctx context.Context) (silent bool, found func()) {
	bounded, cancel := context.WithTimeout(ctx, knockTime)
	defer cancel()
	greets := make(chan bool, 1) // at the same time, since a silent agent takes all of it
	go func() { greets <- r.alone && r.Greets(bounded, address(r.primary, r.primary.GetMysqlPort())) }()
	if r.Refused(bounded, address(r.primary, r.primary.GetAgentPort())) {
		return false, func() {} // fence goes on to its server
	}
	silent = bounded.Err() != nil
	there := <-greets
	return silent, func() {
		if r.ending.Greets = there; !there && r.ending.AgentGone == fact.Unknown {
			r.ending.AgentGone = fact.False
		}
	}
}

// watchGreeting notes when the old primary's server greets after all: it stood still or was cut off at the knock, and is back before the lease has ended.
func (r *revocation) watchGreeting(ctx context.Context) {
	for sleep(ctx, pause) {
		bounded, cancel := context.WithTimeout(ctx, knockTime)
		there := r.Greets(bounded, address(r.primary, r.primary.GetMysqlPort()))
		cancel()
		if there {
			r.tell(ctx, func() { r.ending.Greets = true })
			return
		}
	}
}

// fence tries to end the reign at the old primary itself, until it has or is told to stop: by its agent, or else at its server.
func (r *revocation) fence(ctx context.Context) {
	primary, registered := r.seen.Tablets[r.old]
	if !registered {
		r.tell(ctx, func() { r.tried, r.ending.AgentGone = true, fact.False })
		return
	}
	closed := r.ending.Closed
	for i := 0; ; i++ {
		_, revision, leaseErr := r.Topo.Lease(ctx, r.spec.GetKeyspace(), r.spec.GetShard())
		what, position := r.fenceOnce(ctx, primary.Record)
		if what == allGone && (leaseErr != nil && !errors.Is(leaseErr, topo.ErrNotFound)) {
			what = agentGone // without the lease's revision its death is no proof
		}
		if (what == silent || what == agentGone) && !closed {
			closed = r.fenceFromOutside(ctx, primary.Record, i, 0)
		}
		closedByNow := closed // the next attempt may be under way when this is put in
		r.tell(ctx, func() {
			r.tried = true
			r.ending.AgentGone, r.ending.Closed = fact.Of(what == agentGone), closedByNow
			switch what {
			case fenced:
				r.ending.Fenced, r.ev.Demoted = true, position
			case allGone:
				r.ending.Dead, r.leaseRevision = true, revision
			}
		})
		if what == fenced || what == allGone || !sleep(ctx, pause) {
			return
		}
	}
}

// standing is what came of an attempt to fence the old primary.
type standing uint8

const (
	silent    standing = iota // its agent does not answer
	trying                    // its agent knows that it must not reign, and has not closed its server yet
	fenced                    // its server is closed or down, and its agent does not open it in this term again
	agentGone                 // nobody listens at its agent
	allGone                   // and nobody at its server
)

// fenceOnce returns the final position too, if the agent has told it.
func (r *revocation) fenceOnce(ctx context.Context, primary *topov1.Tablet) (standing, *string) {
	ctx, cancel := context.WithTimeout(ctx, fenceTime)
	defer cancel()
	position, _, err := r.fenceByAgent(ctx, r.seen, 0)
	switch {
	case err == nil:
		r.w.Note(r.old, "its agent has fenced it")
		return fenced, &position
	case answered(err) && !r.down(ctx):
		return trying, nil
	case answered(err):
		r.w.Note(r.old, "its server is down, and its agent does not open it in this term again")
		return fenced, nil
	case !errors.Is(err, syscall.ECONNREFUSED):
		return silent, nil
	case r.serverRefuses(ctx, primary):
		r.w.Note(r.old, "nobody listens at its server and its agent, and their host says so")
		return allGone, nil
	}
	return agentGone, nil
}

// serverRefuses says whether a tablet's host answers that nobody listens at its server.
func (j *job) serverRefuses(ctx context.Context, t *topov1.Tablet) bool {
	return j.Refused(ctx, address(t, t.GetMysqlPort()))
}

// address is that of a port on a tablet's host.
func address(t *topov1.Tablet, port uint32) string {
	return net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(port), 10))
}

// down says whether the agent of the old primary sees that its server does not run, or only comes up: it comes up closed.
func (r *revocation) down(ctx context.Context) bool {
	resp, err := r.seen.Agent(r.old).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return false
	}
	sv := resp.Msg.GetStatus().GetServer()
	return sv != nil && sv.Responding != nil && !sv.GetResponding() && (sv.Running != nil && !sv.GetRunning() || sv.GetStarting())
}

// fenceFromOutside has the old primary's server closed over SQL: by the agents of the replicas in turn, which give writes under way patience to end, and by
// this node itself.
func (r *revocation) fenceFromOutside(ctx context.Context, primary *topov1.Tablet, attempt int, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, fenceTime)
	defer cancel()
	if turn := attempt % (len(r.replicas) + 1); turn < len(r.replicas) {
		by := r.replicas[turn]
		resp, err := r.seen.Agent(by).FenceServer(ctx, connect.NewRequest(&tabletv1.FenceServerRequest{Term: r.spec.Term, Alias: &r.old, Patience: durationpb.New(patience)}))
		if err != nil {
			r.touched(ctx, wasOpen(err))
			return false
		}
		r.touched(ctx, resp.Msg.GetWasOpen())
		if !resp.Msg.GetReadOnly() && !r.seen.BlockedIsClosed() {
			return false
		}
		r.w.Note(r.old, "the agent of "+by+" has closed its server")
		return true
	}
	if r.Fence == nil {
		return false
	}
	open, err := r.Fence(ctx, primary)
	r.touched(ctx, open)
	if err != nil && !(errors.Is(err, fence.ErrBlocked) && r.seen.BlockedIsClosed()) {
		return false
	}
	r.w.Note(r.old, "this control node has closed its server")
	return true
}

// wasOpen says whether a server was open that an agent has failed to fence, which may have left it without clients, or closed. Agents of older
// releases do not say.
func wasOpen(err error) bool {
	failed := (*connect.Error)(nil)
	if !errors.As(err, &failed) {
		return false
	}
	for _, detail := range failed.Details() {
		if v, err := detail.Value(); err == nil {
			if how, ok := v.(*tabletv1.FenceServerResponse); ok {
				return how.GetWasOpen()
			}
		}
	}
	return false
}

// touched notes that somebody has closed the old primary's server, or failed in the middle of it, and whether that was open: then it is to
// be opened again if the reign does not end after all.
func (r *revocation) touched(ctx context.Context, wasOpen bool) {
	if !wasOpen {
		return
	}
	if err := errors.Join(r.w.Set(factClosed, workflow.Time(time.Now())), r.w.Save(ctx)); err != nil {
		r.w.Note(r.old, "it is not on record that it was open: "+err.Error())
	}
}

// Greets says whether a server sends anything to who connects to an address, as servers do before they are asked: one that stands still
// does not.
func Greets(ctx context.Context, addr string) bool {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	defer c.Close()
	if end, ok := ctx.Deadline(); ok && c.SetReadDeadline(end) != nil {
		return false
	}
	n, _ := c.Read(make([]byte, 1)) // an error is silence
	return n > 0
}

// Refused says whether a host answers that nobody listens at one of its ports.
func Refused(ctx context.Context, addr string) bool {
	c, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	_ = c.Close() // it was opened to see that somebody listens
	return false
}
