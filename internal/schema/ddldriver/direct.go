package ddldriver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// Gateways is the part of ddljournal.Cluster by which a process reaches all gateways.
type Gateways interface {
	Announce(ctx context.Context, change bus.SchemaChange) error
	Fence(ctx context.Context, changes ...gatewayfence.Change) error
}

// Servers reaches the primaries of one database.
type Servers interface {
	indexddl.Servers
	// CheckSyntax returns a server's syntax error for a statement, without running it.
	CheckSyntax(ctx context.Context, sql []byte) error
}

// Statement is a statement that each of its servers runs by itself.
type Statement struct {
	SQL []byte
	// Tree is nil if the parser does not support the statement.
	Tree parse.Statement
	// Database is the one whose index tables the statement can affect.
	Database string
	// Redefined is ddljournal.Result.Redefined.
	Redefined []gatewayfence.Change
	// Announcement is the result of ChangeOf.
	Announcement *bus.SchemaChange

	// IsRepair is true if an operator has selected the shards.
	IsRepair bool
	// MayHaveNoEffect is true if a shard can report success without changing the table now. That
	// is so if an earlier attempt has run the statement, or if a temporary table has the name.
	MayHaveNoEffect bool
	// HoldsLocks is true under LOCK TABLES.
	HoldsLocks bool
	// Interrupt ends when the author gives the statement up.
	Interrupt context.Context
}

// Direct keeps gateways and global indexes correct while a statement runs without the journal. The
// caller calls PrepareIndexes and StopWrites in either order, runs the statement unless one of them
// has failed, and calls End.
//
// Such a statement is the way to change a table while etcd or a shard is down, so a step that needs
// them fails the statement only if rows would otherwise become wrong.
type Direct struct {
	driver   Driver
	gateways Gateways
	st       Statement

	servers Servers
	indexes *indexddl.Operation // nil unless PrepareIndexes has succeeded
	stop    *gatewayfence.Stop  // nil unless the writes are stopped
	stopErr error
}

// Direct begins a statement. It sends no request.
func (d Driver) Direct(gateways Gateways, st Statement) *Direct {
	return &Direct{driver: d, gateways: gateways, st: st}
}

// PrepareIndexes drops the global indexes that the statement invalidates, and creates those that it
// needs. before must have the current index tables. It returns the tables that may come to lack an
// index. A database without sharded tables does not need this step.
func (d *Direct) PrepareIndexes(servers Servers, before constraint.Schema) (tables []string, err error) {
	st, x := d.st, ddl.Of(d.st.Tree)
	var change *globalindex.Change
	if x == nil {
		change = globalindex.PlanBypass(before, st.Database, st.SQL, st.Tree)
	} else if change, err = globalindex.PlanDDL(before, st.Database, st.SQL, x); err != nil {
		return nil, err
	}
	if st.IsRepair || st.MayHaveNoEffect {
		change.OnlyDrops()
	}
	// Unknown syntax could do anything to the rows, but is usually a typing mistake. That must not
	// cost a large table its indexes.
	isUnknown := st.Tree == nil || x != nil && len(x.Opaque) > 0
	if isUnknown && len(change.Drop) > 0 {
		if err := servers.CheckSyntax(st.Interrupt, st.SQL); err != nil {
			return nil, err
		}
	}
	d.servers = servers
	d.indexes, err = indexddl.Begin(st.Interrupt, servers, change, d.driver.Log)
	return change.Tables, err
}

