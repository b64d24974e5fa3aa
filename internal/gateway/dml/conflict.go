package dml

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// conflict is a locked row that has the same value of a unique key as a new row.
type conflict struct {
	*storedRow
	where []byte // selects the row on its shard
}

// locate returns the shards on which one of the rows may meet an existing value of a key. It takes
// no locks, because locking a missing value would block the neighboring ones.
func (n *inserter) locate(ctx context.Context, key *plan.UniqueKey, rows []*insertRow) ([]exec.ShardRef, error) {
	k, found := n.keySearch(n.table, key), make([]exec.ShardRef, len(n.shards))
	for batch := range k.batches(n.candidates(key, rows)) {
		if err := n.onShards(n.table, func(i int, sh exec.ShardRef) error {
			here := slices.DeleteFunc(slices.Clone(batch), func(row storedRow) bool {
				return k.Scope == plan.LocalKey && row.shard != sh
			})
			if len(here) == 0 {
				return nil
			}
			exists, err := k.peek(ctx, sh, here, PeekUncommitted)
			if exists || errors.Is(err, ErrLocked) {
				found[i], err = sh, nil
			}
			return err
		}); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(found, func(sh exec.ShardRef) bool { return sh == exec.ShardRef{} }), nil
}

// conflicts locks and returns the rows that conflict with row, in the order of the keys. It stops
// at the first unless the statement is a REPLACE.
func (n *inserter) conflicts(ctx context.Context, row *insertRow) (out []conflict, err error) {
	for i := 0; i < len(n.op.Keys) && (len(out) == 0 || n.op.Replace); i++ {
		shards, err := n.locate(ctx, &n.op.Keys[i], []*insertRow{row})
		if err != nil {
			return nil, err
		}
		for _, sh := range shards {
			where, err := n.keySearch(n.table, &n.op.Keys[i]).condition([]storedRow{row.storedRow})
			if err != nil {
				return nil, err
			}
			rows, err := n.read(ctx, sh, where)
			if err != nil {
				return nil, err
			}
			if len(rows) == 0 && n.transactional() { // start again without the gap lock
				return nil, n.raced()
			}
			if len(rows) > 0 && !slices.ContainsFunc(out, func(c conflict) bool {
				return c.shard == sh && reflect.DeepEqual(c.values, rows[0].values)
			}) {
				out = append(out, conflict{rows[0], where})
			}
		}
	}
	return out, nil
}

// raced returns the error that restarts the statement.
func (n *inserter) raced() error { return &ContendedError{Key: n.table.String()} }

// resolve writes one placed row of a REPLACE, INSERT IGNORE or upsert.
func (n *inserter) resolve(ctx context.Context, row *insertRow) error {
	conflicts, err := n.conflicts(ctx, row)
	if err != nil {
		return err
	}
	if len(conflicts) == 0 || n.op.Replace {
		return n.replace(ctx, row, conflicts)
	}
	existing := conflicts[0]
	n.auto.skip()
	if u := n.op.Upsert; u != nil && (u.Remote || u.Changes || slices.ContainsFunc(u.Copied, func(i int) bool {
		return !reflect.DeepEqual(row.values[i], existing.values[i])
	})) {
		return n.update(ctx, row, existing)
	}
	if existing.shard != row.shard && n.triggerUses("SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL") {
		return n.triggerError()
	}
	// The server finds the locked row and does not insert the new one.
	row.shard = existing.shard
	n.keepCopiedID(row)
	before, duplicates := n.affected, n.duplicates
	_, err = n.send(ctx, []*insertRow{row})
	if n.affected == before+1 { // CLIENT_FOUND_ROWS
		n.duplicates = duplicates + 1
	}
	if c := n.def.AutoIncrement(); c != nil && n.op.Upsert != nil && !n.single && n.affected != before+2 {
		n.lastID = parseID(existing.values[n.def.ColumnIndex(c.Name)])
	}
	return err
}

// keepCopiedID prevents the reuse of a duplicate row's generated value if a shard runs an upsert
// that copies the value into the existing row.
func (n *inserter) keepCopiedID(row *insertRow) {
	u := n.op.Upsert
	if row.generated == 0 || u == nil || !u.SetsCounter {
		return
	}
	at := n.def.ColumnIndex(n.auto.column)
	if slices.ContainsFunc(u.Parts, func(p plan.UpsertPart) bool { return p.Inserted == at }) {
		n.auto.assigned(row.generated)
	}
}

// triggerUses reports whether a BEFORE INSERT trigger contains one of the keywords.
func (n *inserter) triggerUses(words ...string) bool {
	return slices.ContainsFunc(n.def.Triggers, func(t catalog.Trigger) bool {
		return t.Timing == "BEFORE" && t.Event == "INSERT" &&
			slices.ContainsFunc(parse.Lexemes([]byte(t.Body), n.s.Mode()), func(x parse.Lexeme) bool {
				return slices.Contains(words, x.Word)
			})
	})
}

func (n *inserter) triggerError() error {
	return errcode.New(errcode.Unsupported,
		"resolving a duplicate key across shards in "+n.table.String()+", which has a BEFORE INSERT trigger,",
		"use separate INSERT and UPDATE statements")
}

// replace inserts row in place of the conflicts, of which there may be none.
func (n *inserter) replace(ctx context.Context, row *insertRow, conflicts []conflict) error {
	rows, most := []*insertRow{row}, n.affected+uint64(len(conflicts))+1
	var replaced []*storedRow
	for _, c := range conflicts {
		replaced = append(replaced, c.storedRow)
		if c.shard == row.shard {
			continue // its server deletes it
		}
		sql := fmt.Appendf(nil, "DELETE FROM %s WHERE %s", value.Ident(n.table.Name), c.where)
		if err := exec.ForEachRow(ctx, n.s, c.shard, exec.Query{SQL: sql, Write: true, Serial: true}, nil); err != nil {
			return err
		}
		n.affected, n.duplicates = n.affected+1, n.duplicates+1
	}
	inserted, err := n.send(ctx, rows)
	switch {
	case err == nil && n.affected > most && n.transactional():
		return n.raced()
	case err == nil && (inserted || n.op.Replace):
		if err = n.complete(ctx, rows, replaced); errno.Is(err, errno.DuplicateEntry) && len(n.table.Owned()) == 0 &&
			n.transactional() {
			return n.raced()
		}
	case err == nil:
		n.auto.skip()
	}
	// The duplicate is either a row that arrived after the search, or a real error.
	if errno.Is(err, errno.DuplicateEntry) && n.transactional() && n.restarts() < maxRestarts {
		return n.raced()
	}
	return err
}

// maxRestarts limits how often a duplicate key is attributed to a race.
const maxRestarts = 8

// restarts returns how many earlier attempts of the statement have called it.
func (n *inserter) restarts() (count int) {
	for ; ; count++ {
		if _, ok := n.s.Memoized("restart"); !ok {
			n.s.Memoize("restart", nil)
			return count
		}
	}
}

// update runs the assignments of an upsert as an UPDATE of the existing row. The UPDATE moves the
// row, maintains its lookup rows and checks its keys.
func (n *inserter) update(ctx context.Context, row *insertRow, existing conflict) error {
	if n.triggerUses("SET", "SIGNAL", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL") {
		return n.triggerError()
	}
	if !n.op.Returning.Empty() {
		return errcode.New(errcode.Unsupported, "RETURNING in an upsert that changes a key or reads other shards",
			"select the row afterwards")
	}
	if !row.staged {
		columns := n.columns
		staged, err := n.stageValues(ctx, []*insertRow{row})
		n.columns = columns
		if err != nil {
			return err
		}
		if row.generated != 0 {
			at := n.def.ColumnIndex(n.auto.column)
			staged[0].values[at] = row.values[at]
		}
		row = staged[0]
	}
	sql, err := n.updateSQL(row, existing)
	if err != nil {
		return err
	}
	ok, err := n.runStatement(ctx, sql)
	if err != nil {
		return err
	}
	changed := ok.Affected > 0 && !strings.Contains(ok.Info, "Changed: 0")
	n.records, n.affected, n.warnings = n.records+1, n.affected+ok.Affected, n.warnings+int(ok.Warnings)
	n.lastID = ok.InsertID
	if changed {
		n.affected++
	}
	if n.op.Ignore && !changed || !n.op.Ignore && ok.Affected > 0 {
		n.duplicates++
	}
	if c := n.def.AutoIncrement(); c != nil && (changed || !n.single) {
		at := n.def.ColumnIndex(c.Name)
		id := parseID(existing.values[at])
		if changed && n.lastUpdated != nil && n.lastUpdated.values[at] != nil {
			id = parseID(n.lastUpdated.values[at])
			n.auto.assigned(id)
		}
		n.lastID = cmp.Or(n.lastID, id)
	}
	if n.op.Ignore && !changed && n.s.MariaDB() && !n.changesState && n.transactional() {
		return n.warnIgnored(ctx, bytes.Replace(sql, []byte("IGNORE "), nil, 1))
	}
	return nil
}

// warnIgnored adds the warning for a duplicate key that MariaDB gives in an upsert, but not in
// UPDATE IGNORE. sql is the UPDATE without IGNORE.
func (n *inserter) warnIgnored(ctx context.Context, sql []byte) error {
	err := n.attempt(ctx, func() error {
		_, err := n.runStatement(ctx, sql)
		return cmp.Or(err, errConflict) // always undo it
	})
	if my, ok := errors.AsType[*wire.MySQLError](err); ok && my.Errno == errno.DuplicateEntry {
		n.warnings++
		*n.warningList() = append(*n.warningList(), Warning{Level: "Warning", Code: my.Errno, Text: my.Message})
	}
	if isRowError(err) || errors.Is(err, errConflict) {
		return nil
	}
	return err
}

func (n *inserter) updateSQL(row *insertRow, existing conflict) (sql []byte, err error) {
	sql = []byte("UPDATE ")
	if n.op.Ignore {
		sql = append(sql, "IGNORE "...)
	}
	sql = append(sql, qualifiedName(n.table)+" SET "...)
	for _, part := range n.op.Upsert.Parts {
		if at := part.Inserted; at < 0 {
			sql = n.appendPart(sql, part, row)
		} else if sql, err = exact.AppendOperand(append(sql, ' '), row.values[at],
			&n.def.Columns[at].Type); err != nil {
			return nil, err
		}
	}
	sql = append(append(sql, " WHERE "...), existing.where...)
	if cv := n.table.Primary(); cv != nil { // for routing
		for _, at := range n.positions(cv.Columns) {
			if sql, err = appendEquals(append(sql, " AND "...), &n.def.Columns[at], existing.values[at],
				false); err != nil {
				return nil, err
			}
		}
	}
	return sql, nil
}

// runStatement plans and runs a write as a part of the current statement.
func (r *run) runStatement(ctx context.Context, sql []byte) (wire.OK, error) {
	stmt, err := parse.Parse(sql, r.env.Mode)
	if err != nil {
		return wire.OK{}, errcode.New(errcode.SyntaxError, parse.ErrorDetail(err))
	}
	for env := *r.env; ; env.Unbound = true {
		p, err := planner.Build(sql, nil, stmt, env)
		if err != nil {
			return wire.OK{}, err
		}
		part := newRun(&env, exec.Input{Src: sql}, r.s)
		var ok wire.OK
		if writesRows(p) {
			ok, err = part.execRoot(ctx, p, nil)
		} else {
			ok, err = exec.Run(ctx, p, part.in, r.s, nil)
		}
		r.lastUpdated = part.lastUpdated
		if env.Unbound || !errors.Is(err, exec.ErrNeedsScatter) {
			return ok, err
		}
	}
}
