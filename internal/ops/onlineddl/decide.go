package onlineddl

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has the decisions of the workflow. They do no I/O.

// checkSpec returns the statement of a request, or the reason why it cannot run online.
func checkSpec(spec *migrationv1.Spec) (*ddl.Alter, error) {
	statement, err := ddl.ParseAlter(spec.GetSql(), ddl.ModeOf(spec.GetSqlMode(), ""))
	switch {
	case errors.Is(err, ddl.ErrDirect):
		return nil, ddl.Refuse("it rewrites no table, so run it with the direct strategy")
	case err != nil:
		return nil, err
	case len(spec.GetSql()) > maxStatementBytes:
		return nil, ddl.Refuse(fmt.Sprintf("the statement is longer than %d bytes", maxStatementBytes))
	case revertWindow(spec) < 0:
		return nil, errcode.New(errcode.WorkflowInvalid, "the revert window is negative")
	case statement.Schema != "" && statement.Schema != spec.GetKeyspace():
		return nil, ddl.Refuse(fmt.Sprintf("table %s.%s is not in database %s",
			statement.Schema, statement.Table, spec.GetKeyspace()))
	case statement.ForeignParent(spec.GetKeyspace()) != "":
		return nil, ddl.Refuse(statement.ForeignParent(spec.GetKeyspace()))
	}
	for _, table := range statement.Tables() {
		if strings.HasPrefix(table, reserved.HelperTablePrefix) {
			return nil, ddl.Refuse(table + " is a helper table")
		}
	}
	return statement, nil
}

// prefersInstant reports whether a request allows instant DDL.
func prefersInstant(spec *migrationv1.Spec) bool {
	return spec.GetPreferInstant() || spec.GetPlain()
}

// whyNotInstant returns the reason why a statement must copy the table although a server might run
// it instantly, or "".
func whyNotInstant(spec *migrationv1.Spec, statement *ddl.Alter) string {
	switch {
	case !prefersInstant(spec):
		return "a copy was requested"
	case len(statement.Dropped) > 0 && revertWindow(spec) > 0:
		return "a revert needs the values of the dropped columns"
	case ddl.CheckReplicable(statement.Stmt) != nil:
		// Replicas run the statement again, whereas a copy sends them rows.
		return "each server would compute other default values"
	}
	return ""
}

// trial is the result of altering an empty copy of the table on one shard.
type trial struct {
	shadow.Layout
	// algorithm is the ALGORITHM clause that avoids a copy. It is valid if noInstant is empty.
	algorithm string
	// noInstant says why the shard cannot use instant DDL, and noCopy why it cannot use a copy.
	noInstant string
	noCopy    error
	// needsBlock is true if noCopy does not apply while writes are blocked, and the client
	// allows that.
	needsBlock bool
	// small is true if a plain change numbers the rows, and the shard has at most maxSmallRows.
	small bool
}

// maxSmallRows limits the rows of a shard whose writes are blocked only to avoid gaps in new
// AUTO_INCREMENT values.
const maxSmallRows = 10_000

// record returns the fields that the trial contributes to the change's record.
func (t trial) record() *migrationv1.SchemaChange {
	record := new(migrationv1.SchemaChange)
	t.Record(record)
	return record
}

