// Package acl decides which topology keys an agent or gateway may write. The embedded etcd enforces
// it. Every write that is not listed here is denied.
package acl

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/mirror"
)

// Writer is an agent or gateway with a view of the store. Keys are relative to the cluster's
// prefix.
type Writer struct {
	Role certs.Role
	// Covers reports whether the writer's certificate is valid for a host. An agent owns those
	// tablets on such hosts that belong to one of Shards.
	Covers func(host string) bool
	Shards certs.Shards
	// Restricted keeps a gateway from changing users, databases and vschemas.
	Restricted bool
	// Get returns the stored value of a key, or nil.
	Get func(key string) []byte
}

// Allows reports whether the writer may perform op, which is one of the operations in txn.
func (w Writer) Allows(op topo.Op, txn []topo.Op) bool {
	switch {
	case strings.HasPrefix(op.Key, lineage.StampsPrefix):
		return !op.Delete && op.Lease == 0
	case w.Role == certs.Gateway && w.HoldsLease(op.Key):
		return op.Delete || op.Lease != 0 // nothing would ever remove a key without a lease
	case w.Role == certs.Tablet && strings.HasPrefix(op.Key, topo.LeasesRange):
		return !op.Delete && op.Lease != 0 && w.mayAcquire(op)
	case w.Role == certs.Tablet && strings.HasPrefix(op.Key, topo.SchemaVersionsRange):
		return op.Lease != 0 && w.HoldsLease(op.Key)
	case op.Lease != 0: // the end of the lease would delete a durable record
		return false
	case w.Role == certs.Gateway && topo.IsJournalKey(op.Key):
		return w.mayWriteJournal(op, txn)
	case w.Role == certs.Gateway && concernsCode(op.Key):
		return true // it could run any code itself, so a restriction would protect nothing
	case w.Role == certs.Gateway:
		return !w.Restricted && w.gatewayAllows(op, txn) || w.keepsDocument(op)
	}
	return w.Role == certs.Tablet && w.agentAllows(op, txn)
}

func concernsCode(key string) bool {
	return strings.HasPrefix(key, topo.CodeRange) || strings.HasPrefix(key, topo.EventRunsRange)
}

// keepsDocument reports whether op rewrites a vschema record without changing its document. DDL
// does that to record a redefinition, also through a restricted gateway.
func (w Writer) keepsDocument(op topo.Op) bool {
	if topo.Classify(op.Key) != topo.ClassVSchema || op.Delete {
		return false
	}
	stored, next := decode[topov1.VSchema](w.Get(op.Key)), decode[topov1.VSchema](op.Value)
	isRedefinition := next.GetRedefinitions() != nil && next.GetGeneration() > stored.GetGeneration()
	keepsBarriers := slices.Equal(topo.BarriersOf(next), topo.BarriersOf(stored))
	return isRedefinition && keepsBarriers && next.GetJson() == stored.GetJson()
}

// gatewayAllows covers what account statements, DDL and ALTER VSCHEMA store.
func (w Writer) gatewayAllows(op topo.Op, txn []topo.Op) bool {
	switch topo.Classify(op.Key) {
	case topo.ClassUser:
		return true
	case topo.ClassVSchema:
		return !op.Delete || w.isDeletedWithRecord(op, txn)
	case topo.ClassDatabase:
		return w.mayWriteDatabase(op)
	case topo.ClassIndex:
		return slices.ContainsFunc(txn, func(record topo.Op) bool { return w.isDatabaseIndex(op, record) })
	}
	return false
}

