package reconcile

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	taskShards       = reconcilev1.Task_TASK_SHARDS
	taskTablets      = reconcilev1.Task_TASK_TABLETS
	taskDurability   = reconcilev1.Task_TASK_DURABILITY
	taskSchedule     = reconcilev1.Task_TASK_SCHEDULE
	taskPrimaries    = reconcilev1.Task_TASK_PRIMARIES
	taskPrimaryCells = reconcilev1.Task_TASK_PRIMARY_CELLS
	taskBackup       = reconcilev1.Task_TASK_BACKUP
	taskUnregistered = reconcilev1.Task_TASK_UNREGISTERED
	taskDelete       = reconcilev1.Task_TASK_DELETE
)

// keyspace is a pass's view of one keyspace.
type keyspace struct {
	*pass
	name string
	// want is nil if the spec lacks the keyspace.
	want   *spec.Keyspace
	seen   *Keyspace
	state  *reconcilev1.Keyspace
	shards map[string]*shard
	// primariesIn counts by cell the primaries of the shards that serve, or will after a reshard.
	primariesIn map[string]int
}

// keyspaces returns the declared keyspaces in the spec's order, followed by all others.
func (p *pass) keyspaces() []*keyspace {
	var list []*keyspace
	byName := map[string]*keyspace{}
	add := func(name string) *keyspace {
		if byName[name] == nil {
			byName[name] = &keyspace{
				pass: p, name: name, want: p.spec.Keyspace(name), state: stateOf(p.Record, name),
				seen:   cmp.Or(p.cluster.Keyspaces[name], &Keyspace{}),
				shards: map[string]*shard{}, primariesIn: map[string]int{},
			}
			list = append(list, byName[name])
		}
		return byName[name]
	}
	for _, k := range p.spec.Keyspaces {
		add(k.Name)
	}
	for _, name := range slices.Concat(sortedKeys(p.cluster.Keyspaces), sortedKeys(p.Record.GetKeyspaces())) {
		k := add(name)
		for shard := range k.seen.Shards {
			k.shard(shard)
		}
	}
	for _, m := range filter(p.members, (*member).isTablet) {
		s := add(m.GetInstance().GetKeyspace()).shard(m.GetInstance().GetShard())
		if m.GetPhase() == retired || m.GetUnregistered() {
			s.former = append(s.former, m)
		} else {
			s.members = append(s.members, m)
		}
	}
	return list
}

func stateOf(rec *reconcilev1.Record, keyspace string) *reconcilev1.Keyspace {
	if rec.Keyspaces == nil {
		rec.Keyspaces = map[string]*reconcilev1.Keyspace{}
	}
	if rec.Keyspaces[keyspace] == nil {
		rec.Keyspaces[keyspace] = &reconcilev1.Keyspace{}
	}
	return rec.Keyspaces[keyspace]
}

func addTask(state *reconcilev1.Keyspace, task reconcilev1.Task) {
	if !slices.Contains(state.GetTasks(), task) {
		state.Tasks = append(state.Tasks, task)
	}
}

func (k *keyspace) has(task reconcilev1.Task) bool { return slices.Contains(k.state.GetTasks(), task) }

func (k *keyspace) finish(task reconcilev1.Task) {
	k.state.Tasks = slices.DeleteFunc(k.state.Tasks, func(t reconcilev1.Task) bool { return t == task })
}

func (k *keyspace) shard(name string) *shard {
	if k.shards[name] == nil {
		k.shards[name] = &shard{
			pass: k.pass, keyspace: k, name: name, path: k.name + "/" + name,
			seen: cmp.Or(k.seen.Shards[name], &Shard{}),
		}
	}
	return k.shards[name]
}

// selectShards returns the shards that keep accepts, in key range order.
func (k *keyspace) selectShards(keep func(*shard) bool) []*shard {
	var out []*shard
	for _, name := range sortedKeys(k.shards) {
		if keep(k.shards[name]) {
			out = append(out, k.shards[name])
		}
	}
	slices.SortStableFunc(out, func(a, b *shard) int { return topo.CompareShards(a.name, b.name) })
	return out
}

