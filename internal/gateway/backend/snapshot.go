package backend

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// These limit how long a snapshot waits for a shard before it leaves that shard out.
const (
	// snapshotTimeout applies to a shard with an unresolved transaction. It outlasts the
	// transactions of a hung gateway.
	snapshotTimeout = 45 * time.Second
	// degradedTimeout replaces it while another shard is down, which may be the coordinator.
	degradedTimeout = 3 * time.Second
	// failoverTimeout applies to a shard whose primary has just gone down, and cutoverTimeout to
	// one that has no replica to promote.
	failoverTimeout = 5 * time.Second
	cutoverTimeout  = time.Second
)

// snapshot is the state of a transaction WITH CONSISTENT SNAPSHOT. Its keyspaces join in groups,
// each at one moment. No cross-shard transaction spans two groups. See docs/design/isolation.md.
type snapshot struct {
	began     time.Time
	topology  *discovery.Snapshot // as of began
	keyspaces map[string]bool     // those that have joined
	missing   map[string]error    // why one of their shards was left out, by KEYSPACE/SHARD
	// isLate is true if the transaction may have written before its snapshot; see takeLateSnapshot.
	isLate bool
	// rows is set if the snapshot is for one statement, which reads only those.
	rows footprint.Set
	// failing has the transactions of which the snapshot lacks a part.
	failing []txn.Unresolved

	logPositions map[string]*binlogv1.Position // see SetLogPosition
	isKept       bool                          // see KeepSnapshot
}

func newSnapshot(topology *discovery.Snapshot) *snapshot {
	return &snapshot{began: time.Now(), topology: topology, keyspaces: map[string]bool{}, missing: map[string]error{}}
}

func shardName(sh *discovery.Shard) string { return sh.Keyspace.Name + "/" + sh.Name }

// lacks reports whether a shard was left out. s may be nil.
func (s *snapshot) lacks(sh *discovery.Shard) bool {
	return s != nil && len(s.missing) > 0 && s.missing[shardName(sh)] != nil
}

// check returns an error if a shard should be part of the snapshot and is not. p is its session. s
// and p may be nil.
func (s *snapshot) check(sh *discovery.Shard, p *ShardSession) error {
	if s == nil || !s.keyspaces[sh.Keyspace.Name] {
		return nil
	}
	if s.lacks(sh) {
		name := shardName(sh)
		return errcode.New(errcode.NoSnapshot, "shard "+name+" is not part of it: "+s.missing[name].Error())
	}
	// The shard is new since the snapshot, or its transaction has ended. Beginning there now would
	// show later commits.
	if p == nil || !p.mayBeInTxn() {
		return errcode.New(errcode.NoSnapshot, "the transaction has no snapshot of shard "+shardName(sh))
	}
	return nil
}

// checkSnapshotHas returns an error if a statement on p may read rows of a transaction that is only
// partly in the snapshot.
func (b *Backend) checkSnapshotHas(p *ShardSession, pl *plan.Plan) error {
	s := b.Tx.snapshot
	if s == nil || s.rows != nil { // Pause.Check has compared those
		return nil
	}
	for _, u := range s.failing {
		if u.Shard == p.name() && u.Footprint.Touches(u.Shard, b.rowsReadBy(pl, b.RoutedKeys(pl))) {
			return errcode.New(errcode.NoSnapshot, u.Error())
		}
	}
	return nil
}

// checkMarkersKept returns an error if ks may lack the markers of transactions that it has shared
// with the snapshot's keyspaces since they joined. A reshard copies their rows, but not their
// markers.
func (s *snapshot) checkMarkersKept(ks *discovery.Keyspace) error {
	before := s.topology.Keyspaces[ks.Name]
	if len(s.keyspaces) == 0 || before == nil {
		return nil
	}
	if slices.ContainsFunc(before.Shards, ks.Replaced) {
		return errcode.New(errcode.NoSnapshot, "keyspace "+ks.Name+" has been resharded since the transaction began")
	}
	return nil
}

