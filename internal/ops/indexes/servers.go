package indexes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// maxParallelBatches limits the shards to which one scan sends entries at once.
	maxParallelBatches = 16
	// maxDeadlocks limits the attempts of one statement. See package globalindex for the cause.
	maxDeadlocks = 5
)

// errPrimaryChanged means that work must be repeated, because its reads may have been out of date
// or its writes lost.
var errPrimaryChanged = errors.New("a shard has a new primary or no longer serves")

var errUncovered = errors.New("the serving shards do not cover all keyspace IDs")

// servers reaches the primaries of a spread database. Shards are identified by their position in
// shards. It is safe for concurrent use.
type servers struct {
	Deps
	keyspace, dbName string
	shards           []vschema.ShardInfo
	primaries        []*shards.Primary
	sessions         []session
	hasher           globalindex.Hasher
}

// session is the connection to a primary that all scans share. With one writer on each shard, its
// replicas can apply the entries about as fast as they arrive.
type session struct {
	mu   sync.Mutex
	conn *client.Conn // nil until it is needed
	// canLoad is true if the server accepts LOAD DATA LOCAL.
	canLoad bool
	pacer   pacer
	// statements counts those that this package has sent to the server, on any connection.
	statements atomic.Uint64
}

// openServers finds the primaries of a spread database. The caller must call close.
func (d Deps) openServers(ctx context.Context, db *vschema.Database) (*servers, error) {
	serving, err := d.ServingPrimaries(ctx, db.Name)
	if err != nil {
		return nil, err
	}
	return d.serversOn(ctx, db, serving)
}

// serversOn is like openServers, for given primaries.
func (d Deps) serversOn(ctx context.Context, db *vschema.Database, serving []*shards.Primary) (_ *servers, err error) {
	s := &servers{Deps: d, keyspace: db.Keyspace, shards: db.Shards, sessions: make([]session, len(db.Shards))}
	if s.dbName, err = d.Database(ctx, db.Name); err != nil {
		return nil, err
	}
	var names []string
	for _, shard := range db.Shards {
		names = append(names, shard.Name)
	}
	s.primaries = make([]*shards.Primary, len(names))
	for _, p := range serving {
		at := slices.Index(names, p.Shard)
		if at < 0 {
			return nil, errPrimaryChanged
		}
		s.primaries[at] = p
	}
	if len(serving) != len(names) || len(names) == 0 {
		return nil, errPrimaryChanged
	}
	s.hasher = globalindex.Hasher{Cache: new(sync.Map), Query: func(ctx context.Context, sql string) ([][]byte, error) {
		rows, err := s.query(ctx, 0, sql)
		if err != nil || len(rows) == 0 {
			return nil, err
		}
		return rows[0], nil
	}}
	return s, nil
}

// close ends the shared sessions. A later call of use opens a new one.
func (s *servers) close() {
	for i := range s.sessions {
		if conn := s.sessions[i].conn; conn != nil {
			_ = conn.Close() // it has no transaction
			s.sessions[i].conn, s.sessions[i].pacer = nil, pacer{}
		}
	}
}