func (k *keyspace) reconcile() {
	if k.has(taskDelete) {
		k.delete()
		return
	}
	k.releaseKept()
	k.retireUnregistered()
	k.retireShards()
	switch {
	case k.seen.Restore != nil:
		k.followRestore()
		return
	case k.seen.Record == nil && k.want == nil:
		delete(k.Record.Keyspaces, k.name)
		return
	case k.seen.Record == nil:
		k.create()
		return
	case k.want == nil:
		k.note(drift, k.name, "the spec lacks this keyspace, which keeps running; add it, or confirm its deletion "+
			"with `pelorus apply --delete-keyspace %s`", k.name)
	default:
		k.reconcileDurability()
		k.reconcileTrashPeriod()
		k.reconcilePrimaryCells()
		k.reconcileLayout()
	}

	shards := k.selectShards(func(s *shard) bool {
		return s.seen.Record != nil && !slices.Contains(k.state.GetRetiring(), s.name)
	})
	k.publishVacating(shards)
	allPlaced := true
	for _, s := range shards {
		if primary := s.primary(); primary.Record != nil && s.willServe() {
			k.primariesIn[primary.Record.GetCell()]++
		}
		s.advanceMembers()
		s.reviewMove()
		if !s.addTablets() {
			allPlaced = false
		}
	}
	isSettled := allPlaced && len(shards) > 0
	for _, s := range shards {
		switch {
		case s.seen.Record.GetTerm() > 0:
			if s.nextDisruption() {
				isSettled = false
			}
		case s.isEnforced():
			isSettled = false
			// While no shard has a primary, a spec with too many shards can still be corrected.
			isReplacingShards := k.has(taskShards) && !k.hasData()
			if allPlaced && !isReplacingShards {
				s.elect()
			}
		}
	}
	if k.want == nil {
		return
	}
	if isSettled && !k.has(taskShards) && !k.has(taskPrimaryCells) {
		k.finish(taskTablets)
		k.spreadPrimaries()
	}
	if !slices.ContainsFunc(shards, func(s *shard) bool { return s.serves() && s.seen.Record.GetTerm() == 0 }) {
		k.reconcileBackups(isSettled)
	}
}

// create creates the keyspace or the shards that it lacks.
func (k *keyspace) create() {
	if !k.has(taskShards) {
		k.note(drift, k.name, "the keyspace was deleted by hand")
		return
	}
	if !k.mayCreate(k.want.Shards.Ranges) {
		return
	}
	addTask(k.state, taskTablets)
	from := k.want.Restore
	if from.Keyspace == "" || k.seen.Record != nil {
		req := &controlv1.CreateKeyspaceRequest{Name: &k.name, Shards: k.want.Shards.Ranges, IfNotExists: new(true)}
		req.PrimaryCells = k.spec.PrimaryCells
		if k.want.Durability != "" {
			req.Durability = k.want.DurabilityPolicy().Enum()
		}
		k.call(k.name, req, "create the keyspace with %s", describeShards(k.want.Shards.Ranges))
		return
	}

	if k.state.GetRestoreStarted() {
		k.note(failed, k.name, "its restore has failed or was canceled; see `pelorus workflow list --all`, and "+
			"try again with `pelorus apply --correct-drift`")
		return
	}
	if !k.controlsHaveStorage() {
		return
	}
	if k.call(k.name, RestoreRequest(k.want), "restore it from the backups of %s", from.Keyspace) {
		k.state.RestoreStarted = new(true)
	}
}

// RestoreRequest returns the request that creates a keyspace with the key "restore".
func RestoreRequest(k *spec.Keyspace) *controlv1.RestoreBackupRequest {
	from := k.Restore
	restore := &backupv1.RestoreSpec{
		Keyspaces: []string{from.Keyspace}, Into: &k.Name,
		Source: &backupv1.Source{Url: &from.URL, Cluster: &from.Cluster},
	}
	if at, err := time.Parse(time.RFC3339, from.ToTime); err == nil {
		restore.ToTime = timestamppb.New(at)
	}
	return &controlv1.RestoreBackupRequest{Spec: restore, By: new(Requester)}
}

// mayCreate reports whether no tablet of an earlier shard with one of the names can still run. Its
// agent would join the new shard with the old one's data and term.
func (k *keyspace) mayCreate(names []string) bool {
	for _, name := range names {
		s := k.shard(name)
		if s.seen.Record != nil {
			continue
		}
		for _, m := range s.former {
			if !m.isStopped() || m.tablet.Record != nil {
				k.note(waiting, s.path, "%s, a tablet of an earlier shard with this name, must stop first", m.name())
				return false
			}
		}
	}
	return true
}

