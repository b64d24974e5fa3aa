package exec

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// maxSentBytes limits the literals in one query. It is below the smallest default of
// max_allowed_packet, which an adopted server may have.
const maxSentBytes = 15 << 20

// errNotSent ends a Gather whose tables cannot be sent, or are not worth sending.
var errNotSent = errors.New("the tables were not sent to the shards")

// loadOrHost is loadTable for a table that may have plan.GatherTable.Sent.
func (g *Gathering) loadOrHost(ctx context.Context, i int) error {
	e, op := g.executor, g.op.Tables[i]
	if len(op.Sent) == 0 {
		return g.loadTable(ctx, i)
	}
	if err := e.probeHost(ctx, op); err != nil {
		return err
	}
	defer func() { e.sent = nil }()
	size := 0
	for _, table := range op.Sent {
		literal, err := g.readSent(ctx, table)
		if err != nil {
			return err
		}
		size += len(literal)
		if size > maxSentBytes {
			return errNotSent
		}
		e.sent = append(e.sent, literal)
	}
	shards, err := e.session.Shards(op.Input.Database)
	if err != nil {
		return err
	}
	// The query of each shard has its own copy.
	if err := e.memory.Add(0, size*len(shards)); err != nil {
		return err
	}
	err = g.loadTable(ctx, i)
	// The planner knows only the newest server's version. An older one may lack JSON_TABLE. MariaDB
	// cannot read its paths if character_set_connection is a wide one.
	if errno.Is(err, errno.Syntax, errno.MariaDBJSONPath) {
		return errNotSent
	}
	return err
}

// probeHost returns errNotSent if so few rows pass the filters of op that key filters are faster.
func (e *Executor) probeHost(ctx context.Context, op *plan.GatherTable) error {
	if op.Probe == nil {
		return nil
	}
	// The query that follows evaluates the same conditions.
	dropWarnings := e.session.MarkWarnings()
	defer dropWarnings()
	counts, err := e.readAll(ctx, op.Probe, &e.memory)
	if err != nil {
		return err
	}
	total, err := addCounts(counts.rows)
	if err != nil {
		return err
	}
	if total < op.MinRows {
		return errNotSent
	}
	return nil
}

// readSent returns the literal with all rows of a table, or errNotSent.
func (g *Gathering) readSent(ctx context.Context, table *plan.SentTable) ([]byte, error) {
	e := g.executor
	began := time.Now()
	sources, err := e.sources(ctx, table.Input, nil)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards rows and e.memory
	var rows exact.Inline
	summary, err := e.fetch(ctx, table.Input, sources, func(_ int, row [][]byte) error {
		if len(row) < len(table.Types) {
			return errcode.New(errcode.InternalFault, "a shard returned fewer columns than the plan needs")
		}
		mu.Lock()
		defer mu.Unlock()
		before := rows.Size()
		if !rows.Add(row, table.Types) || rows.Size() > maxSentBytes {
			return errNotSent
		}
		return e.memory.Add(0, 2*(rows.Size()-before)) // the literal is a copy
	})
	if err != nil {
		return nil, err
	}
	if summary.rows > table.MaxRows {
		return nil, errNotSent
	}
	g.warnings += summary.ok.Warnings
	e.measure(table, measurement{rows: summary.rows, bytes: int64(rows.Size()), time: time.Since(began)})
	return rows.Literal(), nil
}