// chooseMethod chooses instant DDL or a copy for all shards, from one trial per shard of c. It
// returns the fields to add to the record, where InstantAlgorithm is set for instant DDL and
// Blocking for a copy under a write block. Its errors are permanent.
func chooseMethod(c shadow.Change, trials []trial) (*migrationv1.SchemaChange, error) {
	shards := c.GetShards()
	result := trials[0].record()
	for i, t := range trials {
		// All agents map columns by the one record.
		if !proto.Equal(t.record(), result) {
			return nil, run.Refused("table %s differs between shards %s and %s; see `pelorus schema diff %s`",
				c.GetTable(), shards[0], shards[i], c.ClientDatabase())
		}
	}
	instant := !slices.ContainsFunc(trials, func(t trial) bool {
		// One shard's INPLACE could make another, with a different version, rebuild its table.
		return t.noInstant != "" || t.algorithm != trials[0].algorithm
	})
	// A blocking copy numbers the rows without gaps, as one server does.
	blocking := !slices.ContainsFunc(trials, func(t trial) bool { return !t.small })
	for i, t := range trials {
		switch {
		case t.noCopy == nil:
		case instant:
			// The change can proceed, but a revert would copy the rows back into the old
			// definition.
			result.Irreversible = new(t.noCopy.Error())
		case t.needsBlock && c.GetPlain():
			blocking = true
		default:
			return nil, onShard(shards[i], run.Permanent(t.noCopy))
		}
	}
	if instant {
		result.InstantAlgorithm = &trials[0].algorithm
	} else if blocking {
		result.Blocking = new(true)
	}
	return result, nil
}

// numberRanges returns for each shard the value after which it numbers its rows. swapped tells
// which shards have the new definition already. Those generate nothing.
func numberRanges(numbering migrationv1.Numbering, counts []shadow.Census, swapped []bool) (after []uint64) {
	equal := numbering == migrationv1.Numbering_NUMBERING_EQUAL
	var last uint64
	for i, count := range counts {
		// The values of a copy that has swapped are the very ones that the others must repeat.
		if !equal || !swapped[i] {
			last = max(last, count.Highest)
		}
	}
	for _, count := range counts {
		after = append(after, last)
		if !equal {
			last += count.Unnumbered
		}
	}
	return after
}

// checkRequest returns the reason why an operator cannot cut over (forward) or revert now.
func checkRequest(c shadow.Change, spec *migrationv1.Spec, forward bool) error {
	switch {
	case c.GetPaused():
		return run.Refused("%s is paused; resume it first", c.GetWorkflow())
	// The counter has handed out values since, which the shards would generate again.
	case forward && c.GetGeneration() > 1 && c.Numbering != nil:
		return run.Refused("the rows that were added since the revert have no values for the AUTO_INCREMENT " +
			"column; complete this migration, and submit the statement again")
	case forward:
		return nil
	case c.Irreversible != nil:
		return run.Refused("this instant change cannot be reverted, because that needs a copy: %s", c.GetIrreversible())
	case revertWindow(spec) == 0:
		return run.Refused("the migration has no revert window")
	}
	return nil
}

// errPaused makes a cutover wait for the operator to resume the migration.
var errPaused = errors.New("the migration is paused")

// checkReady returns the reason why a shard cannot swap its tables in this attempt. swapped is true
// if the shadow table no longer looks as it did before the cutover.
func checkReady(c shadow.Change, state shardState, swapped bool) error {
	switch {
	case state.failure != nil:
		return cutoverFailure(c, state.failure)
	case swapped:
		// No cutover was decided, so this was not done by an earlier attempt.
		return cutoverFailure(c, fmt.Errorf("table %s or its shadow table was altered or dropped", c.GetTable()))
	case c.GetPaused():
		return errPaused
	case !state.ready(c):
		return errors.New("the other table is not ready: " + cmp.Or(state.detail, "rows are being copied"))
	}
	return nil
}

// cutoverFailure returns the error for a cause that will not go away by itself.
func cutoverFailure(c shadow.Change, cause error) error {
	// After the decision, other shards may have swapped, so the only way is forward. The step keeps
	// trying until the operator has removed the cause. Flattening the error drops any mark that
	// would make it permanent.
	if c.GetDecided() {
		return errors.New(cause.Error())
	}
	return run.Permanent(cause)
}

// hasCutOver tells whether all shards have swapped since the record had the generation before. It
// is Unknown from the decision until then, so that the step cannot be rolled back.
func hasCutOver(c shadow.Change, before int64) fact.Truth {
	if c.GetDecided() {
		return fact.Unknown
	}
	return fact.Of(int64(c.GetGeneration()) > before)
}