// startSnapshot begins the transaction now, for WITH CONSISTENT SNAPSHOT. After an error, the
// caller must roll it back.
func (b *Backend) startSnapshot() error {
	scope, snap := b.Route.Scope, b.Route.Snapshot()
	db := snap.Databases[scope.Database]
	// One shard needs no coordination.
	if db != nil && scope.Shard != "" {
		sh := db.Shard(scope.Shard)
		if sh == nil {
			return db.MissingShard(scope.Shard)
		}
		p, err := b.ShardSession(b.WaitContext(), sh, false)
		if err != nil {
			return err
		}
		return b.BeginOn(b.ctx, p)
	}
	b.Tx.snapshot = newSnapshot(snap)
	if db != nil {
		return b.addToSnapshot([]string{db.Keyspace.Name})
	}
	// mysqldump selects its database afterwards, so nothing shows yet what the session will read,
	// unless it has no choice.
	usable := slices.DeleteFunc(snap.KeyspaceNames(), func(name string) bool { return !b.mayUse(name) })
	for name, ks := range snap.Keyspaces {
		if ks.IsSource() && len(ks.Shards) > 0 && b.mayUse(name) {
			usable = append(usable, name)
		}
	}
	if len(usable) > 1 {
		return nil
	}
	return b.addToSnapshot(usable)
}

