package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// insertTotals is the response to the rows that have been written so far.
type insertTotals struct {
	records, duplicates, warnings int
	rejected                      int // rows that IGNORE skipped and that the info string omits
	affected                      uint64
	firstID                       uint64 // the first generated value of a row that was inserted
	lastID                        uint64 // the insert ID if none was generated
	counterStale                  bool
	sent                          bool // a shard has reported the warnings about the statement's text
	cols                          []wire.Column
	returned                      [][][]byte // rows of RETURNING
}

// shardInsert is the statement for one shard, and its response.
type shardInsert struct {
	rows     []*insertRow
	ok       wire.OK
	err      error
	warnings []Warning
	returned [][][]byte
}

// send writes rows to their shards and adds the responses to the totals. allNew is true if each row
// was inserted without meeting another.
func (n *inserter) send(ctx context.Context, rows []*insertRow) (allNew bool, err error) {
	byShard := map[exec.ShardRef]*shardInsert{}
	for _, row := range rows {
		if byShard[row.shard] == nil {
			byShard[row.shard] = &shardInsert{}
		}
		byShard[row.shard].rows = append(byShard[row.shard].rows, row)
	}
	var mu sync.Mutex // guards the warnings and the memory tracker
	var g errgroup.Group
	contended := n.op.Resolves() || slices.ContainsFunc(n.op.Keys, func(k plan.UniqueKey) bool {
		return k.Scope != plan.LocalKey
	})
	g.SetLimit(n.executor.Parallelism(contended))
	var parts []*shardInsert
	for _, sh := range exec.SortedShards(byShard) {
		part := byShard[sh]
		parts = append(parts, part)
		g.Go(func() error {
			result, err := n.s.Query(ctx, sh, exec.Query{SQL: n.statement(n.table, part.rows), Write: true, Serial: true})
			mu.Lock()
			defer mu.Unlock()
			if part.err = err; err == nil {
				part.err = n.receive(part, result)
			}
			if isRowError(part.err) { // other errors may have ended the transaction, and take precedence
				return nil
			}
			return part.err
		})
	}
	err = g.Wait()
	for _, part := range parts {
		if my, ok := errors.AsType[*wire.MySQLError](part.err); ok {
			my.Message, _ = renumber(my.Message, part.rows)
			if my.Errno == errno.MariaDBCheckViolated && len(part.rows) == 1 && n.op.Ignore && !n.single {
				// IGNORE skips it unless it is the only row.
				part.err, part.ok.Warnings = nil, 1
				part.warnings = []Warning{{Level: "Warning", Code: my.Errno, Text: my.Message}}
			}
		}
		err = cmp.Or(err, part.err)
	}
	if err != nil {
		return false, err
	}
	n.noteInsertID(rows, byShard[rows[len(rows)-1].shard].ok)
	return n.add(parts), n.sendCopies(ctx, rows)
}

// warningList returns the statement's warnings.
func (n *inserter) warningList() *[]Warning { return n.s.Diagnostics() }

// receive reads a response. It buffers the rows of RETURNING, so that the client gets either
// committed rows or an error.
func (n *inserter) receive(part *shardInsert, result exec.Rows) error {
	list := n.warningList()
	before := len(*list)
	n.cols = slices.Clone(result.Columns())
	for result.Next() {
		row, err := n.mem.CopyRow(result.Values())
		if err != nil {
			return exec.CloseWithError(result, err)
		}
		part.returned = append(part.returned, row)
	}
	part.ok = result.OK()
	if len(n.cols) > 0 {
		part.ok.Affected = uint64(len(part.returned))
	}
	err := exec.CloseWithError(result, result.Err())
	part.warnings, *list = slices.Clone((*list)[before:]), (*list)[:before]
	return err
}

// sendCopies repeats the statement on the other copies of a reference table.
func (n *inserter) sendCopies(ctx context.Context, rows []*insertRow) error {
	for _, t := range n.op.Copies {
		sql := n.statement(t, rows)
		if err := n.onShards(t, func(_ int, sh exec.ShardRef) error {
			if t == n.table && sh == n.firstShard() {
				return nil
			}
			return exec.ForEachRow(ctx, n.s, sh, exec.Query{SQL: sql, Write: true, Internal: true}, func([][]byte) error {
				return nil
			})
		}); err != nil {
			return err
		}
	}
	return nil
}

