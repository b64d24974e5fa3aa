package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// ReplicaReads writes a row and reads it back with read/write splitting. The read must see the
// write, whichever server answers, and replicas must answer some.
func (clients) ReplicaReads(s *soak) client {
	const rows = 16
	s.createSharded("profile", "id int PRIMARY KEY, version bigint NOT NULL")
	for id := range rows {
		s.setUp(s.gateways[0], fmt.Sprintf("INSERT INTO profile VALUES (%d, 0)", id))
	}
	var lastPort atomic.Int64
	l := s.repeat("replica reads", 1, 300*time.Millisecond, func(ctx context.Context, rng *rand.Rand, _, n int) error {
		conn, err := s.gateways[n%len(s.gateways)].Conn(ctx)
		if err != nil {
			return err
		}
		defer conn.Close()
		// The pool is shared with clients that expect to read from the primaries.
		defer conn.ExecContext(ctx, "SET read_splitting = 'off'") //nolint:errcheck // a broken connection is discarded
		id := rng.IntN(rows)
		for _, statement := range []string{
			"SET read_splitting = 'read_your_writes'",
			// An earlier write whose connection broke may still arrive.
			fmt.Sprintf("UPDATE profile SET version = GREATEST(version, %d) WHERE id = %d", n, id),
		} {
			if _, err := conn.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		var version, port int64
		query := fmt.Sprint("SELECT version, @@port FROM profile WHERE id = ", id)
		if err := conn.QueryRowContext(ctx, query).Scan(&version, &port); err != nil {
			return err
		}
		if version != int64(n) {
			return fmt.Errorf("%w: port %d has version %d of row %d after %d was written", errWrong, port, version, id,
				n)
		}
		lastPort.Store(port)
		return nil
	})
	progress := func(s *soak) {
		l.progress(s)
		servers := s.list(devcluster.RoleMysqld)
		s.WaitFor("a replica to answer a read", func() error {
			for _, p := range servers {
				if int64(p.Port) == lastPort.Load() && strings.EqualFold(p.TabletType, "replica") {
					return nil
				}
			}
			return fmt.Errorf("the last answer came from port %d", lastPort.Load())
		})
	}
	return client{progress: progress, check: l.check}
}