// extendSnapshot adds the keyspaces whose rows a plan can use to the transaction's snapshot, if it
// has one. No query may be running.
func (b *Backend) extendSnapshot(p *plan.Plan) error {
	s := b.Tx.snapshot
	if s == nil {
		return nil
	}
	var wanted []string
	want := func(database string) {
		if ks := b.Route.Snapshot().KeyspaceOf(database); ks != nil && !s.keyspaces[ks.Name] {
			wanted = append(wanted, ks.Name)
		}
	}
	want(b.Route.Scope.Database) // Tables omits what the database's own routines use
	for _, name := range p.Tables {
		// Servers do not read their metadata from the transaction's snapshot.
		if database, table, _ := strings.Cut(name, "."); table != "information_schema" {
			want(database)
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	// The markers of the transactions that have committed meanwhile may have expired.
	if len(s.keyspaces) > 0 && time.Since(s.began) > redo.PeerLifetime {
		return errcode.New(errcode.NoSnapshot, "the transaction is too old to add keyspace "+wanted[0])
	}
	return b.addToSnapshot(wanted)
}

// mayUse reports whether the user's statements can reach a keyspace, if only through a lookup
// vindex.
func (b *Backend) mayUse(keyspace string) bool {
	bound := b.binding(keyspace)
	if ks := b.cfg.Targets.Current().Keyspaces[keyspace]; bound != nil && ks != nil && ks.IsSource() {
		return slices.ContainsFunc(ks.Import.GetDatabases().GetList(), bound.account.Grants.Sees)
	}
	if bound == nil || len(bound.server.Grants) > 0 {
		return true
	}
	if bound.identity.NoDatabase {
		return false
	}
	for name, db := range b.cfg.Targets.Current().Databases {
		if db.Keyspace.Name == keyspace && bound.server.Sees(name) {
			return true
		}
	}
	return false
}

// addToSnapshot takes a snapshot of the keyspaces, and of those that must share its moment.
func (b *Backend) addToSnapshot(wanted []string) error {
	began := time.Now()
	for n := 1; ; n++ {
		a := b.newSnapshotAttempt(wanted, b.Tx.snapshot.keyspaces)
		err := a.run(time.Since(began))
		if err == nil {
			a.accept()
			return nil
		}
		if a.hasFixedSnapshot {
			return b.Abort(errcode.Wrap(errcode.TxnRolledBack, err, "it could not get one snapshot of all shards"))
		}
		again, repeatable := errors.AsType[*attemptError](err)
		if !repeatable {
			return err
		}
		delay := retry.Backoff{Min: 5 * time.Millisecond, Max: 500 * time.Millisecond}.Delay(n)
		// After snapshotTimeout, an attempt fails only if the whole pause does.
		if time.Since(began) > 2*snapshotTimeout || retry.Sleep(b.WaitContext(), delay) != nil {
			return b.orInterrupted(errcode.New(errcode.NoSnapshot, again.Error()))
		}
	}
}

// attemptError is the failure of an attempt that is worth repeating.
type attemptError struct{ error }

// snapshotAttempt is one attempt to add a group of keyspaces to a snapshot.
type snapshotAttempt struct {
	b        *Backend
	snap     *discovery.Snapshot
	group    []string         // the keyspaces whose commits are paused, sorted
	joined   []string         // those of them that the transaction may read
	sessions []*ShardSession  // of their shards that are up
	down     map[string]error // their other shards, by name
	failed   map[string]error // the sessions that got no consistent snapshot, by name
	failing  []txn.Unresolved
	// taken has the keyspaces that are already part of the snapshot.
	taken map[string]bool
	// hasFixedSnapshot is true once a shard that cannot begin again has taken its snapshot.
	hasFixedSnapshot bool
}

func (b *Backend) newSnapshotAttempt(wanted []string, taken map[string]bool) *snapshotAttempt {
	a := &snapshotAttempt{
		b: b, snap: b.Route.Snapshot(), taken: taken, down: map[string]error{}, failed: map[string]error{},
	}
	pairs := b.cfg.Committer.Peers()
	// A lookup row must be of the same moment as its owner, even if it is committed separately.
	for _, databases := range a.snap.Links.LookupDatabases() {
		owner, lookup := a.snap.KeyspaceOf(databases[0]), a.snap.KeyspaceOf(databases[1])
		if owner != nil && lookup != nil {
			pairs = append(pairs, [2]string{owner.Name, lookup.Name})
		}
	}
	a.group = groupOf(wanted, pairs, a.canJoin)
	for _, name := range a.group {
		if slices.Contains(wanted, name) || b.mayUse(name) {
			a.joined = append(a.joined, name)
		}
	}
	return a
}

// canJoin reports whether a keyspace exists and is not yet part of the snapshot.
func (a *snapshotAttempt) canJoin(keyspace string) bool {
	return a.snap.Keyspaces[keyspace] != nil && !a.taken[keyspace]
}

// groupOf returns the sorted keyspaces that pairs connect with those in start, directly or not. It
// considers only those that are eligible.
func groupOf(start []string, pairs [][2]string, eligible func(string) bool) []string {
	group := map[string]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		name := queue[0]
		if group[name] || !eligible(name) {
			continue
		}
		group[name] = true
		for _, pair := range pairs {
			if pair[0] == name || pair[1] == name {
				queue = append(queue, pair[:]...)
			}
		}
	}
	return slices.Sorted(maps.Keys(group))
}

// run takes the snapshots. waited is how long the earlier attempts have taken.
func (a *snapshotAttempt) run(waited time.Duration) error {
	b := a.b
	for _, name := range a.joined {
		if err := b.Tx.snapshot.checkMarkersKept(a.snap.Keyspaces[name]); err != nil {
			return err
		}
	}
	if err := a.endEarlierTxns(); err != nil {
		return err
	}
	// The connections are opened first, so that the pause of commits is as short as possible.
	if err := a.connect(waited); err != nil {
		return err
	}
	if !a.needsPause() {
		a.begin(txn.Pause{})
	} else if err := a.beginInPause(); err != nil {
		return err
	}

	timeout := snapshotTimeout
	if slices.ContainsFunc(a.shardsOf(a.group), func(sh *discovery.Shard) bool { return !b.Route.Healthy(sh) }) {
		timeout = degradedTimeout
	}
	var again error
	for _, p := range a.sessions {
		reason := a.failed[p.name()]
		if reason == nil {
			continue
		}
		if p.hasWork() {
			return errcode.Wrap(errcode.NoSnapshot, reason, "shard "+p.name()+" cannot take part")
		}
		// The connection may be to a former primary.
		if !p.reserved() {
			b.Drop(p)
		}
		// The server has answered, and would give the same answer again.
		if _, answered := errors.AsType[*wire.MySQLError](reason); answered && !isTransient(reason) {
			return reason
		}
		// A stalled server has already been waited for, and an operator takes longer.
		unresolved, _ := errors.AsType[txn.Unresolved](reason)
		mayEndSoon := waited < timeout && !unresolved.IsFailing && b.Route.Healthy(p.shard)
		if mayEndSoon || usedFormerPrimary(reason) {
			again = &attemptError{fmt.Errorf("%s: %v", p.name(), reason)}
		}
	}
	return again
}

// usedFormerPrimary reports whether an attempt failed because a shard's primary was replaced
// meanwhile. The next attempt uses the new one, so it is worth making however long others took.
func usedFormerPrimary(err error) bool {
	return errors.Is(err, pool.ErrClosed) || errors.Is(err, txn.ErrPrimaryChanged)
}

// isTransient reports whether a server's error is due to its state, and not to the statement.
func isTransient(err error) bool {
	isContended := errno.Is(err, errno.Interrupted, errno.LockWaitTimeout, errno.Deadlock)
	return isContended || isConnBroken(err) || isServerFailure(err)
}

func (a *snapshotAttempt) shardsOf(keyspaces []string) (shards []*discovery.Shard) {
	for _, name := range keyspaces {
		shards = append(shards, a.snap.Keyspaces[name].Shards...)
	}
	return shards
}

// endEarlierTxns rolls back on the joining shards. They can have the snapshots of a failed attempt,
// or a transaction that a statement without tables has begun.
func (a *snapshotAttempt) endEarlierTxns() error {
	isEarlier := func(p *ShardSession) bool {
		keepsWork := p.hasWork() && a.b.Tx.snapshot.isLate
		return p.mayBeInTxn() && !keepsWork && slices.Contains(a.joined, p.shard.Keyspace.Name)
	}
	for _, p := range a.b.Tx.shardSessions {
		if isEarlier(p) && (p.wrote || p.rowLocks) {
			return errcode.New(errcode.NoSnapshot, "the transaction has already used shard "+p.name()+" without it")
		}
	}
	a.b.rollbackMatching(isEarlier)
	return nil
}

// connect gets a session for each joining shard that is up.
func (a *snapshotAttempt) connect(waited time.Duration) error {
	b := a.b
	var again error
	for _, sh := range a.shardsOf(a.joined) {
		var p *ShardSession
		var err error
		if sh.Primary == nil && b.Route.Scope.Primary() { // join would wait for one
			err = errcode.New(errcode.NoPrimary, shardName(sh))
		} else {
			p, err = b.join(b.WaitContext(), &route.BufferState{NoWait: true}, b.InSessionDatabase(a.snap, sh), false)
		}
		if err == nil {
			a.sessions = append(a.sessions, p)
			continue
		}
		// A busy gateway or an invalid setting is no reason to do without the shard.
		hasNoServer := errcode.Has(err, errcode.NoPrimary) || errcode.Has(err, errcode.NoReplica)
		if !hasNoServer && !isServerFailure(err) {
			return err
		}
		a.down[shardName(sh)] = err
		if b.Route.Scope.Primary() && mayReturn(sh, waited) {
			again = &attemptError{err}
		}
	}
	return again
}

// mayReturn reports whether a shard that is down is worth waiting for, because a reparent or a
// cutover may be under way. The first snapshots of an outage thus wait, and later ones do not.
func mayReturn(sh *discovery.Shard, waited time.Duration) bool {
	downFor := waited
	if sh.Primary != nil {
		downFor = max(waited, sh.Primary.DownFor())
		if sh.Primary.Pool.Stalled() != nil {
			return false
		}
	}
	if len(sh.Replicas) == 0 {
		return downFor < cutoverTimeout
	}
	return downFor < failoverTimeout
}

// needsPause reports whether the snapshot could otherwise see a part of a transaction.
func (a *snapshotAttempt) needsPause() bool {
	// Pausing commits would not align replicas.
	if !a.b.Route.Scope.Primary() {
		return false
	}
	// No transaction writes both to the source of an import and to another server.
	sessions := slices.DeleteFunc(slices.Clone(a.sessions), (*ShardSession).isSource)
	if len(sessions) == 0 {
		return false
	}
	// Even one shard needs it if the transaction can read another keyspace, because only the pause
	// finds the markers.
	own := sessions[0].shard.Keyspace.Name
	isOther := func(name string) bool { return name != own && a.b.mayUse(name) }
	return len(sessions) > 1 || slices.ContainsFunc(a.snap.KeyspaceNames(), isOther)
}

// beginInPause calls begin while the group's cross-shard commits are paused.
func (a *snapshotAttempt) beginInPause() error {
	pause, resume, err := a.quiesce()
	if err != nil {
		return err
	}
	a.begin(pause)
	if err := resume(); err != nil {
		return &attemptError{err}
	}
	return nil
}

// pauseCommits is txn.Committer.Quiesce for the keyspaces of a plan.
func (b *Backend) pauseCommits(p *plan.Plan) (_ txn.Pause, resume func() error, _ error) {
	var wanted []string
	for _, database := range p.Databases {
		if ks := b.Route.Snapshot().KeyspaceOf(database); ks != nil {
			wanted = append(wanted, ks.Name)
		}
	}
	// Each failed attempt has found a further keyspace.
	for attempt := 1; ; attempt++ {
		pause, resume, err := b.newSnapshotAttempt(wanted, nil).quiesce()
		if err == nil || attempt == minViewAttempts {
			return pause, resume, err
		}
	}
}

// quiesce is txn.Committer.Quiesce for the group.
func (a *snapshotAttempt) quiesce() (_ txn.Pause, resume func() error, _ error) {
	b := a.b
	// A shard that the transaction does not read can still coordinate a commit on those that it
	// does.
	primaries := txn.Primaries{}
	paused := slices.DeleteFunc(slices.Clone(a.group), topo.IsSourceKeyspace)
	for _, sh := range a.shardsOf(paused) {
		primaries[shardName(sh)] = nil
		if sh.Primary != nil {
			primaries[shardName(sh)] = sh.Primary.Pool
		}
	}
	pause, resume, err := b.cfg.Committer.Quiesce(b.WaitContext(), paused, primaries)
	if err != nil {
		return pause, nil, &attemptError{err}
	}
	if err := a.checkPeers(pause.Peers); err != nil {
		_ = resume() // nothing depends on this pause
		return pause, nil, err
	}
	return pause, resume, nil
}

// checkPeers returns an error if transactions span the group and a keyspace outside it.
func (a *snapshotAttempt) checkPeers(pairs [][2]string) (again error) {
	for _, pair := range pairs {
		inside, peer := pair[0], pair[1]
		// The first such transaction came after the peer's snapshot, which would have found its
		// marker. This snapshot would show the transaction, and that one does not.
		if a.taken[peer] {
			return errcode.New(errcode.NoSnapshot,
				"another transaction has written to keyspaces "+peer+" and "+inside+" since this one began")
		}
		// The committer has noted the pair, so the next attempt includes the peer.
		if a.canJoin(peer) && !slices.Contains(a.group, peer) {
			again = &attemptError{errors.New("transactions also write to keyspace " + peer)}
		}
	}
	return again
}

// begin begins the transaction concurrently on the shards that the pause covers.
func (a *snapshotAttempt) begin(pause txn.Pause) {
	b := a.b
	var requests []request
	for _, p := range a.sessions {
		if err := pause.Check(p.name(), p.server, b.Tx.snapshot.rows); err != nil && !p.isSource() {
			a.failed[p.name()] = err
			continue
		}
		a.failing = append(a.failing, pause.Failing(p.name())...)
		statements := b.beginStatements(p)
		if p.mayBeInTxn() {
			if p.isSource() {
				continue
			}
			statements = []string{txn.SnapshotStep(p.Conn)}
			a.hasFixedSnapshot = true
		}
		last := len(statements) - 1
		// One write sends them all, so the shards take their snapshots at nearly the same time.
		for _, sql := range statements[:last] {
			p.Conn.Prepend(sql)
		}
		requests = append(requests, request{p, p.Conn.Send(b.ctx, []byte(statements[last]))})
	}
	for _, sent := range requests {
		if _, err := sent.Wait(); err != nil {
			a.failed[sent.to.name()] = err
			if !sent.to.hasWork() {
				b.Drop(sent.to)
			}
		} else {
			b.markBegun(sent.to)
		}
	}
}

// accept makes the attempt's keyspaces a part of the snapshot.
func (a *snapshotAttempt) accept() {
	s := a.b.Tx.snapshot
	for _, name := range a.joined {
		s.keyspaces[name] = true
	}
	maps.Copy(s.missing, a.down)
	maps.Copy(s.missing, a.failed)
	s.failing = append(s.failing, a.failing...)
	for _, p := range a.sessions {
		p.unused = !p.hasWork()
		p.mayHaveSnapshot = true
	}
}
