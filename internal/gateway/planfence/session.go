package planfence

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// anyRoutine takes the place of a table's name for a statement that may call a routine. A plan does
// not say which.
const anyRoutine = ""

// Session tracks the statements of one client. Only the client's session may call its methods. It
// may call Admit and AdmitWrite from several goroutines.
type Session struct {
	// Fence may be nil, in which case every statement is admitted.
	Fence *Fence
	// Kill aborts the running statement without waiting for it. Another goroutine calls it.
	Kill func(reason error)

	registered bool
	// admitted is true once AdmitWrite has let the running write use a connection.
	admitted atomic.Bool
	// cleared is the last state of the gateway that was found to leave the running plan valid.
	cleared atomic.Pointer[requirements]

	// mu guards changes of the following, which Confirm reads.
	mu sync.Mutex
	// running is nil between statements. planned is the snapshot with which it was planned.
	running *plan.Plan
	planned *discovery.Snapshot
	writes  []write
	// These have the keyspaces in which the statement, and earlier ones of its transaction, have
	// passed BeginUnknownCode.
	runningCode, uncommittedCode []string
	// program outlasts running if the statement runs a fence of its own.
	program program

	// judged is what BeginKnownCode has checked for the running statement. No fence reads it.
	judged judgment
}

// write is the oldest statement of the transaction that may have changed a table.
type write struct {
	database, table string
	generation      uint64
	since           time.Time
}

// usesAny reports whether match is true for a table of a plan, or for anyRoutine in one of its
// databases if it may call one.
func usesAny(p *plan.Plan, match func(database, table string) bool) bool {
	for _, qualified := range p.Tables {
		if database, table, _ := strings.Cut(qualified, "."); match(database, table) {
			return true
		}
	}
	if p.Class != plan.Other && p.Uses&props.CallsStored == 0 {
		return false
	}
	for _, database := range p.Databases {
		if match(database, anyRoutine) {
			return true
		}
	}
	return false
}

// findDatabase returns the first database of a plan for which match is true, or "".
func findDatabase(p *plan.Plan, match func(database string) bool) string {
	for _, database := range p.Databases {
		if match(database) {
			return database
		}
	}
	if i := slices.IndexFunc(p.CodeReaches, match); i >= 0 {
		return p.CodeReaches[i]
	}
	// Databases lacks those that a statement only describes, as SHOW CREATE TABLE does.
	for _, qualified := range p.Tables {
		if database, _, _ := strings.Cut(qualified, "."); match(database) {
			return database
		}
	}
	return ""
}

func generationIn(snap *discovery.Snapshot, database string) uint64 {
	if db := snap.VSchema.Database(database); db != nil {
		return db.Generation
	}
	return 0
}

// Begin records that a plan is about to run, so that fences wait for it. snap must be no newer than
// the snapshot with which it was planned. Begin can fail with ErrStale, or with
// errcode.VSchemaOutdated after a short wait. It does not allocate unless it fails.
func (s *Session) Begin(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) error {
	f := s.Fence
	if f == nil {
		return nil
	}
	s.register()
	s.mu.Lock()
	s.running = p
	s.planned = snap
	earlier := len(s.writes)
	// DDL ends the transaction.
	if p.Writes() && p.Class != plan.DDL {
		usesAny(p, func(database, table string) bool {
			s.record(database, table)
			return false
		})
		s.admitted.Store(false)
	}
	s.mu.Unlock()

	// Confirm changes the requirements and the catalog before it looks at the sessions, and this
	// does the opposite. So either it counts this statement, or this sees the change.
	r := f.requirements()
	outdated := findDatabase(p, func(database string) bool { return r.excludes(snap.VSchema, database) })
	if outdated == "" {
		s.cleared.Store(r)
		return s.checkIndexes()
	}
	// The statement has done nothing, so no fence need wait for it or for its transaction.
	s.mu.Lock()
	s.running = nil
	s.writes = s.writes[:earlier]
	s.mu.Unlock()
	if err := f.await(ctx, outdated); err != nil {
		return err
	}
	return errcode.Wrap(errcode.VSchemaChanged, ErrStale, outdated)
}

func (s *Session) register() {
	if !s.registered {
		s.registered = true
		s.Fence.mu.Lock()
		defer s.Fence.mu.Unlock()
		s.Fence.sessions[s] = struct{}{}
	}
}

// record adds a table to the writes of the transaction. The caller must hold s.mu.
func (s *Session) record(database, table string) {
	for _, x := range s.writes {
		if x.database == database && x.table == table {
			return
		}
	}
	s.writes = append(s.writes, write{
		database: database, table: table, generation: generationIn(s.planned, database), since: time.Now(),
	})
}

