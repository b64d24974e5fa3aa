package analysis_test

import (
	"flag"
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"

	"google.golang.org/protobuf/reflect/protoreflect"
	"pgregory.net/rapid"
)

// variantsPerSnapshot is the number of random sets of facts that are hidden from each snapshot.
const variantsPerSnapshot = 4

// gcPercent is the GOGC value for the property test. Almost all allocations are short-lived, so the
// default of 100 would spend a third of the time in the garbage collector.
const gcPercent = 800

// factInterface is the interface that every fact implements.
var factInterface = reflect.TypeFor[interface{ IsKnown() bool }]()

// checks returns the number of snapshots to generate. It yields 20,000 variants, or a million with
// PELORUS_TIER=long.
func checks() int {
	if testenv.AtLeast(testenv.Long) {
		return 1_000_000 / variantsPerSnapshot
	}
	return 20_000 / variantsPerSnapshot
}

// facts appends all facts below v, so that they can be hidden.
func facts(out []reflect.Value, v reflect.Value) []reflect.Value {
	switch v.Kind() {
	case reflect.Pointer:
		return facts(out, v.Elem())
	case reflect.Struct:
		if v.Type().Implements(factInterface) {
			return append(out, v)
		}
		for _, f := range v.Fields() {
			if f.CanSet() {
				out = facts(out, f)
			}
		}
	case reflect.Slice:
		for i := range v.Len() {
			out = facts(out, v.Index(i))
		}
	}
	return out
}

// key identifies a finding. Shard-scoped findings use only the code, because their tablet is
// unknown when the primary is hidden.
func key(f analysis.Finding) string {
	if f.Scope == analysis.ShardScope {
		return string(f.Code)
	}
	return f.Key()
}

// compare describes a conclusion that was drawn with hidden facts but does not follow from all
// facts. It returns "" if there is none.
func compare(full, hidden []analysis.Finding) string {
	inFull, inHidden := map[string]analysis.Finding{}, map[string]bool{}
	for _, f := range full {
		inFull[key(f)] = f
	}
	for _, h := range hidden {
		inHidden[key(h)] = true
		f, ok := inFull[key(h)]
		switch {
		case h.Status == analysis.Repair &&
			(f.Status != analysis.Repair || f.Action != h.Action || f.Tablet != h.Tablet):
			return fmt.Sprintf("hiding facts caused a recovery: %v; with all facts: %v", h, f)
		case h.Status != analysis.Unknown && (!ok || f.Status == analysis.Unknown):
			return fmt.Sprintf("hiding facts caused a finding: %v; with all facts: %v", h, f)
		}
	}
	for _, f := range full {
		if f.Status != analysis.Unknown && !inHidden[key(f)] {
			return fmt.Sprintf("hiding facts turned a true condition false: %v", f)
		}
	}
	return ""
}

// sampleStrings lists possible values for the string fields of a status.
var sampleStrings = []string{
	"", "Yes", "No", "Connecting", "AFTER_SYNC", "mysql", "mariadb", "9.7.4", "8.4.0", "10.0.0.1", "rubbish",
	et.UUID(1) + ":1-100", et.UUID(1) + ":1-90," + et.UUID(2) + ":1-3", "0-1-100", "0-2-101",
	"connection refused (111)",
}

// mutateField sets a random status field to a random value of its type.
func mutateField(t *rapid.T, m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	f := fields.Get(rapid.IntRange(0, fields.Len()-1).Draw(t, "field"))
	switch {
	case f.IsMap() || f.IsList():
	case f.Message() != nil && f.Message().FullName().Parent() != "google.protobuf":
		mutateField(t, m.Mutable(f).Message())
	case f.Message() != nil && f.Message().Name() == "Duration":
		m.Set(f,
			protoreflect.ValueOfMessage(
				seconds(rapid.SampledFrom([]int{0, 2, 20, 100}).Draw(t, "seconds")).ProtoReflect()))
	case f.Kind() == protoreflect.BoolKind:
		m.Set(f, protoreflect.ValueOfBool(rapid.Bool().Draw(t, "bool")))
	case f.Kind() == protoreflect.StringKind:
		m.Set(f, protoreflect.ValueOfString(rapid.SampledFrom(sampleStrings).Draw(t, "text")))
	case f.Kind() == protoreflect.EnumKind:
		m.Set(f, protoreflect.ValueOfEnum(protoreflect.EnumNumber(rapid.IntRange(0, 8).Draw(t, "enum"))))
	case f.Kind() == protoreflect.Uint32Kind:
		m.Set(f,
			protoreflect.ValueOfUint32(
				rapid.SampledFrom([]uint32{0, 1, 2, 7, 1045, 1205, 1236, 1950, 2003, 3306}).Draw(t, "number")))
	case f.Kind() == protoreflect.Uint64Kind:
		m.Set(f,
			protoreflect.ValueOfUint64(
				rapid.SampledFrom([]uint64{0, 1, et.Term - 1, et.Term, et.Term + 1, 1 << 20, 1 << 40}).Draw(t,
					"number")))
	}
}

