package backup

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/backup/cut"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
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

// maxTrashTime is how long a move into or out of the trash counts as in progress without its second
// mark. After that it has been interrupted, and has left a state that the cluster really had.
const maxTrashTime = 30 * time.Second

// trashPeriods returns the parts of a shard's log in which tables lack their rows because the trash
// renames them. until is when the log ends, in Unix microseconds.
func (w *openWork) trashPeriods(keyspace string, log []loggedStatement, until int64) []cut.Statement {
	var periods []cut.Statement
	open := map[[2]string]int{}     // indexes in periods, by database and table
	renames := map[string][]int64{} // positions by database
	awaited := map[[2]string]int{}  // like open, for renamed tables near the end of the log
	for _, s := range log {
		s.database = cmp.Or(s.restoring, s.restored, w.names[[2]string{keyspace, s.database}], s.database)
		if s.restoring != "" || s.restored != "" {
			s.names = []string{"the tables from the trash"}
		}
		if s.takes || s.restoring != "" {
			renames[s.database] = append(renames[s.database], s.at)
		}
		isNearEnd := until < s.time+maxTrashTime.Microseconds()
		// An archiver that has restarted since the marker logs a plain DROP TABLE or TRUNCATE.
		if s.returns || s.idempotent && !s.keeping {
			endKeeping(periods, awaited, s)
		}
		switch {
		case s.takes && isNearEnd:
			// The marker alone opens no period, because nothing ends that of a copy whose statement
			// has failed.
			key := [2]string{s.database, s.taken}
			if i, found := open[key]; found {
				periods[i].DoneAt = cut.Never
				awaited[key] = i
			}
		case s.kept, s.returns, s.restored != "":
			endKeeping(periods, open, s)
		case s.keeping, s.restoring != "":
			period := cut.Statement{
				Database: s.database, Names: s.names, At: s.at, Time: s.time, DoneAt: s.at, DoneTime: s.time,
			}
			if s.restoring != "" && isNearEnd {
				period.DoneAt = cut.Never
			}
			for _, name := range s.names {
				open[[2]string{s.database, name}] = len(periods)
			}
			periods = append(periods, period)
		}
	}
	// A copy leaves its table alone. If copies counted, tenants that keep truncating small tables
	// would leave no moment for a cut.
	return slices.DeleteFunc(periods, func(p cut.Statement) bool {
		positions := renames[p.Database]
		next, _ := slices.BinarySearch(positions, p.At)
		return next == len(positions) || positions[next] > p.DoneAt
	})
}
