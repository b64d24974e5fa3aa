package backup

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

// The trash removes the rows of a table before its DROP or TRUNCATE runs, so the archive has two
// marks with that statement. A restore that ends between them would have an empty table.
const (
	// keepingComment starts the first, where the trash begins to move the tables.
	keepingComment = "/* pelorus:keeping */ "
	// keptComment starts the second, where the statement has run.
	keptComment = "/* pelorus:kept */ "
)

// maxAnnounced limits the tables whose statements have yet to follow. Those of a statement that has
// failed never do.
const maxAnnounced = 10_000

// KeptStatements makes the archive show a statement where the trash has begun to move its tables.
// The zero value is ready for use.
type KeptStatements struct {
	// announced has the database and the table of markers. The table is empty for DROP DATABASE.
	announced map[[2]string]bool
}

// Rewrite must see a shard's logged statements in order, as ddlnote.Open returns them. It returns
// the text and the default database for the mark of each.
func (k *KeptStatements) Rewrite(text, session []byte) (markText, markSession []byte) {
	const maxHeader = 8 << 10
	text = withNamesFirst(text)
	header := string(text[:min(len(text), maxHeader)])
	if database, statement, isMarker := trash.ParseMarker(header); isMarker {
		if k.announced == nil || len(k.announced) >= maxAnnounced {
			k.announced = map[[2]string]bool{}
		}
		x := parseDDL([]byte(statement))
		_, tables := objectNames(x)
		if x != nil && x.Object == "DATABASE" {
			tables = []string{""}
		}
		for _, table := range tables {
			k.announced[[2]string{database, table}] = true
		}
		return []byte(keepingComment + statement), []byte(database)
	}
	if len(k.announced) == 0 || strings.HasPrefix(header, marker.RelatedComment) {
		return text, session
	}
	x := parseDDL([]byte(header))
	if x == nil {
		return text, session
	}

	database := ChangedDatabase(header, string(session))
	whole := [2]string{database, ""}
	isKept := k.announced[whole] && x.Verb == "DROP"
	// A first database is emptied with several statements, of which ALTER DATABASE is the last.
	if x.Object == "DATABASE" && x.Verb != "CREATE" {
		delete(k.announced, whole)
	}
	if x.Verb == "TRUNCATE" || x.Verb == "DROP" && x.Object == "TABLE" {
		_, tables := objectNames(x)
		for _, table := range tables {
			isKept = isKept || k.announced[[2]string{database, table}]
			delete(k.announced, [2]string{database, table})
		}
	}
	if isKept {
		return append([]byte(keptComment), text...), session
	}
	return text, session
}

// withNamesFirst reduces a long DROP TABLE or TRUNCATE to its names. A mark has only the beginning
// of its statement, so a comment could otherwise hide the end of one of the trashPeriods.
func withNamesFirst(text []byte) []byte {
	const longText = 512
	if len(text) < longText || bytes.HasPrefix(text, []byte("/* pelorus:")) {
		return text
	}
	x := parseDDL(text)
	if x == nil || x.Temporary {
		return text
	}
	if removesRows := x.Verb == "TRUNCATE" || x.Verb == "DROP" && x.Object == "TABLE"; !removesRows {
		return text
	}
	var names []string
	for _, t := range x.Tables {
		name := value.Ident(t.Name.Name)
		if t.Schema.Name != "" {
			name = value.Ident(t.Schema.Name) + "." + name
		}
		names = append(names, name)
	}
	return []byte(x.Verb + " TABLE " + strings.Join(names, ", "))
}

