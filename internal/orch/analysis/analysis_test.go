package analysis_test

import (
	"slices"
	"strings"
	"testing"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// find returns the finding of a code for a tablet, and whether there is one.
func find(fs []analysis.Finding, code analysis.Code, tablet string) (analysis.Finding, bool) {
	i := slices.IndexFunc(fs, func(f analysis.Finding) bool { return f.Code == code && f.Tablet == tablet })
	if i < 0 {
		return analysis.Finding{}, false
	}
	return fs[i], true
}

func TestRules(t *testing.T) {
	for _, flavor := range []string{"mysql", "mariadb"} {
		for _, e := range examples() {
			t.Run(flavor+"/"+string(e.code), func(t *testing.T) { checkRule(t, flavor, e) })
		}
	}
}

func checkRule(t *testing.T, flavor string, e example) {
	analyze := func(change func(testShard)) (analysis.Finding, bool) {
		s := et.New(flavor)
		change(s)
		return find(analysis.Analyze(s.Build()), e.code, e.tablet)
	}
	info := rule(t, e.code)
	f, ok := analyze(e.yes)
	if e.only != "" && e.only != flavor {
		if ok {
			t.Errorf("unexpected finding for this flavor: %v", f)
		}
		return
	}
	if !ok || (info.Action == analysis.NoRecovery) != (f.Status == analysis.Observed) || f.Status == analysis.Unknown ||
		f.Status == analysis.Unconfirmed {
		t.Errorf("positive: found %v, %v", ok, f)
	}
	if f.Reason == "" || f.Description == "" || len(f.Facts) == 0 || len(f.Facts) == len(f.UnknownFacts()) {
		t.Errorf("positive: without reason or evidence: %+v", f)
	}
	if f, ok := analyze(e.no); ok {
		t.Errorf("negative: %v", f)
	}
	s := et.New(flavor)
	e.unknown(s)
	i := slices.IndexFunc(analysis.Analyze(s.Build()), func(f analysis.Finding) bool {
		return f.Code == e.code && f.Status == analysis.Unknown && len(f.UnknownFacts()) > 0 &&
			strings.Contains(f.Reason, "missing")
	})
	if i < 0 {
		t.Errorf("unknown: no unknown finding in %v", analysis.Analyze(s.Build()))
	}
	if e.unconfirmed == nil {
		return
	}
	if f, ok := analyze(e.unconfirmed); !ok || f.Status != analysis.Unconfirmed || f.Action != info.Action {
		t.Errorf("unconfirmed: found %v, %v", ok, f)
	} else if strings.Contains(f.Reason, "it requires that") {
		t.Errorf("the reason does not name the condition that failed: %s", f.Reason)
	}
}

func TestReasonNamesTheFailedCondition(t *testing.T) {
	s := et.New("mysql")
	st := s.Status(et.Near)
	st.Replication.Configured, st.Server.Executed = new(false), new(s.GTIDs(1, 2, 1))
	findings := analysis.Analyze(s.Build())
	want := "recovery precondition not met: " + et.Near + " has errant transactions: " + et.UUID(2) + ":1"
	if !slices.ContainsFunc(findings, func(f analysis.Finding) bool { return f.Reason == want }) {
		t.Errorf("no reason is %q: %v", want, findings)
	}
}

// TestDelayedReplicaIsLabeled checks that the lag finding of a delayed replica mentions the
// configured delay.
func TestDelayedReplicaIsLabeled(t *testing.T) {
	for delay, wantLabel := range map[*durationpb.Duration]bool{seconds(3600): true, seconds(0): false, nil: false} {
		s := et.New("mariadb")
		s.Status(et.Near).Lag.HeartbeatLag, s.Status(et.Near).Replication.Delay = seconds(3600), delay
		f, ok := find(analysis.Analyze(s.Build()), analysis.ReplicaLagging, et.Near)
		if !ok || f.Status != analysis.Observed || strings.Contains(f.Description, "on purpose") != wantLabel {
			t.Errorf("a delay of %v: %v, %v", delay, ok, f)
		}
	}
}

// TestErrantDetectedWhenSourceRejectsGTID covers a former MariaDB primary none of whose
// transactions were replicated. Its server ID is absent from the new primary's binlog, so the
// transactions are detected as errant only when the new primary rejects its position.
func TestErrantDetectedWhenSourceRejectsGTID(t *testing.T) {
	for _, rejected := range []bool{false, true} {
		s := et.New("mariadb")
		p, st := s.Status(et.Primary).Server, s.Status(et.Near)
		p.BinlogState = p.Executed
		st.PrimaryTerm, st.Server.Executed, st.Server.BinlogState = proto.Uint64(et.Term-1), new("0-777-2"),
			new("0-777-2")
		r := st.Replication
		if rejected {
			r.Receiver, r.LastIoErrno, r.LastIoError = new("No"), proto.Uint32(1236),
				new("0-777-2, which is not in the master's binlog")
		}
		found := analysis.Analyze(s.Build())
		if slices.ContainsFunc(found, func(f analysis.Finding) bool {
			return f.Action == analysis.Rejoin && f.Status == analysis.Repair
		}) != rejected {
			t.Errorf("rejected=%v: %v", rejected, found)
		}
	}
}

// TestDiskOfDeadServer checks that the finding for a dead server mentions a failed disk, and that
// its status and reason stay the same.
func TestDiskOfDeadServer(t *testing.T) {
	for _, c := range []struct {
		code   analysis.Code
		tablet string
	}{{analysis.PrimaryServerDead, et.Primary}, {analysis.ReplicaServerDown, et.Near}} {
		dead := func(disk func(*tabletv1.ServerStatus)) analysis.Finding {
			s := et.New("mysql")
			s.KillServer(c.tablet)
			disk(s.Status(c.tablet).Server)
			f, _ := find(analysis.Analyze(s.Build()), c.code, c.tablet)
			return f
		}
		plain := dead(func(*tabletv1.ServerStatus) {})
		for name, disk := range map[string]func(*tabletv1.ServerStatus){
			"full":      func(sv *tabletv1.ServerStatus) { sv.DiskFreeBytes = proto.Uint64(1 << 20) },
			"read-only": func(sv *tabletv1.ServerStatus) { sv.DiskReadOnly = new(true) },
		} {
			f := dead(disk)
			if f.Description != plain.Description+", and its disk is full or read-only" || f.Status != plain.Status ||
				f.Reason != plain.Reason {
				t.Errorf("%s, %s: %v; with a healthy disk: %v", c.code, name, f, plain)
			}
			if !slices.ContainsFunc(f.Facts, func(u analysis.UsedFact) bool {
				return strings.HasPrefix(u.Name, "server.disk_") && u.Known
			}) {
				t.Errorf("%s, %s: no disk fact in %v", c.code, name, f.Facts)
			}
		}
		unknown := dead(func(sv *tabletv1.ServerStatus) { sv.DiskFreeBytes, sv.DiskReadOnly = nil, nil })
		if unknown.Description != plain.Description || unknown.Reason != plain.Reason ||
			len(unknown.Facts) != len(plain.Facts) {
			t.Errorf("%s, disk state unknown: %v", c.code, unknown)
		}
	}
}

func TestLowOnDisk(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		free, total uint64
		low         bool
	}{
		{25 * gib, 252 * gib, false}, {11 * gib, 120 * gib, false}, {9 * gib, 120 * gib, true},
		{gib, 20 * gib, true}, {2*gib + 1, 20 * gib, false},
		{60 * gib, 4000 * gib, true}, {90 * gib, 4000 * gib, false},
		{0, gib, true}, {0, 0, false},
	} {
		if got := analysis.LowOnDisk(c.free, c.total); got != c.low {
			t.Errorf("%d of %d MiB are free: low %v", c.free>>20, c.total>>20, got)
		}
	}
}

