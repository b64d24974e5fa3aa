package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/variables"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// bound is a planned statement into which the session's values have been substituted.
type bound struct {
	stmt  parse.Statement
	sql   []byte
	slots []parse.Slot
	uses  *rewrite.Result
	plan  *plan.Plan
}

// bind substitutes session state and plans the result. User variables stay in the text, which keeps
// their types exact, unless their values may be needed for routing or to track a named lock.
func (s *Session) bind(snap *discovery.Snapshot, stmt parse.Statement, sql []byte, slots []parse.Slot) (*bound, error) {
	if err := variables.CheckStatementSet(stmt); err != nil {
		return nil, err
	}
	values := s.Values()
	attempt := func() (b *bound, err error) {
		b = &bound{stmt: stmt, sql: sql, slots: slots, uses: rewrite.Statement(stmt, sql, s.back.Mode, values)}
		if b.uses.SQL != nil {
			b.sql = b.uses.SQL
			_, b.slots, _ = parse.Fingerprint(b.sql, s.back.Mode, []parse.Slot{})
			if b.stmt, err = parse.Parse(b.sql, s.back.Mode); err != nil {
				return nil, err
			}
		}
		b.plan, err = s.buildPlan(b.sql, b.slots, b.stmt, s.env(snap))
		return b, err
	}
	b, err := attempt()
	if err != nil || !b.uses.ReplacedVars {
		return b, err
	}
	p := b.plan
	needsValues := b.uses.Locks == rewrite.AcquiresLock ||
		slices.ContainsFunc(p.Tables, func(t string) bool { return strings.HasSuffix(t, ".information_schema") })
	routed := needsValues || p.Fast == nil || p.Fast.Kind == plan.ByValue
	switch {
	case !routed, p.Effects.Changes() && p.Uses&props.CallsStored != 0:
		values.KeepVars = true
	case p.Class == plan.Read && !needsValues:
		values.KeyVarsOnly = true
	default:
		return b, nil
	}
	return attempt()
}

// offset returns the value of a query's OFFSET, or 0.
func (s *Session) offset(p *plan.Plan, sql []byte, slots []parse.Slot) (n uint64) {
	switch v := p.Offset; {
	case v == nil || v.Const != nil:
	case v.Param >= 0 && v.Param < len(s.ex.Params):
		n, _ = s.ex.Params[v.Param].Int()
		if s.ex.Params[v.Param].IsBytes() {
			n = parseUint(s.ex.Params[v.Param].Raw)
		}
	case v.Slot >= 0 && v.Slot < len(slots):
		n = parseUint(sql[slots[v.Slot].Start:slots[v.Slot].End])
	}
	return n
}