// trashPeriods returns the parts of a shard's log in which tables lack their rows because the trash
// renames them. A workflow or an agent completes each of them, however long it stalls, so one whose
// end is not in the log is still in progress.
func (w *openWork) trashPeriods(keyspace string, log []loggedStatement) []cut.Statement {
	var periods []cut.Statement
	// marked has the markers by database and table. The table is "" for DROP DATABASE.
	marked := map[[2]string]loggedStatement{}
	// open has the indexes of the unfinished periods, with the marks at which they began.
	open := map[int]loggedStatement{}
	begin := func(s loggedStatement) {
		open[len(periods)] = s
		periods = append(periods, cut.Statement{
			Database: s.database, Names: s.names, At: s.at, Time: s.time, DoneAt: cut.Never, DoneTime: s.time,
		})
	}
	for _, s := range log {
		s.database = cmp.Or(s.restoring, s.restored, w.names[[2]string{keyspace, s.database}], s.database)
		switch {
		// The marker alone opens no period. A copy leaves its table alone, and tenants that keep
		// truncating small tables would leave no moment for a cut.
		case s.keeping && s.dropsDatabase:
			marked[[2]string{s.database, ""}] = s
		case s.keeping:
			for _, table := range s.tables {
				marked[[2]string{s.database, strings.ToLower(table)}] = s
			}
		case s.takes:
			first, found := marked[[2]string{s.database, ""}]
			if !found {
				first, found = marked[[2]string{s.database, strings.ToLower(s.taken)}]
			}
			if !found { // the marker is older than the log, or its text ends before this table
				first = s
				first.names = []string{s.taken}
			}
			first.taken = s.taken
			begin(first)
		case s.restoring != "":
			s.names = []string{"the tables from the trash"}
			begin(s)
		default:
			if s.dropsDatabase || s.altersDatabase {
				delete(marked, [2]string{s.database, ""})
			}
			for _, table := range s.tables {
				if s.truncates || s.dropsTables {
					delete(marked, [2]string{s.database, strings.ToLower(table)})
				}
			}
			for i, first := range open {
				if s.ends(first.statement) {
					periods[i].DoneAt = s.at
					periods[i].DoneTime = s.time
					delete(open, i)
				}
			}
		}
	}
	return periods
}

// ends reports whether s completes the work of the trash that began with first. It does not rely on
// kept, which an archiver that has restarted since the marker cannot set.
func (s statement) ends(first statement) bool {
	isInDatabase := s.database == first.database
	hasTable := func(table string) bool {
		return slices.ContainsFunc(s.names, func(name string) bool { return strings.EqualFold(name, table) })
	}
	switch {
	case isInDatabase && s.dropsDatabase:
		return true
	case first.restoring != "":
		return s.restored == first.restoring && s.restoreID == first.restoreID
	case s.altersDatabase:
		return isInDatabase && (first.dropsDatabase || !first.keeping)
	case first.dropsDatabase:
		return false
	// A DROP TABLE can span databases. Its mark has only the first, and only the first tables.
	case s.dropsTables && len(s.tables) > 1:
		mayBeSame := first.dropsTables && (isInDatabase || s.spansDatabases)
		return !first.keeping || mayBeSame && slices.ContainsFunc(first.tables, hasTable)
	}
	isOutcome := s.returns || s.truncates || s.dropsTables
	return isOutcome && isInDatabase && hasTable(first.taken)
}

// stalledSince returns a time before the beginning of any move into or out of the trash that is
// unfinished at target. Such a move keeps a redefinition for all writes open, or the operation that
// drops its database. Times are Unix microseconds.
func (p *planner) stalledSince(ctx context.Context, keyspace string, period int, target int64) (int64, error) {
	stopsWrites := func(r *topov1.Redefinition) bool { return r.GetOpen() && r.GetAllWrites() }
	since := target
	for {
		ref := p.periods[period].snapshotAt(since)
		t, err := p.topology(ctx, ref, false)
		if err != nil {
			return 0, err
		}
		isStalled := false
		for _, d := range t.Databases {
			isDropping := d.Record.GetOperation().GetAction() == dbstate.ActionDrop
			isMoving := isDropping || slices.ContainsFunc(d.Redefinitions.GetList(), stopsWrites)
			if d.Keyspace == keyspace && isMoving {
				isStalled = true
			}
		}
		if !isStalled || ref.Time > since {
			return since, nil
		}
		since = ref.Time - cut.MaxSpread.Microseconds()
	}
}
