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

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// insertTotals is the response to the rows that have been written so far.
type insertTotals struct {
	records, duplicates, warnings int
	rejected                      int // rows that IGNORE skipped and that the info string omits
	affected                      uint64
	firstID                       uint64 // the first generated value of a row that was inserted
	lastID                        uint64 // the insert ID if none was generated
	counterStale                  bool   // the shards may have stored values above the counter
	sent                          bool   // a shard has reported the warnings about the statement's text
	returned                      resultSet
}

// shardInsert is the statement for one shard, and its response.
type shardInsert struct {
	shard    exec.ShardRef
	rows     []*insertRow
	ok       wire.OK
	err      error
	warnings []Warning
	returned [][][]byte // rows of RETURNING
}

// maxOrderedRuns limits the statements into which a batch is divided to keep the order of its rows.
// Each costs a round trip, so a larger batch goes shard by shard.
const maxOrderedRuns = 100

// divide returns the statements for rows, in the order in which they are to be sent.
func (ins *inserter) divide(rows []*insertRow) (parts []*shardInsert) {
	// The count of affected rows tells what has happened to one row, but not to several.
	if ins.lacksChangedCount() {
		for _, row := range rows {
			parts = append(parts, &shardInsert{shard: row.shard, rows: []*insertRow{row}})
		}
		return parts
	}
	byShard := map[exec.ShardRef][]*insertRow{}
	var runs []*shardInsert // of consecutive rows on one shard
	for i, row := range rows {
		byShard[row.shard] = append(byShard[row.shard], row)
		if i == 0 || row.shard != rows[i-1].shard {
			runs = append(runs, &shardInsert{shard: row.shard})
		}
		run := runs[len(runs)-1]
		run.rows = append(run.rows, row)
	}
	// One server locks the rows as they are listed, and applications sort an upsert to avoid
	// deadlocks. A statement that can start again does not need that order.
	needsOrder := ins.op.Resolves() && ins.input.FollowsOthers
	if needsOrder && len(runs) <= max(maxOrderedRuns, len(byShard)) {
		return runs
	}
	for _, shard := range exec.SortedShards(byShard) {
		parts = append(parts, &shardInsert{shard: shard, rows: byShard[shard]})
	}
	return parts
}

// lacksChangedCount reports whether the responses to an upsert count the existing rows that it has
// left unchanged like those that it has written.
func (ins *inserter) lacksChangedCount() bool {
	return ins.op.Upsert != nil && ins.session.CountsMatchedRows() && !ins.session.HasInfoStrings()
}

