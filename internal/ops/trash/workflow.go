package trash

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// KindRestore is the kind of the workflow that brings tables back. Its spec is a
// controlv1.RestoreDroppedRequest.
const KindRestore = "restore_dropped"

const (
	// factParts has a list of storedRestore as JSON. The steps cannot plan with the shards'
	// records, which may expire or be purged meanwhile.
	factParts = "parts"
	// factRefused is true if all agents have answered the last attempt, and one has refused it.
	factRefused = "refused"
	// stepTries allows for conflicts with other writers of the vschema. The urgent steps are
	// repeated every second, so urgentTries lets them outlast a failover.
	stepTries, urgentTries = 8, 60
)

// storedRestore is a restore in the workflow's record.
type storedRestore struct {
	// Record is a tabletv1.TrashRecord with only the names of its tables.
	Record               []byte
	Into, Table, NewName string
}

// workflowID is the same for all restores of an entry, so that only one can be open.
func (e entry) workflowID() string {
	return e[0].first().GetDatabase().GetKeyspace() + ".restore-" + e[0].id()
}

// begin starts the workflow for some parts of e, which need no relocation.
func (s Service) begin(ctx context.Context, e entry, restores []restore, m *controlv1.RestoreDroppedRequest) error {
	var parts []storedRestore
	// The lookup tables come first. A row without its lookup row cannot be found, whereas the
	// opposite does no harm.
	for _, r := range slices.Backward(restores) {
		record := proto.CloneOf(r.first())
		record.Objects = nil
		record.Tables = nil
		for _, name := range r.tables() {
			record.Tables = append(record.Tables, &tabletv1.KeptTable{Name: &name})
		}
		encoded, err := proto.Marshal(record)
		if err != nil {
			return err
		}
		parts = append(parts, storedRestore{Record: encoded, Into: r.into, Table: r.table, NewName: r.newName})
	}
	encoded, err := json.Marshal(parts)
	if err != nil {
		return err
	}
	_, err = s.Workflows.Begin(ctx, run.Request{
		ID: e.workflowID(), Kind: KindRestore, Title: "restore " + m.GetId() + " from the trash", Spec: m,
		Claims: claimsOf(restores), Facts: workflow.Facts{factParts: workflow.Data(encoded)}, By: "undo",
	})
	return err
}

// isRunning reports whether an earlier call has started the restore that m requests. It refuses m
// during another restore of e.
func (s Service) isRunning(ctx context.Context, e entry, m *controlv1.RestoreDroppedRequest) (bool, error) {
	w, _, err := s.Topo.Workflow(ctx, e.workflowID())
	if errors.Is(err, topo.ErrNotFound) {
		return false, nil
	}
	spec := new(controlv1.RestoreDroppedRequest)
	if err == nil {
		err = w.GetSpec().UnmarshalTo(spec)
	}
	if err != nil {
		return false, err
	}
	if m.GetDryRun() || spec.GetInto() != m.GetInto() || spec.GetTable() != m.GetTable() {
		return false, errcode.Refused("workflow %s is restoring %s; wait until it has ended", w.GetId(), m.GetId())
	}
	return true, nil
}

// await waits for the workflow of e, and adds its warnings to resp.
func (s Service) await(ctx context.Context, e entry, resp *controlv1.RestoreDroppedResponse) error {
	ctx, cancel := context.WithTimeout(ctx, restoreTimeout)
	defer cancel()
	w, err := s.Workflows.Journal().Follow(ctx, e.workflowID(), func(w *workflowv1.Workflow) bool {
		return w.GetState() == workflowv1.State_STATE_WAITING
	})
	if err != nil {
		return err
	}
	if err := apierr.From(w.GetOperation()); errcode.Has(err, errcode.NoSuchDropped) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w; the entry stays in the trash, and the same command continues", err)
	}
	if w.GetState() != workflowv1.State_STATE_DONE {
		return errcode.Refused("the restore is %s; see `pelorus workflow show %s`", workflow.StateName(w.GetState()),
			w.GetId())
	}
	resp.Warnings = append(resp.Warnings, workflow.Warnings(w)...)
	return nil
}

// Name implements run.Kind.
func (Service) Name() string { return KindRestore }

