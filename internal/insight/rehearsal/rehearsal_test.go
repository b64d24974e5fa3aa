package rehearsal

import (
	"bytes"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func TestObstacle(t *testing.T) {
	one := new(uint64(1))
	for name, spoil := range map[string]func(*rehearsalv1.Rehearsal){
		"":            func(*rehearsalv1.Rehearsal) {},
		"running":     func(r *rehearsalv1.Rehearsal) { r.State = Running.Enum() },
		"no reads":    func(r *rehearsalv1.Rehearsal) { r.Totals.Equal = nil },
		"skipped":     func(r *rehearsalv1.Rehearsal) { r.Totals.Skipped = new(uint64(2)) },
		"different":   func(r *rehearsalv1.Rehearsal) { r.Totals.Different = one },
		"refused":     func(r *rehearsalv1.Rehearsal) { r.Totals.Refused = one },
		"unconfirmed": func(r *rehearsalv1.Rehearsal) { r.Totals.Unconfirmed = one },
		"missing":     func(r *rehearsalv1.Rehearsal) { r.MissingGateways = []string{"g"} },
	} {
		rec := &rehearsalv1.Rehearsal{State: Finished.Enum(), Totals: &rehearsalv1.Counts{Equal: one, Skipped: one}}
		spoil(rec)
		if got := Obstacle(rec); (got == "") != (name == "") {
			t.Errorf("%q: the obstacle is %q", name, got)
		}
	}
}

func TestStoredReportIsSealed(t *testing.T) {
	top := topo.New(mem.New())
	sealer := func(password string) rowdata.Sealer {
		return rowdata.Sealer{Passwords: func() []string { return []string{password} }}
	}
	report := &rehearsalv1.Report{
		Totals:  &rehearsalv1.Counts{Different: new(uint64(1))},
		Digests: []*rehearsalv1.Digest{{Example: &rehearsalv1.Example{Statement: new("SELECT 'secret'")}}},
	}
	if err := StoreReport(t.Context(), top, sealer("a"), "id", "run", report); err != nil {
		t.Fatal(err)
	}
	kv, err := top.Get(t.Context(), reportsRange+"id/run")
	if err != nil || bytes.Contains(kv.Value, []byte("secret")) {
		t.Errorf("the topology has %q, %v", kv.Value, err)
	}
	for password, digests := range map[string]int{"a": 1, "replaced": 0} {
		got, err := StoredReports(t.Context(), top, sealer(password), "id")
		if err != nil || len(got["run"].GetDigests()) != digests || Failures(got["run"].GetTotals()) != 1 {
			t.Errorf("with password %s: %v, %v", password, got, err)
		}
	}
}
