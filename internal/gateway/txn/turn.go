package txn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// turnTimeout limits the wait for the rounds of other gateways. It is also how long a hung gateway
// can keep its turn.
const turnTimeout = 10 * time.Second

var errNoTurn = errors.New("the snapshots of other gateways have kept it busy")

// awaitTurn waits until no other gateway is pausing the commits of these shards, or is in the rest
// after a pause. The caller must call end, even after an error.
//
// The turn is a named lock on the first primary that responds. It only spaces the pauses, so no
// snapshot is wrong if gateways choose different servers or the lock is lost.
func awaitTurn(primaries Primaries) (end func(), _ error) {
	for _, shard := range slices.Sorted(maps.Keys(primaries)) {
		if primaries[shard] == nil {
			continue
		}
		release, err := takeTurn(primaries[shard], shard)
		if err == nil {
			return release, nil
		}
		if errors.Is(err, errNoTurn) {
			return func() {}, err
		}
	}
	return func() {}, nil // the round reports why no server responds
}

// takeTurn takes the lock on one server, and returns the function that releases it.
func takeTurn(server *pool.Pool, shard string) (release func(), err error) {
	step, cancel := context.WithTimeout(context.Background(), gateStepTimeout)
	defer cancel()
	c, err := server.GetOverflow(step)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = c.Close() // its settings have changed
			c.Release()
		}
	}()
	// This also finds a server that does not respond, without the long wait below.
	if _, err := c.Exec(step, fmt.Sprintf("SET SESSION wait_timeout = %d", turnTimeout/time.Second)); err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(context.Background(), turnTimeout+gateStepTimeout)
	defer cancel()
	name := redo.TurnLock(server.RecordKey(), shard)
	_, rows, err := c.QueryAll(wait, fmt.Sprintf("SELECT GET_LOCK('%s', %d)", name, turnTimeout/time.Second))
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || rows[0][0].String() != "1" {
		return nil, errNoTurn
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), gateStepTimeout)
		defer cancel()
		c.Prepend(redo.ChangeLocks(nil, []string{name}))
		if _, err := c.Exec(ctx, "SET SESSION wait_timeout = DEFAULT"); err != nil {
			_ = c.Close() // this releases the lock too
		}
		c.Release()
	}, nil
}
