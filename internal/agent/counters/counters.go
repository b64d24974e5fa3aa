// Package counters keeps the AUTO_INCREMENT counters of a keyspace's databases ahead of the rows on
// a primary, which streams and direct writes can store without a gateway. The agent polls only its
// own server, and reports a table that has changed to the shard with its counter. It also creates
// the missing counters of its own shard. See docs/design/counters.md.
package counters

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// A poll reads up to pollTables tables, because the server must open each of them. It takes a
	// query for each of up to pollDatabases databases.
	pollInterval  = time.Second
	pollTables    = 200
	pollDatabases = 20
	// timeout limits a poll and a report.
	timeout = 10 * time.Second
	// backoff is how long reports skip a shard that has not responded in time.
	backoff = 30 * time.Second
)

// Config configures Run.
type Config struct {
	Keyspace, Shard string
	Topo            *topo.Topo
	// DialLocal connects to the local server and runs initial statements.
	DialLocal func(ctx context.Context, initial []string) (*client.Conn, error)
	// The agent connects to its own shard as Stream, and to the keyspace's others as Peer.
	Stream, Peer credentials.Login
	TLS          client.TLSPolicy
	// Active reports whether the server is a writable primary.
	Active func() bool
	Log    *slog.Logger
}

// Run reports the server's values whenever cfg.Active is true, until ctx is done.
func Run(ctx context.Context, cfg Config) {
	for retry.Sleep(ctx, pollInterval) == nil {
		if cfg.Active() {
			r := &reporter{Config: cfg, schedules: map[tableName]*schedule{}, skipped: map[primary]time.Time{}}
			r.run(ctx)
		}
	}
}

// primary identifies the primary of a shard.
type primary struct {
	shard string
	term  uint64
}

type tableName struct{ database, table string }

func nameOf(t *vschema.Table) tableName { return tableName{t.Database.Name, t.Name} }

// reporter works for as long as its server stays writable.
type reporter struct {
	Config
	conn      *client.Conn // for polls; nil after an error
	view      *topo.KeyspaceView
	vschemas  *vschema.Cluster
	tables    []*vschema.Table // that may have a counter in this keyspace, sorted by database
	next      int              // index of the table at which the next poll starts
	schedules map[tableName]*schedule
	skipped   map[primary]time.Time // until when
	failing   bool
}

func (r *reporter) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer r.disconnect()
	views, vschemas := r.Topo.WatchKeyspace(ctx, r.Keyspace), r.Topo.WatchVSchemas(ctx)
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for ctx.Err() == nil && r.Active() {
		select {
		case <-ctx.Done():
		case r.view = <-views:
		case documents := <-vschemas:
			r.setTables(documents)
		case <-ticker.C:
			err := r.poll(ctx)
			if err != nil && !r.failing && ctx.Err() == nil {
				r.Log.Info("cannot compare the AUTO_INCREMENT counters with the server's values", obs.Err(err))
			}
			r.failing = err != nil
		}
	}
}

// setTables needs all vschemas, because a table that other databases copy has a counter too.
func (r *reporter) setTables(inputs map[string]vschema.Input) {
	r.vschemas, _ = r.vschemas.Recompile(inputs, "", 0) // no gateway writes to an invalid table
	r.tables = nil
	kept := map[tableName]*schedule{}
	for _, db := range r.vschemas.Databases() {
		if db.Keyspace != r.Keyspace || !constraint.HasCounters(db) {
			continue
		}
		for _, t := range db.Tables() {
			if t.Source == nil {
				r.tables = append(r.tables, t)
				kept[nameOf(t)] = cmp.Or(r.schedules[nameOf(t)], new(schedule))
			}
		}
	}
	r.schedules = kept
}

// poll reads the next tables and reports those that are due.
func (r *reporter) poll(ctx context.Context) error {
	// The counters of a reshard's targets arrive at the cutover.
	if len(r.tables) == 0 || r.view == nil || !r.view.Shards[r.Shard].GetServing() {
		return nil
	}
	if r.next >= len(r.tables) {
		r.next = 0
	}
	var failure error
	for _, batch := range nextBatches(r.tables[r.next:]) {
		r.next += len(batch)
		// The two watches can be a moment apart.
		if d := r.view.Databases[batch[0].Database.Name]; d != nil && d.BelongsOn(r.Shard) {
			failure = cmp.Or(failure, r.pollDatabase(ctx, d, batch))
		}
	}
	return failure
}

// nextBatches returns the first of the tables that one poll can read, grouped by database.
func nextBatches(tables []*vschema.Table) (batches [][]*vschema.Table) {
	tables = tables[:min(len(tables), pollTables)]
	for len(tables) > 0 && len(batches) < pollDatabases {
		n := 1
		for n < len(tables) && tables[n].Database == tables[0].Database {
			n++
		}
		batches = append(batches, tables[:n])
		tables = tables[n:]
	}
	return batches
}

