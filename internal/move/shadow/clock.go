package shadow

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// ALTER TABLE fills a new column with one time, and a replica repeats that time. A copy takes hours
// on many shards, so each of its sessions evaluates the defaults once, for the time in the record,
// and keeps the values in a temporary table. Setting the clock for the copy itself would put that
// old time on its binlog events, from which replicas compute their lag.

// clockTable is that temporary table. It has one row.
const clockTable = "_plr_clock"

// ReadsClock reports whether a statement needs SchemaChange.fill_time_micros.
func ReadsClock(s *ddl.Alter) bool { return ddl.FindImpure(ddl.FillExprs(s.Stmt), props.Clock) != nil }

// dependsOnlyOnClock reports whether a default reads the clock, and is the same for all rows.
func dependsOnlyOnClock(e parse.Expr) bool {
	readsColumn := false
	parse.Walk(e, func(n parse.Node) bool {
		_, isColumn := n.(*parse.ColumnRef)
		readsColumn = readsColumn || isColumn
		return true
	})
	has := func(traits props.Trait) bool { return ddl.FindImpure([]parse.Expr{e}, traits) != nil }
	return has(props.Clock) && !has(ddl.VariesBetweenServers) && !readsColumn
}

// atFillTime calls fn while the session's clock shows the change's time, if it has one.
func (c Change) atFillTime(ctx context.Context, conn *client.Conn, fn func() error) error {
	if c.FillTimeMicros == nil {
		return fn()
	}
	micros := c.GetFillTimeMicros()
	if err := conn.ExecAll(ctx, fmt.Sprintf("SET timestamp = %d.%06d", micros/1e6, micros%1e6)); err != nil {
		return err
	}
	err := fn()
	return cmp.Or(err, conn.ExecAll(ctx, "SET timestamp = DEFAULT"))
}

// findClocked sets p.clocked and p.createClockSQL. Only the first copy needs them: after a revert,
// the target has values of its own, which a merged binlog gets as rows.
func (p *plan) findClocked(ctx context.Context, conn *client.Conn, c Change) error {
	if c.FillTimeMicros == nil || c.GetGeneration() > 1 {
		return nil
	}
	// Unlike the submitted text, the server's means the same under the sql_mode of the copy.
	d, err := readDefinition(ctx, conn, c, c.Target())
	if err != nil {
		return err
	}
	// The key is for servers with sql_require_primary_key.
	elements := []string{keyAlias(0) + " int NOT NULL DEFAULT 0 PRIMARY KEY"}
	for _, def := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		added := p.target.column(def.Name.Name)
		if def.Default == nil || !slices.Contains(p.unmapped, added) || !dependsOnlyOnClock(def.Default) {
			continue
		}
		// As an expression, CURRENT_TIMESTAMP would pass through local time, which is ambiguous in
		// the hour that a zone repeats. So the text keeps its form, with or without parentheses.
		span := def.Default.Range()
		text := d.Text[span.Start:span.End]
		if d.Text[span.Start-1] == '(' {
			text = "(" + text + ")"
		}
		p.clocked = append(p.clocked, added)
		elements = append(elements, value.Ident(added.Name)+" "+added.Definition()+" NULL DEFAULT "+text)
	}
	p.createClockSQL = "CREATE TEMPORARY TABLE " + p.temporary(clockTable) + " (" + strings.Join(elements, ", ") +
		") ENGINE = InnoDB"
	return nil
}

// fillClockTable prepares a session for insertSQL. The statements of sessionSQL must have run.
func (p *plan) fillClockTable(ctx context.Context, conn *client.Conn, c Change) error {
	if len(p.clocked) == 0 {
		return nil
	}
	table := p.temporary(clockTable)
	if err := conn.ExecAll(ctx, "DROP TEMPORARY TABLE IF EXISTS "+table, p.createClockSQL); err != nil {
		return err
	}
	return c.atFillTime(ctx, conn, func() error { return conn.ExecAll(ctx, "INSERT INTO "+table+" () VALUES ()") })
}
