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
// of it. Afterward the catalogs and AUTO_INCREMENT counters fit the new rows, and the tables have
// no global indexes, even if replace has failed on some shards.
func (c Client) ReplaceTables(ctx context.Context, database string, tables []string, replace func() error) error {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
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
		return err
	}
	phase(bus.Buffer)
	phase(bus.Hold)
	err = whileRenewing(ctx, func() { phase(bus.Hold) }, replace)
	// A control node may have built an index of the empty table meanwhile.
	err = cmp.Or(dropIndexes(), err)
	c.announce(ctx, bus.SchemaChange{Database: database})
	if constraint.Applies(db) {
		cluster{c}.ResetCounters(ctx, database, tables)
	}
	phase(bus.Resume)
	return err
}

// AwaitReplacedIndexes waits until the global indexes that ReplaceTables has dropped are built
// again. It returns a warning if some are not.
func (c Client) AwaitReplacedIndexes(ctx context.Context, database string, tables []string) (warnings []string) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return []string{"the global indexes of " + database + " were not checked: " + err.Error()}
	}
	if !mayHaveIndexes(vschemas.Database(database)) {
		return nil
	}
	return c.awaitIndexes(ctx, constraint.Schema{VSchema: vschemas}, vschemas, database, tables...)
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
