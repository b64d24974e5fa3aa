package move

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// SelectTextSQL returns a query for the first n rows after a key, or for all rows if the table has
// no key. A result row has the values that KeyOf decodes, and then the named columns as a client
// would read them.
func (t *Table) SelectTextSQL(columns []string, after Key, n int) string {
	list := make([]string, len(columns))
	for i, name := range columns {
		list[i] = value.Ident(name)
	}
	if !t.HasKey() {
		return "SELECT " + strings.Join(list, ", ") + t.from()
	}
	return "SELECT " + t.keySelect() + ", " + strings.Join(list, ", ") + t.from() + t.where(Range{After: after}) +
		t.orderBy() + " LIMIT " + itoa(n)
}

// plainValue matches the text of numbers, times, UUIDs and IP addresses.
var plainValue = regexp.MustCompile(`^-?[0-9a-f:]+([-:. ]+[0-9a-f]+)*:*$`)

// ParseKey is like KeyOf for values that a client has stored, which must not become SQL.
func (t *Table) ParseKey(values [][]byte) (Key, error) {
	if len(values) != len(t.key) {
		return nil, fmt.Errorf("the key of table %s has %d columns, not %d", t, len(t.key), len(values))
	}
	present := make([][]byte, len(values))
	for i, at := range t.key {
		present[i] = append([]byte{}, values[i]...) // an empty string is not NULL
		if c := &t.Columns[at]; c.class != classText && c.class != classBinary && !plainValue.Match(values[i]) {
			return nil, rowdata.Errorf("%s is not a value of column %s of table %s",
				rowdata.Valuef("%.40q", values[i]), c.Name, t)
		}
	}
	return t.KeyOf(present), nil
}

// FeedNote is what a change feed reads from the progress column of StreamTable.
type FeedNote struct {
	// Since and Hidden are the fields of copier.Progress.
	Since  int64 `json:"since,omitempty"`
	Hidden bool  `json:"hidden,omitempty"`
	// Marker is an encoded changev1.Marker.
	Marker []byte `json:"marker,omitempty"`
}

// markerID is the ID of the row that carries a marker. It is not that of a stream.
const markerID = "marker"

// MarkerSQL returns statements that write a marker into the binlog and leave no row. Run them in
// one transaction.
func MarkerSQL(marker *changev1.Marker) ([]string, error) {
	encoded, err := proto.Marshal(marker)
	if err != nil {
		return nil, err
	}
	note, err := json.Marshal(FeedNote{Marker: encoded})
	return []string{
		CreateStreamSQL(markerID, 0, "", string(note)),
		"DELETE FROM " + StreamTable + " WHERE id = " + value.String(markerID),
	}, err
}

// HideTransactionSQL returns a statement that makes change feeds omit the rest of its transaction.
// id must be a stream of a movement that IsHiddenFromFeeds.
func HideTransactionSQL(id string) string {
	return "UPDATE " + StreamTable + " SET updated_at = CURRENT_TIMESTAMP(6) WHERE id = " + value.String(id)
}

// HideWithoutStreamSQL is HideTransactionSQL for a transaction that no stream writes. Its
// statements leave no row.
func HideWithoutStreamSQL() []string {
	const id = "CONCAT('hidden ', CONNECTION_ID())" // so that no session waits for another
	note, _ := json.Marshal(FeedNote{Hidden: true}) // cannot fail
	return []string{
		"INSERT INTO " + StreamTable + " (id, epoch, position, progress) VALUES (" + id + ", 0, '', '')",
		"UPDATE " + StreamTable + " SET progress = " + value.String(string(note)) + " WHERE id = " + id,
		"DELETE FROM " + StreamTable + " WHERE id = " + id,
	}
}