// send writes rows to their shards and adds the responses to the totals. allNew is true if each row
// was inserted without meeting another.
func (ins *inserter) send(ctx context.Context, rows []*insertRow) (allNew bool, err error) {
	if ins.needsUTC(rows) && !ins.canStoreInUTC() {
		return false, errRepeatedHour()
	}
	parts := ins.divide(rows)
	watchesID := ins.mustWatchInsertID(rows)
	for i := 0; watchesID && i < len(parts); i++ {
		if _, err := ins.selectID(ctx, parts[i].shard, "LAST_INSERT_ID(0)"); err != nil {
			return false, err
		}
	}

	// Statements that can wait for each other's rows visit the shards one at a time, so that they
	// do not deadlock across shards. Plain inserts write all shards at once.
	spansShards := slices.ContainsFunc(ins.op.Keys, func(key plan.UniqueKey) bool { return key.Scope != plan.LocalKey })
	limit := ins.executor.Parallelism(ins.op.Resolves() || spansShards, len(parts))
	var mu sync.Mutex // guards the warnings and the memory account
	// A row that replaces others is sent alone.
	role := rows[0].role | ins.firstCopyRole()
	if len(parts) > 1 && ins.refersToItself() { // the rows of each shard can have parents on the others
		role |= stamp.Unordered
	}
	err = fanout.Earliest(limit, parts, func(_ int, part *shardInsert) error {
		query := exec.Query{SQL: ins.insertSQL(ins.table, part.rows), Write: true, Serial: true, Role: role}
		query.Searched = ins.env.Replayable && ins.op.Searches
		query.KeyspaceIDs = ins.keyspaceIDs(part.rows)
		result, err := ins.session.Query(ctx, part.shard, query)
		mu.Lock()
		defer mu.Unlock()
		if err == nil {
			err = ins.receive(part, result)
		}
		part.err = err
		// Any other error may have ended the transaction, so it takes precedence.
		if isRowError(err) {
			return nil
		}
		return err
	})

	for _, part := range parts {
		if server, ok := errors.AsType[*wire.MySQLError](part.err); ok {
			server.Message, _ = renumber(server.Message, part.rows)
			for i, c := range server.Conditions {
				server.Conditions[i].Text, _ = renumber(c.Text, part.rows)
			}
			// MariaDB's IGNORE skips a row that violates CHECK, unless it is the statement's only
			// row. Here it was alone only because the others went elsewhere.
			leftAlone := len(part.rows) == 1 && !ins.singleRow
			if server.Errno == errno.MariaDBCheckViolated && ins.op.Ignore && leftAlone {
				part.err = nil
				part.ok.Warnings = 1
				part.warnings = []Warning{warningOf(server)}
			}
		}
		err = cmp.Or(err, part.err)
	}
	if err != nil {
		return false, err
	}
	for _, part := range parts {
		if err := cmp.Or(ins.restoreInsertID(ctx, part), ins.findAutoIncrement(ctx, part)); err != nil {
			return false, err
		}
	}
	if ins.lacksChangedCount() { // each row has its own response, in order
		for _, part := range parts {
			ins.noteInsertID(part.rows, part.ok, true)
		}
	} else {
		hasLastRow := func(part *shardInsert) bool { return part.rows[len(part.rows)-1] == rows[len(rows)-1] }
		last, mayHaveGenerated := parts[slices.IndexFunc(parts, hasLastRow)], true
		if watchesID {
			id, err := ins.selectID(ctx, last.shard, "LAST_INSERT_ID()")
			if err != nil {
				return false, err
			}
			mayHaveGenerated = id != 0
		}
		ins.noteInsertID(rows, last.ok, mayHaveGenerated)
	}
	allNew = ins.addResponses(parts)
	for i := 0; allNew && i < len(parts); i++ {
		if allNew, err = ins.confirmInserted(ctx, parts[i]); err != nil {
			return false, err
		}
	}
	return allNew, ins.sendCopies(ctx, rows)
}

// mustWatchInsertID reports whether only the server's LAST_INSERT_ID() can show if it has generated
// a value for one of rows. Otherwise the ID of a duplicate could take the place of a later row's.
func (ins *inserter) mustWatchInsertID(rows []*insertRow) bool {
	upsert := ins.op.Upsert
	if upsert == nil || !upsert.HidesDuplicates || ins.firstID != 0 {
		return false
	}
	// The call of a definer's procedure, which has no info string, makes this check itself.
	return ins.isDivided && ins.session.HasInfoStrings() && slices.ContainsFunc(rows, ins.serverGenerates)
}

// selectID evaluates an expression on the transaction's connection to a shard.
func (ins *inserter) selectID(ctx context.Context, shard exec.ShardRef, expr string) (id uint64, _ error) {
	query := exec.Query{SQL: []byte("SELECT CAST(" + expr + " AS BINARY) LIMIT 1"), Lock: true, Internal: true}
	err := exec.ForEachRow(ctx, ins.session, shard, query, func(row [][]byte) error {
		id = parseID(row[0])
		return nil
	})
	return id, err
}