// Admit must precede the use of each connection that the session takes from a pool. It costs a
// query on the first use of a connection to a primary. It can fail as Begin does. After an error
// for which IsRefusal is false, the caller must discard c.
func (s *Session) Admit(ctx context.Context, ep *discovery.Endpoint, c *pool.Conn) error {
	// Only users' accounts read and write the rows of application tables.
	if s.Fence == nil || !c.Identity().IsUser() {
		return nil
	}
	// This is needed even without a plan, because the session may keep the connection.
	if err := s.Fence.readRecords(ctx, ep, c); err != nil {
		return err
	}
	if err := s.recheckDefinition(ctx); err != nil {
		return err
	}
	if err := s.recheckUnknownCode(ctx); err != nil {
		return err
	}
	return s.checkVSchemas(ctx)
}

// checkVSchemas fails if the gateway has learned since Begin that a table of the running statement
// has changed. The fence of that change may have ended without this gateway.
func (s *Session) checkVSchemas(ctx context.Context) error {
	f := s.Fence
	r := f.requirements()
	if s.running == nil || r == s.cleared.Load() {
		return nil
	}
	var err error
	changed := findDatabase(s.running, func(database string) bool {
		if !r.excludes(s.planned.VSchema, database) {
			return false
		}
		if err = f.await(ctx, database); err != nil {
			return true
		}
		// A statement that has begun to send rows cannot start again, so it goes on unless its own
		// tables have changed.
		current := f.current()
		if isRedefinedSince(current, database, generationIn(s.planned, database), s.running) {
			return true
		}
		return newSelection(current, gatewayfence.Between(s.planned.VSchema, current.VSchema, database)).
			includesPlan(s.running)
	})
	switch {
	case err != nil:
		return err
	case changed != "":
		return errcode.Wrap(errcode.VSchemaChanged, ErrStale, changed)
	}
	s.cleared.Store(r)
	return nil
}

func (x selection) includesPlan(p *plan.Plan) bool {
	if x.AllWrites && slices.Contains(p.CodeReaches, x.Database) {
		return true
	}
	isStopped := dependsOnDefinitions(p) || x.AllWrites && mayChangeRows(p)
	if x.Redefined && !isStopped {
		return false
	}
	mayCallDDL := x.callsRunDDL && p.Class == plan.Other && !p.KeepsTxn
	isDDL := x.DDL && p.Class == plan.DDL
	coversDatabase := x.AllTables || isDDL || mayCallDDL
	if coversDatabase {
		return findDatabase(p, func(database string) bool { return database == x.Database }) != ""
	}
	return usesAny(p, x.includes)
}

// hasOld reports whether the session may still run or commit a plan that is too old for x.
func (s *Session) hasOld(x selection) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running != nil && generationIn(s.planned, x.Database) < x.generation && x.includesPlan(s.running) {
		return true
	}
	if x.UnknownCode && x.Redefined {
		return s.program.isOld(x)
	}
	if x.UnknownCode {
		keyspace := keyspaceOf(x.snap.Databases[x.Database])
		if mayInclude(s.runningCode, keyspace) || mayInclude(s.uncommittedCode, keyspace) {
			return true
		}
		// An old catalog may have judged a CALL. Other statements lock all their tables at once, so
		// the server makes the restore wait for them.
		isOldCall := s.running != nil && s.running.IsCall && generationIn(s.planned, x.Database) < x.generation
		if isOldCall && mayInclude([]string{keyspaceOfPlan(s.planned, s.running)}, keyspace) {
			return true
		}
	}
	if x.Redefined {
		return false
	}
	return slices.ContainsFunc(s.writes, func(w write) bool {
		lacksIndex := w.table != anyRoutine && !w.since.After(x.indexedSince)
		return (lacksIndex || w.generation < x.generation) && x.includes(w.database, w.table)
	})
}

// EndStatement records that no plan is running. The writes of an open transaction are kept.
func (s *Session) EndStatement(inTransaction bool) {
	endsWrites := !inTransaction && len(s.writes) > 0
	if s.running == nil && !endsWrites {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = nil
	s.planned = nil
	if endsWrites {
		s.writes = s.writes[:0]
	}
}

// EndTransaction records a commit or a rollback.
func (s *Session) EndTransaction() {
	// A running write can roll back and try again with the same plan.
	s.admitted.Store(false)
	if s.running == nil {
		s.EndStatement(false)
	}
	if len(s.runningCode) == 0 {
		s.endCode(false)
	}
}

// Close must be called when the session has ended.
func (s *Session) Close() {
	if s.registered {
		s.Fence.mu.Lock()
		defer s.Fence.mu.Unlock()
		delete(s.Fence.sessions, s)
	}
}
