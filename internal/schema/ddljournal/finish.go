package ddljournal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has all that follows the decision.

// maxRecordedError keeps the client's error among the facts that a finished workflow retains.
const maxRecordedError = 900

// finish is the last step. Any owner can repeat it from its start.
func (j *job) finish(ctx context.Context, w *run.Work) (err error) {
	if err := j.load(w); err != nil {
		return err
	}
	j.decided = true
	defer func() {
		j.failure = err
		if err != nil {
			j.disconnect()
			j.abandonHold(ctx)
		}
	}()
	if !j.isPublished {
		if err := j.publish(ctx, w); err != nil {
			return err
		}
		j.isPublished = true
	}
	if err := j.fence(ctx, j.plan.Fences); err != nil {
		return err
	}
	// The servers keep a key until every gateway enforces it.
	converted, err := j.convert(ctx, true)
	j.announceTables(ctx, converted)
	if err != nil {
		return err
	}
	if err := w.Point("fenced"); err != nil {
		return err
	}
	if err := j.confirm(ctx, w); err != nil || !j.plan.Fills {
		return err
	}
	return j.openNewTable(ctx, w)
}

// openNewTable removes the mark of a table that has been filled, or has been dropped again.
func (j *job) openNewTable(ctx context.Context, w *run.Work) error {
	// Other sessions can write the table from now on, so no later owner may drop it, even if the
	// query has returned no rows.
	if j.isConfirmed {
		if err := w.Set(factFilled, workflow.Number(1)); err != nil {
			return err
		}
		if err := w.Save(ctx); err != nil {
			return err
		}
	}
	return j.store(ctx, w, nil, false)
}

// publish completes the shards, stores the vschemas and lets the gateways go on.
func (j *job) publish(ctx context.Context, w *run.Work) error {
	for i := range j.targets {
		if err := j.runRest(ctx, w, i); err != nil {
			// Gateways must know that the shards differ.
			j.announce(ctx, false, nil)
			return err
		}
	}
	j.disconnect()
	// MariaDB's DROP TABLE has dropped only some of its tables.
	if _, isRejected := w.Facts().Number(factErrorNumber); isRejected || j.rejection != nil {
		if err := j.giveBack(ctx, w); err != nil {
			return err
		}
	}
	j.collectResponse()
	// The statement has succeeded, and a redundant index only costs space.
	if err := j.dropReplacedIndexes(ctx); err != nil {
		j.log.Warn("a redundant index may remain on some shards", "workflow", w.ID(), "error", err)
	}
	if err := j.logRest(ctx, w); err != nil {
		return err
	}
	if err := w.Point("applied"); err != nil {
		return err
	}

	// Gateways enforce a key until the servers have it.
	converted, err := j.convert(ctx, false)
	j.announceTables(ctx, converted)
	if err != nil {
		return err
	}
	edits, err := j.editsThatApply(ctx)
	if err != nil {
		return err
	}
	// This owner has not prepared the index tables, and a control node may have built some from the
	// old rows since the first one did.
	if j.indexes == nil {
		if err := j.dropIndexes(ctx, j.spec.GetDatabase(), j.plan.Reindexed); err != nil {
			return err
		}
	}
	// An index table does not follow its table into another database.
	for database, tables := range byDatabase(j.plan.Foreign) {
		if err := j.dropIndexes(ctx, database, tables); err != nil {
			return err
		}
	}
	// The marks must stay until the gateways have the new definitions. One that does not know the
	// new name of a foreign key's column would take the key for having no values.
	if j.plan.main().Verb == "ALTER" && len(j.plan.main().SQL) > 0 {
		j.announceTables(ctx, j.plan.Marked)
	}
	if err := j.store(ctx, w, edits, j.plan.Fills); err != nil {
		return err
	}
	if err := w.Point("stored"); err != nil {
		return err
	}

	var indexTables []string
	if j.indexes != nil {
		indexTables = j.indexes.End(ctx, j.rejection == nil)
		j.indexes = nil
		j.plan.Reindexed = nil
	}
	j.announce(ctx, j.rejection == nil, indexTables)
	for database, tables := range byDatabase(j.plan.Counters) {
		j.cluster.ResetCounters(ctx, database, tables)
	}
	if err := j.closeRedefinitions(ctx, w, true); err != nil {
		return err
	}
	// The gateways may still be holding writes for an earlier attempt, or for an earlier owner.
	if j.hold == nil && (j.leftHold || j.first == nil) {
		j.announcePhase(ctx, bus.Resume)
	}
	j.release(ctx)
	return nil
}