// pollDatabase is poll for some tables of one database.
func (r *reporter) pollDatabase(ctx context.Context, d *topo.Database, batch []*vschema.Table) error {
	observed, err := r.observe(ctx, d.DBName, batch)
	if err != nil || len(observed) == 0 {
		return err
	}
	servers, err := r.servers(d)
	if err != nil {
		return err
	}
	// Up to ten shards report without a delay, because it is rounded down to whole polls.
	spread := time.Duration(len(servers.Shards())) * spreadPerShard
	delay := func() time.Duration { return rand.N(spread).Truncate(pollInterval) }

	now := time.Now()
	maps.DeleteFunc(r.skipped, func(_ primary, until time.Time) bool { return now.After(until) })
	due := map[primary][]*vschema.Table{}
	for _, t := range batch {
		o, found := observed[t.Name]
		if !found {
			continue
		}
		o.shard = servers.Find(autoinc.KeyspaceID(d.DBName, t.Name))
		o.term = r.view.Shards[o.shard].GetTerm()
		o.optOuts = [2]bool{t.AutoIncrement != nil, t.ShardLocal(vschema.AutoIncrement)}
		to := primary{o.shard, o.term}
		if r.schedules[nameOf(t)].observe(o, now, delay()) && r.skipped[to].IsZero() {
			due[to] = append(due[to], t)
		}
	}

	var failure error
	for to, tables := range due {
		for _, t := range tables {
			limited, cancel := context.WithTimeout(ctx, timeout)
			err := r.report(limited, servers, d.DBName, t, to.shard)
			cancel()
			r.schedules[nameOf(t)].finish(err == nil, time.Now(), delay())
			// The agent of the counter's shard is about to create it.
			if !errors.Is(err, autoinc.ErrNoCounter) {
				failure = cmp.Or(failure, err)
			}
			// A shard that hangs must not keep delaying the reports to the others.
			if errors.Is(err, context.DeadlineExceeded) {
				r.skipped[to] = time.Now().Add(backoff)
				break
			}
		}
		servers.Close()
	}
	return failure
}

// observe reads those of the tables that have an AUTO_INCREMENT column from the local server.
func (r *reporter) observe(
	ctx context.Context, dbName string, tables []*vschema.Table,
) (map[string]observation, error) {
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = value.String(t.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if r.conn == nil {
		// The pool of the agent's other queries does not allow session settings.
		conn, err := r.DialLocal(ctx, []string{autoinc.SessionSQL, "SET lock_wait_timeout = 1"})
		if err != nil {
			return nil, err
		}
		r.conn = conn
	}
	_, rows, err := r.conn.QueryAll(ctx, "SELECT TABLE_NAME, AUTO_INCREMENT, UPDATE_TIME "+
		"FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+value.String(dbName)+
		" AND TABLE_NAME IN ("+strings.Join(names, ", ")+")")
	if err != nil {
		r.disconnect()
		return nil, err
	}
	observed := map[string]observation{}
	for _, row := range rows {
		if !row[1].IsNull() {
			observed[row[0].String()] = observation{next: row[1].String(), updated: row[2].String()}
		}
	}
	return observed, nil
}

func (r *reporter) disconnect() {
	if r.conn != nil {
		_ = r.conn.Close() // it only reads
		r.conn = nil
	}
}

// servers returns access to the serving primaries.
func (r *reporter) servers(d *topo.Database) (*autoinc.Direct, error) {
	var primaries []autoinc.Primary
	for _, name := range slices.Sorted(maps.Keys(r.view.Shards)) {
		shard := r.view.Shards[name]
		if !shard.GetServing() {
			continue
		}
		login := r.Peer
		if name == r.Shard {
			login = r.Stream
		}
		p := autoinc.Primary{
			Shard: name, OnlyRecords: !d.BelongsOn(name),
			Login: client.Config{User: login.User, Password: login.Secret(), TLSPolicy: r.TLS},
		}
		if tablet := r.view.Tablets[shard.GetPrimary()]; tablet != nil {
			p.Login.Addr = topo.ServerAddr(tablet)
		}
		primaries = append(primaries, p)
	}
	return autoinc.NewDirect(primaries)
}

// report makes a table's counter, which is on counterShard, follow this shard.
func (r *reporter) report(
	ctx context.Context, servers *autoinc.Direct, dbName string, t *vschema.Table, counterShard string,
) error {
	table := autoinc.Table{Database: t.Database.Name, DBName: dbName, Name: t.Name, Servers: servers, OwnShard: r.Shard}
	if err := table.Describe(ctx, r.Shard); err != nil || table.Column == "" {
		return err
	}
	own := counterShard == r.Shard
	if !constraint.Counts(t, table.Column) {
		if !own {
			return nil
		}
		// The rows now pass the counter by. If the vschema changes again, it must catch up before
		// it generates a value.
		return table.Release(ctx)
	}
	err := table.Follow(ctx, r.Shard)
	if own && errors.Is(err, autoinc.ErrNoCounter) {
		// Otherwise the first insert would have to, and would fail while any shard is down.
		return table.Create(ctx)
	}
	return err
}
