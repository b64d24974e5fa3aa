package evidence_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// fill recursively sets every field of m. Messages from other packages get zero values.
func fill(m protoreflect.Message) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		switch {
		case f.IsMap():
		case f.IsList() && f.Message() != nil:
			fill(m.Mutable(f).List().AppendMutable().Message())
		case f.IsList():
			list := m.Mutable(f).List()
			list.Append(list.NewElement())
		case f.Message() != nil:
			fill(m.Mutable(f).Message())
		case f.Enum() != nil:
			m.Set(f, protoreflect.ValueOfEnum(1))
		default:
			m.Set(f, f.Default())
		}
	}
}

// known counts the known facts in a value.
func known(v reflect.Value) (n int) {
	if f, ok := v.Interface().(interface{ IsKnown() bool }); ok {
		if f.IsKnown() {
			return 1
		}
		return 0
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			n += known(field)
		}
	case reflect.Slice:
		for i := range v.Len() {
			n += known(v.Index(i))
		}
	}
	return n
}

func build(st *tabletv1.FullStatus, at time.Time) *evidence.Snapshot {
	rec := &topov1.Tablet{Alias: new("a-1"), Host: new("h"), MysqlPort: proto.Uint32(101)}
	return evidence.Build(evidence.Input{
		Observer: "c1", Shard: &topov1.Shard{
			Keyspace: new("shop"), Name: new("0"), Term: proto.Uint64(3),
			Primary: new("a-1"),
		},
		Keyspace: &topov1.Keyspace{}, Tablets: []*topov1.Tablet{rec}, RecordsAt: now,
		Reports: map[string]evidence.Observation{"a-1": {Record: rec, Status: st, ReceivedAt: now}},
	}, at)
}

// TestEveryFieldIsAFact checks that each status field maps to exactly one fact, which becomes
// unknown when the field is hidden.
func TestEveryFieldIsAFact(t *testing.T) {
	whole := &tabletv1.FullStatus{}
	fill(whole.ProtoReflect())
	facts := func(st *tabletv1.FullStatus) int { return known(reflect.ValueOf(build(st, now).Tablets[0].Status)) }
	all, leaves := facts(whole), 0
	for _, p := range presence.Paths(whole) {
		hidden := proto.Clone(whole).(*tabletv1.FullStatus)
		presence.Hide(hidden, p)
		lost := all - facts(hidden)
		switch {
		case p.String() == "15": // the unknowns map
		case p.String() == "5" || p.String() == "5.1":
			// No rule depends on a capability.
		case p.String() == "24" || strings.HasPrefix(p.String(), "25"):
			// The account lock and the streams matter only to movements.
		case slices.Contains([]string{"60", "61", "80", "81", "82", "83", "120"}, p.String()):
			// Account and setup problems are only shown to operators.
		case strings.HasPrefix(p.String(), "100"):
			// No recovery depends on the binlog archive.
		case p.String() == "12.56" || p.String() == "12.71" || strings.HasPrefix(p.String(), "50.8"):
			// These only explain a failure that another field reports.
		case p.String() == "12.72":
			// Only doctor reads max_connections. A full server is no reason for a recovery.
		case p.String() == "12.73" || p.String() == "12.74":
			// No rule reads these. A stopping server only loses its place as a candidate, and old
			// system tables are a finding of doctor.
		case p.String() == "13.31" || p.String() == "13.32" || strings.HasPrefix(p.String(), "110"):
			// These describe the past, which no rule acts on.
		case slices.Contains([]string{"12.110", "12.111", "12.112", "13.110", "121"}, p.String()):
			// Only bulk work and doctor predict disk usage. Recoveries use the free space.
		case lost == 0:
			t.Errorf("field %s maps to no fact", p)
		case lost == 1:
			leaves++
		}
	}
	if leaves < all {
		t.Errorf("%d facts, but only %d fields map to exactly one", all, leaves)
	}
	for _, st := range []*tabletv1.FullStatus{nil, {}} {
		if n := facts(st); n != 0 {
			t.Errorf("%d facts of an empty status", n)
		}
	}
}