func rule(t *testing.T, code analysis.Code) analysis.RuleInfo {
	t.Helper()
	for _, a := range analysis.Rules() {
		if a.Code == code {
			return a
		}
	}
	t.Fatalf("no rule %s", code)
	return analysis.RuleInfo{}
}

// TestEveryRuleHasExamples requires a true, a false and an unknown example for every rule.
func TestEveryRuleHasExamples(t *testing.T) {
	seen := map[analysis.Code]example{}
	for _, e := range examples() {
		seen[e.code] = e
	}
	codes := map[analysis.Code]bool{}
	for _, a := range analysis.Rules() {
		if codes[a.Code] {
			t.Errorf("duplicate rule %s", a.Code)
		}
		codes[a.Code] = true
		e := seen[a.Code]
		if e.yes == nil || e.no == nil || e.unknown == nil {
			t.Errorf("%s lacks an example of true, false or unknown", a.Code)
		}
		if strings.HasPrefix(a.Reason, "only if") != (e.unconfirmed != nil) {
			t.Errorf(
				"%s: a rule needs an unconfirmed example if and only if it has a precondition (%q); has example: %v",
				a.Code, a.Reason, e.unconfirmed != nil)
		}
		if a.Description == "" || len(a.Needs) == 0 ||
			(a.Action == analysis.NoRecovery) == (a.Reason == "" || strings.HasPrefix(a.Reason, "only if")) {
			t.Errorf("%s: incomplete description: %+v", a.Code, a)
		}
	}
	for code := range seen {
		if !codes[code] {
			t.Errorf("%s has examples but no rule", code)
		}
	}
}

