package agent

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/memory"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// task is what the agent has to do with its server.
type task int

const (
	// taskHold means: touch nothing, the knowledge is missing or another has the word.
	taskHold task = iota
	// taskFence means: keep closed to writes; there is nobody to replicate from.
	taskFence
	// taskReign means: be the writable primary.
	taskReign
	// taskFollow means: be a read-only replica.
	taskFollow
)

// duty is a task with its particulars.
type duty struct {
	task task
	why  string
	term uint64
	// primary is the alias of who reigns.
	primary string
	// host and port are the primary's server, with taskFollow.
	host string
	port uint32
	// acks says whether this replica acknowledges commits, with taskFollow.
	acks bool
	// semiSync says whether commits wait for an acknowledgement, with taskReign; never that nobody wants that.
	semiSync, never bool
	// closed says that applications are kept out, with taskReign: the shard does not serve.
	closed bool
	// aside says that the source is not the primary, with taskFollow.
	aside bool
}

// decide reads the duty of a tablet off the topology. It is pure: the same view gives the same duty.
func decide(alias string, view *topo.ShardView, keyspace *topov1.Keyspace, s memory.State) duty {
	if view == nil {
		return duty{task: taskHold, why: "the topology has not been read yet"}
	}
	shard := view.Shard
	if shard.GetTerm() == 0 || shard.GetPrimary() == "" {
		return duty{task: taskFence, why: "the shard has no primary yet", term: s.Term}
	}
	d := duty{term: shard.GetTerm(), primary: shard.GetPrimary()}
	if d.term < s.Term {
		d.why = fmt.Sprintf("the shard's record is of term %d, and term %d was announced", d.term, s.Term)
		return d
	}
	if d.primary == alias {
		if s.Demoted(d.term) {
			d.task, d.why = taskFence, fmt.Sprintf("the reign of term %d was ended by a demotion", d.term)
			return d
		}
		d.task, d.semiSync = taskReign, durability.SemiSync(keyspace, view.Tablets, alias)
		d.never, d.closed = keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE, idle(shard)
		return d
	}
	source, ok := view.Tablets[d.primary]
	if !ok || source.GetHost() == "" || source.GetMysqlPort() == 0 {
		d.task, d.why = taskFence, fmt.Sprintf("the primary %s has no complete record in the topology", d.primary)
		return d
	}
	d.task, d.host, d.port = taskFollow, source.GetHost(), source.GetMysqlPort()
	d.acks = slices.Contains(durability.Ackers(keyspace, view.Tablets, d.primary), alias)
	return d
}

// detour is a source that a replica was told to follow instead of its shard's primary: what that one lacks can be fetched there, or it
// reigns next.
type detour struct {
	// until is when it ends: who told so may be dead.
	until  time.Time
	term   uint64
	source string
	host   string
	port   uint32
	acks   bool
}

// by returns the duty with the source of the detour, if that is still of its term and leads elsewhere.
func (d duty) by(way *detour, now time.Time) duty {
	if way == nil || d.task != taskFollow || way.term != d.term || way.source == d.primary || now.After(way.until) {
		return d
	}
	d.host, d.port, d.acks, d.aside = way.host, way.port, way.acks, true
	return d
}

// idle says whether a shard does not serve. Records of old releases that do not say it are of shards that do.
func idle(shard *topov1.Shard) bool {
	return shard != nil && shard.Serving != nil && !shard.GetServing()
}
