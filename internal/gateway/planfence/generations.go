package planfence

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file tracks which generation of its vschema each database requires.

const (
	// statementWait is how long a statement waits for a required vschema, and confirmWait how long
	// the answer to a fence does.
	statementWait = 3 * time.Second
	confirmWait   = time.Second
	// verifyDelay is how long the watch may take before etcd is asked whether the vschema exists.
	verifyDelay = 200 * time.Millisecond
	// registrationMargin allows for the time between etcd's renewal of a lease and its response.
	registrationMargin = 2 * time.Second
)

type record struct {
	key        gatewayfence.Key
	generation uint64
}

// requirements has Fence.records by the names of the databases in vschemas. It is immutable.
type requirements struct {
	vschemas    *vschema.Cluster
	generations map[string]uint64
	// mayHoldCode has the databases that hold unknown code, and those whose vschemas are outdated.
	mayHoldCode []*discovery.Database
}

// require raises the required generations.
func (f *Fence) require(generations map[gatewayfence.Key]uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, generation := range generations {
		if generation > f.records[key] && !f.foreign[record{key, generation}] {
			f.records[key] = generation
			f.resolved.Store(nil)
		}
	}
}

// requirements takes no lock and does not allocate, unless a vschema or a record has changed.
func (f *Fence) requirements() *requirements {
	if r := f.resolved.Load(); r != nil && r.vschemas == f.current().VSchema {
		return r
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	snap := f.current()
	r := &requirements{vschemas: snap.VSchema, generations: map[string]uint64{}}
	// Another session may have done the work while this one waited.
	if done := f.resolved.Load(); done != nil && done.vschemas == r.vschemas {
		return done
	}
	if len(f.records) > 0 {
		for _, db := range r.vschemas.Databases() {
			if generation := f.records[gatewayfence.KeyOf(db.Name)]; generation > 0 {
				r.generations[db.Name] = generation
			}
		}
	}
	for _, db := range snap.Databases {
		if r.generationOfHold(db) > 0 {
			r.mayHoldCode = append(r.mayHoldCode, db)
		}
	}
	f.resolved.Store(r)
	return r
}

// excludes reports whether the version of a database in planned is older than required, or has been
// dropped.
func (r *requirements) excludes(planned *vschema.Cluster, database string) bool {
	if len(r.generations) == 0 && planned == r.vschemas {
		return false
	}
	db := planned.Database(database)
	if db == nil { // a system schema
		return false
	}
	return db.Generation < r.generations[database] || r.vschemas.Database(database) == nil
}

// await waits until the current snapshot has the required vschema of a database.
func (f *Fence) await(ctx context.Context, database string) error {
	ctx, cancel := context.WithTimeout(ctx, statementWait)
	defer cancel()
	for {
		// The channel is taken before the state is read, so that no change in between is missed.
		changed := f.cfg.Targets.Changed()
		if r := f.requirements(); !r.excludes(r.vschemas, database) {
			return nil
		}
		select {
		case <-changed:
		case <-time.After(verifyDelay):
			// The next pass finds the result, so the channel is not needed.
			f.verifying.DoChan(database, func() (any, error) { return nil, f.verify(database) })
		case <-ctx.Done():
			return errcode.New(errcode.VSchemaOutdated, database)
		}
	}
}

// verify disregards the record of a database if etcd has a lower generation. A fence records only
// what etcd has had. Such a record is thus from a restored server, or has outlived the topology
// that caused it, and no watch would ever satisfy it.
func (f *Fence) verify(database string) error {
	ctx, cancel := context.WithTimeout(context.Background(), statementWait)
	defer cancel()
	key := gatewayfence.KeyOf(database)
	f.mu.Lock()
	recorded := f.records[key]
	f.mu.Unlock()
	stored, err := f.cfg.StoredGeneration(ctx, database)
	if err != nil || stored >= recorded {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.foreign[record{key, recorded}] = true
	if f.records[key] == recorded {
		// The record may have hidden genuine ones, none of which exceeds what etcd has.
		f.records[key] = stored
		f.resolved.Store(nil)
	}
	return nil
}

// registration is the period in which fences are known to wait for this gateway's answer.
type registration struct{ from, until time.Time }

// Joined must be called whenever the gateway has registered on the bus.
func (f *Fence) Joined() {
	next := registration{until: time.Now().Add(bus.RegistrationTTL - registrationMargin)}
	// The gateway may have missed fences, and its watches need time to catch up.
	if f.registration.Load() != nil {
		next.from = time.Now().Add(bus.RegistrationTTL)
	}
	f.registration.Store(&next)
}

// Renewed must be called whenever etcd has confirmed the registration.
func (f *Fence) Renewed() {
	next := *f.registration.Load()
	next.until = time.Now().Add(bus.RegistrationTTL - registrationMargin)
	f.registration.Store(&next)
}

func (f *Fence) isRegistered() bool {
	r := f.registration.Load()
	now := time.Now()
	return r != nil && now.After(r.from) && now.Before(r.until)
}

// readRecords asks the server of c what it requires, unless a fence would tell the gateway anyway.
// After an error, the caller must discard c.
func (f *Fence) readRecords(ctx context.Context, ep *discovery.Endpoint, c *pool.Conn) error {
	// The source of an import has no records. Its write blocks stop a gateway that is behind.
	isCovered := c.HasReadFence || c.Pool().IsExternal()
	if ep.Type != "primary" {
		// Fences do not visit replicas, whose records arrive at any time. A gateway that a fence
		// might not wait for therefore asks before each statement.
		isCovered = f.isRegistered()
	}
	if isCovered {
		return nil
	}
	f.mu.Lock()
	known := f.stamps[ep.Alias]
	f.mu.Unlock()
	records, err := gatewayfence.Read(ctx, c.Conn, known)
	if err != nil {
		return err
	}
	f.require(records.Generations)
	f.mu.Lock()
	f.stamps[ep.Alias] = records.Stamp
	f.mu.Unlock()
	c.HasReadFence = records.Writable
	return nil
}