// TestHealthy checks that no problem is detected in a healthy shard, even with incomplete
// status reports or none.
func TestHealthy(t *testing.T) {
	for _, flavor := range []string{"mysql", "mariadb"} {
		s := et.New(flavor)
		if got := analysis.Analyze(s.Build()); len(got) != 0 {
			t.Errorf("%s: %v", flavor, got)
		}
		for _, alias := range et.Aliases() {
			s.OmitDetails(alias)
		}
		for _, f := range analysis.Analyze(s.Build()) {
			if f.Status != analysis.Unknown {
				t.Errorf("%s, incomplete reports: %v", flavor, f)
			}
		}
		s.Reports = nil
		for _, f := range analysis.Analyze(s.Build()) {
			if f.Status != analysis.Unknown {
				t.Errorf("%s, nothing reported: %v", flavor, f)
			}
		}
	}
}

// TestIncompleteReports checks that real failures are detected although details are missing.
func TestIncompleteReports(t *testing.T) {
	faults := map[analysis.Code]func(testShard){
		analysis.PrimaryServerDead:    func(s testShard) { s.KillServer(et.Primary) },
		analysis.PrimaryProcessesDead: func(s testShard) { s.KillProcesses(et.Primary) },
		analysis.PrimaryHostDead:      func(s testShard) { s.KillHost(et.Primary); s.ExpireLease() },
		analysis.ReplicationNotSet:    func(s testShard) { s.Status(et.Near).Replication.Configured = new(bool) },
		analysis.ReplicaWritable:      func(s testShard) { s.Status(et.Near).Server.ReadOnly = new(bool) },
	}
	for code, fault := range faults {
		s := et.New("mysql")
		fault(s)
		for _, alias := range et.Aliases() {
			s.OmitDetails(alias)
		}
		found := slices.ContainsFunc(analysis.Analyze(s.Build()), func(f analysis.Finding) bool {
			return f.Code == code && f.Status == analysis.Repair
		})
		if !found {
			t.Errorf("%s is not repaired: %v", code, analysis.Analyze(s.Build()))
		}
	}
}

// priorityCase is a scenario in which one finding takes priority over another.
type priorityCase struct {
	name   string
	change func(testShard)
	want   map[analysis.Code]analysis.Status
}

