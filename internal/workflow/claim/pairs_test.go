package claim_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// operation is an operation with the claims that it has on a table.
type operation struct {
	name   string
	claims func(claim.Path) []*claim.Claim
	// stage is that of an idle workflow. isUrgent is true during a cutover. Neither can be
	// requested.
	stage    string
	isUrgent bool
	// command is the operation that a busy workflow runs, if its claims depend on that.
	command string
	// onlyChecks is true if the operation holds no claim.
	onlyChecks bool
	// refuses, delays and yieldsTo name the later operations that it does not simply allow. They
	// are written by hand, so that a change of the matrix must be confirmed here.
	refuses, delays, yieldsTo []string
}

const (
	statement, migration, shardBy, spread = "DDL statement", "Online ALTER", "SHARD BY", "First sharded table"
	reshard, moveDatabase, moveTables     = "Reshard", "Database move", "Table move"
	imports, viewOf, viewInto             = "Import", "Materialize from", "Materialize into"
	restore, untrash, index               = "Table restore", "Trash restore", "Index build"
	switchShards                          = "Reshard's traffic switch"
	startLog                              = "Enabling the binlog"
	batch                                 = "Batched statement"
	backup, drop                          = "Backup", "DROP DATABASE"
)

func operations() []operation {
	onTable := func(m claim.Mode) func(claim.Path) []*claim.Claim {
		return func(p claim.Path) []*claim.Claim { return []*claim.Claim{m.On(p)} }
	}
	onDatabase := func(m claim.Mode) func(claim.Path) []*claim.Claim {
		return func(p claim.Path) []*claim.Claim {
			p.Tables = nil
			return onTable(m)(p)
		}
	}
	alters := func(p claim.Path) []*claim.Claim { return claim.Migration(p, false) }
	reshards := func(p claim.Path) []*claim.Claim { return claim.Reshard(p.Keyspace, p.Shards) }
	these := func(names ...string) []string { return names }
	movesAnd := func(names ...string) []string { return append(names, moveDatabase, moveTables, imports) }
	duringReshard := movesAnd(reshard, shardBy)
	duringMove := slices.Clip(movesAnd(reshard, migration, shardBy, spread, viewOf, viewInto, drop, batch))
	return []operation{
		{name: statement, claims: claim.Statement, delays: these(statement, migration, shardBy, untrash, index, drop)},
		{
			name: migration, claims: alters, delays: these(index, switchShards, untrash, startLog),
			refuses: movesAnd(migration, shardBy, spread, viewInto, drop),
		},
		{
			name: "Online ALTER, revert window", claims: alters, stage: "switched",
			refuses: movesAnd(viewInto), yieldsTo: these(migration, shardBy, drop, switchShards),
		},
		{
			name: shardBy, claims: claim.Placement, delays: these(statement, index),
			refuses: movesAnd(reshard, migration, shardBy, viewOf, viewInto, drop),
		},
		{
			name: "SHARD BY, revert window", claims: claim.Placement, stage: "switched",
			yieldsTo: these(migration, shardBy, drop),
		},
		{name: spread, claims: onDatabase(claim.Spreads), delays: movesAnd(migration, drop)},
		{name: reshard, claims: reshards, refuses: duringReshard, delays: these(index)},
		{name: "Reshard, between commands", claims: reshards, stage: "running", refuses: duringReshard},
		{
			name: "Reshard, traffic switch", claims: reshards, command: claim.ReverseOperation,
			refuses: duringReshard, delays: these(migration, index),
		},
		{
			name: "Reshard, cutover", claims: reshards, command: claim.SwitchOperation, isUrgent: true,
			refuses: duringReshard, delays: these(statement, migration, untrash, index),
		},
		{name: switchShards, onlyChecks: true, claims: func(p claim.Path) []*claim.Claim {
			return onTable(claim.RetiresShards)(claim.Path{Keyspace: p.Keyspace, Shards: p.Shards})
		}},
		{
			name: moveDatabase, refuses: duringMove, delays: these(index),
			claims: func(p claim.Path) []*claim.Claim { return claim.MoveDatabase(p, false) },
		},
		{
			name: moveTables, refuses: duringMove, delays: these(index),
			claims: func(p claim.Path) []*claim.Claim {
				return claim.MoveTables(p, claim.Path{Keyspace: p.Database, Database: "target", Tables: p.Tables})
			},
		},
		{
			name: imports, refuses: duringMove, delays: these(index),
			claims: func(p claim.Path) []*claim.Claim { return claim.Import(p.Keyspace, p.Shards, these(p.Database)) },
		},
		{name: viewOf, claims: onTable(claim.Feeds), refuses: movesAnd(shardBy, drop)},
		{
			name: viewInto, claims: onTable(claim.Fills), delays: these(index),
			refuses: movesAnd(migration, shardBy, viewInto, drop),
		},
		{name: restore, claims: onTable(claim.Restores), refuses: these(restore, drop, batch)},
		{name: batch, claims: onTable(claim.Batches), refuses: movesAnd(restore, untrash, drop)},
		{
			name: untrash, claims: onTable(claim.Untrashes),
			delays: these(statement, migration, moveDatabase, untrash, drop, startLog, batch),
		},
		{name: startLog, onlyChecks: true, claims: func(p claim.Path) []*claim.Claim {
			return onTable(claim.StartsLog)(claim.Path{Keyspace: p.Keyspace})
		}},
		{name: backup, claims: func(p claim.Path) []*claim.Claim {
			return onTable(claim.BacksUp)(claim.Path{Keyspace: p.Keyspace})
		}},
		{name: index, onlyChecks: true, claims: func(p claim.Path) []*claim.Claim {
			return []*claim.Claim{claim.AddsIndex.On(p), claim.WritesIndexes.On(p)}
		}},
		{name: drop, onlyChecks: true, claims: onDatabase(claim.Drops)},
	}
}