// confirmInserted reports whether the rows of part that have generated values exist, after a
// response that counts each row as inserted; see plan.Upsert.HidesDuplicates. The client must not
// get the value of a duplicate as its insert ID, because no row has it.
func (ins *inserter) confirmInserted(ctx context.Context, part *shardInsert) (bool, error) {
	if ins.op.Upsert == nil || !ins.op.Upsert.HidesDuplicates {
		return true, nil
	}
	var generated []string
	for _, row := range part.rows {
		if row.generated != 0 {
			generated = append(generated, strconv.FormatUint(row.generated, 10))
		}
	}
	if len(generated) == 0 {
		return true, nil
	}
	// The insert ID of one row is its own, or that of the existing row that it has met.
	if len(part.rows) == 1 && part.ok.InsertID != 0 {
		isOwn := part.ok.InsertID == part.rows[0].generated
		reportsRow := ins.session.HasInfoStrings() && !ins.setsInsertID
		if isOwn || reportsRow {
			return isOwn, nil
		}
	}
	// A read without locks could be older than the rows.
	sql := fmt.Appendf(nil, "SELECT 1 FROM %s WHERE %s IN (%s) FOR UPDATE",
		value.Ident(ins.table.Name), value.Ident(ins.auto.column), strings.Join(generated, ", "))
	found := 0
	query := exec.Query{SQL: sql, Lock: true, Internal: true}
	err := exec.ForEachRow(ctx, ins.session, part.shard, query, func([][]byte) error {
		found++
		return nil
	})
	return found >= len(generated), err
}

// restoreInsertID gives the response to a definer's upsert the insert ID that foundUnchanged needs.
// The definer's procedure does not report a value that the gateway has supplied.
func (ins *inserter) restoreInsertID(ctx context.Context, part *shardInsert) error {
	column, generated := ins.def.AutoIncrement(), part.rows[0].generated
	isAmbiguous := ins.lacksChangedCount() && part.ok.Affected == 1
	if !isAmbiguous || column == nil || generated == 0 {
		return nil
	}
	// No other row has that value. A read without locks could be older than the row.
	sql := fmt.Appendf(nil, "SELECT 1 FROM %s WHERE %s = %d LIMIT 1 FOR UPDATE",
		value.Ident(ins.table.Name), value.Ident(column.Name), generated)
	part.ok.InsertID = 0
	query := exec.Query{SQL: sql, Lock: true, Internal: true}
	return exec.ForEachRow(ctx, ins.session, part.shard, query, func([][]byte) error {
		part.ok.InsertID = generated
		return nil
	})
}

// findAutoIncrement marks that column of a temporary table, once a response suggests that it has
// one. noteInsertID needs it to tell a generated value from a given one.
func (ins *inserter) findAutoIncrement(ctx context.Context, part *shardInsert) error {
	if !ins.isTemporary || part.ok.InsertID == 0 || ins.def.AutoIncrement() != nil {
		return nil
	}
	sql := []byte("SELECT * FROM " + value.Ident(ins.table.Name) + " LIMIT 0")
	result, err := ins.session.Query(ctx, part.shard, exec.Query{SQL: sql, Lock: true, Internal: true})
	if err != nil {
		return err
	}
	isCounter := func(c wire.Column) bool { return c.Flags&wire.FlagAutoIncrement != 0 }
	if at := slices.IndexFunc(result.Columns(), isCounter); at >= 0 && at < len(ins.def.Columns) {
		ins.def.Columns[at].AutoIncrement = true
	} else if !ins.setsInsertID { // the column is invisible, so the rows have no value for it
		ins.firstID = cmp.Or(ins.firstID, part.ok.InsertID)
	}
	return result.Close()
}

// receive reads a response into part. It buffers the rows of RETURNING, so that the client gets
// either committed rows or an error.
func (ins *inserter) receive(part *shardInsert, result exec.Rows) error {
	list := ins.session.Diagnostics()
	earlier := len(*list)
	ins.returned.cols = slices.Clone(result.Columns())
	for result.Next() {
		row, err := ins.memory.CopyRow(result.Values())
		if err != nil {
			return exec.CloseWithError(result, err)
		}
		part.returned = append(part.returned, row)
	}
	part.ok = result.OK()
	// A result set ends without a count of affected rows.
	if len(ins.returned.cols) > 0 {
		part.ok.Affected = uint64(len(part.returned))
	}
	// Closing the result appends the shard's warnings to the statement's. They are taken out again,
	// because addResponses must first renumber and sort them.
	err := exec.CloseWithError(result, result.Err())
	part.warnings = slices.Clone((*list)[earlier:])
	*list = (*list)[:earlier]
	return err
}