func priorityCases() []priorityCase {
	stopped := func(s testShard) { receiverStops(s, et.Near, 0, "") }
	purged := func(s testShard) {
		receiverStops(s, et.Near, 1236, "Could not find GTID state requested by slave in any binlog files.")
	}
	return []priorityCase{
		{"dead primary takes priority over replicas", all(stopped, func(s testShard) {
			s.Status(et.Near).Replication.SourceHost = new("10.0.0.9")
			s.KillServer(et.Primary)
		}), map[analysis.Code]analysis.Status{analysis.PrimaryServerDead: analysis.Repair}},
		{"an asynchronous primary is starting with its agent", func(s testShard) {
			s.KillServer(et.Primary)
			s.Keyspace.Durability = topov1.Durability_DURABILITY_NONE.Enum()
			st := s.Status(et.Primary)
			st.Server.Running, st.Server.Starting, st.AgentStartedAt = new(true), new(true),
				st.GetTakenAt()
		}, map[analysis.Code]analysis.Status{analysis.PrimaryServerDead: analysis.Unconfirmed}},
		{"server-down report predates the promotion", func(s testShard) {
			s.KillServer(et.Primary) // reported before the agent saw its new term
			s.Status(et.Primary).Term = proto.Uint64(et.Term - 1)
			for _, alias := range et.Replicas() { // first connection attempt
				r := s.Status(alias).Replication
				r.Receiver, r.LastIoErrno, r.LastIoError, r.SilentFor = new("Connecting"), proto.Uint32(0),
					new(""), nil
			}
		}, map[analysis.Code]analysis.Status{analysis.PrimaryServerDead: analysis.Unconfirmed}},
		{"errant transactions take priority over stopped threads", all(errant, stopped),
			map[analysis.Code]analysis.Status{
				analysis.ErrantTransactions: analysis.Repair, analysis.ReplicaStopped: analysis.Suppressed,
			}},
		{"errant transactions take priority over recloning",
			all(errant, func(s testShard) { applierStops(s, et.Near, 1205) }, purged),
			map[analysis.Code]analysis.Status{
				analysis.ErrantTransactions: analysis.Repair, analysis.ReplicaTransientError: analysis.Suppressed,
			}},
		{"errant transactions are unknown", all(stopped, func(s testShard) { s.Status(et.Near).Server.Executed = nil }),
			map[analysis.Code]analysis.Status{
				analysis.ErrantTransactions: analysis.Unknown, analysis.ReplicaStopped: analysis.Suppressed,
			}},
		{"two tablets are repaired independently", all(errant, func(s testShard) { receiverStops(s, et.Far, 0, "") }),
			map[analysis.Code]analysis.Status{
				analysis.ErrantTransactions: analysis.Repair, analysis.ReplicaStopped: analysis.Repair,
			}},
		{"all problems of one tablet are reported", func(s testShard) {
			s.Status(et.Near).Server.ReadOnly = new(bool)
			s.Status(et.Near).Replication.Configured = new(bool)
		}, map[analysis.Code]analysis.Status{
			analysis.ReplicaWritable: analysis.Repair, analysis.ReplicationNotSet: analysis.Repair,
		}},
	}
}

// TestPriority checks that a higher-priority finding defers the repairs that its recovery would
// supersede.
func TestPriority(t *testing.T) {
	for _, tt := range priorityCases() {
		s := et.New("mysql")
		tt.change(s)
		fs := analysis.Analyze(s.Build())
		for code, want := range tt.want {
			i := slices.IndexFunc(fs, func(f analysis.Finding) bool { return f.Code == code && f.Status == want })
			if i < 0 {
				t.Errorf("%s: %s is not %s: %v", tt.name, code, want, fs)
			}
		}
		if !slices.IsSortedFunc(fs, func(a, b analysis.Finding) int { return a.Priority - b.Priority }) {
			t.Errorf("%s: not in order", tt.name)
		}
	}
}
