package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file checks the unique keys of the tables that --keep-data keeps, before clients see them.
// Each target has stopped at its own position, perhaps with a unique value on two shards. With a
// merged binlog, it also ends what consumerkeys.go begins.

// errDuplicates is why a completion cannot keep a table.
var errDuplicates = errors.New("its shards have duplicates")

// progressRows is the number of rows after which a search for duplicates reports progress.
const progressRows = 100_000

// keptKeysError returns the error of a step that cannot make sure of the keys of what, which names
// kept tables. It returns nil if the step must go on without that. isLastAttempt ends the retries
// of a cancel, which then waits for an operator.
func keptKeysError(what string, cause error, isCancel, force, isLastAttempt bool) error {
	_, isUnreachable := errors.AsType[*unreachableError](cause)
	isDeleted := errcode.Has(cause, errcode.RecordMissing)
	isRefused := isDeleted || IsRejected(cause) && !errno.IsTransient(cause)
	isOverridden := force && (isCancel || isUnreachable)
	completesWithoutTables := isDeleted && !isCancel
	switch {
	case isOverridden, completesWithoutTables:
		return nil
	case errors.Is(cause, errDuplicates): // the rollback starts the streams again, which resolves them
		return run.Permanent(errcode.New(errcode.RefusedByState, "cannot keep "+what+": "+cause.Error()+
			"; repeat the command when the streams have caught up, or do not keep the tables"))
	case isCancel && isRefused && isLastAttempt:
		// The record keeps only the two ends of a long error, so the advice must be short.
		return run.Refused("%s: %v; remove any duplicates on the primaries and cancel again, "+
			"or drop the copy with --keep-data=false", what, cause)
	case isCancel:
		return fmt.Errorf("check the unique keys of %s: %w; the step will be retried, "+
			"or repeat the command with --force-unreachable to keep rows that may violate them", what, cause)
	}
	return cause
}

