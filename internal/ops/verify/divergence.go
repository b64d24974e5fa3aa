package verify

import (
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// agentTimeout bounds a request to update a divergence record.
const agentTimeout = 10 * time.Second

// verifyReplica compares a replica with the primary and updates its divergence record. A difference
// makes the replica unfit for promotion. Only a complete, uninterrupted comparison clears the
// record.
func (v *shardCheck) verifyReplica(ctx context.Context, t *topov1.Tablet) error {
	c, begin := v.checkpoint, time.Now()
	// A comparison that resumes within this replica does not know what the earlier attempt found.
	selectsAll := len(v.spec.GetTables()) == 0 && v.spec.GetDatabase() == ""
	complete := selectsAll && !c.passed(v.path()+" "+t.GetAlias())
	unverified, skips := c.unverified, c.skips
	v.differs = false
	err := v.compareReplica(ctx, t)
	comparedAll := complete && c.unverified == unverified && c.skips == skips
	if err == nil && comparedAll && !v.differs {
		// A record from after the start of the comparison may describe a difference that it has
		// missed.
		v.setDivergence(ctx, t, &tabletv1.SetDivergenceRequest{OlderThan: durationpb.New(time.Since(begin))})
	}
	return err
}

// checkTerm returns an error if the shard has had a reparent since the attempt began. It must
// follow the reads that have shown a difference. A former primary can keep its connection and lack
// the new primary's writes, and the comparison would then blame the tablet that has the right rows.
func (v *shardCheck) checkTerm(ctx context.Context) error {
	current, _, err := v.Topo.Shard(ctx, v.shard.GetKeyspace(), v.shard.GetName())
	if err != nil {
		return err
	}
	if current.GetTerm() != v.shard.GetTerm() || current.GetPrimary() != v.shard.GetPrimary() {
		return fmt.Errorf("shard %s has had a reparent during the comparison", v.path())
	}
	return nil
}

// markDiverged records the first difference of a replica with its agent.
func (v *shardCheck) markDiverged(ctx context.Context, t *topov1.Tablet, table string) {
	if !v.differs {
		v.differs = true
		v.setDivergence(ctx, t, &tabletv1.SetDivergenceRequest{
			Reason: new("verify found that its table " + table + " differs from that of " + v.shard.GetPrimary()),
		})
	}
}

// setDivergence notes a failure in the workflow, because the comparison itself remains valid.
func (v *shardCheck) setDivergence(ctx context.Context, t *topov1.Tablet, req *tabletv1.SetDivergenceRequest) {
	if v.Agent == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	// The tablet may have restarted at another address during the comparison.
	if current, _, err := v.Topo.Tablet(ctx, t.GetKeyspace(), t.GetShard(), t.GetAlias()); err == nil {
		t = current
	}
	_, err := v.Agent(t).SetDivergence(ctx, connect.NewRequest(req))
	if err != nil {
		v.work.Note(t.GetAlias(), "its divergence record was not updated: "+err.Error())
	}
}
