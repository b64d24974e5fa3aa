package backup

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/trash"
)

const (
	// keptComment starts the mark of a DROP or TRUNCATE that has run on tables whose rows were already
	// in the trash. A restore that ends just before it would have no rows.
	keptComment = "/* pelorus:kept */ "
	// maxAnnounced limits the databases with a marker whose statement has yet to follow.
	maxAnnounced = 100
)

// KeptStatements makes the archive show a statement where the trash has begun to move its tables.
// The zero value is ready for use.
type KeptStatements struct {
	// announced has the tables of each database's last marker. They are nil for DROP DATABASE.
	announced map[string][]string
}

// Rewrite must see a shard's logged statements in order. It returns the text and the default
// database for the mark of each: the user's statement for a trash.Marker, and the user's statement
// with a comment that UserStatement hides.
func (k *KeptStatements) Rewrite(text, session []byte) (markText, markSession []byte) {
	const maxHeader = 8 << 10
	header := string(text[:min(len(text), maxHeader)])
	if database, statement, isMarker := trash.ParseMarker(header); isMarker {
		if k.announced == nil || len(k.announced) == maxAnnounced {
			k.announced = map[string][]string{}
		}
		k.announced[database] = nil
		if x := parseDDL([]byte(statement)); x != nil && x.Object != "DATABASE" {
			_, k.announced[database] = objectNames(x)
		}
		return []byte(statement), []byte(database)
	}
	if len(k.announced) == 0 || strings.HasPrefix(header, move.RelatedComment) {
		return text, session
	}

	x, database := parseDDL([]byte(header)), ChangedDatabase(header, string(session))
	tables, isAnnounced := k.announced[database]
	if x == nil || !isAnnounced {
		return text, session
	}
	_, names := objectNames(x)
	isNamed := slices.ContainsFunc(names, func(name string) bool { return slices.Contains(tables, name) })
	removesRows := x.Verb == "TRUNCATE" || x.Verb == "DROP" && x.Object != "TRIGGER"
	// A first database is emptied with several statements, of which ALTER DATABASE is the last.
	endsDatabase := tables == nil && x.Object == "DATABASE" && x.Verb != "CREATE"
	if endsDatabase || removesRows && isNamed {
		delete(k.announced, database)
	}
	if removesRows && (tables == nil || isNamed) {
		return append([]byte(keptComment), text...), session
	}
	return text, session
}
