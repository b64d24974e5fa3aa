package recovery_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// TestMaskedErrant covers a MariaDB replica that wrote a transaction and continued to replicate. It
// lacks one of the primary's transactions, although its position does not show that. Neither kind
// of reparent may promote it if this can be detected.
func TestMaskedErrant(t *testing.T) {
	const at, farther = "0-101-20", "0-101-21"
	for name, tt := range map[string]struct {
		// one, two and primary are the binlog states of the servers. An empty state is not
		// reported.
		one, two, primary string
		// term is the last primary term that the servers have applied. oneAt is the first replica's
		// position.
		term    uint64
		oneAt   string
		want    string // emergency candidate; "" if there is none
		planned bool   // whether a planned reparent to one is allowed
	}{
		"none": {
			one: at, two: at, primary: at, term: 7, oneAt: at, want: one, planned: true,
		},
		"errant": {one: "0-102-8," + at, two: at, primary: at, term: 7, oneAt: at, want: two},
		"errant after its own term": {
			one: "0-102-8," + at, two: "0-102-6," + at, primary: "0-102-6," + at, term: 7, oneAt: at, want: two,
		},
		"written in its own term": {
			one: "0-102-8," + at, two: "0-102-8," + at, primary: "0-102-8," + at, term: 7, oneAt: at, want: one,
			planned: true,
		},
		"others have it in another domain": {
			one: "0-102-8," + at, two: "1-102-9," + at, primary: "1-102-9," + at, term: 7, oneAt: at, want: two,
		},
		"others report no state":   {one: "0-102-8," + at, term: 7, oneAt: at, want: one, planned: true},
		"replica reports no state": {two: at, primary: at, term: 7, oneAt: at, want: one, planned: true},
		"others are in an earlier term": {
			one: "0-102-8," + at, two: at, primary: at, term: 6, oneAt: at, want: one, planned: true,
		},
		"rubbish": {
			one: "0-102-8," + at, two: "rubbish", primary: "rubbish", term: 7, oneAt: at, want: one, planned: true,
		},
		"errant and most advanced": {
			one: "0-102-8," + farther, two: at, primary: farther, term: 7, oneAt: farther,
		},
		"clean and most advanced": {
			one: farther, two: at, primary: farther, term: 7, oneAt: farther, want: one, planned: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := testShard("mariadb", map[string]string{old: tt.oneAt, one: tt.oneAt, two: at})
			for alias, state := range map[string]string{old: tt.primary, one: tt.one, two: tt.two} {
				s.Tablets[alias].Status.PrimaryTerm = &tt.term
				s.Tablets[alias].Status.Server.BinlogState = nil
				if state != "" {
					s.Tablets[alias].Status.Server.BinlogState = new(state)
				}
			}
			plan, err := recovery.PlanEmergency(s, recovery.Evidence{
				Stopped: map[string]recovery.ReportedPosition{one: received(tt.oneAt, tt.oneAt), two: received(at, at)},
			}, "", false)
			if tt.want == "" && !errcode.Has(err, errcode.EvidenceMissing) ||
				tt.want != "" && (err != nil || plan.New != tt.want || plan.CatchUp != "") {
				t.Errorf("emergency: %+v, %v, want %q", plan, err, tt.want)
			}
			if _, err := recovery.PlanSwitchover(s, one, false); (err == nil) != tt.planned ||
				err != nil && !strings.Contains(err.Error(), "masked by later replication: 0-102-8") {
				t.Errorf("planned: %v, want %v", err, tt.planned)
			}
		})
	}
}