// mayWriteJournal lets a gateway record its DDL statements. A control node that takes one over uses
// only accounts whose privileges a gateway has anyway.
func (w Writer) mayWriteJournal(op topo.Op, txn []topo.Op) bool {
	if holder := topo.HolderOfKey(op.Key); holder != "" {
		// Claims come and go with their record, whose write is checked in its turn.
		changesRecord := slices.ContainsFunc(txn, func(o topo.Op) bool {
			return o.Key == topo.OpenWorkflowKey(holder) && o.Delete == op.Delete
		})
		h := decode[workflowv1.Holder](op.Value)
		isValid := op.Delete || h.GetId() == holder && areForDDL(h.GetClaims())
		return changesRecord && topo.IsDDLWorkflow(holder) && isValid
	}
	// A reservation could block a recovery.
	if class := topo.Classify(op.Key); class != topo.ClassOpenWorkflow && class != topo.ClassFinishedWorkflow {
		return false
	}

	stored := decode[workflowv1.Workflow](w.Get(op.Key))
	if stored != nil && stored.GetKind() != topo.DDLKind {
		return false
	}
	if op.Delete {
		return true
	}
	next := decode[workflowv1.Workflow](op.Value)
	isOwnKey := op.Key == topo.OpenWorkflowKey(next.GetId()) || op.Key == topo.FinishedWorkflowKey(next)
	if next.GetKind() != topo.DDLKind || !topo.IsDDLWorkflow(next.GetId()) || !isOwnKey {
		return false
	}
	// A control node that takes over writes and deletes the keys that the record lists.
	if len(next.GetReservations()) > 0 || !areForDDL(next.GetClaims()) {
		return false
	}
	// A control node would write the vschemas on the gateway's behalf.
	spec := new(ddlv1.Spec)
	return next.GetSpec().UnmarshalTo(spec) == nil && (!w.Restricted || len(spec.GetVschemas()) == 0)
}

func areForDDL(claims []*workflowv1.Claim) bool {
	return !slices.ContainsFunc(claims, func(c *workflowv1.Claim) bool {
		return c.GetDatabase() == "" || c.GetMode() != topo.ModeDefines && c.GetMode() != topo.ModeRunsDDL
	})
}

// isDeletedWithRecord reports whether op deletes the vschema or an index entry of a database whose
// record the transaction deletes.
func (w Writer) isDeletedWithRecord(op topo.Op, txn []topo.Op) bool {
	return op.Delete && slices.ContainsFunc(txn, func(record topo.Op) bool {
		if topo.Classify(record.Key) != topo.ClassDatabase || !record.Delete {
			return false
		}
		return op.Key == topo.VSchemaKey(topo.DatabaseOfKey(record.Key)) || w.isDatabaseIndex(op, record)
	})
}

// mayWriteDatabase lets a gateway request the creation or the drop of a database, and an agent
// carry it out. Only a control node moves or adopts one.
func (w Writer) mayWriteDatabase(op topo.Op) bool {
	keyspace, name := topo.DatabaseOfKey(op.Key)
	stored, next := decode[topov1.Database](w.Get(op.Key)), decode[topov1.Database](op.Value)
	if op.Delete {
		next = nil
	} else if next == nil || op.Key != topo.DatabaseKey(next.GetKeyspace(), next.GetName()) {
		return false
	}
	switch {
	case w.Role == certs.Tablet:
		return w.Shards.HasAnyOf(keyspace) && dbstate.AgentMayWrite(stored, next)
	case !dbstate.GatewayMayWrite(stored, next):
		return false
	case stored != nil:
		return true
	}
	// Agents act on the name, so it must not be that of a system schema or of another database.
	// Only a control node creates a first database, together with its keyspace.
	isValid := next.GetDbName() == "" && name != keyspace && topo.ValidateDatabaseName(name) == nil
	index, err := topo.IndexOps(op.Key, op.Value)
	isTaken := slices.ContainsFunc(index, func(o topo.Op) bool { return len(w.Get(o.Key)) > 0 })
	return err == nil && isValid && !isTaken
}

