package rules

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// setOf returns a set with one rule for the user u for each list of actions.
func setOf(t *testing.T, actions ...string) *Set {
	t.Helper()
	var records []*topov1.QueryRule
	for i, text := range actions {
		r := new(topov1.QueryRule)
		if err := prototext.Unmarshal(fmt.Appendf(nil, `name: "r%d" user: "u" %s`, i, text), r); err != nil {
			t.Fatal(err)
		}
		records = append(records, r)
	}
	s := new(Set)
	s.Load(records, slog.Default())
	if len(s.Records()) != len(actions) {
		t.Fatalf("invalid rule among %q", actions)
	}
	return s
}

func admit(t *testing.T, s *Set, sql string) *Ticket {
	t.Helper()
	ticket := new(Ticket)
	if err := s.Admit(t.Context(), ticket, 0, "u", ""); err != nil {
		t.Fatal(err)
	}
	slots, _ := parse.Slots([]byte(sql), parse.Mode{})
	ticket.ApplyDirectives([]byte(sql), slots)
	return ticket
}

func TestDirectives(t *testing.T) {
	s := setOf(t, "timeout {seconds: 5} no_scatter: true scatter_override: true")
	// Each result has the timeout, whether it is batch work, whether it may scatter, and the
	// warnings.
	for sql, want := range map[string]string{
		`SELECT /*vt+ QUERY_TIMEOUT_MS=100 */ 1`:                "100ms false false 0",
		`/*vt+query_timeout_ms="7"*/ DO 1 /*vt+ Priority=50 */`: "7ms true false 0",
		`DO /*vt+ QUERY_TIMEOUT_MS=0 QUERY_TIMEOUT_MS=5001 */`:  "5s false false 2",
		`DO /*vt+ QUERY_TIMEOUT_MS=-1 PRIORITY=101 PRIORITY */`: "5s false false 3",
		`DO /*vt+ PRIORITY=49 ALLOW_SCATTER */`:                 "5s false true 0",
		`DO /*vt+ ALLOW_SCATTER=0 PLANNER=gen4 */`:              "5s false false 1",
		`DO '/*vt+ X */' /* vt+ X */ -- /*vt+ X */`:             "5s false false 0",
		"DO /*vt+" + strings.Repeat(" X", 1000) + "*/":          "5s false false 32",
	} {
		ticket := admit(t, s, sql)
		got := fmt.Sprint(ticket.Timeout, ticket.Batch, ticket.AdmitScatter() == nil, len(ticket.Warnings))
		if got != want {
			t.Errorf("%.80s: %s, want %s", sql, got, want)
		}
	}
}

// FuzzDirectives checks that no comment loosens a rule.
func FuzzDirectives(f *testing.F) {
	for _, seed := range []string{
		"QUERY_TIMEOUT_MS=0", "QUERY_TIMEOUT_MS=9223372036855", "PRIORITY=0 ALLOW_SCATTER =\xff",
	} {
		f.Add("SELECT /*vt+ " + seed + " */ 1 /*vt+*/")
	}
	f.Fuzz(func(t *testing.T, sql string) {
		ticket := admit(t, setOf(t, "timeout {seconds: 5} no_scatter: true batch: true"), sql)
		isTimed := ticket.Timeout > 0 && ticket.Timeout <= 5*time.Second
		if !isTimed || !ticket.Batch || ticket.AdmitScatter() == nil || len(ticket.Warnings) > maxWarnings {
			t.Errorf("%q: %+v", sql, ticket)
		}
	})
}

func TestOrdinaryCommentsDoNotAllocate(t *testing.T) {
	sql := []byte("SELECT 1 /* controller=orders */")
	slots, _ := parse.Slots(sql, parse.Mode{})
	var ticket Ticket
	if n := testing.AllocsPerRun(100, func() { ticket.ApplyDirectives(sql, slots) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestWarnOnly(t *testing.T) {
	s := setOf(t, "warn_only: true block: true", "warn_only: true max_concurrency: 1 no_scatter: true")
	first, second := admit(t, s, ""), admit(t, s, "")
	for range 2 {
		if err := second.AdmitScatter(); err != nil {
			t.Error(err)
		}
	}
	if len(first.Warnings) != 1 || len(second.Warnings) != 3 {
		t.Errorf("warnings: %v and %v", first.Warnings, second.Warnings)
	}
	for _, st := range s.Status() {
		if st.GetWarned() != 2 || st.GetRejected() != 0 {
			t.Errorf("status: %v", st)
		}
	}
}

func TestExpiryAndAge(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		expiry := fmt.Sprintf(" expires_at {seconds: %d}", time.Now().Unix()+2)
		s := setOf(t, "batch: true max_transaction_age {seconds: 3}"+expiry, "max_transaction_age {seconds: 9}",
			"max_transaction_age {seconds: 5}", "max_transaction_age {seconds: 1} warn_only: true")
		var age TxnAge
		for second := range 6 {
			ticket := admit(t, s, "")
			age.Note(ticket)
			age.WarnIfOld(ticket)
			got := fmt.Sprint(ticket.Batch, len(ticket.Warnings) > 0, errcode.Has(age.Check(), errcode.TxnTooOld))
			if want := fmt.Sprint(second < 2, second == 1, second == 5); got != want {
				t.Errorf("after %d s, batch, warned and too old are %s, want %s", second, got, want)
			}
			<-time.After(time.Second)
		}
	})
}
