package gatewayfence

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file stops the writes to some tables for a process that has no workflow. No control node
// would close its redefinitions if it died, so it holds a named lock on a primary. A gateway whose
// writes wait closes a redefinition whose lock is free.

const (
	// etcdTimeout limits the requests to etcd. It is short, because direct DDL must work without.
	etcdTimeout = 2 * time.Second
	// A server releases the lock of an owner that has not sent a ping for ownerSeconds.
	ownerSeconds = 10
	pingInterval = time.Second
)

// Stop is an open redefinition of some tables, in one or more databases.
type Stop struct {
	fence   Fence
	owner   string
	changes []Change

	stopPinging context.CancelFunc
	pinging     sync.WaitGroup
	// locks has a connection for each database. lockErr is set when one of them fails.
	locks   []*client.Conn
	lockErr error
}

// IsStop reports whether r belongs to a Stop, and not to a workflow.
func IsStop(r *topov1.Redefinition) bool {
	owner := r.GetWorkflow()
	return strings.HasPrefix(owner, topo.DirectDDLOwner) || strings.HasPrefix(owner, topo.VSchemaOwner)
}

// HasOwner reports whether the owner of r, for which IsStop is true, has its lock on a server.
func HasOwner(ctx context.Context, conn *client.Conn, database string, r *topov1.Redefinition) (bool, error) {
	_, rows, err := conn.QueryAll(ctx,
		"SELECT 1 FROM DUAL WHERE IS_USED_LOCK("+lockName(r.GetWorkflow(), database)+") IS NOT NULL")
	return len(rows) > 0, err
}

// lockName returns an expression. It differs between databases, which can share a server.
func lockName(owner, database string) string {
	return "SHA2(" + value.String(owner+"/"+database) + ", 224)"
}

// StopForDDL returns when no gateway can run a write whose plan depends on the definitions of some
// tables. changes must have Redefined. Unless it fails, the caller must call Stop.Resume. ErrBusy
// means that it can be repeated.
func (f Fence) StopForDDL(ctx context.Context, changes ...Change) (*Stop, error) {
	return f.stop(ctx, topo.DirectDDLOwner, changes)
}

// BusyDelay returns how long writes should run after an attempt has failed with ErrBusy.
func BusyDelay(attempt int) time.Duration {
	return retry.Backoff{Min: 250 * time.Millisecond, Max: 4 * time.Second}.Delay(attempt)
}

func (f Fence) stop(ctx context.Context, kind string, changes []Change) (*Stop, error) {
	s := &Stop{fence: f, owner: kind + strings.ToLower(rand.Text()[:12])}
	if err := s.lock(ctx, changes); err != nil {
		s.unlock()
		return nil, err
	}
	s.keepLocks(ctx)
	err := s.open(ctx, changes)
	if err == nil {
		limited, cancel := context.WithTimeout(ctx, ApplyTimeout)
		defer cancel()
		err = f.Require(limited, changes...)
	}
	if err != nil {
		_ = s.Resume(ctx) // otherwise the gateways find that the locks are free
		return nil, err
	}
	return s, nil
}

// lock takes the owner's named lock on one primary of each database.
func (s *Stop) lock(ctx context.Context, changes []Change) error {
	for _, c := range changes {
		primary, err := s.findPrimary(ctx, c)
		if err != nil {
			return err
		}
		limited, cancel := context.WithTimeout(ctx, serverTimeout)
		conn, err := s.fence.Dial(limited, primary)
		if err == nil {
			s.locks = append(s.locks, conn)
			// No other session knows the name yet, so the lock is granted.
			_, _, err = conn.QueryAll(limited, fmt.Sprintf("SET wait_timeout = %d, @locked = GET_LOCK(%s, 0)",
				ownerSeconds, lockName(s.owner, c.Database)))
		}
		cancel()
		if err != nil {
			return errcode.New(errcode.FenceIncomplete, c.Database, err.Error())
		}
	}
	return nil
}

