package policy_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/topo"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var now = time.Date(2026, 11, 21, 15, 0, 0, 0, time.UTC)

func scope(keyspace, shard string) *orchv1.Scope {
	return &orchv1.Scope{Keyspace: &keyspace, Shard: &shard}
}

func TestCheckScope(t *testing.T) {
	for _, tt := range []struct {
		scope *orchv1.Scope
		ok    bool
	}{
		{nil, true}, {scope("", ""), true}, {scope("shop", ""), true}, {scope("shop", "-80"), true},
		{scope("shop", "0"), true},
		{scope("", "-80"), false}, {scope("a b", ""), false}, {scope("shop", "80"), false},
		{scope("shop", "x-"), false},
	} {
		got, err := policy.CheckScope(tt.scope)
		if (err == nil) != tt.ok {
			t.Errorf("%v: %v", tt.scope, err)
		}
		if err == nil && (got.Keyspace != nil && got.GetKeyspace() == "" || got.Shard != nil && got.GetShard() == "") {
			t.Errorf("%v: an empty name is kept: %v", tt.scope, got)
		}
		if e, ok := errcode.Of(err); err != nil && (!ok || e.Code() != errcode.PolicyInvalid) &&
			!errors.Is(err, topo.ErrInvalid) {
			t.Errorf("%v: no code: %v", tt.scope, err)
		}
	}
}

// TestModes sets a sequence of modes and checks the record after each one.
func TestModes(t *testing.T) {
	p := new(orchv1.Policy)
	set := func(s *orchv1.Scope, observe *bool, by string) error {
		t.Helper()
		s, err := policy.CheckScope(s)
		if err != nil {
			t.Fatal(err)
		}
		return policy.SetMode(p, s, observe, by, now)
	}
	show := func() string {
		var out []string
		for _, m := range p.GetModes() {
			out = append(out, m.GetScope().GetKeyspace()+"/"+m.GetScope().GetShard()+
				map[bool]string{true: " observe ", false: " act "}[m.GetObserve()]+m.GetBy())
		}
		return strings.Join(out, ", ")
	}
	yes, no := new(true), new(false)
	for _, tt := range []struct {
		scope   *orchv1.Scope
		observe *bool
		by      string
		want    string
	}{
		{scope("shop", "-80"), no, "ann", "shop/-80 act ann"},
		{scope("", ""), yes, "bob", "/ observe bob, shop/-80 act ann"},
		{scope("shop", ""), yes, "ann", "/ observe bob, shop/ observe ann, shop/-80 act ann"},
		{scope("", ""), no, "eve", "/ act eve, shop/ observe ann, shop/-80 act ann"},
		{scope("shop", "-80"), nil, "ann", "/ act eve, shop/ observe ann"},
		{scope("shop", "-80"), nil, "ann", "/ act eve, shop/ observe ann"},
	} {
		if err := set(tt.scope, tt.observe, tt.by); err != nil {
			t.Fatal(err)
		}
		if got := show(); got != tt.want {
			t.Errorf("after %v %v: %s, want %s", tt.scope, tt.observe, got, tt.want)
		}
	}
	if err := set(nil, yes, " "); err == nil {
		t.Error("want an error for a blank operator name")
	}
}

func window(id string, length time.Duration) *orchv1.Window {
	return &orchv1.Window{
		Id: &id, Owner: new("ann"), Reason: new("new disks"), Until: timestamppb.New(now.Add(length)),
	}
}

