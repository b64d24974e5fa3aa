package soak

import (
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// The soak starts operations without regard to each other, and lets the claims keep them apart.
// This file decides whether the matrix of claims predicts a refusal.

// modes lists what an operation may claim.
type modes []claim.Mode

// The modes of the operations that the soak runs.
var (
	ddl          = modes{claim.Defines, claim.RunsDDL, claim.DefinesAtHome, claim.AddsIndex, claim.WritesIndexes}
	migration    = modes{claim.Alters, claim.MayRevert}
	placement    = modes{claim.Places, claim.MayMoveBack, claim.CutsOver}
	reshard      = modes{claim.Reshards, claim.CutsOver, claim.EditsShard, claim.SwitchesShards, claim.RetiresShards}
	tableMove    = modes{claim.MovesTables, claim.PinsShards, claim.CutsOver}
	databaseHome = modes{claim.MovesDatabase, claim.MovesTables, claim.CutsOver}
)

func (m modes) and(more ...claim.Mode) modes { return slices.Concat(m, more) }

// episode is one run of an operation. ended is zero while it runs.
type episode struct {
	operation
	name  string
	ended time.Time
}

// episodes records which operations have run at the same time.
type episodes struct {
	mu   sync.Mutex
	list []*episode
	// pairs has the names of each two operations that have overlapped.
	pairs map[string]bool
	// unpredicted has the refusals that fail the soak at its end. They change no data, so the run
	// goes on and can find more.
	unpredicted []error
}

func (all *episodes) addUnpredicted(err error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.unpredicted = append(all.unpredicted, err)
}

func (all *episodes) reportUnpredicted(t testing.TB) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, err := range all.unpredicted {
		t.Errorf("the matrix of claims does not predict this refusal: %v", err)
	}
}

func (all *episodes) begin(name string, op operation) *episode {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.pairs == nil {
		all.pairs = map[string]bool{}
	}
	for _, other := range all.list {
		if other.ended.IsZero() {
			all.pairs[min(name, other.name)+"+"+max(name, other.name)] = true
		}
	}
	e := &episode{operation: op, name: name}
	all.list = append(all.list, e)
	return e
}

func (all *episodes) end(e *episode) {
	all.mu.Lock()
	defer all.mu.Unlock()
	e.ended = time.Now()
}

func (all *episodes) overlaps() []string {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Sorted(maps.Keys(all.pairs))
}

// refusal is one refused command or statement of an episode.
type refusal struct {
	began        time.Time
	code         errcode.Code
	followsFault bool
}

// predicts reports whether the matrix or the state of the tablets explains a refusal of e.
func (all *episodes) predicts(e *episode, r refusal) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(all.list), func(other *episode) bool {
		hadEnded := !other.ended.IsZero() && other.ended.Before(r.began)
		return hadEnded || other == e
	})
	tabletsChange := r.followsFault ||
		slices.ContainsFunc(others, func(other *episode) bool { return other.restartsTablets })
	if !slices.Contains(conflictCodes, r.code) {
		return tabletsChange && slices.Contains(degradedCodes, r.code)
	}
	// A fault can hide the answer to an earlier attempt, whose workflow is then in the way.
	if r.followsFault && e.claims.areExcludedBy(e.claims) {
		return true
	}
	// Work on tablets reserves its shard, which the matrix does not describe.
	if tabletsChange && e.restartsTablets {
		return true
	}
	return slices.ContainsFunc(others, func(other *episode) bool { return e.claims.areExcludedBy(other.claims) })
}

// degradedCodes are the refusals that a missing tablet or a lost answer can cause. Zero stands for
// the command line's own refusals.
var degradedCodes = []errcode.Code{
	0, errcode.EvidenceMissing, errcode.RefusedByState, errcode.NoCandidate, errcode.RecordExists,
	errcode.RecordMissing, errcode.RecordInUse, errcode.WorkflowRefused, errcode.NoControlNode, errcode.NotKept,
	errcode.NotInArchive, errcode.RestoreTargetExists, errcode.CannotCopy, errcode.NoSuchDropped,
	errcode.DroppedUnavailable, errcode.CannotUndo,
}

// conflictCodes are the errors that report a cell of the matrix.
var conflictCodes = []errcode.Code{errcode.WorkflowConflict, errcode.DatabaseMoving, errcode.DatabaseInUse}

func (m modes) areExcludedBy(others modes) bool {
	for _, wanted := range m {
		for _, held := range others {
			if held.CanBeHeld() && claim.Decide(wanted, held) > claim.Yield {
				return true
			}
		}
	}
	return false
}

// refusalCode returns the code with which the cluster has refused a command or a statement. An
// error that invites a retry is no refusal, because cutovers and busy servers cause those.
func refusalCode(err error) (_ errcode.Code, isRefused bool) {
	exit, exited := errors.AsType[*exec.ExitError](err)
	// A command's output has the errors of steps that it has retried, before the one that ends it.
	message := err.Error()
	code := codeIn(message[strings.LastIndex(message, "\npelorus: ")+1:])
	info, isKnown := errcode.Lookup(code)
	switch {
	case isKnown && info.Retry && !slices.Contains(conflictCodes, code):
		return code, false
	case exited:
		return code, exit.ExitCode() == exitRefused
	}
	return code, code != 0 && isRefusal(err)
}

func TestPredicts(t *testing.T) {
	for _, tt := range []struct {
		wanted, held modes
		code         errcode.Code
		hasEnded     bool
		followsFault bool
		want         bool
	}{
		{wanted: reshard, held: tableMove, code: errcode.WorkflowConflict, want: true},
		{wanted: reshard, held: tableMove, code: errcode.WorkflowConflict, hasEnded: true},
		{wanted: reshard, held: tableMove, code: errcode.RefusedByState},
		{wanted: modes{claim.Restores}, held: reshard, code: errcode.WorkflowConflict},
		{wanted: reshard, code: errcode.EvidenceMissing, followsFault: true, want: true},
		{wanted: reshard, code: errcode.WorkflowConflict, followsFault: true, want: true},
		{wanted: ddl, held: reshard, code: errcode.CannotUndo},
		{wanted: ddl, held: reshard, code: errcode.NotOnline, followsFault: true},
		{wanted: modes{claim.BacksUp}, held: reshard, code: errcode.WorkflowConflict, followsFault: true},
		{wanted: nil, held: reshard, code: errcode.WorkflowConflict},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			var all episodes
			holder := all.begin("holder", operation{claims: tt.held})
			if tt.hasEnded {
				holder.ended = time.Now().Add(-time.Second)
			}
			refused := all.begin("refused", operation{claims: tt.wanted})
			if got := all.predicts(refused, refusal{time.Now(), tt.code, tt.followsFault}); got != tt.want {
				t.Errorf("predicts() = %t", got)
			}
		})
	}
}
