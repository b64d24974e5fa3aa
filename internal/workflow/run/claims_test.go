package run_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func table(name string) claim.Path {
	return claim.Path{Keyspace: "shop", Database: "d", Tables: []string{name}}
}

// overtakingStore calls before once, between the check of a transaction's claims and its commit.
type overtakingStore struct {
	topo.Store
	before func()
}

func (s overtakingStore) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if slices.ContainsFunc(cmps, func(c topo.Cmp) bool { return c.Prefix }) {
		s.before()
	}
	return s.Store.Txn(ctx, cmps, ops)
}

func testConcurrentClaims(t *testing.T, store topo.Store) {
	create := func(s topo.Store, id string, c *claim.Claim) error {
		kind := singleOp(new(stepLog).step("a"))
		r, err := run.New(run.Config{Topo: topo.New(s), Owner: "a", Kinds: []run.Kind{kind}, Log: quiet})
		must(t, err)
		_, err = r.Create(t.Context(), run.Request{ID: id, Kind: "script", Claims: []*claim.Claim{c}})
		return err
	}
	shards := func() *claim.Claim { return claim.Reshards.On(claim.Path{}) }
	moves := func(name string) *claim.Claim { return claim.MovesTables.On(table(name)) }
	for keyspace, c := range map[string]struct {
		fast, slow *claim.Claim
		excludes   bool
	}{
		"wide_first": {shards(), moves("t"), true}, "narrow_first": {moves("t"), shards(), true},
		"same": {moves("t"), moves("t"), true}, "unrelated": {moves("t"), moves("u"), false},
	} {
		c.fast.Keyspace, c.slow.Keyspace = &keyspace, &keyspace
		overtake := sync.OnceFunc(func() { must(t, create(store, keyspace+".fast", c.fast)) })
		err := create(overtakingStore{store, overtake}, keyspace+".slow", c.slow)
		if c.excludes && !errcode.Has(err, errcode.WorkflowConflict) || !c.excludes && err != nil {
			t.Errorf("%s: %v", keyspace, err)
		}
	}
}

func wantHeld(t *testing.T, tp *topo.Topo, want string) {
	t.Helper()
	holders, _, err := tp.Holders(t.Context(), claim.Uses.On(claim.Path{Keyspace: "shop"}))
	must(t, err)
	var held []string
	for _, h := range holders {
		for _, c := range h.GetClaims() {
			held = append(held, c.GetMode())
		}
	}
	if got := strings.Join(held, ", "); got != want {
		t.Errorf("the stored claims are %q, want %q", got, want)
	}
}

func testClaimsFollowTheRecord(t *testing.T, store topo.Store) {
	tp, log := topo.New(store), new(stepLog)
	begun, release := make(chan struct{}), make(chan struct{})
	plan, cut := log.step("plan"), log.blocked("cut", begun, release)
	plan.Do = func(ctx context.Context, w *run.Work) error { return w.Claim(ctx, claim.Placement(table("t"))...) }
	cut.Urgent = true
	r, _ := node(t, tp, "a", script{
		run.FirstOperation:  {Steps: []run.Step{plan, cut}, NextStage: "switched"},
		"revert":            {Steps: []run.Step{log.step("back")}, NextStage: "reverted"},
		run.CancelOperation: {Steps: []run.Step{log.step("end")}, Cancels: true},
	})
	begin(t, r)
	<-begun
	wantHeld(t, tp, "cuts over, places, may move back")
	close(release)
	awaitState(t, r, idle)
	wantHeld(t, tp, "may move back")

	moves := []*claim.Claim{claim.MovesTables.On(table("t"))}
	must(t, run.Hold(t.Context(), tp, "a move", moves, func(ctx context.Context) error {
		_, dryErr := r.DryOperate(ctx, id, "revert", nil)
		_, err := r.Operate(ctx, id, "revert", nil, "ann", 0)
		_, stepErr := r.DryRun(ctx, run.Request{ID: "shop.other", Kind: "script"})
		for i, err := range []error{dryErr, err, stepErr, run.AddClaims(ctx, tp, id, moves...)} {
			if !errcode.Has(err, errcode.WorkflowConflict) {
				t.Errorf("call %d during a move: %v", i, err)
			}
		}
		_, err = r.Cancel(ctx, id, nil, "ann")
		return err
	}))
	awaitState(t, r, canceled)
	wantHeld(t, tp, "")
}

func testHold(t *testing.T, store topo.Store) {
	tp, moves := topo.New(store), []*claim.Claim{claim.MovesTables.On(table("t"))}
	err := run.Hold(t.Context(), tp, "the first", moves, func(ctx context.Context) error {
		inside := run.Inherit(ctx, moves)
		must(t, run.CheckClaims(inside, tp, "", moves...))
		must(t, run.Hold(inside, tp, "a part of the first", moves, func(context.Context) error { return nil }))
		if err := run.CheckClaims(inside, tp, "", claim.Alters.On(table("t"))); err == nil {
			t.Error("a claim that the first command does not hold was granted")
		}
		return run.Hold(ctx, tp, "the second", moves, func(context.Context) error { return nil })
	})
	if !errcode.Has(err, errcode.WorkflowConflict) {
		t.Errorf("the second command: %v", err)
	}
	wantHeld(t, tp, "")
}