// dial opens a session on a shard's primary, as the statements of package globalindex need it.
func (s *servers) dial(ctx context.Context, shard int) (*client.Conn, error) {
	conn, err := shards.Dial(ctx, s.primaries[shard].Tablet, s.Login)
	if err != nil {
		return nil, err
	}
	// A new primary is named before it has applied all transactions, and becomes writable after.
	_, err = shards.ExecutedPosition(ctx, conn, true)
	if err == nil {
		err = conn.InitDB(ctx, s.dbName)
	}
	if err == nil {
		_, err = conn.Exec(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	}
	if err != nil {
		_ = conn.Close() // it has no transaction
		return nil, err
	}
	return conn, nil
}

// use calls fn with the shared connection to a shard, and again after a deadlock.
func (s *servers) use(ctx context.Context, shard int, fn func(*client.Conn) error) (err error) {
	x := &s.sessions[shard]
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.conn == nil {
		if x.conn, err = s.dial(ctx, shard); err != nil {
			return onShard(s.primaries[shard], err)
		}
		_, rows, err := x.conn.QueryAll(ctx, "SELECT @@GLOBAL.local_infile + 0")
		if err != nil {
			return onShard(s.primaries[shard], err)
		}
		x.canLoad = rows[0][0].String() == "1"
	}
	for range maxDeadlocks {
		x.statements.Add(1)
		if err = fn(x.conn); !errno.Is(err, errno.Deadlock) {
			break
		}
	}
	return onShard(s.primaries[shard], err)
}

// exec runs a statement on a shard.
func (s *servers) exec(ctx context.Context, shard int, sql string) error {
	return s.use(ctx, shard, func(conn *client.Conn) error {
		_, err := conn.Exec(ctx, sql)
		return err
	})
}

// query returns the rows of a query on a shard.
func (s *servers) query(ctx context.Context, shard int, sql string) (out [][][]byte, _ error) {
	err := s.use(ctx, shard, func(conn *client.Conn) error {
		_, rows, err := conn.QueryAll(ctx, sql)
		out = nil
		for _, row := range rows {
			out = append(out, client.Raw(row))
		}
		return err
	})
	return out, err
}

// eachBatch calls fn concurrently for the batches of entries, and waits for all calls.
func (s *servers) eachBatch(entries []globalindex.Entry, fn func(globalindex.Batch) error) error {
	return fanout.All(maxParallelBatches, globalindex.Batches(s.shards, entries),
		func(_ int, batch globalindex.Batch) error {
			if batch.Shard < 0 {
				return errUncovered
			}
			return fn(batch)
		})
}

// claim creates or renews entries in an index table.
func (s *servers) claim(ctx context.Context, table string, entries []globalindex.Entry) error {
	return s.eachBatch(entries, func(batch globalindex.Batch) error {
		return s.exec(ctx, batch.Shard, globalindex.ClaimSQL(table, batch))
	})
}

// load is like claim for sorted entries that one shard lacks, but stores them in their smallest
// form. It modifies entries.
func (s *servers) load(ctx context.Context, shard int, table string, entries []globalindex.Entry) error {
	// A digest only permits a release. Without one, an orphan stays until the next sweep.
	for i := range entries {
		entries[i].Digest = nil
	}
	entries = slices.CompactFunc(entries, func(a, b globalindex.Entry) bool { return a.Compare(&b) == 0 })
	// All entries of a round can be for one shard, if they have one hash.
	for part := range slices.Chunk(entries, 2*roundEntriesPerShard) {
		sql, input := globalindex.LoadSQL(table, part)
		var result wire.OK
		err := s.use(ctx, shard, func(conn *client.Conn) (err error) {
			if s.sessions[shard].canLoad {
				result, err = conn.Load(ctx, sql, bytes.NewReader(input))
			}
			return err
		})
		// An entry that exists after all may be a released one, which only a claim renews.
		if err == nil && result.Affected != uint64(len(part)) {
			err = s.exec(ctx, shard, globalindex.ClaimSQL(table, globalindex.Batch{Shard: shard, Entries: part}))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pace pauses between two pieces of work on the shared connection to a shard.
func (s *servers) pace(ctx context.Context, shard int) error {
	x := &s.sessions[shard]
	return s.use(ctx, shard, func(conn *client.Conn) error { return x.pacer.pause(ctx, conn, x) })
}

// watch returns the pause for work that writes to all shards.
func (s *servers) watch() *pause.Watch {
	return &pause.Watch{Agent: s.Agents.Agent, Tablets: func(ctx context.Context) ([]*topov1.Tablet, error) {
		return s.Topo.Tablets(ctx, s.keyspace, "")
	}}
}

// read runs a query for each batch of entries, and returns the stored entries by their hashes.
func (s *servers) read(
	ctx context.Context, entries []globalindex.Entry, sql func(globalindex.Batch) string,
) (map[string][]globalindex.Entry, error) {
	var mu sync.Mutex
	found := map[string][]globalindex.Entry{}
	err := s.eachBatch(entries, func(batch globalindex.Batch) error {
		rows, err := s.query(ctx, batch.Shard, sql(batch))
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		for _, row := range rows {
			e, err := globalindex.ParseEntry(row)
			if err != nil {
				return err
			}
			found[string(e.Hash)] = append(found[string(e.Hash)], e)
		}
		return nil
	})
	return found, err
}

// checkPrimaries returns errPrimaryChanged unless the primaries are still those of all serving
// shards, in the same terms.
func (s *servers) checkPrimaries(ctx context.Context) error {
	shards, err := s.Topo.Shards(ctx, s.keyspace)
	if err != nil {
		return err
	}
	terms := map[string]uint64{}
	for _, p := range s.primaries {
		terms[p.Shard] = p.Record.GetTerm()
	}
	shards = slices.DeleteFunc(shards, func(shard *topov1.Shard) bool { return !shard.GetServing() })
	hasChanged := func(shard *topov1.Shard) bool { return terms[shard.GetName()] != shard.GetTerm() }
	if len(shards) != len(s.primaries) || slices.ContainsFunc(shards, hasChanged) {
		return errPrimaryChanged
	}
	return nil
}

// readStatus returns a numeric status variable of a server.
func readStatus(ctx context.Context, conn *client.Conn, name string) (uint64, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE '"+name+"'")
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return 0, fmt.Errorf("read the status variable %s: %w", name, err)
	}
	return strconv.ParseUint(rows[0][1].String(), 10, 64)
}

func onShard(p *shards.Primary, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", p.Path(), err)
}
