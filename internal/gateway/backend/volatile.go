package backend

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Triggers and column defaults can store values that a replay would not repeat. That is harmless
// unless the client has read them, because other clients see only the rows that get committed. Each
// shard session therefore tracks the tables with such values, and becomes unsafe for replay when
// the transaction reads one of them.
//
// The first shard that a transaction writes to can be its coordinator, which is never replayed. On
// the others the gateway makes values repeatable where it can.

// volatileValues describes values in one table that a replay would not repeat.
type volatileValues struct {
	cause   string
	reach   reach
	columns []string // for inColumns
	// mayBeKey is false if the values are known to be outside the key of their row.
	mayBeKey bool
}

// reach says which parts of a table may have volatile values.
type reach uint8

const (
	anywhere       reach = iota // they may even decide which rows exist
	inServerFilled              // the columns that the server fills itself
	inColumns
)

// storedBy describes the volatile values that a write stores in one of its tables.
func storedBy(v *props.Volatility, table, cause string) volatileValues {
	if columns, ok := v.Logged[table]; ok {
		return volatileValues{cause: cause, reach: inColumns, columns: columns, mayBeKey: true}
	}
	if v.Confined {
		return volatileValues{cause: cause, reach: inServerFilled, mayBeKey: v.Capture == nil}
	}
	return volatileValues{cause: cause}
}

// isReadBy reports whether a statement on their table may read the values. A nil plan reads all.
func (v volatileValues) isReadBy(pl *plan.Plan) bool {
	switch {
	case pl == nil || v.reach == anywhere:
		return true
	case v.mayBeKey && selectsKeys(pl):
		return true
	case v.reach == inServerFilled:
		return pl.ReadsServerFilled
	}
	return pl.ReadColumns.HasAny(v.columns)
}

// selectsKeys reports whether a write reads rows, and puts their keys into its statements.
func selectsKeys(pl *plan.Plan) bool {
	_, isModify := pl.Root.(*plan.Modify)
	insert, isInsert := pl.Root.(*plan.Insert)
	return isModify || isInsert && insert.Searches
}

// seesUncommitted reports whether the client can see values of pl's writes before they are
// committed. In autocommit mode only RETURNING and variables show them.
func (b *Backend) seesUncommitted(pl *plan.Plan) bool {
	if b.Tx.clientControlled() {
		return true
	}
	// A single-shard statement has committed by the time it responds.
	return pl.Fast == nil && (pl.Volatility.Returned || exposesValues(pl))
}

// exposesValues reports whether all volatile values of a write must be repeated, although the
// client reads no table. A variable may have one. And whereas any UUID() is as good as another, the
// USER() of a replay would be wrong.
func exposesValues(pl *plan.Plan) bool { return assignsVariables(pl) || pl.Replay.StoresSession }

func assignsVariables(pl *plan.Plan) bool { return pl.Effects != nil && len(pl.Effects.Assigned) > 0 }

// mayBeReplayed reports whether the write of pl on p belongs to an atomic transaction that has
// written to another shard, and whose values the client can see.
func (b *Backend) mayBeReplayed(p *ShardSession, pl *plan.Plan) bool {
	// The first writer can be the coordinator, which is never replayed.
	// It loses that role to a shard that is unsafe for replay.
	followsWriter := b.Tx.firstWriter != nil && b.Tx.firstWriter != p
	isParticipant := followsWriter || b.Tx.unsafeBesides(p.shard) != nil
	return b.Tx.Mode == txn.Atomic && isParticipant && b.seesUncommitted(pl)
}

// noteVolatile handles the volatile values of a write that was just added to the redo log.
func (b *Backend) noteVolatile(p *ShardSession, w *WriteRecord) {
	pl, v := w.Plan, &w.Plan.Volatility
	if !b.seesUncommitted(pl) {
		return
	}
	p.noteRewrites(v)
	for table, cause := range v.Causes {
		if v.Capture == nil || v.Capture.Table != table {
			p.markVolatile(table, storedBy(v, table, cause))
		}
	}
	// This comes last, because it can depend on the marks of the audit tables.
	if c := v.Capture; c != nil && !b.capture(p, c, w) {
		p.markVolatile(c.Table, storedBy(v, c.Table, v.Causes[c.Table]))
	}
	// Variables and RETURNING show the new values to the client at once.
	if exposesValues(pl) {
		p.noteShown(nil, true)
		p.markRead(pl, p.unsafeRead(v.Written, nil))
	} else if w.Rows || v.Returned {
		p.noteShown(pl.OwnTables(), false)
		p.markRead(pl, p.unsafeRead(pl.OwnTables(), pl))
	}
	// The client has seen audit rows on the promise of images, which this write may have broken.
	if p.showsAudits && !p.canSaveImages(pl) {
		p.markReplayUnsafe("changing or copying generated values after reading an audit table")
	}
}