// faults returns realistic faults by name. They are injected alone and in combination.
func faults() map[string]func(testShard) {
	out := map[string]func(testShard){}
	for i, e := range examples() {
		name := fmt.Sprintf("%s (%d)", e.code, i) // a rule may have several examples
		out[name] = e.yes
		out["not "+name] = e.no
		if e.unconfirmed != nil {
			out["unconfirmed "+name] = e.unconfirmed
		}
	}
	for _, a := range et.Replicas() {
		out["lost by "+a] = func(s testShard) { s.Disconnect(et.LostSilent, a) }
		out["regained by "+a] = func(s testShard) {
			if s.Status(a).Replication != nil {
				s.Reconnect(a)
			}
		}
		out["dead "+a] = func(s testShard) { s.KillServer(a) }
	}
	for _, o := range priorityCases() {
		out[o.name] = o.change
	}
	out["lease expired"] = func(s testShard) { s.ExpireLease() }
	out["primary killed with its agent"] = func(s testShard) { s.KillProcesses(et.Primary) }
	return out
}

// drawShard generates a shard with up to three faults. Some shards also have agents of two releases
// or randomly mutated fields.
func drawShard(t *rapid.T, all map[string]func(testShard), names []string) *et.Shard {
	s := et.New(rapid.SampledFrom([]string{"mysql", "mariadb"}).Draw(t, "flavor"))
	for range rapid.IntRange(0, 3).Draw(t, "faults") {
		injectFault(s, all[sampleUniformly(names).Draw(t, "fault")])
	}
	if rapid.IntRange(0, 3).Draw(t, "mixed") == 0 {
		for _, a := range et.Aliases() {
			if rapid.Bool().Draw(t, "older") {
				s.OmitDetails(a)
			}
		}
	}
	for range rapid.SampledFrom([]int{0, 0, 1, 4}).Draw(t, "noise") {
		if st := s.Status(rapid.SampledFrom(et.Aliases()).Draw(t, "noisy")); st != nil {
			mutateField(t, st.ProtoReflect())
		}
	}
	return s
}

// sampleUniformly is like rapid.SampledFrom, but without the bias toward the first elements that
// leaves the last ones almost untested. It uses Fibonacci hashing.
func sampleUniformly(names []string) *rapid.Generator[string] {
	return rapid.Map(rapid.Uint64(), func(n uint64) string {
		return names[(n*0x9e3779b97f4a7c15>>32)%uint64(len(names))]
	})
}

// injectFault applies a fault and ignores panics. Faults assume a healthy shard, so one may panic
// if an earlier fault removed the state that it modifies.
func injectFault(s testShard, fault func(testShard)) {
	defer func() { _ = recover() }()
	fault(s)
}

// hide returns a snapshot with random facts removed. It clears status fields, as an older agent
// would, and sets arbitrary facts to unknown.
func hide(t *rapid.T, s *et.Shard, fields []presence.Path) *evidence.Snapshot {
	h := s.Clone()
	for range rapid.IntRange(0, 6).Draw(t, "fields") {
		p := rapid.SampledFrom(fields).Draw(t, "hidden field")
		target := rapid.SampledFrom(append(et.Aliases(), "all")).Draw(t, "of")
		for _, a := range et.Aliases() {
			if st := h.Status(a); st != nil && (target == a || target == "all") {
				presence.Hide(st, p)
			}
		}
	}
	w := h.Build()
	n := rapid.SampledFrom([]int{0, 0, 1, 5, 50}).Draw(t, "facts")
	if n == 0 {
		return w
	}
	known := facts(nil, reflect.ValueOf(w))
	for range n {
		known[rapid.IntRange(0, len(known)-1).Draw(t, "hidden fact")].SetZero()
	}
	return w
}