// restoreKeysOfKept checks the keys of the targets' tables, which stay after their streams have
// stopped, and gives them to any consumers. See keptKeysError for failures.
func (j *Job) restoreKeysOfKept(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if m == nil || err != nil || w.Dry() {
		return err
	}
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	var stepErr error
	giveUp := func(what string, cause error) error {
		stepErr = keptKeysError(what, cause, j.Completing == nil, force, w.Attempt() >= maxStepAttempts)
		if stepErr == nil {
			w.Warn(what + " may violate unique keys, and stop replicas of a merged binlog; drop the data, or " +
				"remove any duplicates and reload such replicas from a dump: " + cause.Error())
		}
		return stepErr
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	err = j.forFilledTables(ctx, m, loggedOrNot, func(t filledTables) error {
		for _, table := range t.moved {
			if !t.hasSpanningKeys[table.GetName()] {
				continue
			}
			err := j.settleKeys(ctx, w, t, table)
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err == nil {
				continue
			}
			if err := giveUp("table "+table.GetName(), err); err != nil {
				return err
			}
			// The log must still forget the table, since a later dump has its keys.
			t.restore[table.GetName()] = ""
		}
		if !t.isLogged {
			return nil
		}
		// Stopping the streams has changed the revision, so a second operation has another.
		id := j.NoteID("kept", revision, t.ends[0].GetDatabase())
		return j.LogNote(ctx, t.ends, "", ddlnote.Note{ID: id, Keys: &ddlnote.Keys{SQL: t.restore}})
	})
	if err != nil && ctx.Err() == nil && stepErr == nil {
		return giveUp("the kept tables", err)
	}
	return err
}

// settleKeys makes sure that the rows of a table satisfy the unique keys that it declares.
//
// A cancel can neither roll back nor delete kept rows. The shards therefore get a plain index in
// place of a violated key, the same one that consumers have. Later statements and dumps then find
// the same definition everywhere.
func (j *Job) settleKeys(ctx context.Context, w *run.Work, t filledTables, table *reshardv1.MovedTable) error {
	violated, err := j.violatedKeys(ctx, t.ends, table)
	if err == nil && j.Completing == nil && w.Attempt() > 1 {
		err = j.undoReplacements(ctx, t.ends, table, violated)
	}
	if err != nil || len(violated) == 0 {
		return err
	}
	if j.Completing != nil {
		return errDuplicates
	}
	replace := func(at int) error {
		return j.OnPrimary(ctx, t.ends[at], func(_ *shards.Primary, conn *client.Conn) error {
			err := replaceKeys(ctx, conn, t.ends[at].GetDatabase(), table.GetName(), violated)
			if err != nil || at > 0 {
				return err
			}
			return t.read(ctx, conn, table)
		})
	}
	// The first shard goes last, because another attempt looks only at the keys that it has.
	err = cmp.Or(shards.ForEach(ctx, len(t.ends)-1, func(i int) error { return replace(i + 1) })...)
	if err == nil {
		err = replace(0)
	}
	names := strings.Join(violated, ", ")
	// After another error the keys may be gone, and the next attempt would have nothing to report.
	if !IsRejected(err) {
		w.Warn(fmt.Sprintf("table %s has duplicates in the keys %s, which become plain indexes; remove the "+
			"duplicates, and add the keys again with ALTER TABLE", table.GetName(), names))
	}
	if err != nil {
		return fmt.Errorf("replace the violated keys %s on all shards: %w", names, err)
	}
	return nil
}

// undoReplacements brings back the keys that an earlier attempt has replaced on only some shards,
// and that are no longer violated because an operator has removed the duplicates.
func (j *Job) undoReplacements(
	ctx context.Context, ends []*reshardv1.MovementEnd, table *reshardv1.MovedTable, violated []string,
) error {
	var first *ddl.Definition
	if err := j.OnPrimary(ctx, ends[0], func(_ *shards.Primary, conn *client.Conn) (err error) {
		first, err = readParsed(ctx, conn, ends[0].GetDatabase(), table.GetName())
		return err
	}); err != nil {
		return err
	}
	others, sharding := ends[1:], table.GetOnTargets().GetColumns()
	return cmp.Or(shards.ForEach(ctx, len(others), func(at int) error {
		return j.OnPrimary(ctx, others[at], func(_ *shards.Primary, conn *client.Conn) error {
			d, err := readParsed(ctx, conn, others[at].GetDatabase(), table.GetName())
			if err != nil {
				return err
			}
			skipped := slices.Clone(violated)
			for _, key := range spanningKeys(d, sharding) {
				skipped = append(skipped, keyName(key))
			}
			missing := slices.DeleteFunc(spanningKeys(first, sharding), func(key *parse.IndexDef) bool {
				return slices.Contains(skipped, keyName(key))
			})
			if err := prepareForDDL(ctx, conn, others[at].GetDatabase()); err != nil || len(missing) == 0 {
				return err
			}
			ddlnote.Hide(conn) // consumers get the keys from a note
			_, restore := keysSQL(first, missing, conn.IsMariaDB())
			return conn.ExecAll(ctx, restore)
		})
	})...)
}

func keyName(key *parse.IndexDef) string {
	if key.Kind == "PRIMARY" {
		return key.Kind
	}
	return key.Name.Name
}

// replaceKeys turns some unique keys of a table into plain indexes. It can be repeated.
func replaceKeys(ctx context.Context, conn *client.Conn, database, table string, names []string) error {
	d, err := readParsed(ctx, conn, database, table)
	if err != nil {
		return err
	}
	keys := slices.DeleteFunc(parse.ElementsOf[*parse.IndexDef](d.Elements), func(key *parse.IndexDef) bool {
		return !key.Unique() || !slices.Contains(names, keyName(key))
	})
	if err := prepareForDDL(ctx, conn, database); err != nil || len(keys) == 0 {
		return err
	}
	ddlnote.Hide(conn) // consumers have the plain indexes already
	relax, _ := keysSQL(d, keys, conn.IsMariaDB())
	return conn.ExecAll(ctx, relax)
}

// violatedKeys returns the names of a table's spanningKeys in which two shards have the same value.
func (j *Job) violatedKeys(
	ctx context.Context, ends []*reshardv1.MovementEnd, table *reshardv1.MovedTable,
) (names []string, _ error) {
	digests := map[string]string{}
	if err := j.OnPrimary(ctx, ends[0], func(_ *shards.Primary, conn *client.Conn) error {
		d, err := readParsed(ctx, conn, ends[0].GetDatabase(), table.GetName())
		if err != nil {
			return err
		}
		loaded, err := tabledef.LoadOne(ctx, conn, ends[0].GetDatabase(), table.GetName())
		if err != nil {
			return err
		}
		keys := spanningKeys(d, table.GetOnTargets().GetColumns())
		for _, index := range loaded.Definition.Indexes {
			if slices.ContainsFunc(keys, func(key *parse.IndexDef) bool { return keyName(key) == index.Name }) {
				digests[index.Name] = constraint.KeyDigest(loaded.Definition, index)
			}
		}
		return nil
	}); err != nil {
		return nil, err
	}
	for name, digest := range digests {
		var lists []iter.Seq2[string, error]
		for _, e := range ends {
			lists = append(lists, j.sortedDigests(ctx, e, table.GetName(), digest))
		}
		isViolated, err := shareValue(ctx, lists)
		if err != nil {
			return nil, fmt.Errorf("search key %s for duplicates: %w", name, err)
		}
		if isViolated {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// sortedDigests yields the first 128 bits of a constraint.KeyDigest for the rows on one shard, in
// ascending order. The server sorts them on its disk, so one scan suffices for a table of any size.
func (j *Job) sortedDigests(
	ctx context.Context, e *reshardv1.MovementEnd, table, digest string,
) iter.Seq2[string, error] {
	table = value.Ident(e.GetDatabase()) + "." + value.Ident(table)
	return func(yield func(string, error) bool) {
		if err := j.OnPrimary(ctx, e, func(_ *shards.Primary, conn *client.Conn) error {
			// A view that took the table's place would run its code with this account.
			if err := conn.ExecAll(ctx, loader.PatientSessionSQL+", max_sort_length = 1024", "BEGIN",
				move.HoldTablesSQL(table)); err != nil {
				return err
			}
			rows, err := conn.Query(ctx, "SELECT UNHEX(LEFT("+digest+", 32)) FROM "+table+" ORDER BY 1")
			if err != nil {
				return err
			}
			for n := 1; rows.Next(); n++ {
				if n%progressRows == 0 {
					shards.ReportProgress(ctx)
				}
				if v := rows.Values()[0]; v != nil && !yield(string(v), nil) {
					return nil // closing the connection spares reading the rest
				}
			}
			return rows.Close()
		}); err != nil {
			yield("", err)
		}
	}
}

// shareValue reports whether two of some ascending lists have a value in common.
func shareValue(ctx context.Context, lists []iter.Seq2[string, error]) (bool, error) {
	type cursor struct {
		next    func() (string, error, bool)
		head    string
		hasHead bool
	}
	advance := func(c *cursor) (err error) {
		c.head, err, c.hasHead = c.next()
		return err
	}
	var open []*cursor
	for _, list := range lists {
		next, stop := iter.Pull2(list)
		defer stop()
		open = append(open, &cursor{next: next})
	}
	// The first value takes longest, so the servers sort at the same time.
	if err := cmp.Or(shards.ForEach(ctx, len(open), func(i int) error { return advance(open[i]) })...); err != nil {
		return false, err
	}
	byHead := func(a, b *cursor) int { return strings.Compare(a.head, b.head) }
	open = slices.DeleteFunc(open, func(c *cursor) bool { return !c.hasHead })
	slices.SortFunc(open, byHead)
	for len(open) > 1 {
		lowest := open[0]
		if lowest.head == open[1].head {
			return true, nil
		}
		if err := advance(lowest); err != nil {
			return false, err
		}
		open = slices.Delete(open, 0, 1)
		if lowest.hasHead {
			at, _ := slices.BinarySearchFunc(open, lowest, byHead)
			open = slices.Insert(open, at, lowest)
		}
	}
	return false, nil
}
