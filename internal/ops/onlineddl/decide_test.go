package onlineddl

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const addColumn = "ALTER TABLE orders ADD note TEXT"

// change returns the record of a change on two shards, with the fields of more.
func change(more *migrationv1.SchemaChange) shadow.Change {
	record := &migrationv1.SchemaChange{
		Workflow: new("shop.orders-1"), Keyspace: new("shop"), Table: new("orders"), Shards: []string{"-80", "80-"},
	}
	proto.Merge(record, more)
	return shadow.Change{SchemaChange: record}
}

// matches reports whether err contains text. An empty text matches only success.
func matches(err error, text string) bool {
	if err == nil || text == "" {
		return err == nil && text == ""
	}
	return strings.Contains(err.Error(), text)
}

func TestCheckSpec(t *testing.T) {
	for sql, want := range map[string]string{
		addColumn:                            "",
		"ALTER TABLE shop.orders ADD a INT":  "",
		"CREATE INDEX i ON orders (a)":       "",
		"ALTER TABLE other.orders ADD a INT": "not in database shop",
		"ALTER TABLE orders ADD FOREIGN KEY (a) REFERENCES other.p (id)": "refers to database other",
		"DROP TABLE orders": "direct strategy",
		"ALTER TABLE " + reserved.HelperTablePrefix + "1_new ADD a INT":         "helper table",
		addColumn + " COMMENT '" + strings.Repeat("x", maxStatementBytes) + "'": "longer than",
	} {
		if _, err := checkSpec(&migrationv1.Spec{Keyspace: new("shop"), Sql: &sql}); !matches(err, want) {
			t.Errorf("%.50s: got %v, want %q", sql, err, want)
		}
	}
	_, err := checkSpec(&migrationv1.Spec{Sql: new(addColumn), RevertWindow: durationpb.New(-time.Second)})
	if !matches(err, "negative") {
		t.Errorf("a negative revert window gives %v", err)
	}
}

func TestWhyNotInstant(t *testing.T) {
	const drop = "ALTER TABLE orders DROP note"
	for _, c := range []struct {
		sql    string
		prefer bool
		window time.Duration
		want   string
	}{
		{addColumn, true, time.Hour, ""},
		{addColumn, false, time.Hour, "a copy was requested"},
		{drop, true, time.Hour, "a revert needs the values of the dropped columns"},
		{drop, true, 0, ""},
		{
			"ALTER TABLE orders ADD u CHAR(36) DEFAULT (UUID())", true, 0,
			"each server would compute other default values",
		},
		{"ALTER TABLE orders ADD uuid CHAR(36) DEFAULT 'UUID()'", true, 0, ""},
	} {
		spec := &migrationv1.Spec{Sql: &c.sql, PreferInstant: &c.prefer, RevertWindow: durationpb.New(c.window)}
		statement, err := checkSpec(spec)
		if err != nil {
			t.Fatal(err)
		}
		if got := whyNotInstant(spec, statement); got != c.want {
			t.Errorf("%s with a window of %v: got %q, want %q", c.sql, c.window, got, c.want)
		}
	}
}

