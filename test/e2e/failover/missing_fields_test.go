package failover

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

const (
	// sampledFields is the number of status fields that real agents omit together, as an older
	// release would. Long test runs omit each field in turn instead.
	sampledFields = 8
	// analysisPasses is how often the shard is analyzed while agents omit fields. An actionable
	// finding appears in the first pass, regardless of how long it must persist before a recovery.
	analysisPasses = 20
)

// missingStatusFields simulates agents of an older release, which report fewer
// fields. No omission may trigger a repair in a healthy cluster. Findings that depend on a missing
// field must be unknown and name the field.
func missingStatusFields(fx *fixture) {
	testenv.Require(fx.t, testenv.Full) // TestUpgrade hides fields in the gate
	o := newObserver(fx)
	o.checkHiddenInAnalysis(o.waitNoFindings())
	before := o.recoveryIDs()
	for _, hidden := range hiddenFieldSets(o.t) {
		o.checkHiddenInAgents(hidden)
	}
	if list, err := o.recoveries(before); err != nil || len(list) > 0 {
		o.t.Errorf("a control node declined or started a recovery: %s, %v", formatWorkflows(list), err)
	}
	o.checkRepairsStillRun()
}

// hiddenFieldSets returns the sets of fields for agents to omit, one set per restart.
func hiddenFieldSets(t *testing.T) [][]presence.Path {
	paths := presence.Paths(&tabletv1.FullStatus{})
	if testenv.AtLeast(testenv.Long) {
		return slices.Collect(slices.Chunk(paths, 1))
	}
	testenv.Rand(t).Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
	return [][]presence.Path{paths[:sampledFields]}
}

// waitNoFindings waits until there are no findings and all tablets reach each other. It returns the
// evidence from that moment.
func (o *observer) waitNoFindings() evidence.Input {
	o.t.Helper()
	var in evidence.Input
	o.WaitFor("a healthy shard", func() (err error) {
		if in, err = o.gather(); err != nil {
			return err
		}
		w := evidence.Build(in, in.RecordsAt)
		primary, _ := w.Primary.Get()
		if primary == "" || len(w.Tablets) != 3 {
			return fmt.Errorf("%d tablets, primary %q", len(w.Tablets), primary)
		}
		for _, t := range w.Tablets {
			if err := checkPeerViews(w, t.Alias, evidence.Reachable); err != nil {
				return err
			}
		}
		if list := analyze(w); len(list) > 0 {
			return fmt.Errorf("the findings are\n%s", formatAll(list))
		}
		return nil
	})
	return in
}

// checkHiddenInAnalysis removes each field in turn from real status reports and analyzes the
// result. It does so for all agents, for the primary only, and for the replicas only.
func (o *observer) checkHiddenInAnalysis(in evidence.Input) {
	o.t.Helper()
	named := map[string]bool{} // facts whose absence was noticed
	for _, p := range presence.Paths(&tabletv1.FullStatus{}) {
		name := fieldName(p)
		for scope, hides := range map[string]func(alias string) bool{
			"all":          func(string) bool { return true },
			"the primary":  func(alias string) bool { return alias == in.Shard.GetPrimary() },
			"the replicas": func(alias string) bool { return alias != in.Shard.GetPrimary() },
		} {
			for _, f := range analyze(evidence.Build(withoutField(in, p, hides), in.RecordsAt)) {
				switch {
				case f.Status != analysis.Unknown:
					o.t.Errorf("without %s (%v) of %s: %v", name, p, scope, f)
				case !slices.ContainsFunc(f.UnknownFacts(), func(u analysis.UsedFact) bool {
					return factInField(u.Name, name)
				}):
					o.t.Errorf("without %s (%v) of %s: %v does not name it", name, p, scope, f)
				default:
					named[name] = true
				}
			}
		}
	}
	// No other evidence can replace these fields.
	for _, name := range []string{
		"server", "server.responding", "server.read_only", "own_type", "primary_term", "replication",
		"replication.configured", "server.executed",
	} {
		if !named[name] {
			o.t.Errorf("nothing is unknown without %s", name)
		}
	}
	o.t.Logf("%d of %d fields make something unknown", len(named), len(presence.Paths(&tabletv1.FullStatus{})))
}

// withoutField returns a copy of in with a field removed from the selected tablets' reports.
func withoutField(in evidence.Input, p presence.Path, hides func(alias string) bool) evidence.Input {
	reports := map[string]evidence.Observation{}
	for alias, r := range in.Reports {
		if hides(alias) {
			r.Status = proto.CloneOf(r.Status)
			presence.Hide(r.Status, p)
		}
		reports[alias] = r
	}
	in.Reports = reports
	return in
}