// runRest runs one statement of the plan on the shards that have not run it yet. It goes on past a
// shard that fails, so that as few as possible differ.
func (j *job) runRest(ctx context.Context, w *run.Work, statement int) error {
	targets := j.targets[statement]
	if len(targets[0].SQL) == 0 {
		return nil
	}
	inspectErr := eachTarget(targets, func(t *target) error { return j.inspect(ctx, t) })
	waiting := withProgress(targets, pending)
	if len(waiting) == 0 {
		return inspectErr
	}
	if j.chosen == nil && statement == 0 {
		if err := j.tryLocks(ctx, waiting); err != nil {
			return cmp.Or(inspectErr, err)
		}
		// With a shard that is down, the fence fails after it has done its work on the others.
		err := j.stopWrites(ctx, w)
		lacksShard := inspectErr != nil && errcode.Has(err, errcode.FenceIncomplete)
		if err != nil && !lacksShard {
			return err
		}
		if err := j.dropIndexesOnce(ctx); err != nil {
			return err
		}
	}

	connected, connectErr := j.connect(ctx, w, waiting)
	err := eachTarget(connected, func(t *target) error {
		err := j.exec(ctx, t)
		if t.progress == done { // it may have failed as the first shard did
			return nil
		}
		if isRefusal(err) {
			err = j.repairCopies(ctx, t, err)
		}
		return onShard(t.shard, permanentIfRefused(err))
	})
	if err = cmp.Or(err, connectErr, inspectErr); err != nil {
		j.chosen = nil // the next attempt must wait for the tables again
	}
	return err
}

// dropReplacedIndexes keeps the shards equal after a statement that has added an index. A server
// silently drops the index that it had generated for a foreign key if the new one can serve. On a
// shard whose table was created from SHOW CREATE TABLE, that index is an ordinary one, and stays.
func (j *job) dropReplacedIndexes(ctx context.Context) error {
	main := j.plan.main()
	if len(main.SQL) == 0 || len(main.Shards) < 2 || j.rejection != nil {
		return nil
	}
	tree, err := parse.Parse(main.SQL, j.plan.Mode)
	if err != nil {
		return err
	}
	x := ddl.Of(tree)
	if x == nil || !ddl.AltersTable(x) || !ddl.AddsIndex(x) {
		return nil
	}
	table := main.Objects[0]
	tables := make([]*ddl.Definition, len(main.Shards))
	err = fanout.All(fanout.Shards, main.Shards, func(i int, shard string) error {
		return j.withSystem(ctx, main.Database, shard, func(c *Conn) error {
			def, err := readDefinition(ctx, c, table)
			tables[i] = def.table
			return err
		})
	})
	if err != nil || slices.Contains(tables, nil) { // the statement may have renamed the table
		return err
	}
	return fanout.All(fanout.Shards, main.Shards, func(i int, shard string) error {
		clauses := tables[i].ReplacedIndexClauses(x, tables)
		if len(clauses) == 0 {
			return nil
		}
		return onShard(shard, j.withSystem(ctx, main.Database, shard, func(c *Conn) error {
			_, err := c.Exec(ctx, "ALTER TABLE "+table.sql()+" "+strings.Join(clauses, ", ")+", LOCK = NONE")
			return err
		}))
	})
}