// onlyUpdated reports whether an upsert of the given number of rows inserted none. The insert ID in
// its response then belongs to an existing row.
func (n *inserter) onlyUpdated(rows uint64, ok wire.OK) bool {
	if n.op.Upsert == nil {
		return false
	}
	var records, duplicates uint64
	if _, err := fmt.Sscanf(ok.Info, "Records: %d Duplicates: %d", &records, &duplicates); err != nil || n.op.Ignore {
		return ok.Affected == 2*rows
	}
	if n.s.CountsMatchedRows() { // unchanged rows count as duplicates too
		return duplicates == records
	}
	return ok.Affected == 2*duplicates
}

// noteInsertID records the insert ID in ok, which is the response for the last of rows.
func (n *inserter) noteInsertID(rows []*insertRow, ok wire.OK) {
	n.lastID = ok.InsertID
	c := n.def.AutoIncrement()
	if c == nil {
		return
	}
	at := n.def.ColumnIndex(c.Name)
	if n.auto == nil && slices.ContainsFunc(rows, func(row *insertRow) bool { // the server generates the values
		return row.values[at] == nil || string(row.values[at]) == "0"
	}) && !n.onlyUpdated(uint64(len(rows)), ok) {
		n.firstID = cmp.Or(n.firstID, ok.InsertID)
	}
	if ok.InsertID == 0 && !n.single {
		n.lastID = parseID(rows[len(rows)-1].values[at])
	}
}

// parseID returns an AUTO_INCREMENT value as the protocol reports it, or 0.
func parseID(v []byte) uint64 {
	if id, err := strconv.ParseInt(string(v), 10, 64); err == nil {
		return uint64(id)
	}
	id, _ := strconv.ParseUint(string(v), 10, 64)
	return id
}

// numbered is an item of a response, with the number of the row that caused it.
type numbered[T any] struct {
	row  int
	item T
}

func appendInOrder[T any](dst []T, items []numbered[T]) []T {
	slices.SortStableFunc(items, func(a, b numbered[T]) int { return a.row - b.row })
	for _, x := range items {
		dst = append(dst, x.item)
	}
	return dst
}

// add adds the responses to the totals, and reports whether all rows were new.
func (n *inserter) add(parts []*shardInsert) (allNew bool) {
	var warnings []numbered[Warning]
	var returned []numbered[[][]byte]
	allNew = true
	for _, p := range parts {
		records, duplicates := n.counts(p)
		n.rejected += len(p.rows) - records
		allNew = allNew && (!n.op.Resolves() || duplicates == 0 && int(p.ok.Affected) == len(p.rows))
		n.records, n.duplicates, n.affected = n.records+len(p.rows), n.duplicates+duplicates, n.affected+p.ok.Affected
		n.warnings += int(p.ok.Warnings)
		for _, w := range p.warnings {
			row := 0
			w.Text, row = renumber(w.Text, p.rows)
			if n.repeats(w, p) {
				n.warnings--
			} else if concernsText(w) {
				warnings = append(warnings, numbered[Warning]{0, w})
			} else {
				warnings = append(warnings, numbered[Warning]{row, w})
			}
		}
		for i, row := range p.returned {
			returned = append(returned, numbered[[][]byte]{p.rows[min(i, len(p.rows)-1)].number, row})
		}
		n.sent = true
	}
	n.returned = appendInOrder(n.returned, returned)
	*n.warningList() = appendInOrder(*n.warningList(), warnings)
	return allNew
}

// counts returns the numbers of the info string. The response to a single row has none.
func (n *inserter) counts(p *shardInsert) (records, duplicates int) {
	if _, err := fmt.Sscanf(p.ok.Info, "Records: %d Duplicates: %d", &records, &duplicates); err == nil {
		return records, duplicates
	}
	records, affected := len(p.rows), int(p.ok.Affected)
	switch {
	case affected == 0 && slices.ContainsFunc(p.warnings, func(w Warning) bool {
		return w.Code == errno.CheckViolated || w.Code == errno.MariaDBCheckViolated ||
			w.Code == errno.NoParentRow && !n.s.MariaDB()
	}):
		return 0, 0
	case affected == 1 && n.foundUnchanged(p):
		return records, 1
	case n.op.Ignore:
		return records, max(records-affected, 0)
	}
	return records, max(affected-records, 0)
}

