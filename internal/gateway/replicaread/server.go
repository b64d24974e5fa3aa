package replicaread

import (
	"context"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// probeTimeout is how long a server may take to report its position.
const probeTimeout = 2 * time.Second

// server reads GTID positions on a connection outside the pool limit. Any failure yields the
// unknown position.
type server struct {
	pool   *pool.Pool
	conn   *client.Conn
	flavor *flavor.Flavor
}

// committed returns a position that includes all of a primary's commits. It is unknown while the
// server is read-only, because another server may be taking the shard's writes.
func (s *server) committed(ctx context.Context) gtid.Position {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if position, writable := s.read(ctx, "gtid_binlog_pos"); writable {
		return position
	}
	return gtid.Position{}
}

// applied returns the position that is visible to reads on a replica. It waits up to catchUpTimeout
// for the replica to apply target.
func (s *server) applied(ctx context.Context, target sample) gtid.Position {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	const variable = "gtid_slave_pos" // gtid_binlog_pos advances before the commit is visible
	position, _ := s.read(ctx, variable)
	if position.Known() && target.position.Known() && !target.in(position) {
		// The next read shows the result of the wait.
		_, _, _ = s.conn.QueryAll(ctx, s.flavor.WaitPosition(target.position.String(), catchUpTimeout))
		position, _ = s.read(ctx, variable)
	}
	return position
}

// read returns the position in the given MariaDB variable, or in MySQL's gtid_executed.
func (s *server) read(ctx context.Context, variable string) (_ gtid.Position, writable bool) {
	if !s.connect(ctx) {
		return gtid.Position{}, false
	}
	if !s.flavor.IsMariaDB() {
		variable = "gtid_executed"
	}
	_, rows, err := s.conn.QueryAll(ctx, "SELECT @@GLOBAL."+variable+", @@GLOBAL.read_only LIMIT 1")
	if err != nil || len(rows) != 1 || len(rows[0]) != 2 {
		s.close()
		return gtid.Position{}, false
	}
	position, err := gtid.Parse(s.flavor.Kind(), rows[0][0].String())
	if err != nil || position.Empty() { // a server without GTIDs proves nothing
		return gtid.Position{}, false
	}
	readOnly := rows[0][1].String()
	return position, readOnly == "0" || strings.EqualFold(readOnly, "OFF")
}

func (s *server) connect(ctx context.Context) bool {
	if s.conn != nil {
		return true
	}
	var err error
	if s.conn, err = s.pool.DialUnpooled(ctx, capacity.First, "SET NAMES utf8mb4"); err != nil {
		return false
	}
	if s.flavor, _, err = flavor.Detect(s.conn.ServerVersion()); err != nil {
		s.close()
	}
	return err == nil
}

func (s *server) close() {
	if s.conn != nil {
		_ = s.conn.Close() // the connection is being discarded
		s.conn = nil
	}
}