// isDatabaseIndex reports whether op writes or deletes an index entry of the database record that
// another operation writes or deletes.
func (w Writer) isDatabaseIndex(op, record topo.Op) bool {
	if topo.Classify(record.Key) != topo.ClassDatabase || record.Delete != op.Delete {
		return false
	}
	value := record.Value
	if record.Delete {
		value = w.Get(record.Key)
	}
	index, _ := topo.IndexOps(record.Key, value) // a damaged record has none
	return slices.ContainsFunc(index, func(entry topo.Op) bool {
		return entry.Key == op.Key && (op.Delete || bytes.Equal(entry.Value, op.Value))
	})
}

// HoldsLease reports whether the writer may renew or revoke the lease of a stored key.
func (w Writer) HoldsLease(key string) bool {
	// A false schema version would hide a change from the gateways.
	if name, ok := strings.CutPrefix(key, topo.SchemaVersionsRange); ok {
		keyspace, rest, _ := strings.Cut(name, "/")
		alias, _, _ := strings.Cut(rest, "/")
		t := w.tablet(alias)
		return w.Role == certs.Tablet && w.owns(t) && t.GetKeyspace() == keyspace
	}
	if w.Role == certs.Gateway {
		id, isWorkflowLock := strings.CutPrefix(key, topo.LocksRange+"workflows/")
		return strings.HasPrefix(key, topo.BusPrefix) || isWorkflowLock && topo.IsDDLWorkflow(id)
	}
	return strings.HasPrefix(key, topo.LeasesRange) && w.owns(w.tablet(decode[topov1.Lease](w.Get(key)).GetAlias()))
}

func (w Writer) agentAllows(op topo.Op, txn []topo.Op) bool {
	switch class := topo.Classify(op.Key); {
	case class == topo.ClassTablet:
		return w.mayWriteTablet(op, txn)
	case strings.HasPrefix(op.Key, topo.LocatorsRange): // only together with the record
		to := decode[topov1.TabletLocator](op.Value)
		key := topo.TabletKey(to.GetKeyspace(), to.GetShard(), strings.TrimPrefix(op.Key, topo.LocatorsRange))
		return !op.Delete && slices.ContainsFunc(txn, func(o topo.Op) bool {
			return o.Key == key && !o.Delete && w.mayWriteTablet(o, txn)
		})
	case class == topo.ClassDatabase:
		return w.mayWriteDatabase(op)
	case w.isDeletedWithRecord(op, txn):
		return true
	case class == topo.ClassVSchema && !op.Delete:
		key := topo.DatabaseKey(topo.DatabaseOfKey(op.Key))
		written := decode[topov1.VSchema](op.Value)
		return written != nil && slices.ContainsFunc(txn, func(record topo.Op) bool {
			return record.Key == key && dbstate.EndsFirstDatabase(
				decode[topov1.Database](w.Get(key)), decode[topov1.Database](record.Value), written.GetJson())
		})
	case class == topo.ClassMovement:
		return onlyRemovesCleanups(decode[reshardv1.Movement](w.Get(op.Key)), op)
	case op.Key == lineage.StateKey: // an agent that notices lost records suspends the topology
		was, next := state(w.Get(op.Key)), state(op.Value)
		suspends := was.Phase == lineage.Active && (next.Phase == lineage.Lost || next.Phase == lineage.Restored)
		// Only a control node starts an epoch or imports an archive.
		return suspends && next.Epoch == was.Epoch && next.Archive == ""
	case strings.HasPrefix(op.Key, mirror.UploadsPrefix):
		alias, _, _ := strings.Cut(strings.TrimPrefix(op.Key, mirror.UploadsPrefix), "/")
		t := w.tablet(alias)
		return state(w.Get(lineage.StateKey)).Phase != lineage.Active && (t == nil || w.owns(t))
	}
	return false
}