// StopWrites stops the writes whose plans depend on the redefined tables, until End. Whenever an
// older write is in the way, it calls giveUp, and fails with its result unless that is nil.
// Attempts count from 1. If the writes cannot be stopped for another reason, End raises a fence
// instead.
func (d *Direct) StopWrites(giveUp func(attempt int, busy error) error) error {
	ctx := d.st.Interrupt
	for attempt := 1; d.stop == nil && len(d.st.Redefined) > 0; attempt++ {
		d.stop, d.stopErr = d.driver.Fence.StopForDDL(ctx, d.st.Redefined...)
		if !errors.Is(d.stopErr, gatewayfence.ErrBusy) {
			return context.Cause(ctx)
		}
		if err := giveUp(attempt, d.stopErr); err != nil {
			return err
		}
		if retry.Sleep(ctx, gatewayfence.BusyDelay(attempt)) != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// Ending says what has gone wrong around a statement without making it fail.
type Ending struct {
	// LacksEtcd is true if the statement could not be announced, so no control node can be asked.
	LacksEtcd bool
	// Unstopped says why writes may have gone on during the statement, or is nil.
	Unstopped error
	// Unfenced is errcode.FenceIncomplete if a gateway may still write by the old definitions.
	Unfenced error
}

// End completes the index tables, has the gateways reload what has changed, and lets the writes go
// on. It must precede the response. succeeded says that every selected shard has run the statement.
// ctx should outlast Statement.Interrupt.
func (d *Direct) End(ctx context.Context, succeeded bool) (ending Ending) {
	announcement := d.st.Announcement
	if d.indexes != nil {
		switch changed := d.indexes.End(ctx, succeeded); {
		case len(changed) == 0:
		case announcement != nil && announcement.Shard == "" && announcement.Database == d.st.Database:
			announcement.Names = append(announcement.Names, changed...) // this saves a round through etcd
		default:
			_ = d.servers.Announce(ctx, changed) // gateways also learn by themselves
		}
	}
	// A failure is announced too, because the statement may have succeeded on some shards.
	if announcement != nil {
		coversOtherShards := d.st.IsRepair && announcement.Shard == ""
		announcement.Succeeded = succeeded && !coversOtherShards
		err := d.gateways.Announce(ctx, *announcement)
		ending.LacksEtcd = err != nil && !errors.Is(err, bus.ErrUnconfirmed)
	}

	ending.Unstopped = d.stopErr
	if d.stop != nil {
		if ending.Unstopped = d.stop.Resume(ctx); ending.Unstopped == nil {
			return ending
		}
	}
	if succeeded && len(d.st.Redefined) > 0 && !ending.LacksEtcd {
		ending.Unfenced = d.fenceAfterward()
	}
	return ending
}

// fenceAfterward returns nil when no gateway can run a write with the old definitions.
func (d *Direct) fenceAfterward() (err error) {
	ctx, cancel := context.WithTimeout(d.st.Interrupt, gatewayfence.ApplyTimeout)
	defer cancel()
	changes := d.st.Redefined
	for _, c := range changes {
		err = cmp.Or(err, d.driver.Topo.Redefine(ctx, c.Database, &topov1.Redefinition{Tables: c.Tables}))
	}
	if err == nil {
		err = d.gateways.Fence(ctx, changes...)
	}
	// The older writes may be waiting for the author's table locks.
	for errors.Is(err, gatewayfence.ErrBusy) && !d.st.HoldsLocks && ctx.Err() == nil {
		err = d.gateways.Fence(ctx, changes...)
	}
	if err == nil || errcode.Has(err, errcode.FenceIncomplete) {
		return err
	}
	return errcode.New(errcode.FenceIncomplete, changes[0].Database, err.Error())
}

// ChangeOf describes what a statement may change in the gateways' catalogs, or returns nil.
// database is that of unqualified names. shard is the only one that runs the statement, or "".
func ChangeOf(stmt parse.Statement, database, shard string) *bus.SchemaChange {
	x := ddl.Of(stmt)
	if x == nil {
		return nil
	}
	inCatalog := !x.Temporary && x.Object != "EVENT"
	// ANALYZE changes the row estimates.
	changesDefinition := slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "ANALYZE"}, x.Verb)
	// A dump has this before the rows of each table. The ENABLE KEYS after them brings estimates.
	onlyDisablesKeys := len(x.Clauses) == 1 && ddl.DisablesKeys(x)
	if !inCatalog || !changesDefinition || onlyDisablesKeys {
		return nil
	}
	c := &bus.SchemaChange{Database: database, Shard: shard, Verb: x.Verb, Object: x.Object}
	named := map[string]bool{}
	for _, t := range append(slices.Clone(x.Tables), x.Name) {
		if t.Name.Name == "" {
			continue
		}
		c.Names = append(c.Names, strings.Clone(t.Name.Name))
		// The name of a database is not that of a table.
		if x.Object != "DATABASE" {
			c.Database = cmp.Or(t.Schema.Name, database, c.Database)
			named[strings.Clone(c.Database)] = true
		} else {
			c.Database = strings.Clone(t.Name.Name)
		}
	}
	// DROP TABLE and RENAME TABLE can change several databases.
	delete(named, c.Database)
	c.OtherDatabases = slices.Sorted(maps.Keys(named))
	return c
}