func TestAges(t *testing.T) {
	st := &tabletv1.FullStatus{Term: proto.Uint64(0)}
	tests := []struct {
		after                time.Duration
		status, contact, rec bool
		reachability         evidence.Reachability
	}{
		{0, true, true, true, evidence.Reachable},
		{evidence.AgentSilenceTimeout, true, true, true, evidence.Reachable},
		{evidence.AgentSilenceTimeout + 1, true, true, true, evidence.Silent},
		{evidence.MaxAge + 1, false, true, true, evidence.Silent},
		{evidence.RecordsMaxAge + 1, false, true, false, evidence.Silent},
	}
	for _, tt := range tests {
		w := build(st, now.Add(tt.after))
		tab := w.Tablets[0]
		c, ok := tab.Own.Agent.Get()
		if tab.Status.Term.IsKnown() != tt.status || ok != tt.contact || c.Reachability != tt.reachability ||
			w.Primary.IsKnown() != tt.rec ||
			w.Listed.IsKnown() != tt.rec || tab.Host.IsKnown() != tt.rec {
			t.Errorf("after %s: status %v, agent %v, primary %v", tt.after, tab.Status.Term, tab.Own.Agent, w.Primary)
		}
	}
}

// TestOwnPause checks that a control node does not mark agents as silent because it was paused
// itself.
func TestOwnPause(t *testing.T) {
	rec := &topov1.Tablet{Alias: new("a-1")}
	later := now.Add(20 * time.Second)
	in := evidence.Input{
		Shard: &topov1.Shard{}, Tablets: []*topov1.Tablet{rec}, RecordsAt: later, Resumed: later,
		Reports: map[string]evidence.Observation{"a-1": {Record: rec, Status: &tabletv1.FullStatus{}, ReceivedAt: now}},
	}
	if c := evidence.Build(in, later).Tablets[0].Own.Agent; c.IsKnown() {
		t.Errorf("just resumed: %v", c)
	}
	// Data received just before the pause is stale, regardless of its timestamp.
	justBefore := in
	justBefore.RecordsAt, justBefore.Reports = later.Add(-1), map[string]evidence.Observation{
		"a-1": {Record: rec, Status: &tabletv1.FullStatus{Term: proto.Uint64(3)}, ReceivedAt: later.Add(-1)},
	}
	if w := evidence.Build(justBefore, later.Add(1)); w.Primary.IsKnown() || w.Tablets[0].Status.Term.IsKnown() {
		t.Errorf("facts from before the pause are still known: primary %v, term %v",
			w.Primary, w.Tablets[0].Status.Term)
	}
	c, _ := evidence.Build(in, later.Add(evidence.AgentSilenceTimeout+1)).Tablets[0].Own.Agent.Get()
	if c.Reachability != evidence.Silent || !c.Since.Equal(later) {
		t.Errorf("resumed for a while: %v", c)
	}
}

func TestBrokenStream(t *testing.T) {
	rec := &topov1.Tablet{Alias: new("a-1")}
	for _, refused := range []bool{true, false} {
		in := evidence.Input{
			Shard: &topov1.Shard{}, Tablets: []*topov1.Tablet{rec}, RecordsAt: now,
			Reports: map[string]evidence.Observation{
				"a-1": {
					Record: rec, Status: &tabletv1.FullStatus{Term: proto.Uint64(3)}, ReceivedAt: now,
					Unreachable: "gone", Refused: refused, Since: now, TriedAt: now,
				},
			},
		}
		tab := evidence.Build(in, now).Tablets[0]
		want := map[bool]evidence.Reachability{true: evidence.Refused, false: evidence.Silent}[refused]
		if c, _ := tab.Own.Agent.Get(); c.Reachability != want {
			t.Errorf("refused %v: %v", refused, c)
		}
		if reason, why, unknown := tab.Status.Term.Why(); !unknown || reason != fact.Unreachable || why != "gone" {
			t.Errorf("status from a broken stream is still known: %v", tab.Status.Term)
		}
	}
}