// Operation implements run.Kind.
func (s Service) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, w.GetId()+" has no operation "+name)
	}
	// Writes wait during these steps, so the workflow must not pause among them.
	urgent := func(name, changes string) workflow.Step {
		return workflow.Step{Name: name, Changes: changes, Tries: urgentTries, Urgent: true}
	}
	rename := urgent("rename tables", "moves the tables out of the trash")
	rename.NoReturn = "the agents finish the tables that they have begun to move"
	return run.Operation{CancelHint: "let it finish, and then drop the tables again", Steps: []run.Step{{
		Step: workflow.Step{Name: "prepare", Changes: "creates the database and the vschema entries", Tries: stepTries},
		Do:   inOrder(s.eachPart(s.addEntries), s.eachPart(s.expectCode)),
		Undo: s.removeEntries, Timeout: restoreTimeout,
	}, {
		Step: urgent("stop writes", "makes gateways hold the writes of the tables"),
		Do:   s.stopWrites, Undo: s.resumeWrites, Timeout: restoreTimeout,
	}, {
		Step: urgent("log rows", "writes the tables into the merged binlog, if there is one"),
		Do:   s.logRows, Undo: inOrder(s.eachLog(logging.logLive), s.dropGuards), ProgressTimeout: restoreTimeout,
	}, {
		Step: rename, Do: s.renameTables, Done: hasRenamed, Timeout: restoreTimeout,
	}, {
		Step: urgent("resume writes", "lets gateways write the tables"),
		Do:   inOrder(s.tryDropGuards, s.resumeWrites), Timeout: time.Minute,
	}, {
		Step: workflow.Step{Name: "finish", Changes: "waits for the global indexes, and removes the entry"},
		Do: inOrder(s.dropGuards, s.eachPart(func(ctx context.Context, w *run.Work, r restore) error {
			for _, warning := range s.AwaitReplacedIndexes(ctx, r.into, r.destinations()) {
				w.Warn(warning)
			}
			// An index build may have used up the step's time.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
			defer cancel()
			return s.discard(ctx, entry{r.part}, true)
		})),
		Timeout: restoreTimeout,
	}}}, nil
}

// inOrder returns a step that calls second if first has succeeded.
func inOrder(first, second func(context.Context, *run.Work) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		if err := first(ctx, w); err != nil {
			return err
		}
		return second(ctx, w)
	}
}