// capture adds statements to the redo log that restore the volatile values in the rows of a write.
// It reports whether it could.
func (b *Backend) capture(p *ShardSession, c *props.Capture, w *WriteRecord) bool {
	// Capturing costs a query, so it is done only for a shard that may be replayed.
	if p.unsafeReason != "" || !b.mayBeReplayed(p, w.Plan) {
		return false
	}
	// The query would run as the caller, who must not see the definer's values in it.
	if w.AsDefiner {
		return false
	}
	// A user who may insert these rows need not be allowed to update them.
	database, _, _ := strings.Cut(c.Table, ".")
	isRestricted := b.isRestrictedIn(database)
	if isRestricted && p.needsProxy {
		return false
	}
	// The new values may be copies of earlier ones, which the replay would generate anew.
	if len(p.volatile[c.Table]) > 0 {
		return false
	}
	if c.NeedsAudits && !p.canSaveImages(w.Plan) {
		return false
	}
	query := c.Query(props.ExecutedWrite{
		SQL: w.SQL, Mode: b.Mode, Database: p.database, InsertID: w.OK.InsertID, Affected: w.OK.Affected,
	})
	if query.SQL == "" {
		return false
	}
	rows, err := b.readCaptured(p, query.SQL)
	// The client may already have the response to its write. Closing the connection makes its next
	// statement fail, which would otherwise run without the earlier ones.
	if number := errno.Of(err); b.endsTransaction(number) || b.timeoutEndedTxn(p, number) {
		_ = p.Conn.Kill() // it may be closed already
	}
	if err != nil || len(rows) < query.MinRows || len(rows) > query.MaxRows {
		return false
	}
	statements, ok := c.Restore(rows)
	if !ok {
		return false
	}
	for _, sql := range statements {
		// A replay may happen to store the same values, so the number of changed rows is not
		// checked.
		p.appendRedo(redo.Statement{SQL: []byte(sql), Affected: -1, Database: p.database})
	}
	p.showsAudits = p.showsAudits || c.NeedsAudits
	p.exceedsProxy = p.exceedsProxy || isRestricted
	p.checkProxy()
	// A copy of these values that is not restored with them would disagree with its source.
	p.redo.checks.trace.NoteShown(w.Plan.Volatility.Written)
	return true
}

// maxCapturedBytes limits the result of a props.CaptureQuery. A statement that restores one of its
// rows then fits in the default max_allowed_packet.
const maxCapturedBytes = 8 << 20

var errCaptureTooLarge = errors.New("the rows are too large to capture")

// readCaptured returns the values of a query with one column.
func (b *Backend) readCaptured(p *ShardSession, sql string) (values []string, _ error) {
	rows, err := p.Conn.Query(b.ctx, sql)
	if err != nil {
		return nil, err
	}
	size := 0
	for rows.Next() {
		value := rows.Values()[0]
		size += len(value)
		if size <= maxCapturedBytes {
			values = append(values, string(value))
		}
	}
	err = cmp.Or(rows.Close(), rows.Err())
	if err == nil && size > maxCapturedBytes {
		err = errCaptureTooLarge
	}
	return values, err
}

func (p *ShardSession) markVolatile(table string, v volatileValues) {
	if v.reach == inColumns && len(v.columns) == 0 {
		return
	}
	if p.volatile == nil {
		p.volatile = map[string][]volatileValues{}
	}
	covers := func(old volatileValues) bool {
		return old.reach == anywhere || old.reach == v.reach && slices.Equal(old.columns, v.columns)
	}
	if !slices.ContainsFunc(p.volatile[table], covers) {
		p.volatile[table] = append(p.volatile[table], v)
	}
}

// unsafeRead describes the volatile values that the client sees if pl reads the tables, or returns
// "". A nil plan reads all of their columns.
func (p *ShardSession) unsafeRead(tables []string, pl *plan.Plan) string {
	for table, list := range p.volatile {
		for _, v := range list {
			if v.isReadBy(pl) && containsFold(tables, table) {
				return "reading " + table + ", which has values from " + v.cause
			}
		}
	}
	return ""
}

// markRead records that pl may have shown the client what reason describes; see unsafeRead.
func (p *ShardSession) markRead(pl *plan.Plan, reason string) {
	switch {
	case reason == "":
	case p.canSaveImages(pl):
		p.showsAudits = true
		p.checkProxy()
	default:
		p.markReplayUnsafe(reason)
	}
}