func (s *Stop) findPrimary(ctx context.Context, c Change) (*topov1.Tablet, error) {
	ctx, cancel := s.fence.Topo.WithTimeout(ctx, etcdTimeout, 4)
	defer cancel()
	d, err := s.fence.Topo.Database(ctx, c.Database)
	if err != nil {
		return nil, err
	}
	servers, err := s.fence.findServers(ctx, []Change{{Database: c.Database}}, []*topo.Database{d})
	if err != nil {
		return nil, err
	}
	if len(servers) == 0 {
		return nil, errcode.New(errcode.NoPrimary, d.Keyspace)
	}
	return servers[0].primary, servers[0].err
}

func (s *Stop) keepLocks(ctx context.Context) {
	ctx = context.WithoutCancel(ctx)
	waiting, cancel := context.WithCancel(ctx)
	s.stopPinging = cancel
	s.pinging.Go(func() {
		for retry.Sleep(waiting, pingInterval) == nil {
			s.ping(ctx)
		}
	})
}

func (s *Stop) ping(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	for _, conn := range s.locks {
		s.lockErr = cmp.Or(s.lockErr, conn.Ping(ctx))
	}
}

func (s *Stop) unlock() {
	for _, conn := range s.locks {
		_ = conn.Close() // it has no transaction
	}
}

func (s *Stop) open(ctx context.Context, changes []Change) error {
	ctx, cancel := s.fence.Topo.WithTimeout(ctx, etcdTimeout, 3*len(changes))
	defer cancel()
	for _, c := range changes {
		s.changes = append(s.changes, c) // a write that fails may still take effect
		r := &topov1.Redefinition{Workflow: &s.owner, Tables: c.Tables, Open: new(true)}
		if err := s.fence.Topo.Redefine(ctx, c.Database, r); err != nil {
			return err
		}
	}
	return nil
}

// Resume lets the writes go on. Each gateway first reads the tables again. After an error, writes
// may have gone on earlier. They do not stay stopped in any case.
func (s *Stop) Resume(ctx context.Context) error {
	defer s.unlock()
	ctx = context.WithoutCancel(ctx)
	s.stopPinging()
	s.pinging.Wait()
	s.ping(ctx)

	ctx, cancel := s.fence.Topo.WithTimeout(ctx, etcdTimeout, 3*len(s.changes))
	defer cancel()
	err := s.lockErr
	for _, c := range s.changes {
		err = cmp.Or(s.fence.Topo.Redefine(ctx, c.Database, &topov1.Redefinition{Workflow: &s.owner}), err)
	}
	return err
}

// CheckedVSchema is a new vschema that is right only if the rows of its tables pass a check.
type CheckedVSchema struct {
	Database string
	// Before and After are the compiled vschemas. OldJSON and NewJSON are the database's documents.
	Before, After    *vschema.Cluster
	OldJSON, NewJSON string
	// Check reads the rows. It is nil if an earlier check has found that the change needs none.
	Check func(context.Context) error
	// Put stores the vschema without a stop, and returns the record's new revision.
	Put func() (int64, error)
}

// Store stops all writes to the tables whose entries change, waits for the transactions that have
// written them, checks the rows, and stores the vschema. It returns the record's new revision, or
// topo.ErrConflict if the document has changed meanwhile. The caller must then call Require.
func (f Fence) Store(ctx context.Context, v CheckedVSchema) (revision int64, _ error) {
	if v.Check == nil {
		return v.Put()
	}
	change := Between(v.Before, v.After, v.Database)
	if change.AllTables {
		old, next := v.Before.Database(v.Database), v.After.Database(v.Database)
		for _, t := range slices.Concat(old.Tables(), next.Tables()) {
			change.Tables = append(change.Tables, t.Name)
		}
	}
	// The same entries need no stop. The caller's earlier check still holds.
	if len(change.Tables) == 0 {
		return v.Put()
	}
	s, err := f.stop(ctx, topo.VSchemaOwner, []Change{change})
	if errcode.Has(err, errcode.FenceIncomplete) {
		return 0, errcode.Refused("cannot stop the writes to the changed tables in order to check their rows, so the "+
			"vschema was not stored: %v", err.Error())
	}
	if err != nil {
		return 0, err
	}
	// If the writes have gone on too early, ReplaceVSchema finds the redefinition closed.
	defer func() { _ = s.Resume(ctx) }()
	if err := v.Check(ctx); err != nil {
		return 0, err
	}
	return f.Topo.ReplaceVSchema(ctx, v.Database, s.owner, v.OldJSON, v.NewJSON)
}