func TestAgentReasonsForUnknownFields(t *testing.T) {
	st := &tabletv1.FullStatus{Unknowns: map[string]string{"server": "it hangs", "replication.received": "nothing yet"}}
	s := build(st, now).Tablets[0].Status
	for name, f := range map[string]fact.Fact[string]{
		"it hangs": s.Server.Executed, "nothing yet": s.Replication.Received,
	} {
		if reason, why, _ := f.Why(); reason != fact.QueryFailed || why != name {
			t.Errorf("want %q: %v", name, f)
		}
	}
	if reason, _, _ := s.Term.Why(); reason != fact.NeverReported {
		t.Errorf("without a reason: %v", s.Term)
	}
}

// TestEnums checks that the zero value and undefined enum values are unknown.
func TestEnums(t *testing.T) {
	for n, want := range map[int32]bool{0: false, 1: true, 4711: false} {
		st := &tabletv1.FullStatus{OwnType: topov1.TabletType(n).Enum()}
		if got := build(st, now).Tablets[0].Status.OwnType; got.IsKnown() != want {
			t.Errorf("%d: %v", n, got)
		}
	}
}

func TestPeersAreObservers(t *testing.T) {
	rec := func(alias string) *topov1.Tablet { return &topov1.Tablet{Alias: &alias} }
	for c, want := range map[tabletv1.Contact]evidence.Reachability{
		tabletv1.Contact_CONTACT_ANSWERS: evidence.Reachable, tabletv1.Contact_CONTACT_REFUSED: evidence.Refused,
		tabletv1.Contact_CONTACT_SILENT: evidence.Silent,
	} {
		st := &tabletv1.FullStatus{Peers: &tabletv1.Peers{List: []*tabletv1.Peer{
			{Alias: new("a-1"), Agent: c.Enum(), AgentSince: durationpb.New(time.Second)},
			{Alias: new("a-9")}, {Alias: new("a-2")}, {},
		}}}
		w := evidence.Build(evidence.Input{
			Shard: &topov1.Shard{}, Tablets: []*topov1.Tablet{rec("a-2"), rec("a-1")}, RecordsAt: now,
			Reports: map[string]evidence.Observation{"a-2": {Status: st, ReceivedAt: now}},
		}, now)
		views := w.Tablet("a-1").Others
		if len(views) != 1 || views[0].Observer != "a-2" || views[0].Server.IsKnown() {
			t.Fatalf("views %+v", views)
		}
		if got, ok := views[0].Agent.Get(); !ok || got.Reachability != want || !got.Since.Equal(now.Add(-time.Second)) {
			t.Errorf("%v: %v", c, got)
		}
		if v := w.Tablet("a-2").Others; len(v) != 1 || v[0].Observer != "a-1" || v[0].Agent.IsKnown() {
			t.Errorf("want one unknown view from the silent peer and none from the tablet itself, got %+v", v)
		}
	}
}

