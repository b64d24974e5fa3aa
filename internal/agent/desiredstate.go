package agent

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// serverRole is the role that the agent must give its server.
type serverRole int

// The server roles.
const (
	// roleUnknown leaves the server untouched, because the shard record has not been read or is
	// older than a term the agent has seen.
	roleUnknown serverRole = iota
	// roleFenced keeps the server fenced, because it has no source to replicate from.
	roleFenced
	// rolePrimary makes the server the writable primary.
	rolePrimary
	// roleReplica makes the server a read-only replica.
	roleReplica
)

// desiredState is a server's role together with its settings.
type desiredState struct {
	Role   serverRole
	Reason string
	Term   uint64
	// Primary is the alias of the shard's primary.
	Primary string
	// Host and Port are the replication source. They apply to roleReplica.
	Host string
	Port uint32
	// Acks is true if the server sends semi-sync ACKs. It applies to roleReplica.
	Acks bool
	// SemiSync is true if commits must wait for an ACK. DurabilityNone is true if the keyspace's
	// policy disables semi-sync altogether. Both apply to rolePrimary.
	SemiSync, DurabilityNone bool
	// Cloning is true if a replica that commits may depend on is being cloned. It applies to
	// rolePrimary.
	Cloning bool
	// LockAppAccount is true if the shard is not serving, so that applications must be locked out.
	// It applies to rolePrimary.
	LockAppAccount bool
	// TemporarySource is true if the source is not the shard's primary. It applies to roleReplica.
	TemporarySource bool
}

// computeDesiredState derives a tablet's desired state from the topology and the agent's persistent
// state. It is a pure function.
func computeDesiredState(
	alias string, view *topo.ShardView, keyspace *topov1.Keyspace, s statefile.State,
) desiredState {
	if view == nil {
		return desiredState{Role: roleUnknown, Reason: "the topology has not been read yet"}
	}
	shard := view.Shard
	if shard.GetTerm() == 0 || shard.GetPrimary() == "" {
		return desiredState{Role: roleFenced, Reason: "the shard has no primary yet", Term: s.Term}
	}
	d := desiredState{Term: shard.GetTerm(), Primary: shard.GetPrimary()}
	if d.Term < s.Term {
		d.Reason = fmt.Sprintf("the shard record is in term %d, but this tablet has already seen term %d",
			d.Term, s.Term)
		return d
	}
	if d.Primary == alias {
		if s.Demoted(d.Term) {
			d.Role, d.Reason = roleFenced, fmt.Sprintf("the primary of term %d was demoted", d.Term)
			return d
		}
		d.Role = rolePrimary
		d.SemiSync = durability.SemiSync(keyspace, view.Tablets, alias)
		d.DurabilityNone, d.LockAppAccount = keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE,
			isNonServing(shard)
		d.Cloning = !d.DurabilityNone && durability.CountRestoring(view.Tablets, alias) > 0
		return d
	}
	source, ok := view.Tablets[d.Primary]
	if !ok || source.GetHost() == "" || source.GetMysqlPort() == 0 {
		d.Role = roleFenced
		d.Reason = fmt.Sprintf("the primary %s has no complete record in the topology", d.Primary)
		return d
	}
	d.Role = roleReplica
	d.Host = source.GetHost()
	d.Port = source.GetMysqlPort()
	d.Acks = slices.Contains(durability.Ackers(keyspace, view.Tablets, d.Primary), alias)
	return d
}

// tempSource is a source that a replica uses instead of the shard's primary during a reparent. It
// either has transactions that the replica lacks or is about to become primary.
type tempSource struct {
	// Until is the expiry time, which guards against a crash of the requesting control node.
	Until  time.Time
	Term   uint64
	Source string
	Host   string
	Port   uint32
	Acks   bool
}

// WithTempSource returns d with its source replaced. It returns d unchanged unless d is a replica
// and source is unexpired, belongs to the same term and is not the primary.
func (d desiredState) WithTempSource(source *tempSource, now time.Time) desiredState {
	if source == nil || d.Role != roleReplica {
		return d
	}
	obsolete := source.Term != d.Term || now.After(source.Until)
	if obsolete || source.Source == d.Primary {
		return d
	}
	d.Host = source.Host
	d.Port = source.Port
	d.Acks = source.Acks
	d.TemporarySource = true
	return d
}

// isNonServing reports whether a shard is known not to serve.
func isNonServing(shard *topov1.Shard) bool {
	return shard != nil && shard.Serving != nil && !shard.GetServing()
}

// Describe returns a human-readable explanation of the desired state.
func (d desiredState) Describe() string {
	if d.Role == rolePrimary {
		return "it is the designated primary"
	}
	return d.Reason
}
