package exec

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// measurement is what one operator did. Its time includes that of its inputs.
type measurement struct {
	rows, bytes int64
	queries     int // sent to shards
	keys        int // values in the conditions of probes
	time        time.Duration
}

func (m *measurement) String() string {
	if m == nil {
		return ""
	}
	out := fmt.Sprintf("rows=%d time=%.3fms", m.rows, m.time.Seconds()*1000)
	if m.queries > 0 {
		out += fmt.Sprintf(" queries=%d", m.queries)
	}
	if m.keys > 0 {
		out += fmt.Sprintf(" keys=%d", m.keys)
	}
	if m.bytes > 0 {
		out += fmt.Sprintf(" bytes=%d", m.bytes)
	}
	return out
}

// measure adds to an operator's measurement if the plan is being profiled.
func (r *Executor) measure(op plan.Op, add measurement) {
	if r.measured == nil {
		return
	}
	m := r.measured[op]
	if m == nil {
		m = &measurement{}
		r.measured[op] = m
	}
	*m = measurement{
		m.rows + add.rows, m.bytes + add.bytes, m.queries + add.queries, m.keys + add.keys, m.time + add.time,
	}
}

// Open starts an operator that returns rows.
func (r *Executor) Open(ctx context.Context, op plan.Op) (Stream, error) {
	if r.measured == nil {
		return r.openOperator(ctx, op)
	}
	began := time.Now()
	st, err := r.openOperator(ctx, op)
	if err != nil {
		return nil, err
	}
	return r.timed(op, began, st), nil
}

// timed attributes the rows of st, and the time since began, to op.
func (r *Executor) timed(op plan.Op, began time.Time, st Stream) Stream {
	if r.measured == nil {
		return st
	}
	r.measure(op, measurement{time: time.Since(began)})
	return &timedStream{Stream: st, m: r.measured[op]}
}

type timedStream struct {
	Stream
	m *measurement
}

func (t *timedStream) Next() bool {
	began := time.Now()
	ok := t.Stream.Next()
	t.m.time += time.Since(began)
	if ok {
		t.m.rows++
	}
	return ok
}

// profile runs a query and sends its annotated plan instead of its rows.
func (r *Executor) profile(ctx context.Context, p *plan.Plan, sink Sink) (wire.OK, error) {
	root := p.Root
	if p.Fast != nil {
		root = fastRoute(p)
	}
	r.measured = map[plan.Op]*measurement{}
	st, err := r.Open(ctx, root)
	if err != nil {
		return wire.OK{}, err
	}
	for st.Next() {
	}
	if err := CloseWithError(st, st.Err()); err != nil {
		return wire.OK{}, err
	}
	r.calcFound = false
	lines := plan.Annotate(root, func(op plan.Op) string { return r.measured[op].String() })
	return sendLines(&plan.Lines{Name: "plan", Text: lines}, sink)
}
