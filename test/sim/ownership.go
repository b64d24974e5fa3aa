package sim

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	// nodesPrefix is the key prefix of control node registrations.
	nodesPrefix = "nodes/"
	// takeoverDelay is how long a workflow must be unchanged before the shard's owner picks it up.
	// The node that started it runs it immediately.
	takeoverDelay = time.Second
)

// register keeps the node's registration alive, as orch.Member does.
func (n *node) register(p *engine.Proc) {
	t := n.w.topology(p)
	var lease topo.LeaseID
	for {
		sent := n.wall()
		var err error
		if lease == 0 {
			var id topo.LeaseID
			if id, err = t.Grant(ctx, orch.RegistrationTTL); err == nil {
				_, err = t.Txn(ctx, nil, []topo.Op{{Key: nodesPrefix + n.Name, Value: []byte(n.Name), Lease: id}})
			}
			if err == nil {
				lease = id
			}
		} else if _, err = t.KeepAlive(ctx, lease); errors.Is(err, topo.ErrNotFound) {
			lease, n.registeredUntil = 0, time.Time{}
			continue
		}
		if err == nil {
			n.registeredUntil = sent.Add(orch.RegistrationTTL - orch.RegistrationTTL/8)
		}
		p.Sleep(orch.RegistrationTTL / 4)
	}
}

// deferToOwner returns why this node does not act on the shard, or "" if it does. It also returns
// how long the node leaves a due recovery to the owner.
func (n *node) deferToOwner() (string, time.Duration) {
	const shardPath = keyspaceName + "/" + shardName
	switch owner := orch.Owner(n.view.nodes, shardPath); {
	case !n.w.spec.ShardOwnership:
		return "", 0
	case !n.wall().Before(n.registeredUntil) || owner == "":
		return "the node's registration may have expired", 0
	case owner != n.Name:
		return owner + " owns the shard", orch.TakeoverDelayFor(n.Name, n.view.nodes, shardPath)
	}
	return "", 0
}

// observedRevision records when a node first saw a workflow's current revision.
type observedRevision struct {
	revision int64
	at       time.Duration
}

// shouldRun reports whether the workflow has pending work and this node should run it.
func (n *node) shouldRun(e topo.WorkflowEntry) bool {
	id := e.Record.GetId()
	if n.busy[id] || workflow.Next(e.Record).Type == workflow.Nothing {
		return false
	}
	if !n.w.spec.ShardOwnership || n.own[id] {
		return true
	}
	if n.seen[id].revision != e.Revision {
		n.seen[id] = observedRevision{e.Revision, n.w.Now()}
	}
	idle := n.w.Now() - n.seen[id].at
	reason, _ := n.deferToOwner()
	var observations []evidence.Observation
	for _, t := range n.w.tablets {
		observations = append(observations, n.streams[t].obs)
	}
	return idle >= takeoverDelay && orch.ShouldResume(reason == "", orch.Partitioned(observations), idle)
}
