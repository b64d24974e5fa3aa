package autoinc

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// dialTimeout limits the login to one server.
const dialTimeout = 5 * time.Second

// Primary is the primary of a serving shard.
type Primary struct {
	Shard string
	// Login has no address if the shard has no primary. Its account must be able to use View and
	// Procedure and to read the tables, and must not be exempt from a fence.
	Login client.Config
	// OnlyRecords is true if the shard lacks the database, which is compact. It can still have the
	// counter of a table.
	OnlyRecords bool
}

// Direct implements Servers without a gateway, for agents and control nodes. It connects to a
// primary at its first use, and does not wait for a failover. Close it soon: the connections of all
// agents must not add up on one server.
type Direct struct {
	names  []string
	shards map[string]*directShard
}

type directShard struct {
	Primary
	keys vindex.KeyRange

	mu      sync.Mutex
	conn    *client.Conn
	dialErr error // a server that is down is tried only once
}

// NewDirect returns access to primaries.
func NewDirect(primaries []Primary) (*Direct, error) {
	d := &Direct{shards: map[string]*directShard{}}
	for _, p := range primaries {
		p.Login.InitSQL = []string{SessionSQL}
		keys, err := vindex.ParseShardName(p.Shard)
		if err != nil {
			return nil, err
		}
		if !p.OnlyRecords {
			d.names = append(d.names, p.Shard)
		}
		d.shards[p.Shard] = &directShard{Primary: p, keys: keys}
	}
	return d, nil
}

// Shards implements Servers.
func (d *Direct) Shards() []string { return d.names }

// Find returns the name of the shard that has a keyspace ID, or "".
func (d *Direct) Find(keyspaceID []byte) string {
	for name, shard := range d.shards {
		if shard.keys.Contains(keyspaceID) {
			return name
		}
	}
	return ""
}

// Records implements Servers.
func (d *Direct) Records(keyspaceID []byte) Server { return d.Tables(d.Find(keyspaceID)) }

// Tables implements Servers.
func (d *Direct) Tables(name string) Server {
	return func(ctx context.Context, sql string) (Result, error) {
		shard := d.shards[name]
		if shard == nil || shard.Login.Addr == "" {
			return Result{}, fmt.Errorf("shard %q is not serving or has no primary", name)
		}
		shard.mu.Lock()
		defer shard.mu.Unlock()
		if shard.conn == nil && shard.dialErr == nil {
			limited, cancel := context.WithTimeout(ctx, dialTimeout)
			shard.conn, shard.dialErr = client.Dial(limited, shard.Login)
			cancel()
		}
		if shard.dialErr != nil {
			return Result{}, fmt.Errorf("connect to shard %s: %w", name, shard.dialErr)
		}
		res, err := ReadResult(shard.conn.Query(ctx, sql))
		if err != nil {
			shard.close()
			return res, fmt.Errorf("shard %s: %w", name, err)
		}
		return res, nil
	}
}

// Close closes the connections. d can be used again.
func (d *Direct) Close() {
	for _, shard := range d.shards {
		shard.mu.Lock()
		shard.close()
		shard.mu.Unlock()
	}
}

func (s *directShard) close() {
	if s.conn != nil {
		_ = s.conn.Close() // no transaction is open
	}
	s.conn = nil
	s.dialErr = nil
}

// ReadResult reads the whole response to a query. err is the query's error.
func ReadResult(rows *client.Rows, err error) (res Result, _ error) {
	if err != nil {
		return res, err
	}
	if rows.Next() {
		res.Value = string(rows.Values()[0])
	}
	err = rows.Close()
	res.Affected = rows.OK().Affected
	res.InsertID = rows.OK().InsertID
	return res, err
}
