package planfence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// This file holds the statements that may write any table of their servers, while a redefinition in
// any database of their keyspace asks for that. See docs/design/trash.md.

// anyKeyspace stands for a keyspace that is unknown, or for several.
const anyKeyspace = ""

func keyspaceOf(db *discovery.Database) string {
	if db == nil || db.Keyspace == nil {
		return anyKeyspace
	}
	return db.Keyspace.Name
}

// keyspaceOfPlan returns the keyspace on whose servers a plan runs, or anyKeyspace.
func keyspaceOfPlan(snap *discovery.Snapshot, p *plan.Plan) string {
	if p.Fast != nil {
		return keyspaceOf(snap.Databases[p.Fast.Database])
	}
	keyspace := anyKeyspace
	for i, database := range p.Databases {
		next := keyspaceOf(snap.Databases[database])
		if i > 0 && next != keyspace {
			return anyKeyspace
		}
		keyspace = next
	}
	return keyspace
}

// mayInclude reports whether a keyspace may be in a list. Both can have anyKeyspace.
func mayInclude(keyspaces []string, keyspace string) bool {
	return slices.ContainsFunc(keyspaces, func(other string) bool {
		return other == keyspace || other == anyKeyspace || keyspace == anyKeyspace
	})
}

// BeginKnownCode must precede every plan that BeginUnknownCode does not. While a keyspace holds
// unknown code, only a catalog that was read after the gateway had learned of the hold shows which
// code a statement runs. snap must be no newer than the snapshot with which p was planned.
//
// It fails with ErrStale or errcode.SchemaUnavailable. Without a hold, it does not allocate.
func (s *Session) BeginKnownCode(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) error {
	if s.Fence == nil {
		return nil
	}
	s.judged = judgment{catalog: snap.Catalog, databases: p.Databases}
	_, err := s.Fence.checkJudgment(ctx, s.judged)
	return err
}

// judgment has the parts of a catalog by which a statement was found to run no unknown code.
type judgment struct {
	catalog   *catalog.Catalog
	databases []string
}

// checkJudgment returns the error of BeginKnownCode, and the database that it concerns.
func (f *Fence) checkJudgment(ctx context.Context, j judgment) (database string, _ error) {
	required := f.requirements()
	for _, holder := range required.mayHoldCode {
		keyspace := keyspaceOf(holder)
		if f.current().Binlogs[keyspace] == nil {
			continue
		}
		generation := required.generationOfHold(holder)
		for _, database := range j.databases {
			if keyspaceOf(f.current().Databases[database]) != keyspace {
				continue
			}
			if err := f.reloadForHold(ctx, database, holder.Name, generation); err != nil {
				return database, err
			}
			precedesReload := j.catalog.Version() < f.definitions.of(database).codeVersion
			if precedesReload && j.catalog.Database(database) != f.current().Catalog.Database(database) {
				return database, errcode.Wrap(errcode.VSchemaChanged, ErrStale, database)
			}
		}
	}
	return "", nil
}

// generationOfHold returns the latest generation in which db may have begun to hold unknown code.
func (r *requirements) generationOfHold(db *discovery.Database) (generation uint64) {
	if r.excludes(r.vschemas, db.Name) {
		return r.generations[db.Name]
	}
	for _, redefinition := range db.Redefinitions.GetList() {
		if gatewayfence.HoldsUnknownCode(redefinition) {
			generation = max(generation, redefinition.GetGeneration())
		}
	}
	return generation
}