func TestReceiverConnectionState(t *testing.T) {
	rep := func(change func(*tabletv1.ReplicationStatus)) *tabletv1.ReplicationStatus {
		r := &tabletv1.ReplicationStatus{
			Receiver: new("Yes"), LastIoErrno: proto.Uint32(0), LastIoError: new(""),
			SilentFor: durationpb.New(0),
		}
		change(r)
		return r
	}
	long, ago := durationpb.New(2*time.Second), func(d time.Duration) *timestamppb.Timestamp {
		return timestamppb.New(now.Add(-d))
	}
	tests := []struct {
		name                     string
		rep                      *tabletv1.ReplicationStatus
		receiving, lost, refused fact.Truth
	}{
		{"healthy", rep(func(*tabletv1.ReplicationStatus) {}), fact.True, fact.False, fact.False},
		{"idle", rep(func(r *tabletv1.ReplicationStatus) { r.SilentFor = long }), fact.Unknown, fact.True, fact.False},
		{"idle, old heartbeat", rep(func(r *tabletv1.ReplicationStatus) {
			r.SilentFor, r.LastHeartbeatAt = long, ago(9*time.Second)
		}), fact.False, fact.True, fact.False},
		{"older agent, fresh heartbeat", rep(func(r *tabletv1.ReplicationStatus) {
			r.SilentFor, r.LastHeartbeatAt = nil, ago(time.Second)
		}), fact.True, fact.Unknown, fact.False},
		{"older agent, busy", rep(func(r *tabletv1.ReplicationStatus) {
			r.SilentFor, r.LastHeartbeatAt = nil, ago(9*time.Second)
		}), fact.Unknown, fact.Unknown, fact.False},
		{"connecting, no error yet", rep(func(r *tabletv1.ReplicationStatus) {
			r.Receiver = new("Connecting")
		}), fact.False, fact.True, fact.False},
		{"connecting, refused", rep(func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno, r.LastIoError = new("Connecting"), proto.Uint32(2003),
				new("(111)")
		}), fact.False, fact.True, fact.True},
		{"connecting, access denied", rep(func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno = new("Connecting"), proto.Uint32(1045)
		}), fact.False, fact.False, fact.False},
		{"connecting, error unknown", rep(func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno = new("Connecting"), nil
		}), fact.False, fact.Unknown, fact.Unknown},
		{"stopped", rep(func(r *tabletv1.ReplicationStatus) { r.Receiver = new("No") }), fact.False,
			fact.False, fact.False},
		{"given up", rep(func(r *tabletv1.ReplicationStatus) {
			r.Receiver, r.LastIoErrno = new("No"), proto.Uint32(2003)
		}), fact.False, fact.True, fact.False},
		{"not reported", nil, fact.Unknown, fact.Unknown, fact.Unknown},
	}
	for _, tt := range tests {
		tab := build(&tabletv1.FullStatus{TakenAt: timestamppb.New(now), Replication: tt.rep}, now).Tablets[0]
		if tab.Receiving() != tt.receiving || tab.LostSource() != tt.lost || tab.SourceRefused() != tt.refused {
			t.Errorf("%s: receiving %v, lost %v, refused %v",
				tt.name, tab.Receiving(), tab.LostSource(), tab.SourceRefused())
		}
	}
}

