package schema

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// ReplaceTables calls replace, which gives some tables of a database other rows without the
// gateways, or creates them. Gateways hold the tables' statements meanwhile, as far as they learn
// of it. Afterward the catalogs, AUTO_INCREMENT counters and global indexes fit the new rows, even
// if replace has failed on some shards.
//
// prepare runs first, when no write can reach the tables any more. If it takes long, reads go on.
func (c Client) ReplaceTables(
	ctx context.Context, database string, tables []string, prepare, replace func() error,
) (warnings []string, _ error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	db := vschemas.Database(database)
	dropIndexes := func() error {
		if !mayHaveIndexes(db) {
			return nil
		}
		return c.dropIndexesOf(ctx, database, tables)
	}
	phase := func(p bus.Phase) {
		c.announce(ctx, bus.SchemaChange{Database: database, Object: "TABLE", Names: tables, Phase: p})
	}

	// An index without the new rows must not outlast a crash of this process.
	if err := dropIndexes(); err != nil {
		return nil, err
	}
	phase(bus.Buffer)
	phase(bus.Hold)
	err = whileRenewing(ctx, func() { phase(bus.HoldWrites) }, prepare)
	if err == nil {
		phase(bus.Hold)
		err = whileRenewing(ctx, func() { phase(bus.Hold) }, replace)
	}
	// A control node may have built an index of the empty table meanwhile.
	err = cmp.Or(err, dropIndexes())
	c.announce(ctx, bus.SchemaChange{Database: database})
	if constraint.Applies(db) {
		cluster{c}.ResetCounters(ctx, database, tables)
	}
	phase(bus.Resume)
	if err != nil || !mayHaveIndexes(db) {
		return nil, err
	}
	return c.awaitIndexes(ctx, constraint.Schema{VSchema: vschemas}, vschemas, database, tables...), nil
}

// holdRenewal is a third of the time after which gateways end a hold by themselves.
const holdRenewal = 5 * time.Second

// whileRenewing calls work, and renew after each holdRenewal until that returns.
func whileRenewing(ctx context.Context, renew func(), work func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		for retry.Sleep(ctx, holdRenewal) == nil {
			renew()
		}
	})
	return work()
}

// dropIndexesOf drops the global indexes of some tables, which is always safe.
func (c Client) dropIndexesOf(ctx context.Context, database string, tables []string) error {
	servers, err := cluster{c}.IndexServers(ctx, database)
	if err != nil {
		return err
	}
	current, err := servers.Schema(ctx)
	if err != nil {
		return err
	}
	change := &globalindex.Change{Tables: tables}
	for _, table := range tables {
		for _, index := range current.IndexTablesOf(table) {
			if !slices.Contains(change.Drop, index) {
				change.Drop = append(change.Drop, index)
			}
		}
	}
	return c.driver().ChangeIndexes(ctx, servers, change, nil)
}