func requestable() []operation {
	return slices.DeleteFunc(operations(), func(o operation) bool { return o.stage != "" || o.command != "" })
}

func holding() []operation {
	return slices.DeleteFunc(operations(), func(o operation) bool { return o.onlyChecks })
}

func (o operation) record(id string, p claim.Path) *workflowv1.Workflow {
	w := &workflowv1.Workflow{Id: &id, Claims: o.claims(p), Stage: &o.stage, Operation: &workflowv1.Operation{
		Name:  &o.command,
		Steps: []*workflowv1.Step{{Urgent: &o.isUrgent, State: workflowv1.StepState_STEP_STATE_BEGUN.Enum()}},
	}}
	if o.stage != "" {
		w.State = workflowv1.State_STATE_IDLE.Enum()
		w.Operation = &workflowv1.Operation{EndedAt: timestamppb.Now()}
	}
	return w
}

// try stores the open workflows in a topology in memory, and returns the conflicts of next.
func try(t *testing.T, next *workflowv1.Workflow, open ...*workflowv1.Workflow) claim.Conflicts {
	t.Helper()
	store := mem.New()
	defer store.Close()
	tp := topo.New(store)
	for _, w := range open {
		if _, err := tp.CreateWorkflow(t.Context(), w); err != nil {
			t.Fatal(err)
		}
	}
	conflicts, err := run.Conflicts(t.Context(), tp, next.GetId(), topo.HeldClaims(next)...)
	if err != nil {
		t.Fatal(err)
	}
	return conflicts
}

func path(shard, database, table string) claim.Path {
	return claim.Path{Keyspace: "k", Shards: []string{shard}, Database: database, Tables: []string{table}}
}

var words = map[claim.Answer]string{
	claim.Allow: "runs", claim.Wait: "waits", claim.Yield: "ends it", claim.Refuse: "refused",
}

// TestPairs tries each operation while each one is open, and generates the manual's table.
func TestPairs(t *testing.T) {
	table := "| Open |"
	for _, next := range requestable() {
		table += " " + next.name + " |"
	}
	table += "\n" + strings.Repeat("|---", len(requestable())+1) + "|\n"
	p := path("-80", "d", "t")
	for _, open := range holding() {
		table += "| " + open.name + " |"
		for _, next := range requestable() {
			want := claim.Allow
			switch {
			case slices.Contains(open.refuses, next.name):
				want = claim.Refuse
			case slices.Contains(open.delays, next.name):
				want = claim.Wait
			case slices.Contains(open.yieldsTo, next.name):
				want = claim.Yield
			}
			got := try(t, next.record("k.next", p), open.record("k.open", p)).Answer()
			if got != want {
				t.Errorf("%s during %s: %s, want %s", next.name, open.name, words[got], words[want])
			}
			table += " " + words[got] + " |"
		}
		table += "\n"
	}

	const page, mark = "../../../docs/reference/concurrent-operations.md", "<!-- generated from the matrix -->\n"
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	intro, _, _ := strings.Cut(string(text), mark)
	golden.Check(t, page, intro+mark+"\n"+table)
}

