package backup

import (
	"strings"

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
