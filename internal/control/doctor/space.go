package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"github.com/pelorusdb/pelorus/internal/topo"
)

// nearlyFullPercent is the use of etcd's quota from which the doctor warns.
const nearlyFullPercent = 80

// CheckTopologySpace reports an etcd that has reached its quota, or is about to.
func (f *Findings) CheckTopologySpace(space topo.Space) {
	const hint = "raise the quota or remove records, as docs/runbooks/etcd-full.md describes"
	isNearlyFull := space.QuotaBytes > 0 && space.UsedBytes >= space.QuotaBytes/100*nearlyFullPercent
	switch {
	case space.IsFull:
		f.Add(Failure, "topology_full", "cluster",
			"etcd has reached its quota and refuses writes, so no failover, workflow or journaled DDL can run", hint)
	case isNearlyFull:
		f.Add(Warning, "topology_nearly_full", "cluster", fmt.Sprintf("etcd uses %s of its quota of %s",
			humanize.IBytes(uint64(space.UsedBytes)), humanize.IBytes(uint64(space.QuotaBytes))), hint)
	}
}
