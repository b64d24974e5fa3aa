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

// Role is the role that the agent must give its server.
type Role int

// The server roles.
const (
	// RoleUnknown leaves the server untouched, because the shard record has not been read or is
	// older than a term the agent has seen.
	RoleUnknown Role = iota
	// RoleFenced keeps the server fenced, because it has no source to replicate from.
	RoleFenced
	// RolePrimary makes the server the writable primary.
	RolePrimary
	// RoleReplica makes the server a read-only replica.
	RoleReplica
)

// DesiredState is a server's role together with its settings.
type DesiredState struct {
	Role   Role
	Reason string
	Term   uint64
	// Primary is the alias of the shard's primary.
	Primary string
	// Host and Port are the replication source. They apply to RoleReplica.
	Host string
	Port uint32
	// Acks is true if the server sends semi-sync ACKs. It applies to RoleReplica.
	Acks bool
	// SemiSync is true if commits must wait for an ACK. DurabilityNone is true if the keyspace's
	// policy disables semi-sync altogether. Both apply to RolePrimary.
	SemiSync, DurabilityNone bool
	// LockAppAccount is true if the shard is not serving, so that applications must be locked out.
	// It applies to RolePrimary.
	LockAppAccount bool
	// TemporarySource is true if the source is not the shard's primary. It applies to RoleReplica.
	TemporarySource bool
}

// ComputeDesiredState derives a tablet's desired state from the topology and the agent's persistent
// state. It is a pure function.
func ComputeDesiredState(
	alias string, view *topo.ShardView, keyspace *topov1.Keyspace, s statefile.State,
) DesiredState {
	if view == nil {
		return DesiredState{Role: RoleUnknown, Reason: "the topology has not been read yet"}
	}
	shard := view.Shard
	if shard.GetTerm() == 0 || shard.GetPrimary() == "" {
		return DesiredState{Role: RoleFenced, Reason: "the shard has no primary yet", Term: s.Term}
	}
	d := DesiredState{Term: shard.GetTerm(), Primary: shard.GetPrimary()}
	if d.Term < s.Term {
		d.Reason = fmt.Sprintf("the shard record is in term %d, but this tablet has already seen term %d",
			d.Term, s.Term)
		return d
	}
	if d.Primary == alias {
		if s.Demoted(d.Term) {
			d.Role, d.Reason = RoleFenced, fmt.Sprintf("the primary of term %d was demoted", d.Term)
			return d
		}
		d.Role, d.SemiSync = RolePrimary, durability.SemiSync(keyspace, view.Tablets, alias)
		d.DurabilityNone, d.LockAppAccount = keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE,
			IsNonServing(shard)
		return d
	}
	source, ok := view.Tablets[d.Primary]
	if !ok || source.GetHost() == "" || source.GetMysqlPort() == 0 {
		d.Role, d.Reason = RoleFenced, fmt.Sprintf("the primary %s has no complete record in the topology", d.Primary)
		return d
	}
	d.Role, d.Host, d.Port = RoleReplica, source.GetHost(), source.GetMysqlPort()
	d.Acks = slices.Contains(durability.Ackers(keyspace, view.Tablets, d.Primary), alias)
	return d
}

// TempSource is a source that a replica uses instead of the shard's primary during a reparent. It
// either has transactions that the replica lacks or is about to become primary.
type TempSource struct {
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
func (d DesiredState) WithTempSource(source *TempSource, now time.Time) DesiredState {
	if source == nil || d.Role != RoleReplica || source.Term != d.Term || source.Source == d.Primary ||
		now.After(source.Until) {
		return d
	}
	d.Host, d.Port, d.Acks, d.TemporarySource = source.Host, source.Port, source.Acks, true
	return d
}

// IsNonServing reports whether a shard is not serving. Records from old releases lack the field and
// count as serving.
func IsNonServing(shard *topov1.Shard) bool {
	return shard != nil && shard.Serving != nil && !shard.GetServing()
}

// Describe returns a human-readable explanation of the desired state.
func (d DesiredState) Describe() string {
	if d.Role == RolePrimary {
		return "it is the designated primary"
	}
	return d.Reason
}