func TestErrant(t *testing.T) {
	const p, r = "00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"
	tests := []struct {
		flavor, primary, replica string
		term                     uint64
		want                     string
		unknown                  bool
		state                    string // the primary's binlog state; empty if not reported
		replicaTerm              uint64 // last term applied on the replica; 0 if not reported
		replicaState             string // the replica's binlog state; empty if not reported
	}{
		{flavor: "mysql", primary: p + ":1-9", replica: p + ":1-8", term: 3},
		{flavor: "mysql", primary: p + ":1-9", replica: p + ":1-12", term: 3}, // the replica's report is newer
		{flavor: "mysql", primary: p + ":1-9", replica: p + ":1-9," + r + ":1-2", term: 3, want: r + ":1-2"},
		{flavor: "mysql", primary: p + ":1-9," + r + ":1-2", replica: p + ":1-9," + r + ":1-2", term: 3},
		{flavor: "mysql", primary: p + ":1-9", replica: p + ":1-9," + r + ":1-2", term: 2, unknown: true},
		{flavor: "mysql", primary: "rubbish", replica: p + ":1-9", term: 3, unknown: true},
		{flavor: "", primary: p + ":1-9", replica: p + ":1-9", term: 3, unknown: true},
		{flavor: "mariadb", primary: "0-1-9", replica: "0-1-12", term: 3},
		{flavor: "mariadb", primary: "0-1-9", replica: "0-2-10", term: 3, want: "0-2-10"},
		{flavor: "mariadb", primary: "0-1-9", replica: "0-2-9", term: 3, want: "0-2-9"},
		// A former primary whose sequence numbers the current primary has passed.
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-11", term: 3, unknown: true},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-11", term: 3, state: "0-2-9,0-1-20", want: "0-2-10..11"},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "0-2-9,0-1-20"},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "0-3-9,0-1-20", unknown: true},
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "0-3-9,0-1-20", replicaTerm: 2,
			unknown: true,
		},
		// A tablet that was never primary and wrote a transaction after the current term started.
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "0-3-9,0-1-20", replicaTerm: 3,
			want: "0-2-9",
		},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "0-2-9,0-1-20", replicaTerm: 3},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-2-9", term: 3, state: "rubbish", unknown: true},
		{flavor: "mariadb", primary: "0-1-20", replica: "0-1-9", term: 3}, // originated on the primary
		// A replica that continued to replicate after an errant transaction.
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-1-19", term: 3, state: "0-1-20", replicaTerm: 3,
			replicaState: "0-2-9,0-1-19", want: "0-2-9",
		},
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-1-25", term: 3, state: "0-1-20", replicaTerm: 3,
			replicaState: "0-2-9,0-1-25", want: "0-2-9",
		},
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-1-19", term: 3, state: "0-2-7,0-1-20",
			replicaState: "0-2-9,0-1-19", want: "0-2-8..9",
		},
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-1-19", term: 3, state: "0-2-9,0-1-20", replicaTerm: 3,
			replicaState: "0-2-9,0-1-19",
		},
		{
			flavor: "mariadb", primary: "0-1-20", replica: "0-1-19", term: 3, state: "0-1-20",
			replicaState: "0-2-9,0-1-19", unknown: true,
		},
		// An older agent's report has no state.
		{flavor: "mariadb", primary: "0-1-20", replica: "0-1-19", term: 3, replicaState: "0-2-9,0-1-19"},
	}
	for _, tt := range tests {
		tablet := func(id uint32, uuid, executed string, term uint64) *evidence.Tablet {
			st := &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{
				Flavor: &tt.flavor, Executed: &executed, ServerId: &id, ServerUuid: &uuid,
			}}
			if tt.state != "" {
				st.Server.BinlogState = &tt.state
			}
			if id == 2 && tt.replicaState != "" {
				st.Server.BinlogState = &tt.replicaState
			} else if id == 2 {
				st.Server.BinlogState = nil
			}
			if term > 0 {
				st.PrimaryTerm = &term
			}
			return build(st, now).Tablets[0]
		}
		got := tablet(2, r, tt.replica, tt.replicaTerm).Errant(tablet(1, p, tt.primary, tt.term),
			fact.Known(uint64(3), now, "topology"))
		if text, ok := got.Get(); ok == tt.unknown || text != tt.want {
			t.Errorf("%s %s against %s (%s): %v", tt.flavor, tt.replica, tt.primary, tt.state, got)
		}
	}
}

func TestVersion(t *testing.T) {
	st := func(version, name string) *tabletv1.FullStatus {
		return &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{Version: &version, Flavor: &name}}
	}
	for _, tt := range []struct {
		st   *tabletv1.FullStatus
		want string
	}{
		{st("9.7.4", "mysql"), "mysql 9.7.4"}, {st("10.11.19-MariaDB-log", "mariadb"), "mariadb 10.11.19"},
		{st("10.11.19", "mariadb"), "mariadb 10.11.19"},
		{st("5.6.51", "mysql"), ""}, {&tabletv1.FullStatus{}, ""},
	} {
		got, ok := build(tt.st, now).Tablets[0].Version().Get()
		if ok != (tt.want != "") || ok && got.String() != tt.want {
			t.Errorf("%v: %v", tt.st, got)
		}
	}
	if !strings.Contains(build(st("5.6.51", "mysql"), now).Tablets[0].Version().String(), "oldest") {
		t.Error("missing reason for the unsupported version")
	}
}