// mayWriteTablet requires the writer to own the tablet both before and after the write.
func (w Writer) mayWriteTablet(op topo.Op, txn []topo.Op) bool {
	stored := decode[topov1.Tablet](w.Get(op.Key))
	if op.Delete || stored != nil && !w.owns(stored) {
		return w.owns(stored)
	}
	t := decode[topov1.Tablet](op.Value)
	if !w.owns(t) || op.Key != topo.TabletKey(t.GetKeyspace(), t.GetShard(), t.GetAlias()) {
		return false
	}
	// This field replaces the addresses of the server and the agent, whose host owns has checked.
	if t.SourceOf != nil {
		return false
	}
	// The view of a keyspace has one tablet for each alias. A record without a locator would leave
	// its alias free for a tablet of another shard, and could then take that tablet's place.
	hasLocator := slices.ContainsFunc(txn, func(o topo.Op) bool {
		to := decode[topov1.TabletLocator](o.Value)
		isToRecord := to.GetKeyspace() == t.GetKeyspace() && to.GetShard() == t.GetShard()
		return o.Key == topo.LocatorsRange+t.GetAlias() && !o.Delete && isToRecord
	})
	old := w.tablet(t.GetAlias())
	if old == nil {
		return hasLocator
	}
	oldKey := topo.TabletKey(old.GetKeyspace(), old.GetShard(), t.GetAlias())
	replacesOld := slices.ContainsFunc(txn, func(o topo.Op) bool {
		return o.Key == oldKey && (o.Delete || oldKey == op.Key)
	})
	return hasLocator && replacesOld && w.owns(old)
}

// mayAcquire allows a primary lease only for the writer's own tablet, if the shard record names it.
func (w Writer) mayAcquire(op topo.Op) bool {
	keyspace, name, _ := strings.Cut(strings.TrimPrefix(op.Key, topo.LeasesRange), "/")
	shard, lease := decode[topov1.Shard](w.Get(topo.ShardKey(keyspace, name))), decode[topov1.Lease](op.Value)
	isNamed := shard.GetPrimary() == lease.GetAlias() && shard.GetTerm() == lease.GetTerm()
	return isNamed && w.Shards.Has(keyspace, name) && w.owns(w.tablet(lease.GetAlias()))
}

// onlyRemovesCleanups reports whether op changes nothing in a movement but finishes a cleanup.
func onlyRemovesCleanups(old *reshardv1.Movement, op topo.Op) bool {
	next := decode[reshardv1.Movement](op.Value)
	switch {
	case old == nil:
		return false
	case op.Delete:
		return len(old.PendingCleanups) > 0 &&
			!slices.ContainsFunc(old.PendingCleanups, func(c *reshardv1.PendingCleanup) bool {
				first := old.PendingCleanups[0]
				return c.GetKeyspace() != first.GetKeyspace() || c.GetShard() != first.GetShard()
			})
	}
	old.PendingCleanups = slices.DeleteFunc(old.PendingCleanups, func(c *reshardv1.PendingCleanup) bool {
		return !slices.ContainsFunc(next.GetPendingCleanups(), func(d *reshardv1.PendingCleanup) bool {
			return proto.Equal(c, d)
		})
	})
	return proto.Equal(old, next)
}

// owns also checks the shard, because other processes send a shard's passwords and rows to any
// server that is registered in it.
func (w Writer) owns(t *topov1.Tablet) bool {
	return t != nil && w.Covers(t.GetHost()) && w.Shards.Has(t.GetKeyspace(), t.GetShard())
}

// tablet returns the stored record of a tablet, or nil.
func (w Writer) tablet(alias string) *topov1.Tablet {
	at := decode[topov1.TabletLocator](w.Get(topo.LocatorsRange + alias))
	return decode[topov1.Tablet](w.Get(topo.TabletKey(at.GetKeyspace(), at.GetShard(), alias)))
}

// decode returns nil for an empty or invalid value.
func decode[T any, P interface {
	*T
	proto.Message
}](value []byte) *T {
	m := new(T)
	if len(value) == 0 || topo.Unmarshal(value, P(m)) != nil {
		return nil
	}
	return m
}

func state(value []byte) (s lineage.State) {
	if json.Unmarshal(value, &s) != nil {
		return lineage.State{}
	}
	return s
}