// fieldName returns the dotted name of a field, such as server.read_only.
func fieldName(p presence.Path) string {
	var parts []string
	d := (&tabletv1.FullStatus{}).ProtoReflect().Descriptor()
	for _, number := range p {
		f := d.Fields().ByNumber(number)
		parts = append(parts, string(f.Name()))
		d = f.Message()
	}
	return strings.Join(parts, ".")
}

// factInField reports whether a fact named in a finding is the given field or one of its subfields.
// Facts from peer reports are named after the tablet that they describe.
func factInField(fact, field string) bool {
	return fact == field || strings.HasPrefix(fact, field+".") || strings.HasPrefix(field, "peers") &&
		strings.Contains(fact, "contact of")
}

// checkHiddenInAgents restarts all agents with the given fields hidden and checks that no repair is
// triggered.
func (o *observer) checkHiddenInAgents(hidden []presence.Path) {
	o.t.Helper()
	began := time.Now()
	var numbers, names []string
	for _, p := range hidden {
		numbers, names = append(numbers, p.String()), append(names, fieldName(p)+" ("+p.String()+")")
	}
	name := strings.Join(names, ", ")
	o.restartAgents(strings.Join(numbers, ","))
	o.WaitFor("reports without "+name, func() error {
		in, err := o.gather()
		if err != nil {
			return err
		}
		for alias, r := range in.Reports {
			has := func(p presence.Path) bool { return hasField(r.Status.ProtoReflect(), p) }
			if r.Stale(in.RecordsAt) || r.Unreachable != "" || slices.ContainsFunc(hidden, has) {
				return fmt.Errorf("%s does not omit the fields yet", alias)
			}
		}
		return o.nothingToRepair(in)
	})
	left := analysisPasses
	o.WaitFor("the end of the observation period", func() error {
		in, err := o.gather()
		if err == nil {
			err = o.nothingToRepair(in)
		}
		if err != nil {
			o.t.Errorf("without %s: %v", name, err)
			return nil
		}
		left--
		if left > 0 {
			return fmt.Errorf("%d passes left", left)
		}
		return nil
	})
	o.Pelorus("doctor")
	o.t.Logf("without %s for %.1f s", name, time.Since(began).Seconds())
}

// checkRepairsStillRun checks that the control node, which took no action on incomplete evidence,
// does act on a confirmed finding.
func (o *observer) checkRepairsStillRun() {
	o.t.Helper()
	o.restartAgents("")
	in := o.waitNoFindings()
	alias := in.Shard.GetPrimary()
	setType := func(typ topov1.TabletType) error {
		return o.topo.UpdateTablet(o.t.Context(), alias, func(rec *topov1.Tablet) error { rec.Type = &typ; return nil })
	}
	if err := setType(topov1.TabletType_TABLET_TYPE_REPLICA); err != nil {
		o.t.Fatal(err)
	}
	o.WaitFor("the primary's type to be corrected", func() error {
		rec, _, err := o.topo.TabletByAlias(o.t.Context(), alias)
		if err == nil && rec.GetType() != topov1.TabletType_TABLET_TYPE_PRIMARY {
			err = fmt.Errorf("it is %s", rec.GetType())
		}
		return err
	})
	o.WaitFor("the repair in the list", func() error {
		if list := o.Pelorus("workflow", "list", "--all", "--json"); !strings.Contains(list, string(analysis.SetType)) {
			return fmt.Errorf("workflows:\n%s", list)
		}
		return nil
	})
}

// nothingToRepair returns an error if any finding calls for a repair, including a blocked one.
func (o *observer) nothingToRepair(in evidence.Input) error {
	for _, f := range analyze(evidence.Build(in, in.RecordsAt)) {
		if f.Status == analysis.Repair || f.Status == analysis.Suppressed {
			return fmt.Errorf("unexpected finding: %v", f)
		}
	}
	return nil
}

// restartAgents restarts all agents with the given status fields hidden.
func (o *observer) restartAgents(hidden string) {
	o.t.Helper()
	o.t.Setenv("PELORUS_TABLET_HIDE_STATUS_FIELDS", hidden)
	for _, name := range slices.Sorted(maps.Keys(o.Running())) {
		if strings.HasPrefix(name, "tablet-") {
			o.Pelorus("local", "restart", name, "--dir", o.Dir)
		}
	}
}

// hasField reports whether the field at path p is set. For a repeated field on the path, any
// element counts.
func hasField(m protoreflect.Message, p presence.Path) bool {
	f := m.Descriptor().Fields().ByNumber(p[0])
	switch {
	case !m.Has(f):
		return false
	case len(p) == 1:
		return true
	case !f.IsList():
		return hasField(m.Get(f).Message(), p[1:])
	}
	for i := range m.Get(f).List().Len() {
		if hasField(m.Get(f).List().Get(i).Message(), p[1:]) {
			return true
		}
	}
	return false
}

func formatAll(list []analysis.Finding) string {
	var lines []string
	for _, f := range list {
		lines = append(lines, f.String())
	}
	return strings.Join(lines, "\n")
}