// If one operation refuses another, starting them in the other order must not get around that.
func TestOrderDoesNotMatter(t *testing.T) {
	p := path("-80", "d", "t")
	both := slices.DeleteFunc(requestable(), func(o operation) bool { return o.onlyChecks })
	for _, a := range both {
		for _, b := range both {
			first, second := a.record("k.a", p), b.record("k.b", p)
			if try(t, first, second).Answer() == claim.Refuse && len(try(t, second, first)) == 0 {
				t.Errorf("%s is refused during %s, but not the reverse", a.name, b.name)
			}
		}
	}
}

// Work in one database neither stops a tenant of another, nor shows that tenant its names.
func TestTenants(t *testing.T) {
	for _, open := range holding() {
		if strings.HasPrefix(open.name, reshard) { // it belongs to no tenant
			continue
		}
		for _, next := range requestable() {
			// These claim shards, and need an operator.
			if slices.Contains([]string{reshard, switchShards, moveTables, startLog}, next.name) {
				continue
			}
			for _, open.isUrgent = range []bool{false, true} {
				conflicts := try(t, next.record("k.next", path("-80", "d", "t")),
					open.record("k.secret", path("-80", "d/secret", "t")))
				isStopped := conflicts.Answer() == claim.Refuse || len(conflicts) > 0 && !open.isUrgent
				if text := fmt.Sprint(conflicts.Err()); isStopped || strings.Contains(text, "secret") {
					t.Errorf("%s during %s: %s", next.name, open.name, text)
				}
			}
		}
	}
}

func TestErrorListsAllHolders(t *testing.T) {
	open := operation{claims: func(p claim.Path) []*claim.Claim { return claim.MoveDatabase(p, true) }}
	switched := open
	switched.stage = "switched"
	got := try(t, &workflowv1.Workflow{Claims: claim.Reshard("k", []string{"-80", "-40", "40-80"})},
		switched.record("k.a", path("-80", "a", "t")), open.record("k.b", path("-80", "b", "t")),
		open.record("k.elsewhere", path("80-", "c", "t"))).Err()
	const want = "PLR2004: cannot claim shards k/-40, -80, 40-80: 2 operations are in the way:\n" +
		"1. workflow k.a is moving database a; end it with `pelorus workflow complete k.a`\n" +
		"2. workflow k.b is moving database b; let it finish, or end it with `pelorus workflow cancel k.b`"
	if fmt.Sprint(got) != want {
		t.Errorf("got %v", got)
	}
}

// A movement resumes after a restart and can last for days, so it must not delay a rollout.
func TestOnlyBackupsDelayRestarts(t *testing.T) {
	whole := claim.Path{Keyspace: "k"}
	restart := &workflowv1.Workflow{Claims: []*claim.Claim{claim.Restarts.On(whole)}}
	verification := operation{name: backup, claims: func(claim.Path) []*claim.Claim {
		return []*claim.Claim{claim.VerifiesBackup.On(whole)}
	}}
	for _, open := range append(holding(), verification) {
		got := try(t, restart, open.record("k.open", path("-80", "d", "t"))).Answer()
		if (got != claim.Allow) != (open.name == backup) {
			t.Errorf("a restart during %s: %s", open.name, words[got])
		}
	}
}

// An operation warns of a revert exactly if it can start beside the window and then refuses it.
func TestBlockedReverts(t *testing.T) {
	p, warned := path("-80", "d", "t"), 0
	for _, window := range slices.DeleteFunc(holding(), func(o operation) bool { return o.stage != "switched" }) {
		open := window.record("k.open", p)
		holders := []*workflowv1.Holder{{Id: open.Id, Claims: topo.HeldClaims(open)}}
		revert := operation{claims: window.claims, command: claim.ReverseOperation}.record("k.open", p)
		for _, o := range requestable() {
			for _, where := range []claim.Path{p, path("80-", "other", "t")} {
				next := o.record("k.next", where)
				if o.onlyChecks || len(try(t, next, open)) > 0 {
					continue
				}
				warnings := claim.BlockedReverts(next.GetClaims(), holders, "k.next")
				warned += len(warnings)
				if isRefused := try(t, revert, next).Answer() == claim.Refuse; isRefused != (len(warnings) > 0) {
					t.Errorf("%s of %v during %s: warnings %q", o.name, where, window.name, warnings)
				}
			}
		}
	}
	if warned == 0 {
		t.Error("no operation has warned")
	}
}