func TestChooseMethod(t *testing.T) {
	noKey := errors.New("the table has no key")
	instant, slow := trial{algorithm: "INSTANT"}, trial{noInstant: "it has a FULLTEXT index"}
	instantOnly := trial{algorithm: "INSTANT", noCopy: noKey}
	for _, c := range []struct {
		name                    string
		trials                  []trial
		algorithm, irreversible string
		err                     string
	}{
		{name: "instant everywhere", trials: []trial{instant, instant}, algorithm: "INSTANT"},
		{name: "one shard must copy", trials: []trial{instant, slow}},
		{
			name: "instant without a revert", trials: []trial{instant, instantOnly}, algorithm: "INSTANT",
			irreversible: noKey.Error(),
		},
		{name: "no method suits both", trials: []trial{slow, instantOnly}, err: "shard 80-: the table has no key"},
		{
			name: "the shards differ", trials: []trial{instant, {Layout: shadow.Layout{Parents: []string{"c"}}}},
			err: "differs between shards -80 and 80-",
		},
	} {
		got, err := chooseMethod(change(nil), c.trials)
		if !matches(err, c.err) || (err != nil && !run.IsPermanent(err)) {
			t.Errorf("%s: got %v, want %q as a permanent error", c.name, err, c.err)
		}
		if got.GetInstantAlgorithm() != c.algorithm || got.GetIrreversible() != c.irreversible {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}

// TestOnlyPlainChangesBlock checks that a strategy never makes writes wait for a whole copy.
func TestOnlyPlainChangesBlock(t *testing.T) {
	copies := trial{noInstant: "it rebuilds"}
	keyless, impossible, small := copies, copies, copies
	keyless.noCopy, keyless.needsBlock = errors.New("no key"), true
	impossible.noCopy = errors.New("not InnoDB")
	small.small = true
	for _, c := range []struct {
		name     string
		plain    bool
		trials   []trial
		blocking bool
		err      string
	}{
		{name: "a key", plain: true, trials: []trial{copies, copies}},
		{name: "one shard needs it", plain: true, trials: []trial{copies, keyless}, blocking: true},
		{name: "a strategy", trials: []trial{keyless, keyless}, err: "no key"},
		{name: "another obstacle", plain: true, trials: []trial{keyless, impossible}, err: "not InnoDB"},
		{name: "few rows to number", plain: true, trials: []trial{small, small}, blocking: true},
		{name: "many rows to number", plain: true, trials: []trial{small, copies}},
	} {
		got, err := chooseMethod(change(&migrationv1.SchemaChange{Plain: &c.plain}), c.trials)
		if !matches(err, c.err) || got.GetBlocking() != c.blocking {
			t.Errorf("%s: got %v, %v", c.name, got, err)
		}
	}
}

func TestNumberRanges(t *testing.T) {
	const distinct, equal = migrationv1.Numbering_NUMBERING_DISTINCT, migrationv1.Numbering_NUMBERING_EQUAL
	none, first := []bool{false, false, false}, []bool{true, false, false}
	for _, c := range []struct {
		name      string
		numbering migrationv1.Numbering
		counts    []shadow.Census
		swapped   []bool
		want      []uint64
	}{
		{"a new column", distinct, []shadow.Census{{Unnumbered: 3}, {}, {Unnumbered: 2}}, none, []uint64{0, 3, 3}},
		{"above existing values", distinct, []shadow.Census{{Unnumbered: 1}, {Highest: 50}, {Unnumbered: 1}}, none,
			[]uint64{50, 51, 51}},
		{"above a swapped shard", distinct, []shadow.Census{{Highest: 9}, {Unnumbered: 4}, {Unnumbered: 4}}, first,
			[]uint64{9, 9, 13}},
		{"like a swapped copy", equal, []shadow.Census{{Highest: 4}, {Unnumbered: 4}, {Unnumbered: 4}}, first,
			[]uint64{0, 0, 0}},
	} {
		if got := numberRanges(c.numbering, c.counts, c.swapped); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestCheckRequest(t *testing.T) {
	noWindow := &migrationv1.Spec{RevertWindow: durationpb.New(0)}
	for _, c := range []struct {
		record          *migrationv1.SchemaChange
		spec            *migrationv1.Spec
		cutover, revert string
	}{
		{nil, nil, "", ""},
		{&migrationv1.SchemaChange{Paused: new(true)}, nil, "resume it first", "resume it first"},
		{&migrationv1.SchemaChange{Irreversible: new("no key")}, nil, "", "needs a copy: no key"},
		{nil, noWindow, "", "no revert window"},
		{&migrationv1.SchemaChange{
			Generation: new(uint32(3)), Numbering: migrationv1.Numbering_NUMBERING_DISTINCT.Enum(),
		}, nil, "submit the statement again", ""},
	} {
		cutover, revert := checkRequest(change(c.record), c.spec, true), checkRequest(change(c.record), c.spec, false)
		if !matches(cutover, c.cutover) || !matches(revert, c.revert) {
			t.Errorf("%v, %v: cutover gives %v, revert gives %v", c.record, c.spec, cutover, revert)
		}
	}
}

// TestCheckReady also checks that nothing can roll a cutover back once it is decided.
func TestCheckReady(t *testing.T) {
	running := &tabletv1.StreamStatus{}
	in := func(phase shadow.Phase, request uint32, stream *tabletv1.StreamStatus) shardState {
		return shardState{progress: shadow.Progress{Phase: phase, Request: request}, stream: stream}
	}
	for _, c := range []struct {
		name            string
		state           shardState
		swapped, paused bool
		err             string
		permanent       bool
	}{
		{name: "ready", state: in(shadow.Ready, 2, running)},
		{name: "instant", state: in(shadow.Standby, 2, running)},
		{name: "copying", state: in(shadow.Copy, 2, running), err: "not ready"},
		{name: "ready for an earlier request", state: in(shadow.Ready, 1, running), err: "not ready"},
		{name: "the agent reports no stream", state: in(shadow.Ready, 2, nil), err: "not ready"},
		{name: "retrying", state: in(shadow.Ready, 2, &tabletv1.StreamStatus{Error: new("EOF")}), err: "not ready"},
		{name: "paused", state: in(shadow.Ready, 2, running), paused: true, err: "paused"},
		{
			name: "failed", state: shardState{failure: run.Permanent(errors.New("too long"))}, err: "too long",
			permanent: true,
		},
		{name: "altered by hand", state: in(shadow.Ready, 2, running), swapped: true, err: "altered", permanent: true},
	} {
		for _, decided := range []bool{false, true} {
			record := change(&migrationv1.SchemaChange{Request: new(uint32(2)), Paused: &c.paused, Decided: &decided})
			err := checkReady(record, c.state, c.swapped)
			if !matches(err, c.err) || run.IsPermanent(err) != (c.permanent && !decided) {
				t.Errorf("%s, decided %v: got %v, permanent %v", c.name, decided, err, run.IsPermanent(err))
			}
		}
	}
}

func TestHasCutOver(t *testing.T) {
	for _, c := range []struct {
		generation uint32
		decided    bool
		want       fact.Truth
	}{{1, false, fact.False}, {1, true, fact.Unknown}, {2, false, fact.True}} {
		got := hasCutOver(change(&migrationv1.SchemaChange{Generation: &c.generation, Decided: &c.decided}), 1)
		if got != c.want {
			t.Errorf("generation %d, decided %v: got %v, want %v", c.generation, c.decided, got, c.want)
		}
	}
}

// TestOperations checks which commands each stage accepts. In particular, a cancel never drops the
// table that serves or the only copy of the old rows.
func TestOperations(t *testing.T) {
	const refusal = "refused"
	for _, c := range []struct{ stage, operation, want string }{
		{"", run.FirstOperation, Switched},
		{Ready, CutOver, Switched},
		{Ready, Revert, refusal},
		{Ready, Complete, refusal},
		{Ready, run.CancelOperation, "canceled"},
		{Switched, CutOver, refusal},
		{Switched, Revert, Reverted},
		{Switched, Complete, ""},
		{Switched, run.CancelOperation, refusal},
		{Reverted, CutOver, Switched},
		{Reverted, Revert, refusal},
		{Reverted, Complete, ""},
		{Reverted, run.CancelOperation, "canceled"},
		{Ready, "an operation of a later release", refusal},
	} {
		j := &job{Job: &movement.Job{ID: "shop.orders-1"}, spec: new(migrationv1.Spec)}
		op, err := j.operation(&workflowv1.Workflow{Stage: &c.stage}, c.operation)
		got := op.NextStage
		if err != nil {
			got = refusal
		} else if op.Cancels {
			got = "canceled"
		}
		if got != c.want {
			t.Errorf("%s in stage %q: got %q (%v), want %q", c.operation, c.stage, got, err, c.want)
		}
	}
}

func TestCondition(t *testing.T) {
	idle := &workflowv1.Workflow{State: workflowv1.State_STATE_IDLE.Enum()}
	copying := shadow.Progress{Phase: shadow.Copy}
	failed := shardState{progress: copying, failure: errors.New("too long")}
	stalled := &tabletv1.StreamStatus{StalledFor: durationpb.New(workflow.StalledAfter)}
	for _, c := range []struct {
		name   string
		state  shardState
		record *migrationv1.SchemaChange
		want   string
	}{
		{"copying", shardState{progress: copying, stream: &tabletv1.StreamStatus{}}, nil, ""},
		{"stalled", shardState{progress: copying, stream: stalled}, nil, workflow.Stalled},
		{"unreachable is not failed", shardState{detail: "connection refused"}, nil, workflow.Unknown},
		{"failed", failed, nil, workflow.Failed},
		{"only the revert is lost", failed, &migrationv1.SchemaChange{Generation: new(uint32(2))}, ""},
		{"paused", failed, &migrationv1.SchemaChange{Paused: new(true)}, workflow.Paused},
	} {
		if got := c.state.condition(idle, change(c.record), "-80").GetState(); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// TestMoveOperations checks which steps each command runs for a change of placement.
func TestMoveOperations(t *testing.T) {
	spec, err := anypb.New(&migrationv1.Spec{Keyspace: new("shop"), Sql: new("ALTER TABLE t SHARD BY (id)")})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ stage, operation, first, last string }{
		{"", run.FirstOperation, "check", returnStepName},
		{Ready, CutOver, "copy", returnStepName},
		{Ready, run.CancelOperation, "drop shadow tables", "restore foreign keys"},
		// Nothing is kept in the revert window, so these start from the beginning.
		{Switched, Revert, "check", returnStepName},
		{Reverted, CutOver, "check", returnStepName},
		{Switched, Complete, "end", "end"},
	} {
		op, err := kind{}.Operation(&workflowv1.Workflow{Id: new("shop.t-1"), Spec: spec, Stage: &c.stage}, c.operation,
			nil)
		if err != nil {
			t.Fatal(err)
		}
		if first, last := op.Steps[0].Name, op.Steps[len(op.Steps)-1].Name; first != c.first || last != c.last {
			t.Errorf("%s in stage %q: runs from %q to %q", c.operation, c.stage, first, last)
		}
	}
}

func TestUnreplicated(t *testing.T) {
	inputs := map[string]vschema.Input{"shop": {JSON: `{"sharded": true, "moving": {
		"copying": {"workflow": "w"}, "switching": {"unreplicated": "1"},
		"new": {"unreplicated": "2"}, "known": {"unreplicated": "3"}}}`,
		Barriers: vschema.Barriers{{Class: vschema.RowsBarrier, Table: "switching"}},
	}}
	known := &replication{table: "known"}
	found := unreplicated(inputs, map[string]*replication{"3": known, "settled": {}})
	if len(found) != 2 || found["2"].table != "new" || found["3"] != known {
		t.Errorf("got %v", found)
	}
}
