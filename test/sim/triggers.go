package sim

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/orch"
)

// Events that can trigger a fault, in addition to the start and end of each step.
const (
	leaseExpired    = "lease-ends"       // etcd deletes the primary lease
	serverFenced    = "server-closes"    // a server is made read-only
	serverUnfenced  = "server-opens"     // a primary becomes writable
	writesSuspended = "writes-suspended" // a primary suspends writes to donate a clone
)

// cloneTriggers lists the events of a clone that Generate chooses from.
var cloneTriggers = []string{
	stepEnd("check"), stepStart("set type restore"), stepStart("clone"), stepStart("clone"), stepEnd("clone"),
	stepEnd("clone"), stepEnd("install clone"), stepEnd("reset type"), writesSuspended,
}

// triggers lists the events that Generate chooses from. Steps that end or start a primary term are
// repeated to give them more weight.
var triggers = []string{
	stepStart("precheck"), stepStart("revoke"), stepStart("revoke"), stepEnd("revoke"), stepEnd("revoke"),
	stepStart("catch up"), stepEnd("catch up"), stepStart("demote"), stepStart("demote"),
	stepEnd("demote"), stepStart("update shard record"), stepEnd("update shard record"), stepEnd("update shard record"),
	stepStart("promote"),
	stepEnd("promote"), stepStart("repair"), stepEnd("repair"),
	leaseExpired, leaseExpired, serverFenced, serverUnfenced,
}

// stepStart and stepEnd return the trigger names of a step.
func stepStart(step string) string { return strings.ReplaceAll(step, " ", "-") + "-begins" }
func stepEnd(step string) string   { return strings.ReplaceAll(step, " ", "-") + "-ends" }

// trigger schedules the faults that are waiting for the named event.
func (w *world) trigger(name string) {
	w.waiting = slices.DeleteFunc(w.waiting, func(f Fault) bool {
		if f.On != name {
			return false
		}
		w.extendFaultPeriod(w.Now() + f.At + f.For)
		w.After(f.At, func() { w.inject(w.resolve(f)) })
		return true
	})
}

// resolve replaces the roles in a fault's targets with names:
//   - primary: the primary in the shard record
//   - chosen: the most recently selected candidate
//   - other: a tablet that is neither of these
//   - cloned: the tablet of the most recently started clone workflow
//   - acting: the control node that ran the last step
//   - owner: the control node that owns the shard
func (w *world) resolve(f Fault) Fault {
	primary := w.etcd.snapshot().shard.GetPrimary()
	f.Targets = slices.Clone(f.Targets)
	for i, target := range f.Targets {
		switch target {
		case "primary":
			f.Targets[i] = primary
		case "chosen":
			f.Targets[i] = w.other(primary, "")
			if w.chosen != "" {
				f.Targets[i] = w.chosen
			}
		case "other":
			f.Targets[i] = w.other(primary, w.chosen)
		case "cloned":
			f.Targets[i] = cmp.Or(w.cloned, w.other(primary, ""))
		case "acting":
			f.Targets[i] = w.acting
		case "owner":
			f.Targets[i] = orch.Owner(w.nodeNames(), keyspaceName+"/"+shardName)
		}
	}
	return f
}

// other returns the first tablet other than the two given, or the last tablet if there is none.
func (w *world) other(one, two string) string {
	for _, t := range w.tablets {
		if t.alias != one && t.alias != two {
			return t.alias
		}
	}
	return w.tablets[len(w.tablets)-1].alias
}
