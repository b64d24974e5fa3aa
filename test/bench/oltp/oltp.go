// Package oltp has the transactional workloads of the benchmarks: TPC-C, and the statements of an
// object-relational mapper. Both run unchanged on a server and through a gateway, and both check
// the database afterwards. They use the text protocol and never pause between transactions.
package oltp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// Workload is one copy of a workload's data, and what its clients have done to it.
type Workload interface {
	// Schema returns the CREATE TABLE statements.
	Schema() []string
	// Declare adds the tables to the vschema of a keyspace.
	Declare(v *VSchema, keyspace string)
	// Load fills the empty tables.
	Load(ctx context.Context, c *client.Conn) error
	// Transact runs one transaction of the mix. Clients are numbered from 0, and calls for
	// different clients may be concurrent. After an error, the caller must roll back.
	Transact(ctx context.Context, c *client.Conn, number int, rng *rand.Rand) error
	// Check verifies the database. No transaction may be running.
	Check(ctx context.Context, c *client.Conn) error
}

// VSchema is the part of a vschema document that the workloads use.
type VSchema struct {
	Sharded  bool              `json:"sharded"`
	Vindexes map[string]vindex `json:"vindexes"`
	Tables   map[string]table  `json:"tables"`
}

type vindex struct {
	Type   string            `json:"type"`
	Owner  string            `json:"owner,omitempty"`
	Params map[string]string `json:"params,omitempty"`
}

type table struct {
	Type           string         `json:"type,omitempty"`
	ColumnVindexes []columnVindex `json:"column_vindexes,omitempty"`
}

type columnVindex struct {
	Column string `json:"column"`
	Name   string `json:"name"`
}

// NewVSchema returns a sharded vschema without tables.
func NewVSchema() *VSchema {
	return &VSchema{Sharded: true, Vindexes: map[string]vindex{}, Tables: map[string]table{}}
}

// shard declares a table with a functional vindex, which is named after its type.
func (v *VSchema) shard(name, column, vindexType string) {
	v.Vindexes[vindexType] = vindex{Type: vindexType}
	v.Tables[name] = table{ColumnVindexes: []columnVindex{{column, vindexType}}}
}

// Outcome counts the transactions of a run.
type Outcome struct {
	// Completed includes those that the workload rolls back on purpose.
	Completed int64
	// Conflicts ended with a deadlock or a lock wait timeout.
	Conflicts int64
}

// RunFor runs one client on each connection. After the duration, the clients finish their current
// transactions.
func RunFor(ctx context.Context, w Workload, conns []*client.Conn, seed uint64, d time.Duration) (Outcome, error) {
	end := time.Now().Add(d)
	return run(ctx, w, conns, seed, func(int) bool { return time.Now().Before(end) })
}

// RunEach runs one client on each connection, for n transactions each. Equal seeds give the same
// sequence of transaction types on every copy of a workload.
func RunEach(ctx context.Context, w Workload, conns []*client.Conn, seed uint64, n int) (Outcome, error) {
	return run(ctx, w, conns, seed, func(attempts int) bool { return attempts < n })
}

func run(
	ctx context.Context, w Workload, conns []*client.Conn, seed uint64, more func(attempts int) bool,
) (Outcome, error) {
	var completed, conflicts atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for number, c := range conns {
		group.Go(func() error {
			rng := rand.New(rand.NewPCG(seed, uint64(number)))
			for attempts := 0; more(attempts); attempts++ {
				err := w.Transact(ctx, c, number, rng)
				if err == nil {
					completed.Add(1)
					continue
				}
				// MariaDB reports RecordChanged if innodb_snapshot_isolation is on.
				if !errno.Is(err, errno.Deadlock, errno.LockWaitTimeout, errno.RecordChanged) {
					return fmt.Errorf("client %d: %w", number, err)
				}
				conflicts.Add(1)
				if _, err := c.Exec(ctx, "ROLLBACK"); err != nil {
					return fmt.Errorf("client %d: roll back after a conflict: %w", number, err)
				}
			}
			return nil
		})
	}
	err := group.Wait()
	return Outcome{Completed: completed.Load(), Conflicts: conflicts.Load()}, err
}