// reloadForHold reads the schema of a database once for each generation of a hold in holder.
func (f *Fence) reloadForHold(ctx context.Context, database, holder string, generation uint64) error {
	if f.definitions.of(database).holds[holder] >= generation {
		return nil
	}
	// Other sessions wait for the result, so a KILL must not end the read. It has its own timeout.
	shared := context.WithoutCancel(ctx)
	done := f.definitions.reloading.DoChan(fmt.Sprintf("%q %q %d", database, holder, generation), func() (any, error) {
		if err := f.cfg.Reload(shared, database); err != nil {
			// The cause is kept as text, because a server's error is no response to the statement.
			return nil, errcode.Wrap(errcode.SchemaUnavailable, errors.New(err.Error()), database)
		}
		current := f.current()
		f.definitions.update(current, database, func(state *loadedDefinitions) {
			holds := map[string]uint64{}
			maps.Copy(holds, state.holds)
			holds[holder] = max(holds[holder], generation)
			state.holds = holds
			state.codeVersion = max(state.codeVersion, current.Catalog.Version())
		})
		return nil, nil
	})
	select {
	case result := <-done:
		return result.Err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// BeginUnknownCode must precede a plan that may write tables which it does not list. A fence with
// gatewayfence.Change.UnknownCode then waits until EndUnknownCode and the end of the transaction.
// It fails with a *RedefinitionError, or with errcode.VSchemaOutdated.
func (s *Session) BeginUnknownCode(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) error {
	keyspace := keyspaceOfPlan(snap, p)
	// A later step of a statement must not wait for a fence that is waiting for the statement.
	if s.Fence == nil || slices.Contains(s.runningCode, keyspace) {
		return nil
	}
	s.register()
	// As in Begin, either Confirm counts this statement, or the check sees the requirement.
	s.mu.Lock()
	s.runningCode = append(s.runningCode, keyspace)
	s.mu.Unlock()
	err := s.Fence.checkUnknownCode(ctx, s.runningCode)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.runningCode = s.runningCode[:len(s.runningCode)-1]
	}
	return err
}

// checkUnknownCode fails unless unknown code may run in the keyspaces.
func (f *Fence) checkUnknownCode(ctx context.Context, keyspaces []string) error {
	required := f.requirements()
	for _, db := range required.mayHoldCode {
		// Only a keyspace with a merged binlog has such holds. In any other, an outdated vschema
		// need not affect the statements of other databases.
		if keyspace := keyspaceOf(db); !mayInclude(keyspaces, keyspace) || f.current().Binlogs[keyspace] == nil {
			continue
		}
		if required.excludes(required.vschemas, db.Name) {
			if err := f.await(ctx, db.Name); err != nil {
				return err
			}
			return f.checkUnknownCode(ctx, keyspaces)
		}
		for _, r := range db.Redefinitions.GetList() {
			isAbandoned := slices.Contains(f.definitions.of(db.Name).abandoned, r.GetGeneration())
			if gatewayfence.HoldsUnknownCode(r) && !isAbandoned {
				return &RedefinitionError{Database: db.Name, Redefinition: r, isForCode: true}
			}
		}
	}
	return nil
}

// recheckUnknownCode repeats the checks of the running statement for a connection, if a fence may
// have ended without this gateway. The error is not ErrStale, because some code may have run.
func (s *Session) recheckUnknownCode(ctx context.Context) error {
	if len(s.Fence.requirements().mayHoldCode) == 0 || s.Fence.isRegistered() {
		return nil
	}
	if database, err := s.Fence.checkJudgment(ctx, s.judged); err != nil {
		return errcode.New(errcode.VSchemaOutdated, database)
	}
	err := s.Fence.checkUnknownCode(ctx, s.runningCode)
	if held, isHeld := errors.AsType[*RedefinitionError](err); isHeld {
		return errcode.New(errcode.VSchemaOutdated, held.Database)
	}
	return err
}

// EndUnknownCode records that an attempt to run a statement has ended. EndStatement does not imply
// that, because DDL calls it before the journal runs the statement.
func (s *Session) EndUnknownCode(inTransaction bool) {
	s.judged = judgment{}
	if s.program.plan != nil {
		s.mu.Lock()
		s.program = program{}
		s.mu.Unlock()
	}
	s.endCode(inTransaction)
}

func (s *Session) endCode(inTransaction bool) {
	if len(s.runningCode)+len(s.uncommittedCode) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, keyspace := range s.runningCode {
		if !slices.Contains(s.uncommittedCode, keyspace) {
			s.uncommittedCode = append(s.uncommittedCode, keyspace)
		}
	}
	s.runningCode = s.runningCode[:0]
	if !inTransaction {
		s.uncommittedCode = s.uncommittedCode[:0]
	}
}

// IsProgram reports whether a plan may run several statements on its server, as CALL does. It can
// then take a snapshot, open a table much later, and commit before the gateway sees a response.
func IsProgram(p *plan.Plan) bool { return p.IsCall || p.Class == plan.Other && p.UnknownCode }

// program is a running plan that satisfies IsProgram, that of BeginDefinition, or the zero value.
type program struct {
	plan    *plan.Plan
	planned *discovery.Snapshot
}

// NoteProgram must precede Begin. If p satisfies IsProgram, the fence of gatewayfence.Swapping
// waits until EndUnknownCode.
func (s *Session) NoteProgram(snap *discovery.Snapshot, p *plan.Plan) {
	if s.Fence == nil || !IsProgram(p) {
		return
	}
	s.register()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.program = program{p, snap}
}

// BeginDefinition is NoteProgram for a definition of stored code that runs without the journal. It
// fails with ErrStale if a batched statement has begun since snap, because that may already have
// examined the servers' code. It can also fail with errcode.VSchemaOutdated.
func (s *Session) BeginDefinition(ctx context.Context, snap *discovery.Snapshot, p *plan.Plan) error {
	if s.Fence == nil {
		return nil
	}
	s.register()
	// As in Begin, either Confirm counts this statement, or the check sees the requirement.
	s.mu.Lock()
	s.program = program{p, snap}
	s.mu.Unlock()
	database, err := s.Fence.findNewScan(ctx, s.program)
	if database != "" {
		return errcode.Wrap(errcode.VSchemaChanged, ErrStale, database)
	}
	return err
}

// recheckDefinition is like recheckUnknownCode for the check of BeginDefinition.
func (s *Session) recheckDefinition(ctx context.Context) error {
	isDefinition := s.program.plan != nil && s.program.plan.Class == plan.DDL
	if !isDefinition || s.Fence.isRegistered() {
		return nil
	}
	database, err := s.Fence.findNewScan(ctx, s.program)
	if database != "" {
		return errcode.New(errcode.VSchemaOutdated, database)
	}
	return err
}

// findNewScan returns a database on p's servers in which a batched statement has begun since p was
// planned, or "".
func (f *Fence) findNewScan(ctx context.Context, p program) (database string, _ error) {
	keyspaces, required := []string{keyspaceOfPlan(p.planned, p.plan)}, f.requirements()
	for name, db := range f.current().Databases {
		if !mayInclude(keyspaces, keyspaceOf(db)) {
			continue
		}
		if required.excludes(required.vschemas, name) {
			if err := f.await(ctx, name); err != nil {
				return "", err
			}
		}
		known := p.planned.VSchema.Database(name).Barriers()
		if batchdml.HasNewScan(known, f.current().VSchema.Database(name).Barriers()) {
			return name, nil
		}
	}
	return "", nil
}

// isOld reports whether the program precedes x and may use its database. It does not consult the
// catalog, because an execution goes on after its code or its database has been dropped.
func (p program) isOld(x selection) bool {
	if p.plan == nil || generationIn(p.planned, x.Database) >= x.generation {
		return false
	}
	sharesServers := mayInclude([]string{keyspaceOfPlan(p.planned, p.plan)}, keyspaceOf(x.snap.Databases[x.Database]))
	return slices.Contains(p.plan.AllDatabases(), x.Database) || p.plan.UnknownCode && sharesServers
}

// killProgram kills the running program if it delays a forced cutover.
func (s *Session) killProgram(selections []selection) {
	// The lock keeps the session from going on to a statement that the kill is not meant for.
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(selections, s.program.mustBeKilled) {
		s.Kill(errcode.New(errcode.Killed))
	}
}

// mustBeKilled spares another tenant's program that is old only because its reach is unknown.
func (p program) mustBeKilled(x selection) bool {
	if !x.KillsPrograms || !p.isOld(x) {
		return false
	}
	hasDynamicSQL := p.plan.Effects != nil && p.plan.Effects.Dynamic
	return hasDynamicSQL || slices.Contains(p.plan.AllDatabases(), x.Database)
}