// coverage counts how often each rule was detected and repaired.
type coverage struct {
	reached, repaired map[analysis.Code]int
}

func (cov *coverage) count(fs []analysis.Finding) {
	for _, f := range fs {
		if f.Status != analysis.Unknown {
			cov.reached[f.Code]++
		}
		if f.Status == analysis.Repair {
			cov.repaired[f.Code]++
		}
	}
}

// TestHidingFactsNeverCreatesARecovery checks the package's central invariant: with fewer facts,
// the analysis chooses the same recovery or none.
func TestHidingFactsNeverCreatesARecovery(t *testing.T) {
	testenv.Require(t, testenv.Gate)
	if f := flag.Lookup("rapid.checks"); f.Value.String() == f.DefValue {
		if err := f.Value.Set(strconv.Itoa(checks())); err != nil {
			t.Fatal(err)
		}
		defer func() { _ = f.Value.Set(f.DefValue) }()
	}
	defer debug.SetGCPercent(debug.SetGCPercent(gcPercent))
	cov := &coverage{reached: map[analysis.Code]int{}, repaired: map[analysis.Code]int{}}
	checkMonotonicity(t, cov)
	minHits := checks() / 5000 // the rarest rules match about 14 times per 5,000 snapshots
	for _, a := range analysis.Rules() {
		if cov.reached[a.Code] < minHits || a.Action != analysis.NoRecovery && cov.repaired[a.Code] < minHits {
			t.Errorf("%s was found %d times and repaired %d times; the generated snapshots do not cover it",
				a.Code, cov.reached[a.Code], cov.repaired[a.Code])
		}
	}
}

// checkMonotonicity compares the analysis of random snapshots with and without hidden facts.
func checkMonotonicity(t *testing.T, cov *coverage) {
	all := faults()
	names := evidence.Aliases(all)
	fields := presence.Paths(&tabletv1.FullStatus{})
	rapid.Check(t, func(t *rapid.T) {
		s := drawShard(t, all, names)
		full := analysis.Analyze(s.Build())
		cov.count(full)
		for range variantsPerSnapshot {
			if why := compare(full, analysis.Analyze(hide(t, s, fields))); why != "" {
				t.Fatal(why)
			}
		}
	})
}

// TestEachFieldHidden hides each status field in turn, on one tablet and on all, in every example
// scenario.
func TestEachFieldHidden(t *testing.T) {
	testenv.Require(t, testenv.Full)
	fields := presence.Paths(&tabletv1.FullStatus{})
	all := faults()
	for _, name := range evidence.Aliases(all) {
		if strings.HasPrefix(name, "not ") {
			continue
		}
		s := et.New("mysql")
		injectFault(s, all[name])
		full := analysis.Analyze(s.Build())
		for _, p := range fields {
			for _, target := range []string{et.Primary, et.Near, "all"} {
				h := s.Clone()
				for _, a := range et.Aliases() {
					if st := h.Status(a); st != nil && (target == a || target == "all") {
						presence.Hide(st, p)
					}
				}
				if why := compare(full, analysis.Analyze(h.Build())); why != "" {
					t.Errorf("%s, without field %s of %s: %s", name, p, target, why)
				}
			}
		}
	}
}

// TestCompareDetectsViolation checks that the property test can fail, so that it would catch a rule
// that treats unknown as false.
func TestCompareDetectsViolation(t *testing.T) {
	s := et.New("mysql")
	healthy := analysis.Analyze(s.Build())
	s.KillServer(et.Primary)
	dead := analysis.Analyze(s.Build())
	if compare(healthy, dead) == "" || compare(dead, healthy) == "" {
		t.Error("compare did not detect a spurious recovery")
	}
	if n := len(facts(nil, reflect.ValueOf(s.Build()))); n < 300 {
		t.Errorf("only %d facts can be hidden", n)
	}
	if !slices.ContainsFunc(evidence.Aliases(faults()), func(n string) bool {
		return strings.HasPrefix(n, "unconfirmed")
	}) {
		t.Error("no scenario has an unconfirmed recovery")
	}
}

func BenchmarkAnalyze(b *testing.B) {
	s := et.New("mysql")
	s.KillServer(et.Primary)
	for b.Loop() {
		analysis.Analyze(s.Build())
	}
}