// eachPart returns a step that calls do for one part after the other, with the present primaries.
func (s Service) eachPart(do func(context.Context, *run.Work, restore) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		var parts []storedRestore
		encoded, _ := w.Facts().Data(factParts)
		if err := json.Unmarshal(encoded, &parts); err != nil {
			return run.Permanent(fmt.Errorf("decode the parts of %s: %w", w.ID(), err))
		}
		for _, stored := range parts {
			r, err := s.load(ctx, stored)
			if err == nil {
				err = do(ctx, w, r)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
}

func (s Service) load(ctx context.Context, stored storedRestore) (restore, error) {
	r := restore{part: new(part), into: stored.Into, table: stored.Table, newName: stored.NewName}
	record := new(tabletv1.TrashRecord)
	if err := proto.Unmarshal(stored.Record, record); err != nil {
		return r, run.Permanent(err)
	}
	r.records = slices.Repeat([]*tabletv1.TrashRecord{record}, len(record.GetShards()))
	keyspace := record.GetDatabase().GetKeyspace()
	views, err := s.Topo.ReadShards(ctx, keyspace)
	if err != nil {
		return r, err
	}
	for _, name := range slices.SortedFunc(slices.Values(record.GetShards()), topo.CompareShards) {
		view := views[name]
		if view == nil || view.Tablets[view.Shard.GetPrimary()] == nil {
			return r, errcode.New(errcode.NoPrimary, keyspace+"/"+name)
		}
		r.shards = append(r.shards, &shard{Shard: view.Shard, primary: view.Tablets[view.Shard.GetPrimary()]})
	}
	return r, nil
}

// entriesFact names the fact that lists the destinations which had no vschema entries.
func (r restore) entriesFact() string { return "new entries " + r.holdingDatabase() }

func (s Service) readVSchema(ctx context.Context, database string) (_ *vschema.Document, revision int64, _ error) {
	stored, revision, err := s.Topo.VSchema(ctx, database)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, 0, err
	}
	doc, err := vschema.Parse(stored.GetJson())
	return doc, revision, err
}

// addEntries calls prepare, after it has recorded what removeEntries may remove.
func (s Service) addEntries(ctx context.Context, w *run.Work, r restore) error {
	if _, known := w.Facts().Texts(r.entriesFact()); !known {
		doc, _, err := s.readVSchema(ctx, r.into)
		if err != nil {
			return err
		}
		added := slices.DeleteFunc(r.destinations(), func(table string) bool {
			_, hasEntry := doc.Tables[table]
			return hasEntry
		})
		if err := cmp.Or(w.Set(r.entriesFact(), workflow.Texts(added)), w.Save(ctx)); err != nil {
			return err
		}
	}
	return permanentIfRefusal(s.prepare(ctx, r, false))
}

// removeEntries removes the new entries of the tables that no shard has got. A new database stays,
// because clients may be using it.
func (s Service) removeEntries(ctx context.Context, w *run.Work) error {
	// A lookup table comes before its owner, whose entry may have to go first.
	var failures error
	err := s.eachPart(func(ctx context.Context, w *run.Work, r restore) error {
		added, _ := w.Facts().Texts(r.entriesFact())
		failures = errors.Join(failures, s.removeUnused(ctx, r.into, added))
		return nil
	})(ctx, w)
	if err = cmp.Or(err, failures); err != nil && w.Attempt() >= stepTries {
		w.Warn("the vschema keeps the entries of tables that were not restored: " + err.Error())
		return nil
	}
	return err
}

func (s Service) removeUnused(ctx context.Context, database string, tables []string) error {
	doc, revision, err := s.readVSchema(ctx, database)
	if err != nil || len(tables) == 0 || len(doc.Tables) == 0 {
		return err
	}
	d, err := s.Topo.Database(ctx, database)
	if err != nil {
		return err
	}
	primaries, err := shards.Primaries(ctx, s.Topo, database, nil)
	if err != nil {
		return err
	}
	for _, p := range primaries {
		if err := s.QueryPages(ctx, p, "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+
			value.String(d.DBName)+" ORDER BY 1", func(row []string) {
			tables = slices.DeleteFunc(tables, func(table string) bool { return strings.EqualFold(table, row[0]) })
		}); err != nil {
			return err
		}
	}
	for _, table := range tables {
		delete(doc.Tables, table)
		maps.DeleteFunc(doc.Vindexes, func(_ string, v vschema.VindexDoc) bool { return v.Owner == table })
	}
	return s.ApplyVSchema(ctx,
		&controlv1.ApplyVSchemaRequest{Database: &database, Json: new(doc.Encode()), Revision: &revision})
}

// isRefusal reports whether another attempt would fail in the same way. An agent that has returned
// such an error moves no table later.
func isRefusal(err error) bool {
	return errcode.Has(err, errcode.RestoreNameTaken) || errcode.Has(err, errcode.NoSuchDropped) ||
		errcode.Has(err, errcode.DroppedUnavailable)
}

func permanentIfRefusal(err error) error {
	if isRefusal(err) {
		return run.Permanent(err)
	}
	return err
}

// renameTables is repeated until each agent has either moved its tables or refused.
func (s Service) renameTables(ctx context.Context, w *run.Work) error {
	if hasRenamed(ctx, w) == fact.False {
		if err := cmp.Or(w.Set(factRefused, workflow.Flag(false)), w.Save(ctx)); err != nil {
			return err
		}
	}
	err := s.eachPart(s.renamePart)(ctx, w)
	if isRefusal(err) {
		return cmp.Or(w.Set(factRefused, workflow.Flag(true)), w.Save(ctx), run.Permanent(err))
	}
	return err
}

// hasRenamed allows a rollback after a refusal. That leaves the moved tables in place, and gives
// the consumers the same rows.
func hasRenamed(_ context.Context, w *run.Work) fact.Truth {
	if isRefused, _ := w.Facts().Flag(factRefused); isRefused {
		return fact.False
	}
	return fact.Unknown
}

func (s Service) renamePart(ctx context.Context, w *run.Work, r restore) error {
	d, err := s.Topo.Database(ctx, r.into)
	if err != nil {
		return err
	}
	err = s.ReplaceTables(ctx, d.Name, r.destinations(), func() error {
		if err := s.markArchive(ctx, r, trash.RestoringComment); err != nil {
			return err
		}
		outcome, err := s.callAgents(ctx, r, d, false)
		for _, warning := range outcome.GetWarnings() {
			w.Warn(warning)
		}
		if err == nil {
			err = s.createCopies(ctx, r, d)
			if errno.Of(err) != 0 && !errno.IsTransient(err) {
				err = errcode.New(errcode.DroppedUnavailable, r.id(), err.Error())
			}
		}
		if err != nil && !isRefusal(err) {
			return err
		}
		return cmp.Or(s.markArchive(ctx, r, trash.RestoredComment), err)
	})
	if err != nil {
		return err
	}
	if err := s.handEventsOver(ctx, d.Name); err != nil {
		w.Warn("an event of database " + d.Name + " may see only one shard; run `pelorus doctor`: " + err.Error())
	}
	return nil
}
