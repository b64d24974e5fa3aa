// Package duty says what an agent has to do with its server, by the topology and by what the agent remembers.
//
// It asks no server and reads no clock, and who reigns it only reads off the shard's record.
package duty

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/memory"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// Task is what the agent has to do with its server.
type Task int

// The tasks.
const (
	// Hold means: touch nothing, the knowledge is missing or another has the word.
	Hold Task = iota
	// Fence means: keep closed to writes; there is nobody to replicate from.
	Fence
	// Reign means: be the writable primary.
	Reign
	// Follow means: be a read-only replica.
	Follow
)

// Duty is a task with its particulars.
type Duty struct {
	Task Task
	Why  string
	Term uint64
	// Primary is the alias of who reigns.
	Primary string
	// Host and Port are the primary's server, with Follow.
	Host string
	Port uint32
	// Acks says whether this replica acknowledges commits, with Follow.
	Acks bool
	// SemiSync says whether commits wait for an acknowledgement, with Reign; Never that nobody wants that.
	SemiSync, Never bool
	// Closed says that applications are kept out, with Reign: the shard does not serve.
	Closed bool
	// Aside says that the source is not the primary, with Follow.
	Aside bool
}

// Decide reads the duty of a tablet off the topology. It is pure: the same view gives the same duty.
func Decide(alias string, view *topo.ShardView, keyspace *topov1.Keyspace, s memory.State) Duty {
	if view == nil {
		return Duty{Task: Hold, Why: "the topology has not been read yet"}
	}
	shard := view.Shard
	if shard.GetTerm() == 0 || shard.GetPrimary() == "" {
		return Duty{Task: Fence, Why: "the shard has no primary yet", Term: s.Term}
	}
	d := Duty{Term: shard.GetTerm(), Primary: shard.GetPrimary()}
	if d.Term < s.Term {
		d.Why = fmt.Sprintf("the shard's record is of term %d, and term %d was announced", d.Term, s.Term)
		return d
	}
	if d.Primary == alias {
		if s.Demoted(d.Term) {
			d.Task, d.Why = Fence, fmt.Sprintf("the reign of term %d was ended by a demotion", d.Term)
			return d
		}
		d.Task, d.SemiSync = Reign, durability.SemiSync(keyspace, view.Tablets, alias)
		d.Never, d.Closed = keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE, Idle(shard)
		return d
	}
	source, ok := view.Tablets[d.Primary]
	if !ok || source.GetHost() == "" || source.GetMysqlPort() == 0 {
		d.Task, d.Why = Fence, fmt.Sprintf("the primary %s has no complete record in the topology", d.Primary)
		return d
	}
	d.Task, d.Host, d.Port = Follow, source.GetHost(), source.GetMysqlPort()
	d.Acks = slices.Contains(durability.Ackers(keyspace, view.Tablets, d.Primary), alias)
	return d
}

// Detour is a source that a replica was told to follow instead of its shard's primary: what that one lacks can be fetched there, or it
// reigns next.
type Detour struct {
	// Until is when it ends: who told so may be dead.
	Until  time.Time
	Term   uint64
	Source string
	Host   string
	Port   uint32
	Acks   bool
}

// By returns the duty with the source of the detour, if that is still of its term and leads elsewhere.
func (d Duty) By(way *Detour, now time.Time) Duty {
	if way == nil || d.Task != Follow || way.Term != d.Term || way.Source == d.Primary || now.After(way.Until) {
		return d
	}
	d.Host, d.Port, d.Acks, d.Aside = way.Host, way.Port, way.Acks, true
	return d
}

// Idle says whether a shard does not serve. Records of old releases that do not say it are of shards that do.
func Idle(shard *topov1.Shard) bool {
	return shard != nil && shard.Serving != nil && !shard.GetServing()
}

// Says is the duty in words.
func (d Duty) Says() string {
	if d.Task == Reign {
		return "it is to reign itself"
	}
	return d.Why
}