// repairCopies handles a shard that has refused the statement with cause. Stored code runs DDL on
// unsharded tables at their home alone, so their empty copies can be out of date. It replaces
// those.
func (j *job) repairCopies(ctx context.Context, t *target, cause error) error {
	isCopy := func(o object) bool { return o.Kind == ddl.TableKind && o.Home != "" && o.Home != t.shard }
	// isDone stays true if the statement changes only copies, and these are as on their homes.
	isDone, anyReplaced := len(t.Objects) > 0, false
	for _, o := range t.Objects {
		if !isCopy(o) {
			isDone = isDone && !o.IsTarget
			continue
		}
		replaced, matches, err := j.replaceCopy(ctx, t, o)
		if err != nil {
			return fmt.Errorf("%w; replace its copy of table %s: %s", cause, o.Name, err.Error())
		}
		anyReplaced = anyReplaced || replaced
		isDone = isDone && (matches || !o.IsTarget)
	}
	if isDone {
		t.progress = done
		return nil
	}
	if !anyReplaced {
		return cause
	}
	if t.conn == nil {
		return errors.New("the connection was lost")
	}
	return j.exec(ctx, t)
}

// replaceCopy makes the copy of an unsharded table like its home, if both are base tables.
// matches is true if they are alike afterward.
func (j *job) replaceCopy(ctx context.Context, t *target, o object) (replaced, matches bool, _ error) {
	var original, own definition
	for shard, d := range map[string]*definition{o.Home: &original, t.shard: &own} {
		if err := j.withSystem(ctx, t.Database, shard, func(c *Conn) (err error) {
			*d, err = readDefinition(ctx, c, o)
			return err
		}); err != nil {
			return false, false, err
		}
	}
	// Only its definer can create a view.
	isTableOrAbsent := func(d definition) bool { return d.table != nil || !d.exists() }
	if own.text == original.text || !isTableOrAbsent(own) || !isTableOrAbsent(original) {
		return false, own.text == original.text, nil
	}
	if original.exists() && !strings.EqualFold(original.table.Name.Name.Name, o.Name) {
		return false, false, errors.New("its home has sent the definition of another table")
	}
	counts, err := countRows(ctx, j.cluster, o.Database, []string{t.shard}, []string{o.Name}, 1)
	if err != nil {
		return false, false, err
	}
	if counts[0] > 0 {
		return false, false, errors.New("it has rows")
	}
	return true, true, j.withSystem(ctx, o.Database, t.shard, func(c *Conn) error {
		statements := []string{"DROP TABLE IF EXISTS " + o.sql()}
		if original.exists() {
			statements = append(statements, original.table.WithoutCounter())
		}
		return c.ExecAll(ctx, statements...)
	})
}

// collectResponse combines the responses of the shards that this owner has run the statement on.
func (j *job) collectResponse() {
	targets := j.targets[0]
	home := targets[max(0, slices.Index(shardsOf(targets), j.plan.Home))]
	r := &j.result
	r.OK = home.ok
	r.OK.State = nil // it is part of a buffer of the connection
	r.Warnings = slices.Clone(home.warnings)
	if !j.plan.AddsCounts {
		return
	}
	for _, t := range targets {
		if t == home {
			continue
		}
		r.OK = r.OK.Add(t.ok)
		// The shards repeat the warnings about the statement, but not those about their rows.
		for _, warning := range t.warnings {
			if !slices.Contains(home.warnings, warning) {
				r.Warnings = append(r.Warnings, warning)
			}
		}
	}
	r.OK.Warnings = uint16(min(len(r.Warnings), 1<<16-1))
}

