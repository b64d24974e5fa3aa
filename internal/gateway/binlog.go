package gateway

import "context"

// watchControlNodes tells the client of merged binlogs where the control nodes are, until ctx is
// done. A cluster that never has such a log is spared the watch.
func (g *gateway) watchControlNodes(ctx context.Context) {
	for {
		changed := g.targets.Changed()
		if len(g.targets.Current().Binlogs) > 0 {
			g.shared.Binlogs.Watch(ctx, g.topo)
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