// foundUnchanged reports whether the one affected row of an upsert is an existing row, which
// CLIENT_FOUND_ROWS counts. The insert ID then is not the new row's.
func (n *inserter) foundUnchanged(p *shardInsert) bool {
	id := p.rows[0].generated
	return n.op.Upsert != nil && len(n.cols) == 0 && n.s.CountsMatchedRows() && id != 0 && p.ok.InsertID != id &&
		(p.ok.InsertID != 0 || n.def.AutoIncrement() != nil)
}

// concernsText reports whether a server gives w once per statement.
func concernsText(w Warning) bool {
	return slices.Contains([]uint16{
		errno.DeprecatedSyntax, errno.NoDefault, errno.DeprecatedFeature, errno.DelayedConverted,
	}, w.Code)
}

// aboutOmitted reports whether w says that a column outside the column list has no default.
func (n *inserter) aboutOmitted(w Warning) bool {
	_, rest, _ := strings.Cut(w.Text, "'")
	column, _, _ := strings.Cut(rest, "' ")
	return w.Code == errno.NoDefault && indexOfName(n.listed, column) < 0
}

// repeats reports whether an earlier step of the statement has given the same warning.
func (n *inserter) repeats(w Warning, p *shardInsert) bool {
	// Zero dates and invalid ENUM values cause these.
	converts := w.Code == errno.ColumnOutOfRange || w.Code == errno.DataTruncated || w.Code == errno.TruncatedValue
	inValues := w.Code == errno.DeprecatedSyntax && n.op.Upsert == nil ||
		w.Code == errno.NoDefault && !n.aboutOmitted(w)
	return n.sent && concernsText(w) && !inValues || p.rows[0].staged &&
		(w.Code == errno.NoDefault && n.stagesConstraints() ||
			converts && n.op.Upsert == nil && len(n.def.Triggers) == 0)
}

// renumber translates the row number at the end of a server's message about rows. It also returns
// the number, or for a message without one its best guess.
func renumber(message string, rows []*insertRow) (_ string, number int) {
	const marker = " at row "
	if at := strings.LastIndex(message, marker); at >= 0 {
		if i, err := strconv.Atoi(message[at+len(marker):]); err == nil && i >= 1 && i <= len(rows) {
			return message[:at] + marker + strconv.Itoa(rows[i-1].number), rows[i-1].number
		}
	}
	entry, _, _ := strings.Cut(duplicateValue(message), "-")
	for _, row := range slices.Backward(rows) {
		number = row.number
		if slices.ContainsFunc(row.values, func(v []byte) bool { return string(v) == entry }) {
			break
		}
	}
	return message, number
}

// respond sends the rows of RETURNING and returns the statement's OK packet.
func (n *inserter) respond(sink exec.Sink) (wire.OK, error) {
	if u := n.op.Upsert; u != nil && (u.Remote || !n.sent) && !n.s.MariaDB() { // no server has seen the clause
		n.warnings += u.ValuesCalls
		*n.warningList() = append(slices.Repeat([]Warning{{Level: "Warning", Code: errno.DeprecatedSyntax,
			Text: "'VALUES function' is deprecated and will be removed in a future release. Please use an alias " +
				"(INSERT INTO ... VALUES (...) AS alias) and replace VALUES(col) in the ON DUPLICATE KEY UPDATE " +
				"clause with alias.col instead"}}, u.ValuesCalls), *n.warningList()...)
	}
	list, seen := n.warningList(), map[string]bool{}
	n.warnings -= len(*list)
	*list = slices.DeleteFunc(*list, func(w Warning) bool {
		again := seen[w.Text]
		seen[w.Text] = true
		return again && n.aboutOmitted(w) || w.Code == errno.DeprecatedSyntax && n.s.Prepared() // PREPARE gave it
	})
	n.warnings += len(*list)
	ok := wire.OK{Affected: n.affected, InsertID: n.firstID, Warnings: uint16(min(n.warnings, math.MaxUint16))}
	if n.firstID != 0 {
		n.s.SetInsertID(n.firstID)
	} else if n.affected > 0 && (!n.op.Select || n.op.Upsert == nil) || n.changesState {
		ok.InsertID = n.lastID
	}
	if len(n.cols) > 0 {
		return exec.SendBuffered(n.cols, n.returned, wire.OK{Warnings: ok.Warnings}, sink)
	}
	if !n.single {
		ok.Info = fmt.Sprintf("Records: %d  Duplicates: %d  Warnings: %d",
			n.records-n.rejected, n.duplicates, n.warnings)
	}
	return ok, nil
}