// editsThatApply returns the edits of the vschemas, without those for a table that has survived its
// DROP TABLE. MariaDB drops the other tables of the statement although it must keep a parent.
func (j *job) editsThatApply(ctx context.Context) ([]edit, error) {
	t := j.targets[0][0]
	if t.Verb != "DROP" || t.Object != "TABLE" || len(j.plan.Edits) == 0 {
		return j.plan.Edits, nil
	}
	if err := j.withSystem(ctx, t.Database, t.shard, func(c *Conn) error {
		_, err := t.read(ctx, c)
		return err
	}); err != nil {
		return nil, onShard(t.shard, err)
	}
	edits := slices.Clone(j.plan.Edits)
	for i := range edits {
		edits[i].Tables = maps.Clone(edits[i].Tables)
		for at, o := range t.Objects {
			if o.Database == edits[i].Database && t.definitions[at].exists() {
				delete(edits[i].Tables, o.Name)
			}
		}
	}
	return edits, nil
}

// announce has the gateways reload what the statements have changed. They also learn of it by
// themselves, so a failure is no reason to stop.
func (j *job) announce(ctx context.Context, succeeded bool, indexTables []string) {
	main := j.plan.main()
	// TRUNCATE changes no definition, and gateways do not load events.
	if main.Verb == "TRUNCATE" || main.Object == "EVENT" || len(main.SQL) == 0 {
		j.announceIndexTables(ctx, j.spec.GetDatabase(), indexTables)
		return
	}
	for database, names := range main.targetNames() {
		if database == j.spec.GetDatabase() {
			names = append(names, indexTables...)
		}
		_ = j.cluster.Announce(ctx, bus.SchemaChange{
			Database: database, Verb: main.Verb, Object: main.Object, Names: names, Succeeded: succeeded,
		})
	}
}

func (j *job) announceIndexTables(ctx context.Context, database string, tables []string) {
	if len(tables) > 0 {
		_ = j.cluster.Announce(ctx, bus.SchemaChange{Database: database, Object: "TABLE", Names: tables})
	}
}

func (j *job) announceTables(ctx context.Context, tables []name) {
	for database, names := range byDatabase(tables) {
		_ = j.cluster.Announce(ctx, bus.SchemaChange{Database: database, Object: "TABLE", Names: names})
	}
}

// beginIndexes does the work on index tables that must precede the statement.
func (j *job) beginIndexes(ctx context.Context, chosen choice) error {
	// A statement that fails must not cost a large table its indexes. Should it succeed after all,
	// publish drops them while the table is still held.
	if chosen.isDoomed {
		return nil
	}
	// The plan for the index tables is valid only for the first attempt.
	if j.first == nil || j.first.indexes == nil {
		return j.dropIndexesOnce(ctx)
	}
	change := j.first.indexes
	j.first.indexes = nil
	// Unknown syntax could do anything to the rows, but is usually a typing mistake.
	if len(change.Drop) > 0 && chosen.target != nil && len(j.first.ddl.Opaque) > 0 {
		if err := checkSyntax(ctx, chosen.conn, chosen.SQL); err != nil {
			return err
		}
	}
	servers, err := j.cluster.IndexServers(ctx, j.spec.GetDatabase())
	if err != nil {
		return err
	}
	j.indexes, err = indexddl.Begin(ctx, servers, change, j.log)
	return err
}

// checkSyntax returns a server's syntax error for a statement, without running it.
func checkSyntax(ctx context.Context, c *Conn, sql []byte) error {
	prepared, err := c.Prepare(ctx, string(sql))
	if err == nil {
		return prepared.Close(ctx)
	}
	if isAnswer(err) && !errno.Is(err, errno.Syntax) {
		return nil
	}
	return err
}

// dropIndexesOnce drops the indexes that the statement invalidates, unless this owner has.
func (j *job) dropIndexesOnce(ctx context.Context) error {
	if j.indexes != nil {
		return nil
	}
	return j.dropIndexes(ctx, j.spec.GetDatabase(), j.plan.Reindexed)
}