func containsFold(list []string, name string) bool {
	return slices.ContainsFunc(list, func(s string) bool { return strings.EqualFold(s, name) })
}

// volatileReads returns the tables that a statement may read on p, or nil if p has no volatile
// values. shows is true if their values can leave the shard's tables.
func (b *Backend) volatileReads(p *ShardSession, pl *plan.Plan) (tables []string, shows bool) {
	if len(p.volatile) == 0 || pl == nil || pl.Class == plan.Show {
		return nil, false
	}
	tables, readsAny, shows := b.readsOf(p, pl)
	if readsAny {
		tables = slices.Collect(maps.Keys(p.volatile))
	}
	return tables, shows
}

// readsOf returns the tables that a statement names. readsAny is true if it may read others too,
// and shows if their values can leave the shard's tables.
func (b *Backend) readsOf(p *ShardSession, pl *plan.Plan) (tables []string, readsAny, shows bool) {
	// The checks of foreign keys show the client no values, and copy none that a server has filled.
	tables = pl.OwnTables()
	schemas := b.cfg.Targets.Current().Catalog
	readsView := slices.ContainsFunc(tables, func(name string) bool {
		database, table, _ := strings.Cut(name, ".")
		t := schemas.Table(database, table)
		return t != nil && t.View != nil
	})
	// The plan does not list the tables behind views and routines, so any may be read.
	readsAny = readsView || pl.Uses&props.CallsStored != 0 || pl.Class == plan.Other
	// A write shows nothing to the client, but it can take values off this shard.
	mayCopyToOtherShard := pl.Fast == nil && (len(tables) > 1 || selectsKeys(pl))
	reportsKey := pl.Upserts && slices.ContainsFunc(tables, p.redo.checks.trace.HasGeneratedKeys)
	copiesToSession := pl.Uses&(props.SetsUserVars|props.SetsLastInsertID) != 0 || pl.WritesTemporary || reportsKey
	return tables, readsAny, pl.Class != plan.Write || mayCopyToOtherShard || copiesToSession
}

// noteShown has the checks of p cover what the client may have read in some tables, or in all.
func (p *ShardSession) noteShown(tables []string, isAny bool) {
	switch trace := &p.redo.checks.trace; {
	case !trace.MayVary():
	case isAny:
		trace.NoteAllShown()
	default:
		trace.NoteShown(tables)
	}
}

// hiddenOn returns the parts of the tables on p that the client was kept from reading.
func (b *Backend) hiddenOn(p *ShardSession) keyed.Hidden {
	return func(name string, t *catalog.Table) (columns []string, isWhole bool) {
		for table, list := range p.volatile {
			if !strings.EqualFold(table, name) {
				continue
			}
			// The images of an audit table replace all of its new rows, so none can differ.
			isWhole = isWhole || p.redo.hasImages && p.audits[table] != nil
			for _, v := range list {
				isWhole = isWhole || v.reach == anywhere
				columns = append(columns, v.columns...)
				if v.reach == inServerFilled {
					columns = append(columns, props.FilledColumns(t, b.Mode)...)
				}
			}
		}
		return columns, isWhole
	}
}

// noteReads handles a statement that is about to run on a shard with volatile values.
func (b *Backend) noteReads(p *ShardSession, pl *plan.Plan) {
	if p.redo.checks.trace.MayVary() && pl.Class != plan.Show && b.seesUncommitted(pl) {
		if tables, readsAny, shows := b.readsOf(p, pl); shows {
			p.noteShown(tables, readsAny)
		}
	}
	if len(p.volatile) == 0 {
		return
	}
	tables, shows := b.volatileReads(p, pl)
	if shows {
		p.markRead(pl, p.unsafeRead(tables, pl))
	}
	// A statement that shows values cannot copy others, unless its triggers get them with the row.
	if hasWritingTriggers := len(pl.Volatility.Written) > 1; shows && !hasWritingTriggers {
		tables = nil
	}
	// The write or its triggers may copy the values to other columns and tables.
	for table, list := range maps.Clone(p.volatile) {
		isReadByTrigger := containsFold(pl.Volatility.Read, table)
		if !containsFold(tables, table) && !isReadByTrigger {
			continue
		}
		for _, v := range list {
			for _, target := range pl.Volatility.Written {
				copies := volatileValues{cause: v.cause}
				// The analysis of the write expects such values only in server-filled columns.
				if v.reach == inServerFilled && pl.Volatility.Confined && !isReadByTrigger {
					copies = storedBy(&pl.Volatility, target, v.cause)
				}
				p.markVolatile(target, copies)
			}
		}
	}
}
