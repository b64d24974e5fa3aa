package backend

import (
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/undo/label"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// Labels reports whether the writes of a plan, which may be nil, get a label for the binlog.
func (b *Backend) Labels(p *plan.Plan) bool {
	version := b.cfg.ClusterVersion
	isRowChange := p != nil && p.Class == plan.Write
	return isRowChange && version != nil && version.Active(upgrade.Undo)
}

// Labeled returns a write of plan p as a server gets it.
func (r *Statement) Labeled(p *plan.Plan, sql []byte) []byte {
	if !r.b.Labels(p) {
		return sql
	}
	const usualLabelBytes = 64
	return label.Append(make([]byte, 0, len(sql)+usualLabelBytes), sql, r.b.User, r.Original)
}