// dropIndexes drops all global indexes of some tables, which is always safe. A control node builds
// them again.
func (j *job) dropIndexes(ctx context.Context, database string, tables []string) error {
	if len(tables) == 0 {
		return nil
	}
	servers, err := j.cluster.IndexServers(ctx, database)
	if err != nil {
		return err
	}
	current, err := servers.Schema(ctx)
	if err != nil {
		return err
	}
	change := &globalindex.Change{Tables: tables}
	for _, table := range tables {
		for _, index := range current.IndexTablesOf(table) {
			if !slices.Contains(change.Drop, index) {
				change.Drop = append(change.Drop, index)
			}
		}
	}
	operation, err := indexddl.Begin(ctx, servers, change, j.log)
	if err != nil {
		return err
	}
	j.announceIndexTables(ctx, database, operation.End(ctx, false))
	return nil
}

// confirm does the part of a statement that needs its new vschemas. If that fails, it takes the new
// table or the new keys away again.
func (j *job) confirm(ctx context.Context, w *run.Work) error {
	if !j.isConfirmed && j.rejection == nil {
		var rejection, err error
		if j.plan.Fills {
			rejection, err = j.fill(ctx, w)
		} else {
			rejection, err = j.validateKeys(ctx)
		}
		if err != nil {
			return err
		}
		j.isConfirmed = rejection == nil
		if rejection != nil {
			j.isRevoked = true
			if err := j.reject(w, rejection); err != nil {
				return err
			}
		}
	}
	switch {
	case !j.isRevoked:
		return nil
	case j.plan.Fills:
		return j.dropNewTable(ctx, w)
	}
	if err := j.logRemovedKeys(ctx, w); err != nil {
		return err
	}
	return j.removeKeys(ctx, w)
}

// reject records the client's error for a statement that has had an effect.
func (j *job) reject(w *run.Work, err error) error {
	j.rejection = err
	number := errno.Of(err)
	if number == 0 {
		number = errcode.Force(err).Errno()
	}
	text := prose.Clip(w.Seal(rowdata.Message(err)), maxRecordedError)
	return cmp.Or(w.Set(factError, workflow.Text(text)), w.Set(factErrorNumber, workflow.Number(int64(number))))
}

// fill gives a new table its rows, and returns the client's error if it gets none.
func (j *job) fill(ctx context.Context, w *run.Work) (rejection, err error) {
	if _, isFilled := w.Facts().Number(factFilled); isFilled {
		return nil, nil
	}
	if j.first != nil {
		return j.first.Fill(w.ID()), nil
	}
	// The rows are inserted in one transaction, so any row shows that all are there. The lock waits
	// for that transaction, if it is still open.
	if err := j.probeNewTable(ctx); err != nil {
		return nil, err
	}
	main := j.plan.main()
	counts, err := countRows(ctx, j.cluster, main.Database, main.Shards, []string{main.Objects[0].Name}, 1)
	if err != nil || slices.Max(counts) > 0 {
		return nil, err
	}
	return errcode.New(errcode.DDLAbandoned, w.ID(), "its gateway stopped before it had filled the table"), nil
}

func (j *job) probeNewTable(ctx context.Context) error {
	j.plan.main().Objects[0].IsTable = true
	return j.probe(ctx, j.targets[0])
}

// dropNewTable undoes a CREATE TABLE.
func (j *job) dropNewTable(ctx context.Context, w *run.Work) error {
	main := j.plan.main()
	table := main.Objects[0]
	err := fanout.All(fanout.Shards, main.Shards, func(_ int, shard string) error {
		return onShard(shard, j.withSystem(ctx, main.Database, shard, func(c *Conn) error {
			// A merged binlog has the CREATE TABLE, and so needs this statement too.
			note := ddlnote.Note{Scope: j.plan.scopeOn(main, shard)}
			return c.ExecAll(ctx, note.On("DROP TABLE IF EXISTS "+table.sql()))
		}))
	})
	j.announceTables(ctx, []name{{table.Database, table.Name}})
	if err != nil {
		return err
	}
	if err := j.dropIndexes(ctx, table.Database, []string{table.Name}); err != nil || len(j.plan.Reverts) == 0 {
		return err
	}
	if err := j.store(ctx, w, j.plan.Reverts, false); err != nil {
		return err
	}
	return j.fence(ctx, j.plan.Fences)
}
