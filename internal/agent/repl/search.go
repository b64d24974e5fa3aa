package repl

import (
	"context"
	"fmt"
	"strconv"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// A MariaDB source without a GTID index finds a replica's position by reading a binlog file from
// its start, and sends nothing meanwhile. MySQL sends heartbeats. Every reconnect starts the search
// again, so neither the agent nor slave_net_timeout may take that silence for a lost source. Files
// are normally too small for it to matter, but old ones need not be, and the source may be busy.

// searchNetTimeout is slave_net_timeout while a source is searching.
const searchNetTimeout = 10 * time.Minute

// flowTracker tells whether a receiver's current connection has delivered a transaction or a
// heartbeat, which proves that the source has finished its search.
type flowTracker struct {
	// last is the previous observation, or the zero value if the receiver was not connected.
	last    flowMark
	flowing bool
}

type flowMark struct {
	addr, received string
	heartbeats     uint64
}

// observe takes the next status, which may be nil. The read position is no evidence, because the
// source sends the first events of the file before it searches.
func (t *flowTracker) observe(p *tabletv1.ReplicationStatus) {
	if p == nil { // the server did not answer, which says nothing about its receiver
		return
	}
	var now flowMark
	if p.GetReceiver() == "Yes" && p.Received != nil {
		now = flowMark{address(p.GetSourceHost(), p.GetSourcePort()), p.GetReceived(), p.GetHeartbeats()}
	}
	sameConnection := now.addr != "" && now.addr == t.last.addr
	t.flowing = sameConnection && (t.flowing || now != t.last)
	t.last = now
}

// SourceIsSearching reports whether the source of a silent MariaDB receiver is alive and has a dump
// thread for it. In that case it raises slave_net_timeout, which the server reads when it next
// reconnects, so that the search starts over at most once. RestoreNetTimeout undoes that.
//
// It may run concurrently with other operations.
func (r *Repl) SourceIsSearching(ctx context.Context) (bool, error) {
	if !r.fl.IsMariaDB() {
		return false, nil
	}
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return false, err
	}
	own, err := r.db.Query(ctx, "SELECT @@GLOBAL.server_id, @@GLOBAL.slave_net_timeout")
	if err != nil {
		return false, fmt.Errorf("read slave_net_timeout: %w", err)
	}
	if !r.sourceLists(ctx, Source{Host: text(rs.SourceHost), Port: num(rs.SourcePort)}, own.Text(0, 0)) {
		return false, nil
	}
	current, err := strconv.ParseInt(own.Text(0, 1), 10, 64)
	if err != nil {
		return true, fmt.Errorf("parse slave_net_timeout: %w", err)
	}
	raised := int64(searchNetTimeout / time.Second)
	if current >= raised {
		return true, nil
	}
	r.usualNetTimeout.Store(current)
	r.log.Info("source_searching", "source", address(text(rs.SourceHost), num(rs.SourcePort)),
		"reason", "the source is reading a binlog file to find this replica's position")
	return true, r.setNetTimeout(ctx, raised)
}

// sourceLists reports whether src responds and has a replica with the given server_id.
func (r *Repl) sourceLists(ctx context.Context, src Source, serverID string) bool {
	ctx, cancel := context.WithTimeout(ctx, 4*remoteQueryBudget)
	defer cancel()
	source, _ := r.dialSource(src)
	defer source.Close()
	replicas, err := source.Query(ctx, r.fl.ReplicasQuery())
	if err != nil {
		return false
	}
	for i := range replicas.Rows {
		if replicas.Text(i, 0) == serverID {
			return true
		}
	}
	return false
}

// RestoreNetTimeout gives slave_net_timeout the value that it had before SourceIsSearching raised
// it, if it did. The current connection keeps the long timeout, and the Reconnector watches it.
func (r *Repl) RestoreNetTimeout(ctx context.Context) error {
	usual := r.usualNetTimeout.Load()
	if usual == 0 {
		return nil
	}
	if err := r.setNetTimeout(ctx, usual); err != nil {
		return err
	}
	r.usualNetTimeout.Store(0)
	return nil
}

func (r *Repl) setNetTimeout(ctx context.Context, seconds int64) error {
	return wrap("set slave_net_timeout", r.db.Exec(ctx, fmt.Sprintf("SET GLOBAL slave_net_timeout = %d", seconds)))
}