func TestWindows(t *testing.T) {
	with := func(change func(*orchv1.Window)) *orchv1.Window {
		w := window("m2", time.Hour)
		change(w)
		return w
	}
	for _, tt := range []struct {
		name string
		w    *orchv1.Window
		want string // in the error; empty if it is accepted
	}{
		{"valid", window("m2", time.Hour), ""},
		{"the longest", window("m2", policy.MaxWindow), ""},
		{"too long", window("m2", policy.MaxWindow+time.Hour), "limit of 720h0m0s"},
		{"already ended", window("m2", -time.Second), "in the future"},
		{"without an end", with(func(w *orchv1.Window) { w.Until = nil }), "in the future"},
		{"without a reason", with(func(w *orchv1.Window) { w.Reason = new("  ") }), "needs a reason"},
		{"reason too long", with(func(w *orchv1.Window) { w.Reason = new(strings.Repeat("x", 257)) }),
			"up to 256 bytes"},
		{"without an owner", with(func(w *orchv1.Window) { w.Owner = nil }), "owner"},
		{"an id in use", window("m1", time.Hour), "in use"},
		{"invalid id", window("a b", time.Hour), "in use or invalid"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := &orchv1.Policy{Windows: []*orchv1.Window{window("m1", time.Minute), window("m0", -policy.MaxSkew)}}
			err := policy.OpenWindow(p, tt.w, now)
			if tt.want == "" {
				if err != nil || len(p.Windows) != 2 || !p.Windows[1].GetFrom().AsTime().Equal(now) {
					t.Errorf("%v: %v", err, p.Windows)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %q", err, tt.want)
			}
		})
	}
}

func TestCloseAndPrune(t *testing.T) {
	p := &orchv1.Policy{
		Windows: []*orchv1.Window{
			window("m0", -policy.MaxSkew), window("m1", time.Minute), window("m2", time.Hour),
			window("m3", -policy.MaxSkew/2),
		},
		Acknowledgements: []*orchv1.Acknowledgement{
			{
				Keyspace: new("shop"), Shard: new("0"),
				At: timestamppb.New(now.Add(-31 * 24 * time.Hour)),
			},
			{
				Keyspace: new("shop"), Shard: new("-80"),
				At: timestamppb.New(now.Add(-29 * 24 * time.Hour)),
			},
		},
	}
	w, err := policy.CloseWindow(p, "m1", now)
	if err != nil || w.GetId() != "m1" || len(p.Windows) != 2 || p.Windows[0].GetId() != "m2" ||
		p.Windows[1].GetId() != "m3" {
		// m3 may still be active on another node's clock.
		t.Errorf("%v: %v", err, p.Windows)
	}
	if len(p.Acknowledgements) != 1 {
		t.Errorf("acknowledgements: %v", p.Acknowledgements)
	}
	for _, gone := range []string{"m0", "m1", "m9"} {
		if _, err := policy.CloseWindow(p, gone, now); err == nil {
			t.Errorf("want an error when closing the missing window %s", gone)
		} else if e, ok := errcode.Of(err); !ok || e.Code() != errcode.RecordMissing {
			t.Errorf("%s: %v", gone, err)
		}
	}
}

func TestAcknowledge(t *testing.T) {
	p := new(orchv1.Policy)
	if _, err := policy.Acknowledge(p, "shop", "-80", "ann", 17, now); err != nil {
		t.Fatal(err)
	}
	rebuilt := proto.CloneOf(p)
	rebuilt.Acknowledgements[0].Revision = nil
	const skew = 10 * time.Minute
	for _, tt := range []struct {
		name     string
		policy   *orchv1.Policy
		shard    string
		revision int64
		ended    time.Time
		want     bool
	}{
		{"acknowledged", p, "-80", 17, now, true},
		{"acknowledged, writer's clock is ahead", p, "-80", 17, now.Add(skew), true},
		{"later failure, writer's clock is behind", p, "-80", 18, now.Add(-skew), false},
		{"different shard", p, "80-", 17, now.Add(-skew), false},
		{"after a rebuild, earlier failure", rebuilt, "-80", 18, now.Add(-skew), true},
		{"after a rebuild, later failure", rebuilt, "-80", 17, now, false},
	} {
		if got := policy.Acknowledged(tt.policy, "shop", tt.shard, tt.revision, tt.ended); got != tt.want {
			t.Errorf("%s: Acknowledged() = %v", tt.name, got)
		}
	}
	if _, err := policy.Acknowledge(p, "shop", "-80", "bob", 18, now); err != nil {
		t.Fatal(err)
	}
	if len(p.Acknowledgements) != 1 || p.Acknowledgements[0].GetBy() != "bob" {
		t.Errorf("want only the newest acknowledgement, got %v", p.Acknowledgements)
	}
	if _, err := policy.Acknowledge(p, "shop", "-80", "", 18, now); err == nil {
		t.Error("want an error for an empty operator name")
	}
}