// sendCopies repeats the statement on the other copies of a reference table.
func (ins *inserter) sendCopies(ctx context.Context, rows []*insertRow) error {
	for _, table := range ins.op.Copies {
		// The client sees the counts and warnings of the first copy only.
		query := exec.Query{SQL: ins.insertSQL(table, rows), Write: true, Internal: true, Role: stamp.Copy}
		query.Role |= rows[0].role
		query.Searched = ins.env.Replayable && ins.op.Searches
		err := ins.onShards(table, func(shard exec.ShardRef) error {
			if table == ins.table && shard == ins.firstShard() { // send has written it
				return nil
			}
			return exec.ForEachRow(ctx, ins.session, shard, query, discardRow)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// noteInsertID records the insert ID in response, which is that for the last of rows.
func (ins *inserter) noteInsertID(rows []*insertRow, response wire.OK, mayHaveGenerated bool) {
	ins.lastID = response.InsertID
	column := ins.def.AutoIncrement()
	if column == nil {
		return
	}
	at := ins.def.ColumnIndex(column.Name)
	// In an unsharded or shard_local table the server generates the values, not the gateway.
	serverGenerates := ins.auto == nil && slices.ContainsFunc(rows, func(row *insertRow) bool {
		return row.values[at] == nil || string(row.values[at]) == "0"
	})
	if serverGenerates && mayHaveGenerated && !ins.onlyUpdated(uint64(len(rows)), response) {
		ins.firstID = cmp.Or(ins.firstID, response.InsertID)
	}
	// A shard that skipped all its rows reports 0. A single server that has inserted any row of the
	// statement reports the value of the last, even if it skipped that one.
	if response.InsertID == 0 && !ins.singleRow {
		ins.lastID = parseID(rows[len(rows)-1].values[at])
	}
}

// onlyUpdated reports whether an upsert of the given number of rows inserted none. The insert ID in
// its response then belongs to an existing row.
func (ins *inserter) onlyUpdated(rows uint64, response wire.OK) bool {
	if ins.op.Upsert == nil {
		return false
	}
	// An inserted row counts as one affected row, and a changed row as two.
	records, duplicates, hasInfo := exec.InfoCounts(response.Info)
	switch {
	case !hasInfo || ins.op.Ignore: // under IGNORE, Duplicates counts the skipped rows instead
		return response.Affected == 2*rows
	case ins.session.CountsMatchedRows(): // unchanged rows count as duplicates too
		return duplicates == records
	}
	return response.Affected == 2*duplicates
}

// parseID returns an AUTO_INCREMENT value as the protocol reports it, or 0.
func parseID(v []byte) uint64 {
	// The field is unsigned, so a negative value appears as its two's complement.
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

// addResponses adds the responses to the totals, and reports whether all rows were new.
func (ins *inserter) addResponses(parts []*shardInsert) (allNew bool) {
	var warnings []numbered[Warning]
	var returned []numbered[[][]byte]
	allNew = true
	for _, part := range parts {
		records, duplicates := ins.counts(part)
		ins.records += len(part.rows)
		ins.rejected += len(part.rows) - records
		ins.duplicates += duplicates
		ins.affected += part.ok.Affected
		// A plain INSERT would have failed. The count of duplicates omits an upsert that changes
		// nothing, which shows only as a missing affected row.
		metRow := duplicates > 0 || int(part.ok.Affected) != len(part.rows)
		if ins.op.Resolves() && metRow {
			allNew = false
		}

		ins.warnings += int(part.ok.Warnings)
		for _, w := range part.warnings {
			var row int
			w.Text, row = renumber(w.Text, part.rows)
			if ins.repeats(w, part) {
				ins.warnings--
				continue
			}
			if concernsText(w) { // a server gives these before it reads the first row
				row = 0
			}
			warnings = append(warnings, numbered[Warning]{row, w})
		}
		for i, values := range part.returned {
			cause := part.rows[min(i, len(part.rows)-1)]
			returned = append(returned, numbered[[][]byte]{cause.number, values})
		}
		ins.sent = true
	}
	// The parts are in the order of the shards, but the client expects that of its rows.
	ins.returned.rows = appendInOrder(ins.returned.rows, returned)
	list := ins.session.Diagnostics()
	*list = appendInOrder(*list, warnings)
	return allNew
}

// counts returns a part's share of Records and Duplicates in the statement's info string.
func (ins *inserter) counts(part *shardInsert) (records, duplicates int) {
	if records, duplicates, ok := exec.InfoCounts(part.ok.Info); ok {
		return int(records), int(duplicates)
	}
	// The response to a single row, or to RETURNING, has no info string. The numbers follow from
	// the affected rows.
	records = len(part.rows)
	affected := int(part.ok.Affected)
	switch {
	case affected == 0 && slices.ContainsFunc(part.warnings, ins.rejectsRow):
		return 0, 0
	case affected == 1 && ins.foundUnchanged(part):
		return records, 1
	case ins.op.Ignore: // a skipped row is not affected
		return records, max(records-affected, 0)
	}
	// A replaced or updated row is affected twice.
	return records, max(affected-records, 0)
}

// rejectsRow reports whether w is about a row that IGNORE skips without counting it as a record.
func (ins *inserter) rejectsRow(w Warning) bool {
	switch w.Code {
	case errno.CheckViolated, errno.MariaDBCheckViolated:
		return true
	case errno.NoParentRow: // a row that InnoDB has rejected counts as a duplicate
		return ins.checksKeysInSQL()
	}
	return false
}

// foundUnchanged reports whether the one affected row of an upsert is an existing row, which
// CLIENT_FOUND_ROWS counts although it did not change.
func (ins *inserter) foundUnchanged(part *shardInsert) bool {
	if ins.op.Upsert == nil || !ins.session.CountsMatchedRows() {
		return false
	}
	// An inserted row is also one affected row. Only the insert ID tells them apart, which a
	// response to RETURNING lacks.
	generated := part.rows[0].generated
	if generated == 0 || len(ins.returned.cols) > 0 {
		return false
	}
	// A table with a sequence need not have AUTO_INCREMENT, and then always reports 0.
	reportsID := part.ok.InsertID != 0 || ins.def.AutoIncrement() != nil
	return reportsID && part.ok.InsertID != generated
}

// concernsText reports whether a server gives w once per statement, and not for each row.
func concernsText(w Warning) bool {
	switch w.Code {
	case errno.DeprecatedSyntax, errno.NoDefault, errno.DeprecatedFeature, errno.DelayedConverted:
		return true
	}
	return false
}

// aboutOmitted reports whether w says that a column outside the column list has no default.
func (ins *inserter) aboutOmitted(w Warning) bool {
	return w.Code == errno.NoDefault && indexOfName(ins.listed, columnOf(w)) < 0
}

// repeats reports whether an earlier step of the statement has given the same warning.
func (ins *inserter) repeats(w Warning, part *shardInsert) bool {
	// Every shard parses the same text around its rows. Deprecated syntax outside an upsert, and
	// the keyword DEFAULT, are in the rows themselves, which only one shard sees.
	deprecatedInRow := w.Code == errno.DeprecatedSyntax && ins.op.Upsert == nil
	defaultInRow := w.Code == errno.NoDefault && !ins.aboutOmitted(w)
	inRow := deprecatedInRow || defaultInRow
	if ins.sent && concernsText(w) && !inRow {
		return true
	}
	if !part.rows[0].staged {
		return false
	}
	// The staging server has already warned about the values of a staged row.
	switch w.Code {
	case errno.NoDefault:
		return ins.stagesConstraints()
	case errno.ColumnOutOfRange, errno.DataTruncated, errno.TruncatedValue:
		// The shard warns again when it stores a zero date or the error value of an ENUM. With an
		// assignment or a trigger, the warning can be about a new value instead.
		return ins.op.Upsert == nil && len(ins.def.Triggers) == 0
	}
	return false
}

// valuesDeprecated is the text of MySQL's warning about each VALUES() in an upsert.
const valuesDeprecated = "'VALUES function' is deprecated and will be removed in a future release. Please use an " +
	"alias (INSERT INTO ... VALUES (...) AS alias) and replace VALUES(col) in the ON DUPLICATE KEY UPDATE " +
	"clause with alias.col instead"

// finishWarnings makes the warnings of all steps those of one statement.
func (ins *inserter) finishWarnings() {
	list := ins.session.Diagnostics()
	mysql := !ins.session.MariaDB()
	if upsert := ins.op.Upsert; upsert != nil && mysql {
		// No server has seen the clause if it is remote, or if each row became an UPDATE.
		if upsert.Remote || !ins.sent {
			w := Warning{Level: "Warning", Code: errno.DeprecatedSyntax, Text: valuesDeprecated}
			*list = append(slices.Repeat([]Warning{w}, upsert.ValuesCalls), *list...)
			ins.warnings += upsert.ValuesCalls
		}
	}

	listed := len(*list)
	seen := map[Warning]bool{}
	*list = slices.DeleteFunc(*list, func(w Warning) bool {
		// The client got these in the response to COM_STMT_PREPARE.
		if w.Code == errno.DeprecatedSyntax && ins.session.Prepared() {
			return true
		}
		// A server names an omitted column once. MySQL also warns only once for each NOT NULL
		// column, however many rows have NULL in it.
		oncePerColumn := ins.aboutOmitted(w) || (mysql && w.Code == errno.BadNull)
		repeated := seen[w]
		seen[w] = true
		return oncePerColumn && repeated
	})
	// The count can exceed the list, which max_error_count limits.
	ins.warnings -= listed - len(*list)
}

// respond sends the rows of RETURNING and returns the statement's OK packet.
func (ins *inserter) respond(sink exec.Sink) (wire.OK, error) {
	ins.finishWarnings()
	ok := wire.OK{Affected: ins.affected, Warnings: uint16(min(ins.warnings, math.MaxUint16))}

	// As on a server, the insert ID is the first generated value. Failing that, it is the argument
	// of LAST_INSERT_ID(x), or the column's value in the last row if any row was written. Only a
	// generated value changes LAST_INSERT_ID() here.
	switch {
	case ins.firstID != 0:
		ok.InsertID = ins.firstID
		ins.session.SetInsertID(ins.firstID)
	case ins.reportsLastID():
		ok.InsertID = ins.lastID
	}

	if len(ins.returned.cols) > 0 {
		return ins.returned.send(ok.Warnings, sink)
	}
	if !ins.singleRow { // a server sends no info string for one row
		ok.Info = fmt.Sprintf("Records: %d  Duplicates: %d  Warnings: %d",
			ins.records-ins.rejected, ins.duplicates, ins.warnings)
	}
	return ok, nil
}

// reportsLastID reports whether lastID is the insert ID of a statement that has generated none.
func (ins *inserter) reportsLastID() bool {
	// With an upsert or a trigger for any event, a server resets a selected row to the defaults
	// before it notes the row's ID. The shards do not, because they get VALUES.
	isUpsert := ins.op.Upsert != nil
	resetsRows := ins.op.Select && (isUpsert || len(ins.def.Triggers) > 0)
	if !resetsRows {
		return ins.affected > 0 || ins.changesState
	}
	// That leaves LAST_INSERT_ID(x) in an assignment, which a server forgets if a trigger follows.
	firesOnUpdate := func(trigger catalog.Trigger) bool { return trigger.Event == "UPDATE" }
	return isUpsert && ins.setsInsertID && !slices.ContainsFunc(ins.def.Triggers, firesOnUpdate)
}

// keyspaceIDs returns exec.Query.KeyspaceIDs for the statement that inserts some rows.
func (ins *inserter) keyspaceIDs(rows []*insertRow) (ids [][]byte) {
	// A duplicate can be a row with another sharding key.
	if ins.op.Resolves() || ins.table.Primary() == nil {
		return nil
	}
	for _, row := range rows {
		ids = append(ids, row.keyspaceID)
	}
	return ids
}