// followRestore gives each shard of a restore one tablet. The replicas are cloned from it later.
func (k *keyspace) followRestore() {
	if k.want == nil {
		return
	}
	k.state.RestoreStarted = new(true)
	k.noteWorkflow(k.seen.Restore)
	// The ranges of the backup were unknown when the spec was applied.
	if restored := inRangeOrder(k.seen.RestoredShards); k.want.IsIncremental() && isLayout(restored) {
		k.state.Shards = resize(restored, len(k.want.Shards.Ranges), nil)
	}
	for _, name := range k.seen.RestoredShards {
		s := k.shard(name)
		s.advanceMembers()
		if len(s.members)+len(s.seen.Tablets) > 0 {
			continue
		}
		if m, obstacle := s.addTablet(replica, k.primaryCellsFirst(k.cells()), ""); m == nil {
			k.note(waiting, s.path, "cannot add a tablet: %s", obstacle)
		}
	}
}

func (k *keyspace) delete() {
	if k.seen.Record != nil {
		if k.isBlocked("the deletion", sortedKeys(k.shards)) {
			return
		}
		req := &controlv1.DeleteKeyspaceRequest{Name: &k.name, Recursive: new(true), Force: new(true)}
		k.call(k.name, req, "delete the keyspace")
		return
	}
	for _, name := range sortedKeys(k.shards) {
		k.shards[name].retireAll()
	}
	delete(k.Record.Keyspaces, k.name)
}

// retireShards deletes each old shard's record before it stops the tablets. The API refuses to
// delete a shard that serves or that a workflow uses, however old this pass's observation is.
func (k *keyspace) retireShards() {
	k.state.Retiring = filter(k.state.GetRetiring(), func(name string) bool {
		s := k.shard(name)
		hasData := s.serves() && s.seen.Record.GetTerm() > 0
		switch {
		case k.isCalling(s.path):
			k.note(working, s.path, "delete the shard")
		case s.seen.Record == nil:
			s.retireAll()
			return false
		case hasData || s.seen.Movement != "": // an operator has put it to use
			return false
		case !k.isBlocked("the deletion of "+name, []string{name}):
			req := &controlv1.DeleteShardRequest{
				Keyspace: &k.name, Name: &name, Recursive: new(true), DiscardUndo: new(true), // see releaseKept
			}
			k.call(s.path, req, "delete the shard")
		}
		return true
	})
}

func (k *keyspace) retireUnregistered() {
	for _, name := range sortedKeys(k.shards) {
		s := k.shards[name]
		// It may have the only copy of the data if its keyspace or its primary is gone too.
		isDispensable := k.seen.Record != nil && (s.primary().Healthy || s.seen.Record == nil)
		for _, m := range s.former {
			switch {
			case !m.GetUnregistered() || slices.Contains(k.state.GetRetiring(), name):
			case m.isRemoved(), k.has(taskUnregistered) && isDispensable:
				k.retire(m)
			default:
				k.note(drift, m.name(), "it has no tablet record, but %s still has the tablet", m.GetProvider())
			}
		}
	}
	k.finish(taskUnregistered)
}

// isBlocked reports, with a note, whether one of the shards must be left alone for now.
func (k *keyspace) isBlocked(work string, shards []string) bool {
	for _, name := range shards {
		if obstacle := k.shard(name).seen.obstacle(); obstacle != "" {
			k.note(waiting, k.name, "%s waits: %s", work, obstacle)
			return true
		}
	}
	return false
}

func (k *keyspace) reconcileDurability() {
	have := k.seen.Record.GetDurability()
	want := k.want.DurabilityPolicy()
	// Without the key the policy stays, so that a lost line cannot weaken it. The exception is the
	// reconciler's own stand-in for the default, which has no semi-sync below two replicas.
	isPinned := k.state.GetPinnedDurability() && have == topov1.Durability_DURABILITY_SEMI_SYNC
	switch {
	case k.want.Durability == "" && isPinned && k.want.ReplicaCount() < spec.DefaultReplicas:
		k.setDurability(want, "return to the default durability")
	case k.want.Durability == "":
		k.finish(taskDurability)
	case have == want:
		k.state.PinnedDurability = nil
		k.finish(taskDurability)
	case !k.has(taskDurability):
		k.note(drift, k.name, "its durability is not %s", k.want.Durability)
	case !k.isBlocked("the new durability", sortedKeys(k.shards)):
		k.setDurability(want, "set the durability to "+strings.ToLower(k.want.Durability))
	}
}

