package sim

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/share"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	// nodeKeys is where control nodes are registered.
	nodeKeys = "nodes/"
	// ownedAfter is how long nothing must have happened to a workflow until the shard's owner has looked. Who has begun it works on it at once.
	ownedAfter = time.Second
)

// register keeps a node registered, as share.Member does.
func (n *node) register(p *engine.Proc) {
	t := n.w.topology(p)
	var lease topo.LeaseID
	for {
		sent := n.wall()
		var err error
		if lease == 0 {
			var id topo.LeaseID
			if id, err = t.Grant(ctx, share.Life); err == nil {
				_, err = t.Txn(ctx, nil, []topo.Op{{Key: nodeKeys + n.Name, Value: []byte(n.Name), Lease: id}})
			}
			if err == nil {
				lease = id
			}
		} else if _, err = t.KeepAlive(ctx, lease); errors.Is(err, topo.ErrNotFound) {
			lease, n.registered = 0, time.Time{}
			continue
		}
		if err == nil {
			n.registered = sent.Add(share.Life - share.Life/8)
		}
		p.Sleep(share.Life / 4)
	}
}

// elsewhere says why a node does not act on the shard, and for how long it leaves what is due to the one that does.
func (n *node) elsewhere() (string, time.Duration) {
	const thing = keyspaceName + "/" + shardName
	switch owner := share.Owner(n.view.nodes, thing); {
	case !n.w.spec.Shares:
		return "", 0
	case !n.wall().Before(n.registered) || owner == "":
		return "it is not certain to be registered", 0
	case owner != n.Name:
		return owner + " acts", share.PatienceOf(n.Name, n.view.nodes, thing)
	}
	return "", 0
}

// sighting is when a node first saw a workflow as it stands.
type sighting struct {
	revision int64
	at       time.Duration
}

// takes says whether a node works on a workflow that has something to do.
func (n *node) takes(e topo.WorkflowEntry) bool {
	id := e.Record.GetId()
	if n.busy[id] || workflow.Next(e.Record).What == workflow.Nothing {
		return false
	}
	if !n.w.spec.Shares || n.own[id] {
		return true
	}
	if n.seen[id].revision != e.Revision {
		n.seen[id] = sighting{e.Revision, n.w.Now()}
	}
	idle := n.w.Now() - n.seen[id].at
	why, _ := n.elsewhere()
	var heard []evidence.Observation
	for _, t := range n.w.tablets {
		heard = append(heard, n.streams[t].obs)
	}
	return idle >= ownedAfter && share.TakesOver(why == "", share.Deaf(heard), idle)
}
