package copier

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxLoggedDatabases limits a DDLLog, which is saved with every commit.
const maxLoggedDatabases = 64

// DDLLog names the databases in which the source has recently run statements. With it, a cutover
// rechecks only those while writes are stopped, and not thousands. It is immutable, and may name a
// database that has not changed. It omits those that were dropped.
type DDLLog struct {
	// Count numbers the statements. Forgotten is the number of the last one that Recent has lost.
	Count     uint64 `json:"count"`
	Forgotten uint64 `json:"forgotten,omitempty"`
	// Recent has the last statement of each database, oldest first.
	Recent []LoggedDDL `json:"recent,omitempty"`
}

// LoggedDDL is an entry of a DDLLog.
type LoggedDDL struct {
	// Database is the name on the server, in lower case.
	Database string `json:"db"`
	Number   uint64 `json:"n"`
}

// Since returns the databases with statements after the one with the given number. known is false
// if the log no longer reaches back that far.
func (l DDLLog) Since(count uint64) (databases []string, known bool) {
	for _, entry := range l.Recent {
		if entry.Number > count {
			databases = append(databases, entry.Database)
		}
	}
	return databases, l.Forgotten <= count
}

// with returns the log after a statement.
func (l DDLLog) with(q tailer.Statement) DDLLog {
	databases := databasesOf(q)
	if len(databases) == 0 {
		return l
	}
	l.Count++
	l.Recent = slices.DeleteFunc(slices.Clone(l.Recent), func(entry LoggedDDL) bool {
		return slices.Contains(databases, entry.Database)
	})
	// The topology tells of a dropped database, and a test runner's would displace all others.
	if x := parse.ParseHeader([]byte(q.Text), q.Mode()); x != nil && x.Verb == "DROP" && x.Object == "DATABASE" {
		dropped := func(name string) bool {
			return slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
				return strings.EqualFold(t.Name.Name, name)
			})
		}
		databases = slices.DeleteFunc(databases, dropped)
	}
	for _, database := range databases {
		l.Recent = append(l.Recent, LoggedDDL{database, l.Count})
	}
	if excess := len(l.Recent) - maxLoggedDatabases; excess > 0 {
		l.Forgotten = l.Recent[excess-1].Number
		l.Recent = l.Recent[excess:]
	}
	return l
}

// withGap returns the log after a part of the binlog that was not read.
func (l DDLLog) withGap() DDLLog { return DDLLog{Count: l.Count + 1, Forgotten: l.Count + 1} }

// databasesOf returns the databases in which a statement may create, change or drop something.
func databasesOf(q tailer.Statement) []string {
	src := []byte(q.Text)
	words := parse.Lexemes(src, q.Mode())
	if words.Is("GRANT", "REVOKE", "FLUSH") {
		return nil
	}
	names := []string{q.Database}
	x := parse.ParseHeader(src, q.Mode())
	if x != nil {
		for _, t := range append([]parse.TableName{x.Name}, x.Tables...) {
			names = append(names, t.Schema.Name)
			if x.Object == "DATABASE" {
				names = append(names, t.Name.Name)
			}
		}
	}
	// The qualifiers in the body of a view or of stored code would fill the log with aliases. Other
	// statements can name further objects after the first, as RENAME TABLE does.
	if hasBody := x != nil && x.Verb == "CREATE"; !hasBody {
		for i, word := range words {
			if words.At(i+1).Word == "." {
				names = append(names, word.Name)
			}
		}
	}
	for i, name := range names {
		names[i] = strings.ToLower(name)
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}