// reconcileTrashPeriod needs no task. The change touches no server, so drift is corrected at once.
func (k *keyspace) reconcileTrashPeriod() {
	have := trash.Period(k.seen.Record)
	if want := k.want.TrashPeriod.Or(have); want != have {
		k.call(k.name, &controlv1.UpdateKeyspaceRequest{Name: &k.name, TrashPeriod: durationpb.New(want)},
			"set the trash period to %s", k.want.TrashPeriod)
	}
}

func (k *keyspace) setDurability(policy topov1.Durability, description string) {
	k.call(k.name, &controlv1.UpdateKeyspaceRequest{Name: &k.name, Durability: &policy}, "%s", description)
}

// controlsHaveStorage reports whether no control node has yet to restart with the backup storage.
func (p *pass) controlsHaveStorage() bool {
	return p.spec.Backups.URL == "" || !slices.ContainsFunc(p.members, func(m *member) bool {
		isControl := m.GetInstance().GetRole() == specv1.Role_ROLE_CONTROL && m.GetPhase() != retired
		return isControl && (m.GetPhase() != serving || m.settings().GetBackupUrl() != p.spec.Backups.URL)
	})
}

// reconcileBackups sets the schedule, which then takes the first backup by itself.
func (k *keyspace) reconcileBackups(isSettled bool) {
	declared := k.spec.Backups
	want := &topov1.BackupSchedule{When: &declared.Schedule, Verify: &declared.Verify}
	if declared.Keep > 0 {
		want.Keep = new(uint32(declared.Keep))
	}
	if declared.KeepFor != "" {
		want.KeepFor = durationpb.New(declared.KeepFor.Or(0))
	}
	have := k.seen.Record.GetBackupSchedule()
	isSet := have.GetWhen() == want.GetWhen() &&
		have.GetVerify() == want.GetVerify() &&
		have.GetKeep() == want.GetKeep() &&
		have.GetKeepFor().AsDuration() == want.GetKeepFor().AsDuration()
	// A backup that started now would delay the rollout that gives the tablets their storage.
	canBackUp := k.controlsHaveStorage() && len(k.selectShards((*shard).isRollingOut)) == 0
	isScheduled := isSet || declared.Schedule == ""
	switch {
	case isScheduled && k.has(taskSchedule) && declared.URL != "":
		// Every process starts with a storage that it cannot use, so the rollout proves nothing.
		probe := &controlv1.ListBackupsRequest{Keyspace: &k.name}
		if canBackUp && k.call(k.name+"/backups", probe, "open the backup storage") {
			k.finish(taskSchedule)
		}
	case isScheduled:
		k.finish(taskSchedule)
	case !k.has(taskSchedule):
		k.note(drift, k.name, "its backup schedule differs from the spec")
	case canBackUp:
		req := &controlv1.SetBackupScheduleRequest{Keyspace: &k.name, Schedule: want}
		k.call(k.name, req, "schedule backups at %q", declared.Schedule)
		return
	}

	if k.has(taskBackup) && isSettled && canBackUp {
		req := &controlv1.CreateBackupRequest{Keyspace: &k.name, By: new(Requester)}
		if k.call(k.name, req, "take a backup with the new server version") {
			k.finish(taskBackup)
		}
	}
}

// spreadPrimaries moves one primary at a time to a primary cell that has at least two fewer.
func (k *keyspace) spreadPrimaries() {
	for _, s := range k.selectShards((*shard).serves) {
		candidates := s.candidates(s.primary().Server)
		if !k.spec.SpreadPrimaries || len(candidates) == 0 {
			continue
		}
		from := s.primary().Record.GetCell()
		to := candidates[0].cell()
		switch {
		case k.primariesIn[from]-k.primariesIn[to] < 2, !k.isPrimaryCell(to):
			continue
		case !k.has(taskPrimaries):
			k.note(drift, k.name, "%s has %d of its primaries, and %s has %d", from, k.primariesIn[from], to,
				k.primariesIn[to])
		case !k.isBlocked("spreading the primaries", []string{s.name}):
			s.handOver(candidates[0], "to spread the primaries over the cells")
		}
		return
	}
	// The next candidate may only be reconnecting to the primary that has just moved.
	unhealthy := k.selectShards(func(s *shard) bool { return s.serves() && s.unhealthyTablet(nil) != "" })
	if k.spec.SpreadPrimaries && k.has(taskPrimaries) && len(unhealthy) > 0 {
		k.note(waiting, k.name, "spreading the primaries waits: %s", unhealthy[0].unhealthyTablet(nil))
		return
	}
	k.finish(taskPrimaries)
}
